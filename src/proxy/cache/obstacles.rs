//! Names the headers and cookies that keep a request from the cache, and the setting that lets it in.
//!
//! Invariant: following the advice never shares one user's response with another. Only cookies that are known to belong to analytics
//! or to a load balancer are suggested for `ignore`.

use std::collections::BTreeSet;

use bellwether_headers::Headers;
use bellwether_route::HashKey;

use super::lookup::Lookup;
use crate::request::cx::RequestCx;

/// Cookies of Google Analytics, Meta, Hotjar, Matomo, Cloudflare and AWS, which the service does not read. A `*` stands for an ID.
#[rustfmt::skip]
const NOT_FOR_SERVICE: [&str; 13] = [
    "_ga", "_ga_*", "_gid", "_gat", "_gcl_au", "_fbp", "_hjSession_*", "_hjSessionUser_*", "_pk_id.*", "_pk_ses.*", "__cf_bm", "AWSALB", "AWSALBCORS",
];
/// Clients choose the names, so their number and length are limited.
const MOST_NAMES: usize = 8;
const LONGEST_NAME: usize = 64;

/// The reason and the remedy. None if a verified identity is in the way, which no setting overrides.
pub(super) fn explain(lookup: &Lookup<'_>, cx: &RequestCx, headers: &Headers) -> Option<(String, String)> {
    let (rules, edge) = (lookup.key_rules(), cx.edge.as_deref()?);
    if lookup.is_identified(cx, edge) {
        return None;
    }
    let mut found = BTreeSet::new();
    for (_, line) in lookup.telling_lines(edge, headers) {
        if line.is("cookie") {
            // A pair without a name is all value.
            let names = (rules.unnamed_cookies(&line))
                .filter_map(|pair| printable(&pair[..pair.iter().position(|byte| *byte == b'=')?]));
            found.extend(names.map(|name| format!("cookie:{name}")));
        } else {
            found.extend(printable(line.name).map(|name| format!("header:{}", name.to_ascii_lowercase())));
        }
    }
    let is_analytics = |part: &&str| {
        let is = |name: &str, known: &str| match known.strip_suffix('*') {
            Some(start) => (name.strip_prefix(start))
                .is_some_and(|id| id.contains(|letter: char| letter.is_ascii_digit())),
            None => name == known,
        };
        (part.strip_prefix("cookie:")).is_some_and(|name| NOT_FOR_SERVICE.iter().any(|known| is(name, known)))
    };
    let found: Vec<_> = found.iter().map(String::as_str).take(MOST_NAMES).collect();
    let (ignored, keyed): (Vec<_>, Vec<_>) = found.iter().copied().partition(is_analytics);
    let settings: Vec<_> = [
        setting("ignore", rules.ignored, &ignored),
        setting("key", rules.keyed, &keyed),
    ]
    .into_iter()
    .flatten()
    .collect();
    let caveat = match keyed.is_empty() {
        true => "",
        false => {
            " Each value in `key` gets its own responses, so one that always differs gives no hits. Leave out logins and API keys, because \
             their pages would stay stale after a change or a logout. Move a name to `ignore` only if the service does not use it."
        }
    };
    (!found.is_empty()).then(|| {
        (
            format!(
                "its request had {}, by which the service may recognise a user",
                found.join(", ")
            ),
            format!("Add `{}` to the route's `cache`.{caveat}", settings.join(", ")),
        )
    })
}

fn printable(name: &[u8]) -> Option<&str> {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"._-".contains(byte);
    str::from_utf8(name)
        .ok()
        .filter(|_| (1..=LONGEST_NAME).contains(&name.len()) && name.iter().all(is_plain))
}

fn setting(key: &str, present: &[HashKey], more: &[&str]) -> Option<String> {
    let all = (present.iter().map(ToString::to_string)).chain(more.iter().map(ToString::to_string));
    let quoted: Vec<_> = all.map(|part| format!("{part:?}")).collect();
    (!more.is_empty()).then(|| format!("{key}: [{}]", quoted.join(", ")))
}
