//! Files of the configuration, and what is compiled from them.

use prost::Message as _;

use super::*;
use crate::support::client::{ask, get};

#[test]
fn a_configuration_past_a_limit_is_refused() {
    refused(&"#".repeat(10 * MIB), &[], "larger than 10 MiB");
    refused(&format!("x-a: {}", "[".repeat(100)), &[], "deeper than 64 levels");
    refused(
        &format!("x-a:\n{}", deep_aliases(150)),
        &[],
        "deeper than 64 levels",
    );
    refused(
        &format!("x-a:\n{}", wide_aliases(9)),
        &[],
        "more than 1000000 values",
    );
    refused(
        &format!("x-a:\n{}", long_aliases(100_000)),
        &[],
        "more than 64 MiB of text",
    );
    let include = |count: usize| format!("include: [{}]", "a,".repeat(count));
    refused(&include(1_000), &[("a", "version: 1")], "more than 1000 files");
    refused(
        &include(999),
        &[("a", &format!("x-a:\n{}", wide_aliases(5)))],
        "more than 5000000 values",
    );
    refused(
        &include(999),
        &[("a", &format!("x-a:\n{}", long_aliases(400)))],
        "more than 64 MiB of text",
    );
}

#[test]
fn a_file_past_its_limit_is_refused_and_one_at_it_is_read() {
    let filled = "routes: [{ direct_response: { body: '${file:f}' } }]";
    let body = "routes: [{ direct_response: { body_file: f } }]";
    let users = "routes: [{ cluster: app, allow: { users: f } }]";
    for (config, limit, cause) in [
        (filled, MIB, "`f` is larger than 1 MiB"),
        (body, MIB, "the limit is 1MiB"),
        (users, 8 * MIB, "larger than 8MiB"),
    ] {
        accepted(config, &[("f", &"#".repeat(limit))]);
        refused(config, &[("f", &"#".repeat(limit + 1))], cause);
    }
    let often = filled.replace("${file:f}", &"${file:f}".repeat(10_000));
    refused(
        &often,
        &[("f", &"#".repeat(MIB))],
        "more than 64 MiB are filled in",
    );
    let descriptors = "routes: [{ cluster: app, operation: { grpc: f } }]";
    refused(descriptors, &[("f", &"#".repeat(16 * MIB + 1))], "16");
    let trusted = "routes: [{ cluster: app }]\ndefaults: { cluster: { tls: { ca: f } } }";
    refused(trusted, &[("f", &"#".repeat(64 * MIB + 1))], "larger than 64 MiB");
}

#[tokio::test]
async fn a_long_file_is_filled_in_whole() {
    let config = "listeners: { web: 127.0.0.1:0 }\nroutes: [{ direct_response: { body: '${file:f}' } }]\n";
    let proxy = Start::new(config).file("f", &"x".repeat(200_000)).start().await;
    assert_eq!(get(proxy.web(), "/").await.body.len(), 200_000);
}

#[test]
fn many_wildcards_and_regexes_are_accepted() {
    let wildcard = |n| format!("- {{ cluster: app, match: {{ host: '*.{n}.example' }} }}");
    accepted(&format!("routes:\n{}", lines(20_000, wildcard)), &[]);
    let regex = |n| format!(r"- {{ cluster: app, match: {{ path_regex: '/{n}/\w{{1,64}}' }} }}");
    accepted(&format!("routes:\n{}", lines(1_000, regex)), &[]);
}

#[test]
fn routes_with_long_lists_are_compared() {
    let addresses = lines(50_000, |n| format!("10.0.{}.{},", n / 256, n % 256)).replace('\n', " ");
    let route = format!("- {{ cluster: app, match: {{ client_ip: [{addresses}] }} }}\n");
    refused(
        &format!("routes:\n{route}{route}"),
        &[],
        "match the same requests",
    );
}

