//! A rule that cannot mean what it says has its plain meaning, or gets a warning.

use std::fmt::Write as _;

use crate::commands::{run, text};
use crate::support::client::get;
use crate::support::proxy::proxy;
use crate::support::upstream::Upstream;

const WEB: &str = "listeners:\n  web: 127.0.0.1:0\n";
const MESH: &str = "mesh: { mode: permissive, namespace: shop }\nidentity: { spiffe: 'unix:/nowhere.sock' }\nlisteners:\n  \
                    in: { address: ':15006', original_destination: true }\n  \
                    out: { address: ':15001', direction: outbound, original_destination: true }\n";

/// All that a command prints for a file, which must be valid.
fn printed(config: &str, command: &[&str]) -> String {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("bellwether.yaml"), config).unwrap();
    let output = run(folder.path(), &[command, &["-c", "bellwether.yaml"]].concat());
    let said = text(&output.stdout) + &text(&output.stderr);
    // `explain` ends with an error status for a request without a route.
    assert!(
        output.status.success() || said.contains("no route"),
        "{config}\n{said}"
    );
    said
}

/// Claims that `check` gives these routes this warning, and no other; or none, for an empty code.
#[track_caller]
fn warns(start: &str, routes: &str, code: &str) {
    let said = printed(&format!("{start}routes: [{routes}]\n"), &["check"]);
    let codes: Vec<_> = said.split("warning[").skip(1).map(|rest| &rest[..5]).collect();
    assert_eq!(codes.concat(), code, "{routes}\n{said}");
}

#[test]
fn a_condition_that_cannot_mean_what_it_says_gets_a_warning() {
    for (conditions, code) in [
        ("path_prefix: /.", "W0640"),
        ("path_prefix: /a/..", "W0640"),
        ("path: /%2e/a", "W0640"),
        ("path_prefix: //", "W0640"),
        ("path_prefix: [/.git, /privé, /%7euser, /a..b]", ""),
        ("path_regex: '/a//b'", "W0641"),
        ("path_regex: '/a|/b//c'", "W0641"),
        (r"path_regex: '.*/\.\./.*'", "W0641"),
        (r"path_regex: '/a\?b=.*'", "W0641"),
        ("path_regex: 'admin/.*'", "W0641"),
        ("path_regex: '/100%'", "W0641"),
        ("path_regex: '/a%(2f|5c)b'", "W0641"),
        ("path_regex: '/[^é]+'", "W0641"),
        (r"path_regex: '/[\wäö]+'", "W0641"),
        (r"path_regex: '/\p{L}+'", "W0641"),
        (r"path_regex: '.*/\..*'", ""),
        (r"path_regex: '^/a(/|$|\?)[^/]*%2[Ff]\w{1,64}$'", ""),
        (r"path_regex: '(?i)/privé/[äöü ]%2f\p{Greek}'", ""),
        ("headers: { Transfer-Encoding: chunked }", "W0643"),
        ("headers: { content-length: { regex: '[0-9]{7,}' } }", "W0643"),
        ("headers: { connection: { contains: Upgrade }, host: a }", ""),
        ("query: { q: a%20b }", "W0643"),
        ("query: { q: 100% }", ""),
    ] {
        warns(
            WEB,
            &format!("{{ match: {{ {conditions} }}, direct_response: {{ status: 403 }} }}"),
            code,
        );
    }
}

#[test]
fn a_substitution_that_cannot_mean_what_it_says_gets_a_warning() {
    let start = format!("{WEB}clusters: {{ app: {{ endpoints: [127.0.0.1:9] }} }}\n");
    for (pattern, substitution, code) in [
        ("/a/(.*)", r"/\1", ""),
        ("/a(/.*)", "$1", ""),
        ("/a//(?<rest>.*)", "/é/$${rest}x?b=$1", ""),
        ("/a/(.*)", r"/?b=\2", "W0642"),
        ("/a/(.*)", r"/\g<1>", "W0642"),
        ("/a/(.*)", "$1", "W0642"),
        ("/a/(.*)", "http://b/$1", "W0642"),
        ("/a/(.*)", "/b c/$1", "W0642"),
        ("/a/(.*)", "/b{path}", "W0642"),
        (r"/a\?b=(.*)", "/$1", "W0641"),
    ] {
        let rewrite = format!("{{ regex: {{ pattern: '{pattern}', substitution: '{substitution}' }} }}");
        warns(&start, &format!("{{ cluster: app, rewrite: {rewrite} }}"), code);
    }
    for (redirect, code) in [(r"url: '/b/\1'", ""), (r"url: '/b/\2'", "W0642")] {
        warns(
            WEB,
            &format!("{{ match: {{ path_regex: '/a/(.*)' }}, redirect: {{ {redirect} }} }}"),
            code,
        );
    }
}

