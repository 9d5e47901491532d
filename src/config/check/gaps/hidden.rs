//! Restrictions that an earlier entry hides, because it takes all of their requests for one of their paths.

use super::super::candidates::EarlierRoutes;
use super::super::shadow::{covers, covers_but_for_path, is_under, path as covers_path};
use super::{List, Rules, samples};
use crate::route::RouteMatch;
use crate::table::{Many, Sp};
use crate::units::UrlPath;

pub(crate) struct Hidden<'a> {
    pub(crate) restriction: usize,
    /// The first entry that takes the requests.
    pub(crate) taker: usize,
    /// The hidden path, if the restriction lists several.
    pub(crate) path: Option<&'a Sp<UrlPath>>,
}

pub(crate) fn hidden<'a>(list: &List<'a>, rules: &impl Rules) -> Vec<Hidden<'a>> {
    let Some(last) = (0..list.conditions.len()).rfind(|index| rules.restricts(*index)) else {
        return Vec::new();
    };
    let conditions = &list.conditions[..=last];
    // The index compares regexes only as texts, so it gets the prefix below which each of them matches.
    let widened: Vec<Option<Box<RouteMatch>>> = conditions.iter().map(|own| without_regex(own)).collect();
    let mut known = EarlierRoutes::default();
    let mut found = Vec::new();
    for (index, own) in conditions.iter().copied().enumerate() {
        let filed = widened[index].as_deref().unwrap_or(own);
        if rules.restricts(index) {
            let first_taker = |late: &RouteMatch, filed: &RouteMatch| {
                let mut candidates = known.candidates(filed).unwrap_or_else(|| (0..index).collect());
                candidates.sort_unstable();
                let takes = |early: &usize| {
                    covers_but_for_path(conditions[*early], late)
                        && rules.spans(*early, index)
                        && takes_paths(list, *early, late, filed)
                };
                // A refusal that is as wide as the route above it only ends a list of what is served.
                let ends_list =
                    |early: &usize| rules.refuses(index) && is_last_resort(own, conditions[*early]);
                candidates
                    .into_iter()
                    .find(takes)
                    .filter(|early| !ends_list(early))
            };
            let mut note = |taker: Option<usize>, path| {
                found.extend(taker.map(|taker| Hidden {
                    restriction: index,
                    taker,
                    path,
                }));
            };
            match own.path.as_ref().or(own.path_prefix.as_ref()) {
                Some(paths) if paths.len() != 1 => {
                    for path in paths.iter() {
                        let one = with_one_path(own, path);
                        note(first_taker(&one, &one), Some(path));
                    }
                }
                _ => note(first_taker(own, filed), None),
            }
        }
        known.add(index, filed);
    }
    found
}

fn is_last_resort(refusal: &RouteMatch, early: &RouteMatch) -> bool {
    covers_path(refusal, &super::super::EVERYTHING) && covers(refusal, early)
}

/// True if the entry at `early` has all paths of `late`, which has at most one. `filed` is `late` with a prefix for its regex.
fn takes_paths(list: &List<'_>, early: usize, late: &RouteMatch, filed: &RouteMatch) -> bool {
    let own = list.conditions[early];
    if covers_path(own, late) {
        return true;
    }
    if let Some(paths) = &late.path {
        return paths.iter().all(|path| list.has_path(early, &path.0));
    }
    let start = filed
        .path_prefix
        .iter()
        .flat_map(|prefixes| prefixes.iter())
        .next();
    let start = start.map_or("", |prefix| prefix.0.trim_end_matches('/'));
    match (&own.path_prefix, &own.path_regex) {
        (Some(prefixes), _) => prefixes.iter().any(|prefix| is_under(&prefix.0, start)),
        // A regex that takes all of these ends in a wildcard.
        (_, Some(_)) => ["", "/", "/x", "/Z-0/y.q/_"]
            .map(|end| format!("{start}{end}"))
            .iter()
            .all(|path| path.is_empty() || list.has_path(early, path)),
        (None, None) => false,
    }
}

fn without_regex(conditions: &RouteMatch) -> Option<Box<RouteMatch>> {
    let regex = conditions.path_regex.as_ref()?;
    let start = Sp::unplaced(UrlPath(samples::common_segments(&regex.0)));
    Some(Box::new(RouteMatch {
        path_regex: None,
        path_prefix: Some(Sp::unplaced(Many::new(vec![start]))),
        ..conditions.clone()
    }))
}

fn with_one_path(conditions: &RouteMatch, path: &Sp<UrlPath>) -> RouteMatch {
    let one = |_: &Sp<Many<UrlPath>>| Sp::unplaced(Many::new(vec![path.clone()]));
    RouteMatch {
        path: conditions.path.as_ref().map(one),
        path_prefix: conditions.path_prefix.as_ref().map(one),
        ..conditions.clone()
    }
}
