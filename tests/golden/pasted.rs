//! Lines that were pasted from nginx or HAProxy: each one is named, and no change drops it.

use bellwether_config::{ConfigReader, render};

use crate::advice::{HEAD, advised, route};

/// Asserts that the output has a label for each name, and for no other.
fn assert_named(output: &str, names: &[&str]) {
    let labels = output.lines().filter_map(|line| line.split_once("-- `"));
    let found: Vec<&str> = labels.filter_map(|(_, rest)| rest.split('`').next()).collect();
    assert_eq!(found, names, "{output}");
}

#[test]
fn every_line_of_a_block_in_yaml_is_named_and_stays() {
    for (block, names) in [
        (
            "server:\n  listen: 80\n  server_tokens: off\n  location:\n    /a/: { deny: all }\n    \
             '@app': { proxy_pass: 'http://a:1', location: { /b: { frobnicate: on } } }\n",
            &[
                "listen",
                "server_tokens",
                "location",
                "location",
                "deny",
                "location",
                "proxy_pass",
                "location",
                "location",
                "frobnicate",
            ][..],
        ),
        (
            "locations:\n  - { path: /a, expires: max }\n",
            &["location", "expires"],
        ),
        (
            "stream:\n  upstream: { pool: { server: [a:1, b:1], least_conn: on } }\n",
            &["upstream", "server", "least_conn"],
        ),
        (
            "frontend:\n  web:\n    bind: ':80'\n    option: [httplog, dontlognull]\n",
            &["bind", "option httplog", "option dontlognull"],
        ),
        ("userlist all:\n  user: ann password x\n", &["user"]),
        (
            "backend app:\n  balance: roundrobin\n  timeout: { server: 5s }\n",
            &["balance", "timeout server"],
        ),
    ] {
        let text = route("name: a") + block;
        let (output, after) = advised(&text);
        assert_named(&output, names);
        assert_eq!(after, text, "{output}");
        // Without our own sections, the only change on offer is an example that adds one.
        let (output, after) = advised(block);
        assert_named(&output, names);
        assert!(after.contains(block) && !output.contains("= fix"), "{output}");
    }
}

#[test]
fn a_label_says_what_the_arguments_need() {
    for (text, said) in [
        ("defaults: { mode: http }\n", "`mode http`: not needed"),
        (
            "defaults: { timeout: { connect: 5s } }\n",
            "`connect_timeout: 2s`",
        ),
        (
            "server: { proxy_pass: 'http://a:1/b' }\n",
            "put the path in the URL into `rewrite.path_prefix`",
        ),
        ("location /a/ {\n}\n", "`match: { path_prefix: /api }`"),
        (
            "location /a { return 403; }\n",
            "`direct_response: { status: 403 }`",
        ),
        ("ssl_verify_client off;\n", "`ssl_verify_client off`: not needed"),
        ("proxy_ssl_verify on;\n", "verifies certificates"),
        ("backend a\n  group a users b\n", "no groups of users"),
        ("backend a\n  http-request cache-use a\n", "`cache: true`"),
        (
            "backend a\n  http-after-response set-header a b\n",
            "`response_headers: ",
        ),
        (
            "frontend: { http-request: deny if a }\n",
            "its condition goes in `match`",
        ),
    ] {
        let (output, _) = advised(&(route("name: a") + text));
        assert!(output.contains(said), "{output}");
    }
}

#[test]
fn locations_do_not_become_the_keys_of_a_route() {
    let text = format!("{HEAD}  /api/: {{ cluster: app }}\n  /private/: {{ deny: all }}\n");
    let (output, after) = advised(&text);
    assert!(output.contains("`deny`: ") && after == text, "{output}");
}

