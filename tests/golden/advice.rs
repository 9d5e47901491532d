//! Advice followed to the letter, and its limits.

#![allow(clippy::print_stdout, reason = "a test prints what it counted")]

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bellwether_config::advice::{BUDGET, advise};
use bellwether_config::render::{self, Look};
use bellwether_config::{ConfigReader, Diagnostic};

use crate::follow::{Followed, first_change};
use crate::{checked, folder};

/// Result of following the messages of a case.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Ending {
    ByFixes,
    WithExamples,
    WithFilesSupplied,
    NotMended,
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    for entry in fs::read_dir(from)
        .expect("a case")
        .map(|entry| entry.expect("an entry"))
    {
        match entry.path().is_dir() {
            true => copy(&entry.path(), &to.join(entry.file_name())),
            false => drop(fs::copy(entry.path(), to.join(entry.file_name())).expect("a copy")),
        }
    }
}

/// Does the two things that messages ask for and that are no edits: supplies a missing file, or saves as UTF-8.
fn supply_file(output: &str, case: &Path) -> Option<()> {
    if output.contains("help: save it as UTF-8") {
        let path = case.join("bellwether.yaml");
        let text: String = fs::read(&path).ok()?.into_iter().map(char::from).collect();
        return fs::write(path, text).ok();
    }
    let missing = Path::new(output.split_once("no such file: ")?.1.lines().next()?);
    let path = case.join(missing.strip_prefix(case).or(missing.strip_prefix("/")).ok()?);
    fs::create_dir_all(path.parent()?).ok()?;
    fs::write(path, "0123456789abcdef0123456789abcdef").ok()
}

/// Follows the messages about a folder; none if there are none at first.
fn follow(case: &Path) -> Option<Ending> {
    let (mut ending, mut was_refused) = (None, false);
    for _ in 0..50 {
        let found = checked(case, ConfigReader::new().with_root(case)).diagnostics;
        was_refused |= found.has_errors();
        if was_refused && !found.has_errors() || !found.iter().any(Diagnostic::is_always_shown) {
            return ending;
        }
        let output = render::text(&found, Look::default());
        ending = ending.max(Some(match first_change(&output, case) {
            Some(Followed::Fix) => Ending::ByFixes,
            Some(Followed::Example) => Ending::WithExamples,
            None if supply_file(&output, case).is_some() => Ending::WithFilesSupplied,
            None => {
                println!("no change is offered for:\n{output}");
                break;
            }
        }));
    }
    Some(Ending::NotMended)
}

/// Counted are all golden cases for which `check` prints a message without `-v`, whether it has advice or not. The first
/// printed change is made and the files are checked again, repeatedly. A refused case is mended when no error is left;
/// an accepted one when no warning or notice is left. As in all golden cases, the content of certificates is not read.
#[test]
fn advice_followed_to_the_letter_mends_95_percent_of_the_cases() {
    let mut endings: BTreeMap<Ending, Vec<_>> = BTreeMap::new();
    for case in fs::read_dir(folder("tests/golden/cases")).expect("cases") {
        let (case, scratch) = (case.expect("an entry"), tempfile::tempdir().expect("a folder"));
        copy(&case.path(), scratch.path());
        if let Some(ending) = follow(scratch.path()) {
            endings.entry(ending).or_default().push(case.file_name());
        }
    }
    let all: usize = endings.values().map(Vec::len).sum();
    let mut left = endings.remove(&Ending::NotMended).unwrap_or_default();
    // Any change to these would have to guess what the author meant, so none may be offered.
    let ambiguous = left
        .extract_if(.., |name| {
            name == "G03-belongs-elsewhere"
                || name == "G32-far-from-everything"
                || name == "G247-pasted-block"
                || name == "G97-prefix-not-matched"
        })
        .count();
    assert_eq!(ambiguous, 4);
    let all = all - ambiguous;
    let counts: Vec<_> = endings
        .iter()
        .map(|(ending, cases)| (ending, cases.len()))
        .collect();
    println!(
        "{} of {all} cases mended: {counts:?}; not mended: {left:?}",
        all - left.len()
    );
    assert!(all > 100 && left.len() * 100 <= all * 5, "{left:?}");
}