#[test]
fn a_capture_group_in_a_fixed_path_gets_a_warning() {
    let start = format!("{WEB}clusters: {{ app: {{ endpoints: [127.0.0.1:9] }} }}\n");
    let route = |action: &str| format!("{{ match: {{ path_regex: '/a/(.*)' }}, {action} }}");
    for (action, code) in [
        ("cluster: app, rewrite: { path: /$1 }", "W0642"),
        ("cluster: app, rewrite: { path: /$$1 }", ""),
        ("cluster: app, rewrite: { path: /$metadata }", ""),
    ] {
        warns(&start, &route(action), code);
    }
    warns(WEB, &route("redirect: { path: /$1 }"), "W0642");
    let no_group = "{ match: { path_regex: '/(?:deal)s?' }, redirect: { path: /under-$10 } }";
    let said = printed(&format!("{WEB}routes: [{no_group}]\n"), &["check"]);
    assert!(said.contains("H0711") && !said.contains("W0642"), "{said}");
    let route = route("cluster: app, rewrite: { path: /$1 }");
    let said = printed(&format!("{start}routes: [{route}]\n"), &["check"]);
    assert!(
        said.contains("regex: { pattern: ") && !said.contains("H0711"),
        "{said}"
    );
}

#[test]
fn explain_expects_host_names_and_discovery_to_provide_endpoints() {
    let explained = |cluster: &str, format: &str| {
        let config = format!("{WEB}routes: [{{ cluster: app }}]\nclusters: {{ app: {{ {cluster} }} }}\n");
        printed(&config, &["explain", "POST", "http://a/", "-o", format])
    };
    for (cluster, target) in [
        ("endpoints: [app:3000]", "app:3000"),
        ("endpoints: [app:3000, 127.0.0.1:9]", "one of 2 endpoints of app"),
        (
            "endpoints: [app:3000, { address: 127.0.0.1:9, priority: 1 }]",
            "app:3000",
        ),
        (
            "endpoints: [{ address: app:3000, weight: 0 }, 127.0.0.1:9]",
            "127.0.0.1:9",
        ),
        ("endpoints: [a:2379, b:2379], leader: etcd", "the leader of app"),
        (
            "discovery: { dns: { name: a:2379 } }, leader: etcd",
            "the leader of app",
        ),
        (
            "discovery: { dns: { name: a:80 } }",
            "an endpoint of app from the DNS name a:80",
        ),
        (
            "discovery: { consul: shop }",
            "an endpoint of app from the Consul service shop",
        ),
    ] {
        let said = explained(cluster, "text");
        assert!(said.contains(&format!("would be sent to {target}\n")), "{said}");
    }
    let json: serde_json::Value = serde_json::from_str(&explained("endpoints: [app:3000]", "json")).unwrap();
    assert_eq!(json["candidates"][0]["address"], "app:3000");
}

