//! Other spellings of a path: those that common web frameworks route to the same handler.
//!
//! Express and ASP.NET ignore letter case, most frameworks ignore a trailing slash, and Rails accepts a format suffix, so
//! `/Admin`, `/admin/` and `/admin.json` can all mean `/admin`. This file translates such a path back into the spelling that a
//! condition has. The route table then tells which route that spelling takes.
//!
//! Invariant: a path that a condition matches as it is has no respelling for that condition.

use std::collections::{BTreeMap, HashSet};

use super::{PathMatch, Pattern};

/// A request's path, as a condition spells it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Respelling {
    /// The path in the spelling of the condition.
    pub path: String,
    /// True if a format suffix was removed from the request's path.
    pub had_suffix: bool,
    /// Set if this regex matches `path` only when letter case is ignored, because its exact spelling could not be derived.
    pub approximates: Option<Pattern>,
}

impl Respelling {
    /// A path that needs no translation.
    pub fn same(path: &str) -> Self {
        Self::exact(path.to_owned())
    }

    pub(super) const fn exact(path: String) -> Self {
        Self {
            path,
            had_suffix: false,
            approximates: None,
        }
    }
}

/// The only character outside ASCII whose lower case is an ASCII letter, so routers that ignore case take it for `k`.
const KELVIN_SIGN: &str = "%E2%84%AA";

/// Number of dots at each end of a segment at which a suffix is tried. Each costs a match, and a client can send thousands.
const MAX_DOTS: usize = 16;

/// The path up to each dot in its last segment, because Express reads `/backup.tar.gz` as `/backup` in the format `tar.gz`, and Rails
/// does so if the second dot is escaped. The first dot of a name such as `.well-known` begins no suffix.
fn without_suffix(path: &str) -> impl Iterator<Item = &str> {
    let bare = path.strip_suffix('/').unwrap_or(path);
    let name = bare.rfind('/').map_or(bare.len(), |slash| slash + 1);
    let dots = (name + 1..bare.len().saturating_sub(1)).filter(move |at| bare.as_bytes()[*at] == b'.');
    let count = dots.clone().count();
    dots.enumerate()
        .filter(move |(number, _)| *number < MAX_DOTS || number + MAX_DOTS >= count)
        .map(move |(_, at)| &bare[..at])
}

/// The path up to its first semicolon, where Fastify 4 lets the query begin.
fn before_semicolon(path: &str) -> Option<&str> {
    path.split_once(';').map(|(start, _)| start)
}

/// One alternative of a path condition.
#[derive(Debug)]
enum Named {
    Exact(Box<str>),
    Prefix(Box<str>),
    Regex(Pattern),
}

impl Named {
    fn all_of(condition: &PathMatch) -> Vec<Self> {
        let paths = |paths: &[String], kind: fn(Box<str>) -> Self| {
            let below_root = paths.iter().filter(|path| path.len() > 1);
            below_root.map(|path| kind(path.as_str().into())).collect()
        };
        match condition {
            PathMatch::Any => Vec::new(),
            PathMatch::Exact(exact) => paths(exact, Self::Exact),
            PathMatch::Prefix(prefixes) => paths(prefixes, Self::Prefix),
            PathMatch::Regex(pattern) => vec![Self::Regex(pattern.clone())],
        }
    }

    fn text(&self) -> &str {
        match self {
            Self::Exact(path) | Self::Prefix(path) => path,
            Self::Regex(pattern) => pattern.as_str(),
        }
    }

    /// Whole segments with which every spelling begins.
    fn first_segments(&self) -> &str {
        match self {
            Self::Exact(path) | Self::Prefix(path) => path.trim_end_matches('/'),
            Self::Regex(pattern) => pattern.loose().first_segments(),
        }
    }

    fn matches(&self, path: &str) -> bool {
        match self {
            Self::Exact(exact) => **exact == *path,
            Self::Prefix(prefix) => super::path::has_prefix(path, prefix),
            Self::Regex(pattern) => pattern.matches(path.as_bytes()),
        }
    }

    /// The spelling of a path that matches apart from letter case and a trailing slash.
    fn respell(&self, path: &str) -> Option<Respelling> {
        match self {
            Self::Exact(exact) => {
                let is_alike = (path.trim_end_matches('/')).eq_ignore_ascii_case(exact.trim_end_matches('/'));
                is_alike.then(|| Respelling::same(exact))
            }
            Self::Prefix(prefix) => {
                let (start, rest) = path.split_at_checked(prefix.len())?;
                let is_alike =
                    start.eq_ignore_ascii_case(prefix) && (rest.is_empty() || rest.starts_with('/'));
                is_alike.then(|| Respelling::exact([&**prefix, rest].concat()))
            }
            Self::Regex(pattern) => pattern.respell(path),
        }
    }