pub(crate) const HEAD: &str =
    "listeners: { web: 127.0.0.1:8080 }\nclusters: { app: { endpoints: [127.0.0.1:9001] } }\nroutes:\n";

pub(crate) fn route(lines: &str) -> String {
    format!("{HEAD}  - cluster: app\n    {lines}\n")
}

/// Messages about a file, and the file after the first change.
pub(crate) fn advised(text: &str) -> (String, String) {
    let scratch = tempfile::tempdir().expect("a folder");
    let path = scratch.path().join("bellwether.yaml");
    fs::write(&path, text).expect("a file");
    let output = render::text(
        &checked(scratch.path(), ConfigReader::new()).diagnostics,
        Look::default(),
    );
    assert_eq!(
        fs::read_to_string(&path).expect("a file"),
        text,
        "trials write nothing"
    );
    first_change(&output, scratch.path());
    (output, fs::read_to_string(path).expect("a file"))
}

#[test]
fn a_suggestion_that_fails_is_not_printed() {
    let text = route("clusters: [a, b]");
    let untried = ConfigReader::new()
        .read_bytes("x.yaml", text.as_bytes())
        .expect_err("refused");
    assert!(render::text(&untried, Look::default()).contains("did you mean `cluster`?"));
    let (output, _) = advised(&text);
    assert!(
        output.contains("E0201") && !output.contains("did you mean"),
        "{output}"
    );
}

#[test]
fn a_change_keeps_the_values_and_the_comments() {
    for (written, meant) in [
        (
            "retry: { max_body_size: 10Mi }",
            "retry: { max_body_size: 10MiB }",
        ),
        (
            "retry: { max_body_size: 2 gigs }",
            "retry: { max_body_size: 2GiB }",
        ),
        ("rate_limit: { rate: 5r/m }", "rate_limit: { rate: 5/m }"),
        ("path: /api", "match: { path_prefix: /api }"),
        ("read_timeout: 5", "timeout: 5s"),
        ("timeout: 30000", "timeout: 30000ms"),
        ("timeout_server: 5000", "timeout: 5000ms"),
        ("max_request_body_bytes: 100000", "max_body_size: 100000B"),
        ("allow: all", "allow: off"),
        (
            "hosts: a.example b.example",
            "match: { host: [a.example, b.example] }",
        ),
        ("match: { path: /api/* }", "match: { path_prefix: /api }"),
        ("match: { path: / }", "match: { path_prefix: / }"),
        (
            "match: { path: ^/old/(.*)$ }",
            "match: { path_regex: ^/old/(.*)$ }",
        ),
        ("rewrite: { host: $host }", "rewrite: { host: \"{hostname}\" }"),
        ("name:\u{a0}a", "name: a"),
        ("name: a\0", "name: a"),
        ("timeout: “5s”", "timeout: \"5s\""),
        ("time\u{200b}out: 5s", "timeout: 5s"),
        ("name: \"a\" b", "name: '\"a\" b'"),
    ] {
        let text = route(&format!("{written} # a remark"));
        for text in [text.replace('\n', "\r\n"), text.trim_end().to_owned(), text] {
            let (output, mended) = advised(&text);
            assert_eq!(mended, route(&format!("{meant} # a remark")), "{output}");
            assert!(!output.contains("align with"), "{output}");
        }
    }
}

