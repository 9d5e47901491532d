//! Host names of listeners and routes: exact, with `*.` for one or more labels, or empty for all.

use std::iter::once;

/// True for a DNS name in lower case, without a wildcard. An address is none.
pub(crate) fn is_name(host: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        (1..=63).contains(&label.len()) && label.bytes().all(is_allowed) && label.trim_matches('-') == label
    };
    let last = host.rsplit('.').next().unwrap_or(host);
    host.len() <= 253 && host.split('.').all(is_label) && !last.bytes().all(|byte| byte.is_ascii_digit())
}

/// True for a DNS name with or without a wildcard.
pub(crate) fn is_pattern(host: &str) -> bool {
    is_name(host.strip_prefix("*.").unwrap_or(host))
}

/// True if `wide` takes every name that `narrow` takes.
pub(crate) fn covers(wide: &str, narrow: &str) -> bool {
    let suffix = wide.strip_prefix('*');
    wide.is_empty() || wide == narrow || suffix.is_some_and(|suffix| narrow.ends_with(suffix))
}

/// The names that both take.
pub(crate) fn intersection<'a>(a: &'a str, b: &'a str) -> Option<&'a str> {
    covers(a, b).then_some(b).or_else(|| covers(b, a).then_some(a))
}

/// All patterns that cover `host`, from itself to the widest.
pub(crate) fn covering(host: &str) -> impl Iterator<Item = String> {
    let dots = host.strip_prefix("*.").unwrap_or(host);
    let wildcards = dots
        .match_indices('.')
        .map(move |(at, _)| format!("*{}", &dots[at..]));
    let all = (!host.is_empty()).then(String::new);
    once(host.to_owned()).chain(wildcards).chain(all)
}