    fn add_respellings(&self, path: &str, all: &mut Vec<Respelling>) {
        let is_ruled_out = match self {
            Self::Exact(_) | Self::Prefix(_) => false,
            Self::Regex(pattern) => pattern.loose().rules_out(path),
        };
        if is_ruled_out || self.matches(path) {
            return;
        }
        let whole = self.respell(path);
        let stems = whole
            .is_none()
            .then(|| without_suffix(path).chain(before_semicolon(path)));
        let of_stems = stems.into_iter().flatten().filter_map(|stem| {
            Some(Respelling {
                had_suffix: true,
                ..self.respell(stem)?
            })
        });
        for found in whole.into_iter().chain(of_stems) {
            if !all.contains(&found) {
                all.push(found);
            }
        }
    }
}

/// Path conditions, to be found by any of their spellings.
#[derive(Debug)]
pub struct SpellingIndex {
    root: Node,
}

/// The conditions that begin with the same segments.
#[derive(Debug, Default)]
struct Node {
    conditions: Vec<Named>,
    /// Sorted by their keys, which are the [`key`]s of the next segment.
    children: Vec<(Box<[u8]>, Self)>,
}

/// What all spellings of the segment at the start of `rest` have in common: its text up to the first dot or semicolon, in lower case.
fn key(rest: &[u8]) -> impl Iterator<Item = u8> {
    let name = rest.iter().take_while(|byte| !matches!(byte, b'/' | b'.' | b';'));
    name.map(u8::to_ascii_lowercase)
}

impl Node {
    /// Limits the depth of the tree. Longer conditions share a node, and are still compared in full.
    const MAX_DEPTH: usize = 16;

    fn new(conditions: Vec<Named>, depth: usize) -> Self {
        let mut own = Vec::new();
        let mut below: BTreeMap<Box<[u8]>, Vec<Named>> = BTreeMap::new();
        for named in conditions {
            let segment = named.first_segments().split('/').nth(depth + 1);
            match segment.map(|segment| key(segment.as_bytes()).collect()) {
                Some(key) if depth < Self::MAX_DEPTH => below.entry(key).or_default().push(named),
                Some(_) | None => own.push(named),
            }
        }
        let children = below
            .into_iter()
            .map(|(key, all)| (key, Self::new(all, depth + 1)));
        Self {
            conditions: own,
            children: children.collect(),
        }
    }

    fn child(&self, rest: &[u8]) -> Option<&Self> {
        let compare = |(known, _): &(Box<[u8]>, Self)| known.iter().copied().cmp(key(rest));
        let found = self.children.binary_search_by(compare).ok()?;
        Some(&self.children[found].1)
    }
}

impl SpellingIndex {
    /// Indexes these conditions. One that many routes share, as those of different hosts do, is stored once.
    pub fn new(conditions: &[&PathMatch]) -> Self {
        let mut seen = HashSet::new();
        let distinct = (conditions.iter().copied().flat_map(Named::all_of))
            .filter(|named| seen.insert((std::mem::discriminant(named), named.text().to_owned())));
        Self {
            root: Node::new(distinct.collect(), 0),
        }
    }

    /// True if no condition has other spellings.
    pub fn is_empty(&self) -> bool {
        self.root.conditions.is_empty() && self.root.children.is_empty()
    }

    /// The normalised `path` in the spelling of each condition that it matches only in another spelling. Nothing is allocated for
    /// a path that resembles no condition.
    pub fn of(&self, path: &str) -> Vec<Respelling> {
        let mut all = self.of_ascii(path);
        if path.contains('%') && path.contains(KELVIN_SIGN) {
            all.extend(self.of_ascii(&path.replace(KELVIN_SIGN, "K")));
        }
        all
    }

    fn of_ascii(&self, path: &str) -> Vec<Respelling> {
        let mut all = Vec::new();
        let mut node = &self.root;
        let mut rest = path.as_bytes();
        loop {
            for named in &node.conditions {
                named.add_respellings(path, &mut all);
            }
            if node.children.is_empty() {
                return all;
            }
            let Some(slash) = rest.iter().position(|byte| *byte == b'/') else {
                return all;
            };
            rest = &rest[slash + 1..];
            match node.child(rest) {
                Some(child) => node = child,
                None => return all,
            }
        }
    }
}