#[test]
fn no_change_drops_a_restriction_and_no_fix_invents_a_number() {
    for (written, kept) in [
        ("[https://a.example:8443]", "[a.example:8443], tls: true"),
        (
            "[a.example:1], tls: { insecure_skip_verify: true }",
            "[a.example:1], tls: {}",
        ),
    ] {
        let file = |cluster| route("name: a").replace("[127.0.0.1:9001]", cluster);
        assert_eq!(advised(&file(written)).1, file(kept));
    }
    for written in [
        "deny: all",
        "deny: 192.0.2.7",
        "allow: { client_ip: 10.0.0.0/8, group: ops }",
    ] {
        assert_eq!(advised(&route(written)).1, route(written));
    }
    for written in ["allow:", "allow: false", "allow: []"] {
        assert_eq!(advised(&route(written)).1, route("allow: 10.0.0.0/8"));
    }
    for written in [
        "rate_limit: { rate: 5/day }",
        "retry: { max_body_size: 10 pages }",
    ] {
        let (output, _) = advised(&route(written));
        assert!(output.contains("error") && !output.contains("= fix"), "{output}");
    }
}

#[test]
fn no_change_gives_a_key_another_meaning_or_drops_it() {
    let file = |cluster| route("name: a").replace("[127.0.0.1:9001]", cluster);
    for cluster in [
        "[a.example:1], timeout: 2s",
        "[a.example:1], host: b.example",
        "[a.example:1 weight=3 max_conns=5]",
        "[{ address: a.example:1, disabled: true }]",
        "[{ address: a.example:1, backup: false }]",
    ] {
        let (output, after) = advised(&file(cluster));
        assert!(output.contains("error") && after == file(cluster), "{output}");
    }
    assert_eq!(
        advised(&file("[a.example:1, { address: b.example:1, backup: true }]")).1,
        file("[a.example:1, { address: b.example:1, priority: 1 }]")
    );
}

#[test]
fn other_habits_are_mended_by_the_printed_changes() {
    for text in [
        "listeners:\n  - port: 8443\n    ssl: on\n    ssl_certificate: a.pem\n    ssl_certificate_key: a.pem\n\
         routes:\n  - proxy_pass: http://localhost:3000\n",
        &route("auth_basic: Restricted\n    auth_basic_user_file: a.pem"),
        "listeners:\n- name: web\n  port: 8080\nroutes:\n- { path: /api, upstream: api }\n\
         upstreams:\n- name: api\n  servers:\n  - host: 127.0.0.1\n    port: 3000\n",
        "entryPoints:\n  web:\n    address: :8443\n    tls:\n      cert: a.pem\n      key: a.pem\n\
         routers:\n  - rule: Host(`a.example`) && PathPrefix(`/b`)\n    target: localhost:3000\n",
    ] {
        let scratch = tempfile::tempdir().expect("a folder");
        fs::write(scratch.path().join("a.pem"), "").expect("a file");
        fs::write(scratch.path().join("bellwether.yaml"), text).expect("a file");
        assert!(
            matches!(
                follow(scratch.path()),
                Some(Ending::ByFixes | Ending::WithExamples)
            ),
            "{text}"
        );
    }
}

#[test]
fn signs_of_other_proxies_are_never_taken_literally_in_silence() {
    let variables = [
        "/$1",
        "/$remote_addr",
        "/{header.referer}",
        "/{http.request.host}",
    ];
    let patterns = ["/api/*", "/*.png", "/users/{id}", "/users/:id", "^/old/(.*)$"];
    for (field, signs) in [
        ("match: { path: '@' }", &patterns[..]),
        ("match: { path_prefix: '@' }", &patterns),
        ("match: { host: '@' }", &["^shop$", "$host", "{name}.example"]),
        ("match: { headers: { a: '@' } }", &["*", "Bearer *", "^a"]),
        ("match: { query: { a: '@' } }", &["*", "^a"]),
        ("rewrite: { path: '@' }", &["/$1", "/{path}", "/new/*"]),
        ("rewrite: { host: '@' }", &variables),
        ("request_headers: { set: { a: '@' } }", &variables),
        ("response_headers: { add: { a: '@' } }", &variables),
        ("match: { path: /a }\n  - redirect: { path: '@' }", &variables),
        (
            "match: { path: /a }\n  - direct_response: { body: '@' }",
            &["$remote_addr"],
        ),
    ] {
        let plain = if field.contains("host") { "plain" } else { "/plain" };
        assert_eq!(advised(&route(&field.replace('@', plain))).0, "");
        for sign in signs {
            assert_ne!(advised(&route(&field.replace('@', sign))).0, "", "{field} {sign}");
        }
    }
    for confirmed in [
        "request_headers: { set: { a: $$host, b: '{host}', c: '${X:-y}' } }",
        "match: { path: [/], headers: { a: { exact: '*' } } }",
        "rate_limit: { rate: 1/s, key: route }",
    ] {
        assert_eq!(advised(&route(confirmed)).0, "");
    }
}

