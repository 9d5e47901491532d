//! The problem of GET requests that write, for which the configuration has no route.

use bellwether_consistency::group::writing_reads::ShownPattern;
use bellwether_core::status::{Finding, Impact};

/// Number of paths that are named.
const NAMED: usize = 12;
/// Number of routes that are suggested at once. A path leaves the list when its route has had a request.
const ADVISED: usize = 4;

/// The problem of a cluster that has learned these patterns, the busiest first; none without any.
#[must_use]
pub(crate) fn writing_reads(cluster: &str, patterns: &[ShownPattern]) -> Option<Finding> {
    let mut distinct: Vec<&ShownPattern> = Vec::new();
    // Patterns that differ only in their query look the same.
    for pattern in patterns {
        if !distinct.contains(&pattern) {
            distinct.push(pattern);
        }
    }
    if distinct.is_empty() {
        return None;
    }
    let mut paths: Vec<String> = distinct.iter().copied().map(path).collect();
    let routes: Vec<String> = (distinct.iter().take(ADVISED))
        .map(|pattern| {
            format!(
                "{{ match: {{ {} }}, cluster: {}, operation: write }}",
                condition(pattern),
                quoted(cluster)
            )
        })
        .collect();
    if paths.len() > NAMED {
        let more = format!("and {} more", paths.len() - NAMED);
        paths.splice(NAMED.., [more]);
    }
    let title = format!("Some GET requests to {cluster} seem to write");
    let mut finding = Finding::new("writing_reads", cluster, Impact::Later, title)
        .why(format!(
            "These paths failed on a replica, and work on the primary: {}.",
            paths.join(", ")
        ))
        .does(
            "Sends them straight to the primary. After a restart it has to learn that again, and the first request for each \
             path runs its handler twice.",
        )
        .you(format!(
            "If they do write, give each a route above the general one, with the same access rules: {}",
            routes.join(", ")
        ));
    finding.cluster = Some(cluster.to_owned());
    Some(finding)
}

fn path(pattern: &ShownPattern) -> String {
    let segments = pattern.segments.iter().map(|name| name.as_deref().unwrap_or("*"));
    let rest = pattern.is_cut.then_some("…");
    segments.chain(rest).flat_map(|name| ["/", name]).collect()
}

/// The condition of a route that matches the pattern.
fn condition(pattern: &ShownPattern) -> String {
    if !pattern.is_cut && pattern.segments.iter().all(Option::is_some) {
        return format!("path: {}", quoted(&path(pattern)));
    }
    let mut regex = String::new();
    for segment in &pattern.segments {
        regex.push('/');
        let Some(name) = segment else {
            regex.push_str("[^/]+");
            continue;
        };
        for letter in name.chars() {
            if r"\.+*?()|[]{}^$".contains(letter) {
                regex.push('\\');
            }
            regex.push(letter);
        }
    }
    if pattern.is_cut {
        regex.push_str("/.*");
    }
    format!("path_regex: {}", quoted(&regex))
}

/// Text as a YAML scalar. Clients choose the path, so it must not end the scalar or refer to a variable of the environment.
fn quoted(text: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/-_.".contains(letter);
    match text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', "''").replace('$', "$$")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condition_of(segments: &[Option<&str>]) -> String {
        condition(&ShownPattern {
            segments: segments.iter().map(|name| name.map(Into::into)).collect(),
            is_cut: false,
        })
    }

    #[test]
    fn the_suggested_route_matches_the_pattern_and_keeps_a_path_as_text() {
        assert_eq!(
            condition_of(&[Some("auth"), Some("callback")]),
            "path: /auth/callback"
        );
        assert_eq!(
            condition_of(&[Some("u"), None, Some("a.php")]),
            r"path_regex: '/u/[^/]+/a\.php'"
        );
        assert_eq!(condition_of(&[Some("'},x:${A}")]), "path: '/''},x:$${A}'");
    }
}
