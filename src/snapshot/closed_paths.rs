//! The paths of a listener's closing routes, to be found in any case, with or without a last slash. Express and ASP.NET serve `/admin`
//! for `/Admin/`.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_route::PathMatch;
use smallvec::SmallVec;

/// Paths as they are written, by their lower case without a last slash.
type Spellings = BTreeMap<Box<[u8]>, BTreeSet<Box<str>>>;

/// Paths that routes close, as they are written.
#[derive(Debug, Default)]
pub struct ClosedPaths {
    prefixes: Spellings,
    exact: Spellings,
    longest: usize,
    has_capitals: bool,
}

impl ClosedPaths {
    /// None if these conditions name no path.
    pub fn new(conditions: &[&PathMatch]) -> Option<Self> {
        let mut all = Self::default();
        for condition in conditions {
            let (PathMatch::Exact(paths) | PathMatch::Prefix(paths)) = condition else {
                continue;
            };
            for path in paths {
                let bare = path.trim_end_matches('/');
                let key = bare.as_bytes().to_ascii_lowercase().into();
                match condition {
                    PathMatch::Exact(_) => all.exact.entry(key).or_default().insert(path[..].into()),
                    _ => all.prefixes.entry(key).or_default().insert(bare.into()),
                };
                all.longest = all.longest.max(bare.len());
                all.has_capitals |= has_capitals(bare.as_bytes());
            }
        }
        (all.longest > 0).then_some(all)
    }

    /// This path, spelled like each closed one from which it or its beginning differs only in case or in the last slash.
    pub(super) fn readings(&self, path: &str) -> Vec<String> {
        let bytes = path.trim_end_matches('/').as_bytes();
        let start = &bytes[..bytes.len().min(self.longest)];
        let may_be_exact = !self.exact.is_empty() && bytes.len() <= self.longest;
        if !may_be_exact && !self.has_capitals && !has_capitals(start) {
            return Vec::new();
        }
        let lower: SmallVec<[u8; 128]> = start.iter().map(u8::to_ascii_lowercase).collect();
        let exact = (self.exact.get(&*lower).into_iter().flatten())
            .filter(|closed| may_be_exact && ***closed != *path)
            .map(ToString::to_string);
        (1..=lower.len())
            .filter(|end| bytes.get(*end).is_none_or(|next| *next == b'/'))
            .filter_map(|end| self.prefixes.get(&lower[..end]))
            .flatten()
            .filter(|closed| !path.starts_with(&***closed))
            .map(|closed| [closed, &path[closed.len()..]].concat())
            .chain(exact)
            .collect()
    }
}

fn has_capitals(text: &[u8]) -> bool {
    text.iter().any(u8::is_ascii_uppercase)
}