#[test]
fn what_may_behave_differently_is_an_example_and_no_fix() {
    let lines = [
        "timeout: 5000",
        "timout: 5000",
        "max_body_size: 100",
        "proxy_read_timeout: 5s",
        "add_header: Cache-Control public",
        "gzip: on",
        "root: public",
        "match: { PathPrefix: /a }",
        "location: /a",
        "pass_host_header: false",
        "proxy_http_version: 1.0",
        "rewrite: ^/a(.*) /b$1",
        "auth_basic_user_file: bellwether.yaml",
        "proxy_set_header: X-Path $uri",
        "match: { path: /a/* }",
    ];
    for text in lines.map(route) {
        let (output, _) = advised(&text);
        assert!(
            output.contains("= example") && !output.contains("= fix"),
            "{output}"
        );
    }
}

#[test]
fn a_regex_that_was_written_for_a_search_gets_a_notice_with_the_whole_one() {
    let closing = |regex| {
        route(&format!(
            "allow: 10.0.0.0/8\n    match: {{ path_regex: '{regex}' }}"
        ))
    };
    let open = |regex| route(&format!("match: {{ path_regex: '{regex}' }}"));
    let anywhere = [
        "^/admin",
        r"\.(env|sql)$",
        r"/\.",
        "(?i)admin",
        "^/a(/|$)",
        "^/a$|/b$",
    ];
    for text in anywhere.map(open).into_iter().chain([
        closing("/wp-(admin|login)"),
        route("match: { headers: { a: { regex: ^curl } } }"),
    ]) {
        let (output, mended) = advised(&text);
        assert!(output.contains("H0717"), "{text}");
        assert_eq!(advised(&mended).0, "");
    }
    for text in ["/admin(/.*)?", "^/admin$", "^/a/.*", r".*\.sql"]
        .map(closing)
        .into_iter()
        .chain([open("/users/[0-9]+")])
    {
        assert_eq!(advised(&text).0, "");
    }
}

#[test]
fn a_restriction_that_misses_what_it_seems_to_mean_gets_a_warning() {
    let output = |setting: &str, condition: &str| {
        advised(&route(&format!("{setting}\n    match: {{ {condition} }}"))).0
    };
    for condition in [
        "path_prefix: /admin/*",
        "path: '/users/:id'",
        "path: '/users/{id}/keys'",
        "path: '/users/<int:id>'",
        "path_prefix: '/(admin|staff)'",
        "path_prefix: '/admin,/staff'",
        "path_prefix: /wp-",
        "path_regex: /admin",
        "path_regex: ^/admin",
        "path_regex: '\\.sql$'",
        "path_regex: /admin/*",
        "path_regex: '^/users/:id$'",
        "method: ANY",
        "headers: { x-role: 'admin*' }",
        "grpc: { service: a.B, method: '*' }",
    ] {
        for restriction in ["allow: 10.0.0.0/8", "rate_limit: { rate: 1/s, key: client_ip }"] {
            let output = output(restriction, condition);
            assert!(output.contains("warning[W0645]"), "{condition}: {output}");
        }
        assert!(!output("timeout: 1s", condition).contains("W0645"), "{condition}");
    }
    for condition in [
        "path_prefix: [/admin, /-, /.git, '/v1/db:drop']",
        "path: /report/",
        "path_regex: '/teams/[0-9]+/keys'",
        "path_regex: '^/admin/*$'",
        "path_regex: '(?i)/admin(/.*)?'",
        "method: PURGE",
    ] {
        let output = output("allow: 10.0.0.0/8", condition);
        assert!(
            !output.contains("warning[") && !output.contains("error["),
            "{condition}: {output}"
        );
    }
}