#[test]
fn every_directive_of_a_file_of_nginx_or_haproxy_is_named() {
    let nginx = "map $a $b {\n  default c;\n}\nserver {\n  listen 80; # see: below\n  gzip_types text/css\n    \
                 font;\n  location ~ ^/a{2} { add_header A \"b; c: d\"; internal; }\n  if ($a) {\n    break;\n  }\n}\n";
    assert_named(
        &advised(nginx).0,
        &[
            "map",
            "server",
            "listen",
            "gzip_types",
            "location",
            "add_header",
            "internal",
            "if",
            "break",
        ],
    );
    let haproxy =
        "defaults\n\tmode\thttp\nfrontend web\n\tbind :80\n\thttp-request deny if { path_beg /a }\n";
    assert_named(
        &advised(haproxy).0,
        &["defaults", "mode http", "frontend", "bind", "http-request deny"],
    );
}

#[test]
fn raw_lines_in_our_file_are_named_and_not_indented() {
    let text =
        route("proxy_read_timeout 300;\n    location /a/ {\n      alias /srv/;\n    }\n    timeout: 5s");
    let (output, after) = advised(&text);
    assert_named(&output, &["proxy_read_timeout", "location", "alias"]);
    assert_eq!(after, text);
    // Neither a forgotten colon nor a line of a long value is a directive.
    for lines in [
        "timeout 5s\n    name: a",
        "timeot: 5s\n    name: 'the\n      backend of the shop'",
        "timeot: 5s\n  - direct_response:\n      body: |\n        return a;",
    ] {
        let (output, _) = advised(&route(lines));
        assert!(output.contains("error") && !output.contains("nginx"), "{output}");
    }
}

#[test]
fn a_directive_that_needs_its_own_route_gets_no_change() {
    for line in [
        "use_backend: api if is_api",
        "set_header: X-Proto https if secure",
        "try_files: $uri @app",
        "http-request: deny",
    ] {
        let (output, after) = advised(&route(line));
        assert!(output.contains("E0207") && after == route(line), "{output}");
    }
}

#[test]
fn a_zone_does_not_become_a_default_of_all_routes() {
    for line in [
        "proxy_cache_path: /var/cache keys_zone=a:1m\n",
        "limit_req_zone: $binary_remote_addr zone=a:1m rate=1r/s\n",
    ] {
        let text = route("name: a") + line;
        assert_eq!(advised(&text).1, text);
    }
}

#[test]
fn only_the_names_of_marked_lines_are_printed() {
    for text in [
        "server {\n  listen 80; # sesame\n  if ($http_a != \"é€😀 sesame\") { return 403; }\n  location /sesame/ { }\n}\n".to_owned(),
        "server {\n  set $a\n  sesame;\n  add_header A \"b;\nsesame c;\nsesame d\";\n}\n".to_owned(),
        "listen stats\n  acl ok req.hdr(a) -m str sesame\nuserlist all\n  user ann password sesame\n".to_owned(),
        "server:\n  whatever: sesame\n  proxy_set_header:\n    - Host sesame\n    - sesame b\n".to_owned(),
        route("dynamic-cookie-key sesame\n    acl a sesame"),
        route("name: a\n      auth_jwt_key sesame;"),
        route("acl: ok req.hdr(a) -m str sesame"),
        route("name: a") + "stats: auth ann:sesame\n",
        route("name: a") + "user: ann insecure-password sesame\n",
    ] {
        let found = match ConfigReader::new().read_bytes("a.yaml", text.as_bytes()) {
            Ok(document) => document.diagnostics,
            Err(found) => found,
        };
        for output in [
            advised(&text).0,
            render::for_log(&found),
            render::json(&found).to_string(),
            render::github(&found),
            render::sarif(&found).to_string(),
        ] {
            assert!(!output.is_empty() && !output.contains("sesame"), "{output}");
        }
    }
}

#[test]
fn a_credential_hides_neither_names_nor_advice() {
    let (output, _) =
        advised("location /b { proxy_set_header X-Api-Key abc123; allow 10.0.0.0/8; deny all; }\n");
    assert_named(&output, &["location", "proxy_set_header", "allow", "deny"]);
    assert!(!output.contains("***") && !output.contains("abc123"), "{output}");
}

