//! Names of what a reload changes, for the report to the operator and for the event.
//!
//! Not all compiled settings can be compared (leaders, logins), and texts should not be, since a changed comment is
//! no change. So each compilation creates an [`Outline`]: a name and a hash of the effective settings for every listener,
//! route and cluster.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::hash::{Hash, Hasher as _};
use std::sync::Arc;

use bellwether_config::Document;
use bellwether_config::partial::{Layout, Section};

/// Names in a configuration, each with a hash of its settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outline {
    listeners: Vec<(Arc<str>, u64)>,
    routes: Vec<(Arc<str>, u64)>,
    clusters: Vec<(Arc<str>, u64)>,
}

impl Outline {
    /// The outline of a configuration.
    pub(crate) fn of(document: &Document) -> Self {
        let config = &document.config;
        let routes = config.routes.iter().zip(&document.effective.policies).enumerate();
        Self {
            listeners: config
                .listeners
                .iter()
                .map(|(name, listener)| (name.value.as_str().into(), hash(listener)))
                .collect(),
            routes: routes
                .map(|(index, (route, policy))| {
                    let name = match &route.name {
                        Some(name) => name.value.as_str().into(),
                        None => format!("route-{}", index + 1).into(),
                    };
                    (name, hash(&(route, policy)))
                })
                .collect(),
            clusters: document
                .effective
                .clusters
                .iter()
                .map(|(name, cluster)| (name.value.as_str().into(), hash(cluster)))
                .collect(),
        }
    }

    /// The outline of a partial document, with the routes and clusters that it keeps from `running`.
    pub(crate) fn completed(self, layout: &Layout, running: &Self) -> Option<Self> {
        let all = |section, read: Vec<_>, running: &[(Arc<str>, u64)]| {
            layout.arrange(section, read.into_iter(), |index, _| {
                running.get(index as usize).cloned()
            })
        };
        Some(Self {
            listeners: self.listeners,
            routes: all(Section::Routes, self.routes, &running.routes)?,
            clusters: all(Section::Clusters, self.clusters, &running.clusters)?,
        })
    }
}

type Named<'a> = &'a [(Arc<str>, u64)];

/// Both lists without the entries with which they both begin or end.
fn differing<'a>(old: Named<'a>, new: Named<'a>) -> (Named<'a>, Named<'a>) {
    let first = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let (old, new) = (&old[first..], &new[first..]);
    let last = (old.iter().rev().zip(new.iter().rev()))
        .take_while(|(a, b)| a == b)
        .count();
    (&old[..old.len() - last], &new[..new.len() - last])
}

fn hash(settings: &impl Hash) -> u64 {
    let mut hasher = xxhash_rust::xxh3::Xxh3Default::new();
    settings.hash(&mut hasher);
    hasher.finish()
}

/// Changes to the objects of one kind, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ChangedNames {
    /// Names that are new.
    pub(crate) added: Vec<Arc<str>>,
    /// Names that no longer exist.
    pub(crate) removed: Vec<Arc<str>>,
    /// Names with different settings than before.
    pub(crate) changed: Vec<Arc<str>>,
    /// Number of names with the same settings as before.
    pub(crate) kept: usize,
}

impl ChangedNames {
    fn between(old: &[(Arc<str>, u64)], new: &[(Arc<str>, u64)]) -> Self {
        let all = new.len();
        let (old, new) = differing(old, new);
        let before: HashMap<&str, u64> = old.iter().map(|(name, hash)| (&**name, *hash)).collect();
        let after: HashMap<&str, u64> = new.iter().map(|(name, hash)| (&**name, *hash)).collect();
        let mut names = Self {
            kept: all - new.len(),
            ..Self::default()
        };
        for (name, hash) in new {
            match before.get(&**name) {
                None => names.added.push(Arc::clone(name)),
                Some(known) if known == hash => names.kept += 1,
                Some(_) => names.changed.push(Arc::clone(name)),
            }
        }
        let gone = old.iter().filter(|(name, _)| !after.contains_key(&**name));
        names.removed = gone.map(|(name, _)| Arc::clone(name)).collect();
        names
    }