#[test]
fn the_file_of_another_program_is_named_and_not_repaired() {
    for (name, text) in [
        (
            "nginx",
            "events {\n  # none\n}\nhttp {\n  server {\n    listen 80;\n  }\n}\n",
        ),
        ("nginx", "server { listen 80; }"),
        ("HAProxy", "defaults\n\tmode http\nlisten web\n\tbind :80\n"),
        ("Caddyfile", "shop.example {\n\treverse_proxy app:80\n}\n"),
        ("Traefik", "[entryPoints.web]\naddress = \":80\"\n"),
        ("Envoy", "admin: {}\nstatic_resources:\n  listeners: []\n"),
        ("Kubernetes", "apiVersion: networking.k8s.io/v1\nkind: Ingress\n"),
    ] {
        let (output, _) = advised(text);
        assert!(
            output.contains("E0112") && output.contains(name) && !output.contains("tried"),
            "{output}"
        );
    }
    assert!(!advised(&route("proxy_pass http://app;")).0.contains("E0112"));
}

#[test]
fn a_credential_under_a_wrong_key_is_not_printed() {
    for line in [
        "token: sesame",
        "pasword: sesame",
        "pwd: sesame",
        "pass: sesame",
        "authToken: sesame",
        "tokens:\n      - sesame",
        "proxy_set_header: Authorization \"Bearer sesame\"",
        "whatever: sesame4711abc",
    ] {
        let (output, _) = advised(&route(line));
        assert!(output.contains("error") && !output.contains("sesame"), "{output}");
    }
    assert!(advised(&route("whatever: sesame")).0.contains("sesame"));
}

/// The printed lines must be the ones that were tried, in every layout that damage leaves behind.
#[test]
fn a_printed_change_of_a_damaged_file_has_the_announced_result() {
    let signs = [
        "", "\n", "\t", " ", "é", "\u{a0}", "\"", "`", "[", "}", ": ", "- ", "#", "&a ", "$", "\r\n",
    ];
    let text =
        route("match: { path_prefix: [/a, /b] } # é\n    timeout: 5s\n    retry:\n      num_retries: 2");
    let errors = |text: &str| {
        let found = ConfigReader::new().read_bytes("x.yaml", text.as_bytes()).err();
        found.map_or(0, |found| {
            found.iter().filter(|problem| problem.is_error()).count()
        })
    };
    let mut followed = 0;
    for ((at, c), sign) in text.char_indices().zip(signs.iter().cycle()) {
        let damaged = format!("{}{sign}{}", &text[..at], &text[at + c.len_utf8()..]);
        let (output, mended) = advised(&damaged);
        if output.starts_with("error")
            && output.contains("was tried")
            && !output.contains("after it")
            && !output.contains("warning")
        {
            assert!(errors(&mended) < errors(&damaged), "{damaged}\n{output}");
            followed += 1;
        }
    }
    assert!(followed > 50, "{followed}");
}

#[test]
fn trials_of_a_large_file_are_bounded_and_say_so() {
    let routes: String = (0..30)
        .map(|n| format!("  - {{ match: {{ path: /{n} }}, cluster: ap }}\n"))
        .collect();
    for (padding, tried) in [(0, 20), (BUDGET / 4, 3), (BUDGET, 0)] {
        let text = format!("{HEAD}{routes}#{}\n", "x".repeat(padding));
        let reader = ConfigReader::new();
        let mut found = reader.read_bytes("x.yaml", text.as_bytes()).expect_err("refused");
        assert_eq!(advise(&reader, &mut found, &|_, _| {}), tried);
        let output = render::text(&found, Look::default());
        assert_eq!(output.matches("= fix:").count(), tried);
        assert_eq!(output.contains("was not tried"), tried < 20);
    }
}
