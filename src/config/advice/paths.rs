//! Conditions on paths as other proxies mean them.
//!
//! Their prefixes are characters and ours whole segments, so a prefix becomes a regex unless that makes no difference.

use crate::flow::scalar;
use crate::jobs;
use crate::search_regex::SearchRegex;
use crate::yaml::Node;

/// The paths that a location takes.
enum Paths {
    Exact(String),
    Prefix(String),
    Regex(String),
}

impl Paths {
    fn parse(text: &str) -> Option<Self> {
        let sign = ["=", "^~", "~*", "~"]
            .into_iter()
            .find(|sign| text.starts_with(sign))
            .unwrap_or("");
        let path = super::directives::unquoted(&text[sign.len()..]);
        let whole = || Some(SearchRegex::parse(path)?.whole());
        Some(match sign {
            // nginx compares decoded paths.
            _ if path.contains(|c: char| !c.is_ascii_graphic() || c == '%') => return None,
            "~*" => Self::Regex(format!("(?i){}", whole()?)),
            _ if sign == "~" || path.starts_with('^') => Self::Regex(whole()?),
            "=" => Self::Exact(path.to_owned()),
            _ if path.starts_with('/') && jobs::path_pattern(path).is_none() => Self::Prefix(path.to_owned()),
            _ => return None,
        })
    }

    fn condition(&self) -> String {
        match self {
            Self::Exact(path) => format!("path: {}", scalar(path)),
            Self::Prefix(start) if start == "/" => "path_prefix: /".to_owned(),
            Self::Prefix(start) => format!("path_regex: {}", scalar(&format!("{}.*", escape(start)))),
            Self::Regex(regex) => format!("path_regex: {}", scalar(regex)),
        }
    }
}

fn escape(text: &str) -> String {
    regex::escape(text).replace("\\-", "-")
}

/// The condition of `match` for the value of a key such as `location` or `path_beg`.
pub(super) fn condition(key: &str, text: &str) -> Option<String> {
    if jobs::is_among(key, "path_beg path_end path_reg") {
        return acl(key, text);
    }
    let is_plain = text.starts_with('/') && !jobs::is_among(key, "location prefix path_prefix");
    match Paths::parse(text).filter(|_| !is_plain) {
        Some(paths) => Some(paths.condition()),
        None if text.starts_with(['/', '*']) => {
            let (key, value) = jobs::path_pattern(text).unwrap_or_else(|| ("path_prefix", text.to_owned()));
            Some(format!("{key}: {}", scalar(&value)))
        }
        None => None,
    }
}

/// The condition for an ACL of HAProxy, of whose words one must match.
fn acl(key: &str, text: &str) -> Option<String> {
    let (flags, text) = text.strip_prefix("-i ").map_or(("", text), |rest| ("(?i)", rest));
    let words: Vec<&str> = text.split_whitespace().collect();
    let literals = match words.as_slice() {
        [] => return None,
        [flag, ..] if flag.starts_with('-') => return None,
        [only] => escape(only),
        _ => format!(
            "(?:{})",
            words.iter().copied().map(escape).collect::<Vec<_>>().join("|")
        ),
    };
    let regex = match key {
        _ if jobs::is_among(key, "path_beg") => format!("{literals}.*"),
        _ if jobs::is_among(key, "path_end") => format!(".*{literals}"),
        _ => SearchRegex::parse(&words.join("|"))?.whole(),
    };
    Some(Paths::Regex(format!("{flags}{regex}")).condition())
}

/// The entry of `rewrite` that puts `new` in the place of the characters with which the paths of a route begin.
pub(super) fn replace_prefix(route: &Node, new: &str) -> Option<String> {
    let written = |key| route.get("match")?.get(key)?.text();
    if written("path").is_some() {
        return Some(format!("path: {}", scalar(new)));
    }
    let start = match written("path_regex") {
        Some(regex) => regex
            .strip_suffix(".*")
            .filter(|start| escape(&start.replace('\\', "")) == *start)?
            .to_owned(),
        None => match written("path_prefix").unwrap_or("/") {
            old if old.ends_with('/') && !new.ends_with('/') => escape(old),
            _ => return Some(format!("path_prefix: {}", scalar(new))),
        },
    };
    Some(format!(
        "regex: {{ pattern: {}, substitution: {} }}",
        scalar(&format!("{start}(.*)")),
        scalar(&format!("{new}$1"))
    ))
}