impl PathMatch {
    /// True if this condition, which matches `path`, singles that spelling out from `respelled`, a path of the condition `other`.
    ///
    /// `/users\.(json|csv)` singles out `/users.json` from `/users`. `.*\.json` does not: it was not written with `/users` in
    /// mind, which shows in that it also takes names that have nothing to do with `other`.
    pub fn names_spelling(&self, path: &str, respelled: &str, other: &Self) -> bool {
        if self.matches(respelled) {
            return false;
        }
        let Self::Regex(_) = self else {
            return true;
        };
        let with_other_name =
            |path: &str, end: usize| Some([path.get(..end)?, "x", path.get(end..)?].concat());
        let common = path.bytes().zip(respelled.bytes()).take_while(|(a, b)| a == b);
        let common = common.count();
        let name = path.bytes().skip(common).take_while(|byte| !b"/.".contains(byte));
        let end = common + name.count();
        let takes_other_name = with_other_name(path, end).is_some_and(|probe| self.matches(&probe));
        !takes_other_name || with_other_name(respelled, end).is_some_and(|probe| other.matches(&probe))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PatternInput;

    fn regex(source: &str) -> PathMatch {
        PathMatch::Regex(Pattern::for_input(source, PatternInput::Path).unwrap())
    }

    fn respelled(condition: &PathMatch, path: &str) -> Vec<String> {
        let all = SpellingIndex::new(&[condition]).of(path);
        all.into_iter().map(|found| found.path).collect()
    }

    #[test]
    fn every_kind_of_condition_has_the_same_spellings() {
        for condition in [
            PathMatch::exact(["/v1.0/Users"]).unwrap(),
            PathMatch::prefix(["/v1.0/Users"]).unwrap(),
            regex(r"^/v1\.[0-9]/Users$"),
            regex("/[^/]+/Users"),
        ] {
            for path in [
                "/v1.0/users",
                "/v1.0/USERS",
                "/v1.0/Users.json",
                "/v1.0/users.csv/",
                "/v1.0/users;a/b",
            ] {
                assert_eq!(respelled(&condition, path), ["/v1.0/Users"], "{condition} {path}");
            }
            for rest in ["Users", "users-guide", "users.d/x", "users.", ".users", ""] {
                let path = format!("/v1.0/{rest}");
                assert!(respelled(&condition, &path).is_empty(), "{condition} {path}");
            }
        }
    }

    #[test]
    fn the_kelvin_sign_is_a_capital_k() {
        let keys = PathMatch::prefix(["/keys"]).unwrap();
        assert_eq!(respelled(&keys, "/%E2%84%AAeys/1"), ["/keys/1"]);
    }

    #[test]
    fn a_suffix_begins_at_any_dot_within_the_last_segment() {
        let stems = |path| Vec::from_iter(without_suffix(path));
        assert_eq!(stems("/a.b/users.tar.gz/"), ["/a.b/users", "/a.b/users.tar"]);
        assert_eq!(stems("/users.."), ["/users"]);
        assert!(stems("/.well-known").is_empty());
        let long = format!("/users{}", ".x".repeat(1000));
        assert_eq!(without_suffix(&long).count(), 2 * MAX_DOTS);
        assert_eq!(without_suffix(&long).next(), Some("/users"));
    }

    #[test]
    fn a_respelling_keeps_the_case_of_what_wildcards_match() {
        assert_eq!(
            respelled(&regex("/files/[^/]+/raw"), "/Files/AbC/RAW/"),
            ["/files/AbC/raw"]
        );
        assert_eq!(respelled(&regex("/files/.*"), "/files"), ["/files/"]);
        assert_eq!(respelled(&regex("/to/[A-Z]{3}"), "/to/lhr"), ["/to/LHR"]);
        let mixed = regex("/[a-z]+/[A-Z]+");
        let found = SpellingIndex::new(&[&mixed]).of("/A/b");
        assert!(found[0].approximates.is_some());
    }

    #[test]
    fn a_regex_that_is_about_spelling_does_not_take_every_path() {
        for source in [".*[A-Z].*", ".*/", "/shop/.*[^a-z0-9/].*", "(/[^/]+)*/"] {
            assert!(respelled(&regex(source), "/shop/cart").is_empty(), "{source}");
        }
    }

    #[test]
    fn a_wildcard_does_not_name_a_spelling() {
        let users = PathMatch::prefix(["/users"]).unwrap();
        let names = |own: PathMatch| own.names_spelling("/users.json", "/users", &users);
        assert!(names(PathMatch::exact(["/users.json"]).unwrap()));
        assert!(names(regex(r"/users\.(json|csv)")));
        assert!(!names(regex(r".*\.json")));
        assert!(!names(PathMatch::Any));
        let picture = regex(r"/u/[a-z]+\.png");
        assert!(picture.names_spelling("/u/ada.png", "/u/ada", &regex("/u/[a-z]+")));
    }

    proptest::proptest! {
        #[test]
        fn whatever_a_regex_matches_is_found_in_every_spelling(
            source in r"(\(\?i\))?(/(a|B|ab\\\.b|\[ab\]\+|\(a\|bb\)|\[\^/\]\+)){1,3}/?",
            path in "(/(a|b|B|bb|ab\\.b)){1,3}/?",
            is_upper: bool,
            end in "(\\.json)?/?",
        ) {
            let condition = regex(&source);
            if condition.matches(&path) {
                let bare = path.trim_end_matches('/');
                let other = if is_upper { bare.to_ascii_uppercase() } else { bare.to_ascii_lowercase() } + &end;
                proptest::prop_assert!(condition.matches(&other) || !respelled(&condition, &other).is_empty());
            }
        }
    }
}
