//! Hints of EndpointSlices, with which `trafficDistribution` keeps calls on their node or in their zone. Pure.

use serde::{Deserialize, Serialize};

/// The callers for which an endpoint is meant.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Hints {
    for_nodes: Vec<Named>,
    for_zones: Vec<Named>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Named {
    name: String,
}

/// Where this pod runs, as far as that is known.
#[derive(Debug, Default, Clone)]
pub(super) struct Place {
    pub(super) node: Option<String>,
    pub(super) zone: Option<String>,
}

/// The hint that an endpoint must have to be near.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Near<'a> {
    Node(&'a str),
    Zone(&'a str),
}

impl Near<'_> {
    fn names(self, hints: Option<&Hints>) -> &[Named] {
        hints.map_or(&[], |hints| match self {
            Self::Node(_) => &hints.for_nodes,
            Self::Zone(_) => &hints.for_zones,
        })
    }

    pub(super) fn is_in(self, hints: Option<&Hints>) -> bool {
        let (Self::Node(own) | Self::Zone(own)) = self;
        self.names(hints).iter().any(|named| named.name == own)
    }
}

/// As with kube-proxy, a kind of hint counts if all ready endpoints have it, and one is for this place.
pub(super) fn nearest<'a>(ready: &[Option<&Hints>], place: &'a Place) -> Option<Near<'a>> {
    let choices = [
        place.node.as_deref().map(Near::Node),
        place.zone.as_deref().map(Near::Zone),
    ];
    choices.into_iter().flatten().find(|near| {
        ready.iter().all(|hints| !near.names(*hints).is_empty())
            && ready.iter().any(|hints| near.is_in(*hints))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_comes_before_the_zone_and_incomplete_hints_do_not_count() {
        let named = |name: &str| {
            vec![Named {
                name: name.to_owned(),
            }]
        };
        let [here, beside, far] = [("n1", "a"), ("n2", "a"), ("n3", "b")].map(|(node, zone)| Hints {
            for_nodes: named(node),
            for_zones: named(zone),
        });
        let place = Place {
            node: Some("n1".to_owned()),
            zone: Some("a".to_owned()),
        };
        assert_eq!(
            nearest(&[Some(&here), Some(&beside)], &place),
            Some(Near::Node("n1"))
        );
        assert_eq!(
            nearest(&[Some(&far), Some(&beside)], &place),
            Some(Near::Zone("a"))
        );
        assert_eq!(nearest(&[Some(&far)], &place), None);
        assert_eq!(nearest(&[Some(&here), None], &place), None);
    }
}