#[tokio::test]
async fn a_regex_for_paths_takes_its_characters_as_clients_send_them() {
    let mut cases = vec![
        ("privé/.*".to_owned(), "priv%c3%a9/a".to_owned(), "prive/a"),
        ("(?i)é+".to_owned(), "%C3%89%C3%A9".to_owned(), "%C3%A8"),
        ("[à-ÿ]{2}".to_owned(), "%C3%A0%C3%BF".to_owned(), "%C3%A0%C3%9F"),
        (r"\p{Cyrillic}+".to_owned(), "%D0%B4%D0%B0".to_owned(), "da"),
        (r"[\w ]+".to_owned(), "a%20b".to_owned(), "a%22b"),
        (r"a\sb".to_owned(), "a%20b".to_owned(), "a+b"),
        ("[^%]+".to_owned(), "a".to_owned(), "a%20b"),
        ("a%c3%a9%7e".to_owned(), "a%C3%A9~".to_owned(), "a"),
        ("50%-off".to_owned(), "50%-off".to_owned(), "50-off"),
    ];
    // The expressions and the normalisation must agree on every byte that is escaped, and on every escape that is decoded.
    for byte in (b' '..=b'~').filter(|byte| !br"/\;".contains(byte)) {
        cases.push((format!("a%{byte:02x}"), format!("a%{byte:02X}"), "b"));
        match byte {
            b'%' | b'#' | b'?' => {}
            b' ' => cases.push(("a b".to_owned(), "a%20b".to_owned(), "b")),
            _ => cases.push((format!(r"a\x{byte:02x}"), format!("a{}", char::from(byte)), "b")),
        }
    }
    let mut config = format!("{WEB}routes:\n");
    for (index, (regex, ..)) in cases.iter().enumerate() {
        let route =
            format!("match: {{ path_regex: '/{index}/{regex}' }}, direct_response: {{ status: 403 }}");
        writeln!(config, "  - {{ {route} }}").unwrap();
    }
    let proxy = proxy(&(config + "  - direct_response: { status: 200 }\n")).await;
    assert!(!proxy.stderr().contains("W0641"), "{}", proxy.stderr());
    for (index, (regex, meant, other)) in cases.iter().enumerate() {
        for (path, status) in [(&**meant, 403), (other, 200)] {
            let answer = get(proxy.web(), &format!("/{index}/{path}")).await;
            assert_eq!(answer.status, status, "{regex} {path}");
        }
    }
}

#[tokio::test]
async fn rewrites_and_redirects_take_groups_in_both_spellings() {
    let app = Upstream::echo();
    let proxy = proxy(&format!(
        r"{WEB}routes:
  - {{ match: {{ path_regex: '/où/(.*)' }}, redirect: {{ url: '/b/\1' }} }}
  - {{ cluster: app, rewrite: {{ regex: {{ pattern: '/(é|a b)/(.*)', substitution: '/\20/$1x' }} }} }}
clusters: {{ app: {{ endpoints: ['{}'] }} }}
",
        app.address()
    ))
    .await;
    for (path, target) in [
        ("/%c3%a9/c", "/c0/%C3%A9x"),
        ("/a%20b/c", "/c0/a%20bx"),
        ("/e/c", "/e/c"),
    ] {
        assert_eq!(get(proxy.web(), path).await.json()["target"], target);
    }
    assert_eq!(
        get(proxy.web(), "/o%C3%B9/c").await.fields.get("location"),
        Some("/b/c")
    );
}

#[test]
fn a_sidecars_rule_for_a_host_is_refused_if_another_host_gets_around_it() {
    let is_refused = |start: &str, routes: &str| {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(
            folder.path().join("bellwether.yaml"),
            format!("{start}routes: [{routes}]\n"),
        )
        .unwrap();
        text(&run(folder.path(), &["check", "bellwether.yaml"]).stderr).contains("error[E0637]")
    };
    let rule = |conditions: &str| format!("{{ match: {{ {conditions} }}, allow: 10.0.0.0/8 }}");
    for conditions in [
        "host: orders",
        "host: orders.shop.svc.cluster.local",
        "headers: { host: orders }",
    ] {
        assert!(is_refused(MESH, &rule(conditions)), "{conditions}");
    }
    warns(MESH, &rule("port: 8080"), "");
    warns(
        MESH,
        &(rule("host: orders") + ", { direct_response: { status: 403 } }"),
        "",
    );
    warns(
        MESH,
        "{ listeners: out, match: { host: orders }, direct_response: { status: 403 } }",
        "",
    );
    let routes = "{ match: { host: orders }, direct_response: { status: 403 } }, { files: . }";
    assert!(is_refused(&format!("profile: sidecar\n{WEB}"), routes));
    warns(WEB, routes, "");
}

#[test]
fn a_rule_for_the_host_of_an_outbound_call_holds_for_the_names_of_its_service() {
    let start =
        "listeners: { out: { address: ':15001', direction: outbound, original_destination: true } }\n";
    let rule = "{ listeners: out, match: { host: orders.shop.svc }, direct_response: { status: 403 } }";
    warns(start, rule, "W0637");
    for (host, is_closed) in [
        ("Orders.shop:80", true),
        ("orders.shop.svc.other.domain.", true),
        ("orders.example.com", false),
        ("cart.shop", false),
    ] {
        let explain = ["explain", "GET", &format!("http://{host}/"), "--listener", "out"];
        let said = printed(&format!("{start}routes: [{rule}]\n"), &explain);
        assert_eq!(said.contains("with 403"), is_closed, "{host}: {said}");
    }
}
