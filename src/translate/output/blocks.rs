//! The routes that block the [`gaps`] of one Gateway.

use std::collections::hash_map::{Entry as Slot, HashMap};
use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, OnceLock};

use bellwether_config::check::{self, Gap, Place, Rules};
use bellwether_config::route::RouteMatch;

use super::endpoints;
use crate::backend::Cluster;
use crate::gaps;
use crate::objects::Objects;
use crate::route::share::{Action, Effect, Entry, Restriction};
use crate::yaml::{Keys, line, scalar};

/// A route that responds with an error in place of a restriction that cannot work.
pub(super) struct Block {
    /// Index of the entry in front of which it belongs.
    pub(super) before: usize,
    /// Index of the entry with the restriction.
    pub(super) restriction: usize,
    pub(super) entry: Entry,
    /// For the owner of the restriction.
    pub(super) reason: String,
}

/// `entries` are in the order of the files, and `places` has the ports on which they are written.
pub(super) fn all(entries: &[&Entry], places: &BTreeMap<u16, Vec<Place>>, objects: &Objects) -> Vec<Block> {
    if entries.iter().all(|entry| restricted(entry).is_none()) {
        return Vec::new();
    }
    // Of the entries with equal conditions, only the first is written for each port.
    let mut owners = HashMap::new();
    let mut found = Vec::new();
    let mut written = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        let mut ports = Vec::new();
        for port in entry
            .ports
            .iter()
            .copied()
            .filter(|port| places.contains_key(port))
        {
            match owners.entry((&entry.host, &entry.conditions, port)) {
                Slot::Vacant(free) => {
                    free.insert(index);
                    ports.push(port);
                }
                // The older route keeps its requests, unless it serves to everybody what the newer one protects. Two routes that
                // both have an `allow` are usual while a team moves from an Ingress to an HTTPRoute.
                Slot::Occupied(owner)
                    if has_allow(entry)
                        && !has_allow(entries[*owner.get()])
                        && opens(entries[*owner.get()], entry, objects) =>
                {
                    let gap = Gap {
                        restriction: index,
                        block_before: *owner.get(),
                        meant: None,
                    };
                    found.push((gap, vec![port]));
                }
                Slot::Occupied(_) => {}
            }
        }
        if let Some(conditions) = read(entry).filter(|_| !ports.is_empty()) {
            written.push(Written {
                index,
                entry,
                conditions,
                ports,
            });
        }
    }
    let conditions = Vec::from_iter(written.iter().map(|own| own.conditions));
    for gap in check::gaps(
        &conditions,
        &Routes {
            written: &written,
            places,
            objects,
        },
    ) {
        let own = &written[gap.restriction];
        let gap = Gap {
            restriction: own.index,
            block_before: match gap.block_before > gap.restriction {
                true => own.index + 1,
                false => written[gap.block_before].index,
            },
            meant: gap.meant,
        };
        found.push((gap, own.ports.clone()));
    }
    let mut numbers: HashMap<usize, usize> = HashMap::new();
    let block = |(gap, ports): (Gap, Vec<u16>)| {
        let entry = entries[gap.restriction];
        let conditions = restricted(entry)?;
        let number = *numbers
            .entry(gap.restriction)
            .and_modify(|last| *last += 1)
            .or_insert(1);
        Some(Block {
            before: gap.block_before,
            restriction: gap.restriction,
            reason: gaps::explain(conditions, &gap),
            entry: Entry {
                name: scalar(&format!("{}/blocked-{number}", entry.name.trim_matches('"'))),
                host: entry.host.clone(),
                ports,
                rank: entry.rank,
                conditions: line(&gaps::blocked(conditions, &gap)).into(),
                action: line(&Action::failure().keys).into(),
                effect: Arc::new(Effect::Answers),
                read: OnceLock::new(),
            },
        })
    };
    found.into_iter().filter_map(block).collect()
}

/// The conditions of an entry that restricts.
fn restricted(entry: &Entry) -> Option<&Keys> {
    match &*entry.effect {
        Effect::Answers => None,
        Effect::Refuses(conditions) => Some(conditions),
        Effect::Forwards { restriction, .. } => restriction.as_ref().map(|own| &own.conditions),
    }
}

fn has_allow(entry: &Entry) -> bool {
    matches!(&*entry.effect, Effect::Forwards { restriction: Some(own), .. } if own.allow.is_some())
}

fn read(entry: &Entry) -> Option<&RouteMatch> {
    let read = || check::read_conditions(&super::conditions(entry)).map(Box::new);
    entry.read.get_or_init(read).as_deref()
}

/// True wherever the proxy finds that `taker` opens what `closed` restricts. The proxy also recognises an `allow` that is stricter.
fn opens(taker: &Entry, closed: &Entry, objects: &Objects) -> bool {
    let Effect::Forwards {
        clusters: open,
        restriction: asked,
    } = &*taker.effect
    else {
        return false;
    };
    match &*closed.effect {
        Effect::Refuses(_) => true,
        Effect::Forwards {
            clusters,
            restriction: Some(wanted),
        } => {
            let differs = |of: fn(&Restriction) -> Option<u128>| {
                of(wanted).is_some() && of(wanted) != asked.as_ref().and_then(of)
            };
            (differs(|own| own.allow) || differs(|own| own.rate_limit))
                && share_service(open, clusters, objects)
        }
        Effect::Answers | Effect::Forwards { .. } => false,
    }
}

fn share_service(one: &[Arc<Cluster>], other: &[Arc<Cluster>], objects: &Objects) -> bool {
    let marks = |clusters: &[Arc<Cluster>]| -> HashSet<String> {
        (clusters
            .iter()
            .flat_map(|cluster| endpoints::marks(cluster, objects)))
        .collect()
    };
    !marks(one).is_disjoint(&marks(other))
}

/// An entry as it stands in a file.
struct Written<'a> {
    index: usize,
    entry: &'a Entry,
    conditions: &'a RouteMatch,
    ports: Vec<u16>,
}

struct Routes<'a> {
    written: &'a [Written<'a>],
    places: &'a BTreeMap<u16, Vec<Place>>,
    objects: &'a Objects,
}

impl Rules for Routes<'_> {
    fn restricts(&self, index: usize) -> bool {
        restricted(self.written[index].entry).is_some()
    }

    fn refuses(&self, index: usize) -> bool {
        matches!(*self.written[index].entry.effect, Effect::Refuses(_))
    }

    fn places(&self, index: usize) -> Vec<Place> {
        self.written[index]
            .ports
            .iter()
            .flat_map(|port| &self.places[port])
            .copied()
            .collect()
    }

    fn opens(&self, taker: usize, restriction: usize) -> bool {
        opens(
            self.written[taker].entry,
            self.written[restriction].entry,
            self.objects,
        )
    }
}