#[test]
fn what_routes_inherit_is_kept_once() {
    let routes = lines(2_000, |n| {
        format!("- {{ cluster: app, match: {{ path: /{n} }} }}")
    });
    let addresses = lines(10_000, |n| format!("10.0.{}.{},", n / 256, n % 256)).replace('\n', " ");
    for (allow, body) in [
        (format!("[{addresses}]"), "body_file: page"),
        (format!("{{ client_ip: [{addresses}] }}"), "body: '${file:page}'"),
    ] {
        let page = format!("fallback: {{ direct_response: {{ {body} }} }}");
        let config = format!("defaults: {{ route: {{ allow: {allow}, {page} }} }}\nroutes:\n{routes}");
        let page = "x".repeat(300_000);
        accepted(&config, &[("page", &page)]);
        let (code, shown) = run("config show", &config, &[("page", &page)]);
        assert_eq!((code, shown.matches("10.0.39.15/32").count()), (Some(0), 1));
        // In all routes but the first, and in `defaults`.
        assert_eq!(shown.matches("allow: *allow-").count(), 2_000);
    }
}

#[test]
fn mistakes_all_along_one_line_are_reported() {
    let config = format!("routes: [{}]", "{ cluster: app, timeout: 5 }, ".repeat(20_000));
    refused(&config, &[], "20000 errors");
    let (code, text) = run("check -o github", &config, &[]);
    assert_eq!((code, text.matches("::error").count()), (Some(3), 20_000));
    assert!(text.contains(",col=600005,"));
}

#[test]
fn a_block_that_is_switched_on_in_other_words_says_how() {
    refused("routes: [{ cluster: app, compression: True }]", &[], "write true");
}

#[test]
fn includes_are_nested_and_counted_up_to_their_limits() {
    let check = |files: Vec<(String, String)>, include: &str, cause: Option<&str>| {
        let files: Vec<_> = files.iter().map(|(name, text)| (&**name, &**text)).collect();
        let config = format!("routes: [{{ cluster: app, match: {{ path: / }} }}]\ninclude: [{include}]");
        match cause {
            Some(cause) => refused(&config, &files, cause),
            None => accepted(&config, &files),
        }
    };
    let chain = |depth: usize| {
        let links = (1..depth).map(|n| (format!("f{n}"), format!("include: [f{}]", n + 1)));
        links
            .chain([(format!("f{depth}"), "x-a: 1".to_owned())])
            .collect()
    };
    check(chain(64), "f1", None);
    check(chain(65), "f1", Some("nested deeper than 64 levels"));
    let route = |n| format!("routes: [{{ cluster: app, match: {{ path: /{n} }} }}]");
    let many = |count: usize| (0..count).map(|n| (format!("{n}.part"), route(n))).collect();
    check(many(999), "'*.part'", None);
    check(many(1_000), "'*.part'", Some("more than 1000 files"));
}

#[test]
fn a_large_configuration_is_accepted() {
    let route = "routes: [{ cluster: app }]\n";
    accepted(&format!("{route}{}", "#".repeat(9 * MIB)), &[]);
    accepted(&format!("{route}x-a:\n{}", wide_aliases(5)), &[]);
    accepted(&format!("{route}x-a:\n{}", long_aliases(400)), &[]);
    accepted(&format!("{route}x-a:\n{}", deep_aliases(1)), &[]);
    let body = format!(
        "routes: [{{ direct_response: {{ body: '{}' }} }}]",
        "${file:f}".repeat(10)
    );
    accepted(&body, &[("f", &"x".repeat(MIB))]);
    // Ten times the roots that a system trusts.
    let authority = crate::support::pki::Authority::new("ca");
    let roots = std::fs::read_to_string(authority.ca()).unwrap().repeat(1_500);
    accepted(
        &format!("{route}defaults: {{ cluster: {{ tls: {{ ca: f }} }} }}"),
        &[("f", &roots)],
    );
    let hash = "$2y$04$abcdefghijklmnopqrstuuwurWIdVVT4m5pTArtqnFNM69nySdHj.";
    let users = lines(100_000, |n| format!("u{n}:{hash}"));
    accepted(
        "routes: [{ cluster: app, allow: { users: f } }]",
        &[("f", &users)],
    );
}

/// A descriptor set with one service.
fn descriptor_set(methods: usize) -> Vec<u8> {
    let field = |number: u8, content: &[u8]| {
        let mut field = content.to_vec().encode_to_vec();
        field[0] = number << 3 | 2;
        field
    };
    let method = |n| field(2, &field(1, format!("M{n}").as_bytes()));
    let service: Vec<u8> = field(1, b"S")
        .into_iter()
        .chain((0..methods).flat_map(method))
        .collect();
    field(1, &field(6, &service))
}

