//! Requests that a flawed condition misses, and that a later entry leaves open.
//!
//! A gap is reported only together with a path that shows it: the author meant that path, the restriction does not match it, and
//! no other entry closes it first.

use super::super::flaws::{Meant, path_regex};
use super::super::shadow::{covers_but_for_path, overlap_but_for_path};
use super::{List, Rules, compile, samples};
use crate::route::RouteMatch;

pub(crate) struct Missed {
    pub(crate) taker: usize,
    pub(crate) path: String,
}

pub(crate) fn missed(
    list: &List<'_>,
    rules: &impl Rules,
    restriction: usize,
    meant: &Meant,
) -> Option<Missed> {
    let written = list.conditions[restriction];
    let wanted = meant.apply(written);
    let regex = path_regex(&wanted);
    let pattern = compile(&regex)?;
    let is_missed = |path: &String| {
        samples::is_plain(path)
            && pattern.matches(path.as_bytes())
            && !(matches!(meant, Meant::Paths(_)) && list.has_path(restriction, path))
    };
    let own = samples::paths(&regex);
    let places = list.places(rules, restriction);
    let spans = |early: usize, late: usize| {
        let (wide, narrow) = (list.places(rules, early), list.places(rules, late));
        !narrow.is_empty() && narrow.iter().all(|place| wide.contains(place)) && rules.can_hide(early, late)
    };
    // A restriction whose list of listeners is empty may have been meant for any.
    let meets = |taker: usize| {
        let is_meant = |place| *meant == Meant::Without("listeners") || places.contains(&place);
        list.places(rules, taker).into_iter().any(is_meant) && rules.can_meet(taker, restriction)
    };
    (restriction + 1..list.conditions.len()).find_map(|taker| {
        let open = list.conditions[taker];
        let may_take = !chooses_clients(open)
            && overlap_but_for_path(open, &wanted)
            && meets(taker)
            && rules.opens(taker, restriction);
        if !may_take {
            return None;
        }
        let comes_first = |earlier: usize, path: &str| {
            let conditions = list.conditions[earlier];
            earlier != restriction
                && (covers_but_for_path(conditions, &wanted) || covers_but_for_path(conditions, open))
                && (spans(earlier, restriction) || spans(earlier, taker))
                && list.has_path(earlier, path)
        };
        // A pattern such as `\.sql$` is also meant for the paths below a route's prefix.
        let of_taker = samples::paths(&path_regex(open));
        let below = (of_taker.iter()).flat_map(|start| own.iter().map(move |end| format!("{start}{end}")));
        let path = (own.iter().chain(&of_taker).cloned().chain(below)).find(|path| {
            is_missed(path)
                && list.has_path(taker, path)
                && !(0..taker).any(|earlier| comes_first(earlier, path))
        })?;
        Some(Missed { taker, path })
    })
}

/// True for conditions that a stranger cannot meet, so that they are an access rule themselves.
const fn chooses_clients(conditions: &RouteMatch) -> bool {
    conditions.client_ip.is_some() || conditions.peer.is_some()
}