#[test]
fn directives_that_yaml_joins_to_a_value_get_a_warning_or_an_error_if_they_restrict() {
    let (output, _) = advised(&route("name: admin\n      proxy_read_timeout 5s;"));
    assert!(
        output.starts_with("warning[W0648]") && !output.contains("error["),
        "{output}"
    );
    for (lines, names) in [
        (
            "name: admin\n      allow 10.0.0.0/8;\n      deny all;",
            &["allow", "deny"][..],
        ),
        (
            "name: admin\n      http-request deny if outside",
            &["http-request deny"],
        ),
        (
            "request_headers:\n      set:\n        a: b\n          deny all",
            &["deny"],
        ),
    ] {
        let (output, after) = advised(&route(lines));
        assert!(
            output.starts_with("error[") && output.matches("error[").count() == 1,
            "{output}"
        );
        assert_named(&output, names);
        assert_eq!(after, route(lines));
    }
    for value in [
        "the\n          backend of the shop",
        "default-src 'self';\n          img-src *;",
        "'b\n          deny all;'",
    ] {
        let text = route(&format!("response_headers:\n      set:\n        a: {value}"));
        assert_eq!(advised(&text).0, "");
    }
}

#[test]
fn a_value_that_folded_directives_make_invalid_is_not_quoted() {
    for value in ["timeout: 5s", "match:\n      path_prefix: /api"] {
        let text = route(&format!("{value}\n          stats auth admin:sesame"));
        let (output, after) = advised(&text);
        assert!(output.starts_with("error[E0101]"), "{output}");
        assert!(
            output.contains("`stats") && !output.contains("sesame"),
            "{output}"
        );
        assert_eq!(after, text);
    }
}

#[test]
fn no_change_drops_a_protection_or_the_rest_of_a_path() {
    for (text, said) in [
        (
            route("proxy_cookie_path: / \"/; Secure; HttpOnly\""),
            "adds attributes",
        ),
        (route("del-header: X-Auth- -m beg"), "x-auth-*"),
        (route("server_name: .example.com"), "subdomains"),
        (route("name: a") + "stats: auth admin:pw\n", "restricts access"),
        (
            route("match: { path_regex: /api/.* }\n    rewrite: { path_prefix: / }"),
            "instead of `path_regex`",
        ),
    ] {
        let (output, after) = advised(&text);
        assert!(output.contains(said) && after == text, "{output}");
    }
}

#[test]
fn included_files_of_nginx_and_braces_on_their_own_line_are_understood() {
    assert_named(&advised("types {\n  text/html html;\n}\n").0, &["types"]);
    assert_named(
        &advised("ssl_stapling on;\nresolver\n  a\n  b;\n").0,
        &["ssl_stapling", "resolver"],
    );
    let (output, _) = advised("server\n{\n  listen 80;\n}\n");
    assert!(output.contains("`server`: becomes a listener"), "{output}");
}

#[test]
fn a_sample_of_haproxy_gets_a_warning_with_our_field() {
    let header = |value: &str| route(&format!("request_headers: {{ set: {{ a: \"{value}\" }} }}"));
    for (theirs, ours) in [
        ("%[src]", "{client_ip}"),
        ("for=%ci", "for={client_ip}"),
        ("%[req.hdr(Host)]/%[hdr(x-b)]", "{host}/{header:x-b}"),
    ] {
        let (output, after) = advised(&header(theirs));
        assert!(output.starts_with("warning[W0647]"), "{output}");
        assert_eq!(after, header(ours));
    }
    for text in [
        header("%[rand]"),
        header("%{+Q}[src]"),
        route("match: { path: /a }\n  - redirect: { url: 'https://%[hdr(host)]/' }"),
    ] {
        assert!(advised(&text).0.contains("warning[W0647]"), "{text}");
    }
    assert_eq!(
        advised(&header("50% a%20b %C3%A9 %city %Y-%m-%d %H:%M:%S %T %t")).0,
        ""
    );
    assert!(
        advised(&route("set_header: X-Real-IP %[src]"))
            .1
            .contains("{client_ip}")
    );
}
