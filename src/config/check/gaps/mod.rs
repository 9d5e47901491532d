//! Gaps in an ordered list of routes or rules: requests that a restriction is written for, and that an open route takes instead.
//!
//! The proxy refuses a configuration with a gap. The controller runs the same search before it writes a file, and blocks the
//! requests of each gap, so the search knows nothing about files and diagnostics.

mod hidden;
mod inclusion;
mod missed;
mod samples;

use std::cell::RefCell;
use std::collections::HashMap;

use bellwether_route::{Pattern, PatternInput};

pub(super) use self::hidden::hidden;
pub(super) use self::missed::missed;
pub(super) use self::samples::{is_plain, paths as sample_paths};
use super::flaws::{self, Meant};
use super::shadow::is_under;
use crate::diagnostic::{Diagnostics, SourceFiles};
use crate::route::{RouteMatch, Scheme};
use crate::table::{Cx, Lower as _};
use crate::{ConfigReader, yaml};

/// A listener or port, by a number of the caller's choice, and a scheme with which requests arrive there.
pub type Place = (usize, Scheme);

/// The places of a listener. A trusted load balancer can report either scheme.
pub fn places_of(listener: usize, has_tls: bool, has_trusted_proxies: bool) -> impl Iterator<Item = Place> {
    let schemes = [(Scheme::Http, !has_tls), (Scheme::Https, has_tls)].into_iter();
    schemes.filter_map(move |(scheme, is_own)| (is_own || has_trusted_proxies).then_some((listener, scheme)))
}

/// What the search needs to know about a list besides its conditions. Entries are named by their indices.
pub trait Rules {
    /// True if the entry is there to keep requests out.
    fn restricts(&self, index: usize) -> bool;

    /// True if the entry only refuses requests.
    fn refuses(&self, index: usize) -> bool;

    /// The places in which the entry is in force, whatever its conditions.
    fn places(&self, index: usize) -> Vec<Place>;

    /// False if `late` applies to some requests although `early` matches them in the same place.
    fn can_hide(&self, _early: usize, _late: usize) -> bool {
        true
    }

    /// False if no proxy has both entries.
    fn can_meet(&self, _one: usize, _other: usize) -> bool {
        true
    }

    /// True if `taker` lets requests through to what `restriction` protects, and asks less of them.
    fn opens(&self, taker: usize, restriction: usize) -> bool;
}

/// Requests that are open although the entry at `restriction` is written for them.
#[derive(Debug)]
pub struct Gap {
    /// Index of the restricting entry.
    pub restriction: usize,
    /// A rule that blocks the requests belongs in front of the entry at this index.
    pub block_before: usize,
    /// How the conditions of that rule differ from those of the restriction; none if they are the same.
    pub meant: Option<Meant>,
}

/// All gaps of a list whose entries have these `conditions`.
#[must_use]
pub fn gaps(conditions: &[&RouteMatch], rules: &impl Rules) -> Vec<Gap> {
    let list = List::new(conditions);
    let open = hidden(&list, rules).into_iter();
    let mut found: Vec<Gap> = open
        .filter(|found| rules.opens(found.taker, found.restriction))
        .map(|found| Gap {
            restriction: found.restriction,
            block_before: found.taker,
            meant: found.path.map(|path| Meant::OnePath(path.0.clone())),
        })
        .collect();
    for restriction in (0..conditions.len()).filter(|index| rules.restricts(*index)) {
        for flaw in flaws::of_restriction(conditions[restriction], &SourceFiles::default()) {
            if missed(&list, rules, restriction, &flaw.meant).is_some() {
                found.push(Gap {
                    restriction,
                    block_before: restriction + 1,
                    meant: Some(flaw.meant),
                });
            }
        }
    }
    found
}

/// Reads the keys of a `match` that are written on one line, without their braces.
#[must_use]
pub fn read_conditions(keys: &str) -> Option<RouteMatch> {
    let mut out = Diagnostics::default();
    let file = out.sources.add("match", None, format!("{{ {keys} }}"));
    let node = yaml::parse(file, &mut out)?;
    RouteMatch::lower(&node, &mut Cx::new(&mut out, &ConfigReader::new()))
}

/// The conditions of a list, with those of its regexes that have been needed so far.
pub(super) struct List<'a> {
    conditions: &'a [&'a RouteMatch],
    compiled: RefCell<HashMap<&'a str, Option<Pattern>>>,
}

impl<'a> List<'a> {
    pub(super) fn new(conditions: &'a [&'a RouteMatch]) -> Self {
        Self {
            conditions,
            compiled: RefCell::default(),
        }
    }

    /// The places in which an entry can match.
    fn places(&self, rules: &impl Rules, index: usize) -> Vec<Place> {
        let mut places = rules.places(index);
        places.retain(|(_, scheme)| {
            (self.conditions[index].scheme.as_ref()).is_none_or(|own| own.value == *scheme)
        });
        places
    }

    pub(super) fn has_path(&self, index: usize, path: &str) -> bool {
        let conditions = self.conditions[index];
        match (&conditions.path, &conditions.path_prefix, &conditions.path_regex) {
            (Some(paths), ..) => paths.iter().any(|exact| exact.0 == path),
            (_, Some(prefixes), _) => prefixes.iter().any(|prefix| is_under(&prefix.0, path)),
            (.., Some(regex)) => {
                let mut compiled = self.compiled.borrow_mut();
                let pattern = compiled.entry(&regex.0).or_insert_with(|| compile(&regex.0));
                pattern
                    .as_ref()
                    .is_some_and(|pattern| pattern.matches(path.as_bytes()))
            }
            (None, None, None) => true,
        }
    }
}

fn compile(regex: &str) -> Option<Pattern> {
    Pattern::for_input(regex, PatternInput::Path).ok()
}