    fn write(&self, noun: &str, first: &mut bool, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (verb, names) in [
            ("added", &self.added),
            ("removed", &self.removed),
            ("changed", &self.changed),
        ] {
            if names.is_empty() {
                continue;
            }
            let comma = if std::mem::take(first) { "" } else { ", " };
            let plural = if names.len() == 1 { "" } else { "s" };
            write!(f, "{comma}{noun}{plural} {verb}: {}", names.join(" "))?;
        }
        Ok(())
    }
}

/// Changes that a reload makes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotDiff {
    /// Changes to listeners.
    pub(crate) listeners: ChangedNames,
    /// Changes to routes.
    pub(crate) routes: ChangedNames,
    /// Changes to clusters.
    pub(crate) clusters: ChangedNames,
    /// True if existing routes are matched in another order.
    pub(crate) reordered: bool,
}

/// Changes from `old` to `new`.
pub fn between(old: &Outline, new: &Outline) -> SnapshotDiff {
    let common = |these: &[(Arc<str>, u64)], those: &[(Arc<str>, u64)]| -> Vec<Arc<str>> {
        let names = these.iter().map(|(name, _)| name);
        let others: HashSet<&str> = those.iter().map(|(name, _)| &**name).collect();
        let both = names.filter(|name| others.contains(&***name));
        both.cloned().collect()
    };
    let (before, after) = differing(&old.routes, &new.routes);
    SnapshotDiff {
        listeners: ChangedNames::between(&old.listeners, &new.listeners),
        routes: ChangedNames::between(&old.routes, &new.routes),
        clusters: ChangedNames::between(&old.clusters, &new.clusters),
        reordered: common(before, after) != common(after, before),
    }
}

impl fmt::Display for SnapshotDiff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut first = true;
        self.listeners.write("listener", &mut first, f)?;
        self.routes.write("route", &mut first, f)?;
        self.clusters.write("cluster", &mut first, f)?;
        if self.reordered {
            let comma = if std::mem::take(&mut first) { "" } else { ", " };
            write!(f, "{comma}routes reordered")?;
        }
        if first {
            f.write_str("no listener, route or cluster changed")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outline(text: &str) -> Outline {
        Outline::of(&bellwether_config::read_bytes("bellwether.yaml", text.as_bytes()).expect("valid"))
    }

    const BEFORE: &str = "listeners:\n  web: 127.0.0.1:8080\nroutes:\n  - { name: a, match: { path: /a }, cluster: one }\n  - { name: b, match: { path: /b }, cluster: one }\nclusters:\n  one: { endpoints: [127.0.0.1:9001] }\n";

    #[test]
    fn comments_and_places_are_no_change() {
        let after = format!("# a comment\n\n{BEFORE}");
        let difference = between(&outline(BEFORE), &outline(&after));
        assert_eq!(difference.to_string(), "no listener, route or cluster changed");
        assert_eq!((difference.routes.kept, difference.clusters.kept), (2, 1));
    }

    #[test]
    fn names_tell_what_changed() {
        let after = BEFORE
            .replace("name: a", "name: c")
            .replace("127.0.0.1:9001", "127.0.0.1:9002")
            .replace("clusters:\n", "defaults: { route: { timeout: 3s } }\nclusters:\n");
        let difference = between(&outline(BEFORE), &outline(&after));
        assert_eq!(
            difference.to_string(),
            "route added: c, route removed: a, route changed: b, cluster changed: one",
            "a default changes every route that takes it"
        );
    }

    #[test]
    fn the_order_of_routes_matters() {
        let (head, rest) = BEFORE.split_once("  - { name: a").expect("there");
        let (a, rest) = rest.split_once('\n').expect("there");
        let (b, rest) = rest.split_once('\n').expect("there");
        let after = format!("{head}{b}\n  - {{ name: a{a}\n{rest}");
        let difference = between(&outline(BEFORE), &outline(&after));
        assert_eq!(difference.to_string(), "routes reordered");
    }
}
