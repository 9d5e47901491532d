//! Rewrites and redirects: what is made of a path is a path without dot segments and hidden hosts, or refused.
#![no_main]

mod http1;
mod message;
// The sources name the codec by its crate, and each other by the root of theirs.
extern crate self as bellwether_wire;
use message::*;

use libfuzzer_sys::arbitrary::{Result, Unstructured};
use message::forwarded::Scheme;
use message::path::{self, PathDifference, Spellings};
use message::redirect::{Redirect, RedirectSettings, RedirectedRequest};
use message::request_field::RequestValues;
use message::rewrite::{PathRewrite, Rewrite};
use message::template::TemplateValues;

const PATTERNS: [&str; 8] = [
    "/(.*)",
    "(.*)",
    "/a/(?<rest>.*)",
    "/([^/]*)/(.*)",
    "(/[a-z]+)+",
    "/(%2[Ff]|x)?(.*)",
    "(?s).*",
    "/a|/b(.)",
];
const PIECES: [&str; 16] = [
    "/", ".", "..", "$1", "$0", "${rest}", "$$", "?", "%", "2f", "%2e", "a", "?x=", "\\", " ", "$2",
];

fn substitution(u: &mut Unstructured<'_>) -> Result<String> {
    let mut out = String::new();
    for _ in 0..u.int_in_range(0..=6)? {
        if u.ratio(1, 8)? {
            out.push_str(u.arbitrary()?);
        } else {
            out.push_str(u.choose(&PIECES)?);
        }
    }
    Ok(out)
}

fn is_target(target: &str) {
    let (path, query) = target
        .split_once('?')
        .map_or((target, None), |(path, query)| (path, Some(query)));
    assert!(path::normalise(path).is_ok(), "{target:?}");
    assert_ne!(path::difference(path), PathDifference::Dots, "{target:?}");
    if let Some(query) = query {
        assert_eq!(path::check_query(query), Ok(()), "{target:?}");
    }
    assert!(
        target
            .bytes()
            .all(|byte| byte > b' ' && byte != 0x7f && byte != b'#')
    );
}

fn run(u: &mut Unstructured<'_>) -> Result<()> {
    let written: &str = u.arbitrary()?;
    let query: Option<&str> = u.arbitrary()?;
    let Ok(path) = path::normalise(written) else {
        return Ok(());
    };
    let query = query.filter(|query| path::check_query(query).is_ok());
    let sent = match path::difference(written) {
        PathDifference::Dots => &*path,
        PathDifference::Escapes | PathDifference::Slashes(_) => written,
    };
    let spellings = Spellings { one: &path, sent };
    let cuts: Vec<usize> = (0..=path.len())
        .filter(|at| *at == path.len() || path.as_bytes()[*at] == b'/')
        .collect();
    let prefix = &path[..*u.choose(&cuts)?];
    let new = substitution(u)?;
    let pattern: String = if u.ratio(1, 4)? {
        u.arbitrary::<&str>()?.chars().take(40).collect()
    } else {
        (*u.choose(&PATTERNS)?).to_owned()
    };
    let rewrites = [
        PathRewrite::prefix(&new),
        PathRewrite::whole(&new),
        PathRewrite::regex(&pattern, &new),
    ];
    for rewrite in rewrites.into_iter().flatten() {
        let rewrite = Rewrite::new(Some(rewrite), None).expect("no host, no template");
        if let Ok(Some(target)) = rewrite.target(spellings, query, Some(prefix)) {
            is_target(&target);
            assert!(!target.starts_with("//"), "{target:?}");
        }
    }

    let values = TemplateValues {
        client_ip: [192, 0, 2, 1].into(),
        host: "shop.example:8080",
        path: &path,
        request_id: "id",
        route: "r",
        cluster: "",
        endpoint: "",
        tls_peer: "",
    };
    let settings = RedirectSettings {
        scheme: *u.choose(&[None, Some(Scheme::Http), Some(Scheme::Https)])?,
        host: *u.choose(&[None, Some("www.{host}"), Some("other.example")])?,
        port: u.arbitrary()?,
        path: None,
        path_prefix: u.ratio(1, 2)?.then_some(&*new),
        status: None,
    };
    let Ok(redirect) = Redirect::compile(&settings) else {
        return Ok(());
    };
    for host in ["shop.example:8080", "shop.example", "[::1]:80", ""] {
        let asked = RedirectedRequest {
            scheme: Scheme::Http,
            host,
            path: spellings,
            query,
            matched_prefix: Some(prefix),
        };
        // None: it cannot be said without a host, and there is none.
        let Some(location) = redirect.location(&asked, &values, RequestValues::none()) else {
            assert!(host.is_empty());
            continue;
        };
        let rest = match location.split_once("://") {
            Some((_, rest)) if !location.starts_with('/') => rest,
            _ => location.as_str(),
        };
        let at = rest.find('/').expect("a path");
        // Nothing of the path can become part of the host: "//evil" would be an address of its own.
        assert!(at > 0 || !rest.starts_with("//"), "{location}");
        is_target(&rest[at..]);
        assert!(location.is_ascii(), "{location}");
        let response = message::reply::redirect(redirect.status(), &location);
        assert!(message::is_field_value(response.headers()["location"].as_bytes()));
    }
    Ok(())
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let _enough = run(&mut Unstructured::new(input));
});