#[test]
fn a_descriptor_set_is_read_once_and_has_so_many_methods() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = format!(
        "defaults: {{ route: {{ operation: {{ grpc: {:?} }} }} }}\n{}",
        file.path(),
        routes("")
    );
    std::fs::write(&file, descriptor_set(100_000)).unwrap();
    accepted(&config, &[]);
    std::fs::write(&file, descriptor_set(100_001)).unwrap();
    refused(&config, &[], "more than 100000 methods");
}

/// 2,000 routes with these further keys, in which `#` is the number of the route.
fn routes(keys: &str) -> String {
    let route = |n: usize| {
        format!("- {{ cluster: app, match: {{ path: /# }}, {keys} }}").replace('#', &n.to_string())
    };
    format!("routes:\n{}", lines(2_000, route))
}

#[test]
fn every_inherited_list_is_kept_and_shown_once() {
    let list = |item: &str| {
        (0..10_000)
            .map(|n| item.replace('#', &n.to_string()) + ", ")
            .collect::<String>()
    };
    let (names, origins) = (list("x-#"), list("https://#.example"));
    let (types, methods) = (list("text/t#"), list("a.B/M#"));
    let policy = format!(
        "{{ cors: {{ origins: [{origins}], headers: [{names}], expose: [{names}] }}, compression: {{ types: [{types}] }}, \
         operation: {{ grpc: {{ read_methods: [{methods}] }}, jsonrpc: {{ read_methods: [{names}] }} }}, \
         fallback: {{ direct_response: {{ body: '{}' }} }} }}",
        list("{path} #")
    );
    // A route that changes one key of a block still shares the lists of that block.
    let routes = routes("policy: p, cors: { origins: 'https://#.example' }");
    let config = format!("policies: {{ p: {policy} }}\n{routes}");
    accepted(&config, &[]);
    let config = format!(
        "defaults: {{ route: {policy} }}\n{}",
        self::routes("compression: { min_size: #KiB }")
    );
    accepted(&config, &[]);
    let (code, shown) = run("config show", &config, &[]);
    assert_eq!(code, Some(0));
    for (last, count) in [
        ("//9999.example", 1),
        ("x-9999", 3),
        ("/t9999", 1),
        ("/M9999", 1),
        ("} 9999", 1),
    ] {
        assert_eq!(shown.matches(last).count(), count, "{last}");
    }
}

#[tokio::test]
async fn routes_that_share_a_value_keep_what_they_change() {
    let origins = lines(200, |n| format!("https://{n}.example,")).replace('\n', " ");
    let config = format!(
        "defaults: {{ route: {{ cors: {{ origins: [{origins}] }}, fallback: {{ when: [5xx], direct_response: {{ body: '{{path}}{}' }} }} }} }}\n\
         routes:\n\
         - {{ cluster: app, match: {{ path_prefix: /html }}, response_headers: {{ set: {{ content-type: text/html }} }} }}\n\
         - {{ cluster: app }}\n",
        " ".repeat(3_000)
    );
    let app = Upstream::answers(500, "");
    let (_, shown) = run("config show", &config, &[]);
    assert!(shown.contains("origins: *origins-") && shown.contains("body: *body-"));
    let routes = &shown[shown.find("\nroutes:").unwrap()..];
    let end = routes.find("\nclusters:").unwrap_or(routes.len());
    let head = HEAD.replace("127.0.0.1:9", &app.address().to_string());
    let proxy = limited(Start::new(&format!("{head}{}\n", &routes[..end]))).await;
    for (path, page) in [("/html/'", "/html/&#39;"), ("/'", "/'")] {
        let fields = "accept: text/html\r\norigin: https://199.example\r\n";
        let answer = ask(proxy.web(), "GET", path, fields, b"").await;
        assert_eq!(answer.text().trim(), page);
        assert!(answer.fields.has("access-control-allow-origin"));
    }
}

#[test]
fn a_template_with_many_fields_is_compiled_in_one_pass() {
    let config = |content_type| {
        format!(
            "routes: [{{ direct_response: {{ body: '${{file:f}}', headers: {{ content-type: {content_type} }} }} }}]"
        )
    };
    for (content_type, start, piece) in [
        ("text/html", "", "<p>{path}"),
        ("text/html", "<a href=\"", "{route}"),
        ("text/html", "<svg><script>", "{route}"),
        ("application/json", "", "{path}"),
    ] {
        accepted(
            &config(content_type),
            &[("f", &(start.to_owned() + &piece.repeat(100_000)))],
        );
    }
}
