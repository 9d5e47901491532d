//! Restrictions that earlier entries hide, because they take all of their requests for one of their paths.

use std::cell::LazyCell;

use super::super::candidates::EarlierRoutes;
use super::super::flaws::path_regex;
use super::super::shadow::{EVERYTHING, covers, covers_but_for_path, path as covers_path};
use super::inclusion::includes;
use super::{List, Rules, samples};
use crate::route::RouteMatch;
use crate::table::{Many, Sp};
use crate::units::UrlPath;

/// With this flag a regex also matches other spellings, which a restriction covers anyway.
const ANY_CASE: &str = "(?i)";

pub(crate) struct Hidden<'a> {
    pub(crate) restriction: usize,
    /// An entry that takes the requests: the first that leaves them open, if any does.
    pub(crate) taker: usize,
    /// The hidden path, if the restriction lists several.
    pub(crate) path: Option<&'a Sp<UrlPath>>,
}

pub(crate) fn hidden<'a>(list: &List<'a>, rules: &impl Rules) -> Vec<Hidden<'a>> {
    let Some(last) = (0..list.conditions.len()).rfind(|index| rules.restricts(*index)) else {
        return Vec::new();
    };
    let conditions = &list.conditions[..=last];
    let rewritten: Vec<Option<Box<RouteMatch>>> = conditions.iter().map(|own| for_index(own)).collect();
    let mut known = EarlierRoutes::default();
    let mut found = Vec::new();
    for (index, own) in conditions.iter().copied().enumerate() {
        let filed = rewritten[index].as_deref().unwrap_or(own);
        let mut search = |late: &RouteMatch, filed: &RouteMatch, path| {
            let mut candidates = known.candidates(filed).unwrap_or_else(|| (0..index).collect());
            candidates.sort_unstable();
            found.extend(
                taker(list, rules, (index, late), &candidates).map(|taker| Hidden {
                    restriction: index,
                    taker,
                    path,
                }),
            );
        };
        match own.path.as_ref().or(own.path_prefix.as_ref()) {
            _ if !rules.restricts(index) => {}
            Some(paths) if paths.len() != 1 => {
                for path in paths.iter() {
                    let one = with_paths(own, |_| vec![path.clone()]);
                    search(&one, for_index(&one).as_deref().unwrap_or(&one), Some(path));
                }
            }
            _ => search(own, filed, None),
        }
        known.add(index, filed);
    }
    found
}

/// None if the restriction at `index` gets the requests with the conditions `late` in some place.
fn taker(
    list: &List<'_>,
    rules: &impl Rules,
    (index, late): (usize, &RouteMatch),
    earlier: &[usize],
) -> Option<usize> {
    let usual = LazyCell::new(|| path_regex(late).replace(ANY_CASE, ""));
    let examples = LazyCell::new(|| {
        let all = samples::paths(&usual).into_iter();
        Vec::from_iter(
            all.filter(|path| samples::is_plain(path) && list.has_path(index, path) && has_own(late, path)),
        )
    });
    let takes_paths = |early: usize| {
        let wide = list.conditions[early];
        let is_included = || {
            let (wide, narrow) = (path_regex(wide), path_regex(late));
            // A regex that only adds the other spellings of the paths above it is meant for those.
            includes(&wide, &narrow)
                || (narrow != *usual && includes(&wide, &usual) && !includes(&narrow, &wide))
        };
        covers_path(wide, late)
            || ((wide.path_regex.is_some() || late.path_regex.is_some())
                // The examples rule out most pairs, at a fraction of the cost.
                && !examples.is_empty()
                && examples.iter().all(|path| list.has_path(early, path))
                && is_included())
    };
    let mut open = LazyCell::new(|| list.places(rules, index));
    let mut takers = Vec::new();
    for early in earlier.iter().copied() {
        if !(covers_but_for_path(list.conditions[early], late)
            && rules.can_hide(early, index)
            && takes_paths(early))
        {
            continue;
        }
        let (taken, left) = (list.places(rules, early), LazyCell::force_mut(&mut open));
        if left.extract_if(.., |place| taken.contains(place)).count() > 0 {
            takers.push(early);
        }
        if left.is_empty() {
            // A refusal that is as wide as the route above it only ends a list of what is served.
            takers.retain(|early| !(rules.refuses(index) && is_last_resort(late, list.conditions[*early])));
            return (takers
                .iter()
                .find(|early| rules.opens(**early, index))
                .or(takers.first()))
            .copied();
        }
    }
    None
}

/// False for an example that belongs to another of the restriction's paths than the one in `late`.
fn has_own(late: &RouteMatch, path: &str) -> bool {
    late.path_regex.is_some() || List::new(&[late]).has_path(0, path)
}

fn is_last_resort(refusal: &RouteMatch, early: &RouteMatch) -> bool {
    covers_path(refusal, &EVERYTHING) && covers(refusal, early)
}

/// The index compares paths and regexes only as texts. So it gets paths in lower case, and for a regex the prefix below which it
/// matches. None if the conditions can be used as they are.
fn for_index(conditions: &RouteMatch) -> Option<Box<RouteMatch>> {
    let lower = |path: &str| Sp::unplaced(UrlPath(path.to_ascii_lowercase()));
    if let Some(regex) = &conditions.path_regex {
        let start = lower(&samples::common_segments(&regex.0.replace(ANY_CASE, "")));
        return Some(Box::new(RouteMatch {
            path_regex: None,
            path_prefix: Some(Sp::unplaced(Many::new(vec![start]))),
            ..conditions.clone()
        }));
    }
    let mut paths = (conditions.path.iter().chain(&conditions.path_prefix)).flat_map(|paths| paths.iter());
    (paths.any(|path| path.0.contains(|letter: char| letter.is_ascii_uppercase()))).then(|| {
        Box::new(with_paths(conditions, |paths| {
            paths.iter().map(|path| lower(&path.0)).collect()
        }))
    })
}

fn with_paths(conditions: &RouteMatch, paths: impl Fn(&Many<UrlPath>) -> Vec<Sp<UrlPath>>) -> RouteMatch {
    let replace = |list: &Sp<Many<UrlPath>>| Sp::unplaced(Many::new(paths(list)));
    RouteMatch {
        path: conditions.path.as_ref().map(replace),
        path_prefix: conditions.path_prefix.as_ref().map(replace),
        ..conditions.clone()
    }
}
