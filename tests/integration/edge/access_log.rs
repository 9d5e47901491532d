//! Chosen fields and the combined format of the access log, and what it says about authentication.

use serde_json::{Value, json};

use super::forward_auth::login_service;
use super::{config, get};
use crate::support::client::{Client, request};
use crate::support::eventually;
use crate::support::proxy::{Proxy, Start, proxy};
use crate::support::upstream::Upstream;

/// The line for one request with these settings of the log.
async fn line(settings: &str) -> String {
    let app = Upstream::sends("HTTP/1.1 200 OK\r\nx-cache: hit\r\ncontent-length: 2\r\n\r\nok");
    let log = format!("telemetry:\n  access_log: {{ output: lines.log, {settings} }}\n");
    let proxy = proxy(&(config("request_headers: { remove: x-tenant }", &app) + &log)).await;
    let fields =
        "referer: http://a/\"\r\nuser-agent: curl\r\nx-tenant: a\r\nx-tenant: b\r\ncookie: secret\r\n";
    assert_eq!(get(&proxy, "/find?q=1", fields).await.status, 200);
    let read = || std::fs::read_to_string(proxy.folder().join("lines.log")).unwrap_or_default();
    eventually("the line is written", || read().ends_with('\n')).await;
    read()
}

#[tokio::test]
async fn a_line_has_the_chosen_fields_and_no_redacted_header() {
    let settings = "include: [status, path], fields: { url: '{scheme}:{path}?{query}', tenant: '{header:X-Tenant}', \
                    cookie: '{header:cookie}', cache: '{response_header:x-cache}', absent: '{header:x-cache}' }";
    assert_eq!(
        line(settings).await.trim_end(),
        r#"{"status":200,"path":"/find","fields":{"url":"http:/find?q=1","tenant":"a, b","cookie":"***","cache":"hit","absent":""}}"#
    );
}

#[tokio::test]
async fn redact_adds_to_the_headers_that_are_masked_by_default() {
    let settings = "include: status, redact: x-tenant, \
                    fields: { tenant: '{header:x-tenant}', cookie: '{header:cookie}', agent: '{header:user-agent}' }";
    assert_eq!(
        line(settings).await.trim_end(),
        r#"{"status":200,"fields":{"tenant":"***, ***","cookie":"***","agent":"curl"}}"#
    );
}

#[tokio::test]
async fn the_combined_format_has_the_query_unless_that_is_emptied() {
    for (settings, end) in [
        ("", r#"] "GET /find?q=1 HTTP/1.1" 200 2 "http://a/\"" "curl""#),
        (
            "fields: { query: '', route: '{route}' }",
            r#"] "GET /find HTTP/1.1" 200 2 "http://a/\"" "curl" "edge""#,
        ),
    ] {
        let line = line(&format!("format: combined, {settings}")).await;
        assert!(
            line.starts_with("127.0.0.1 - - [") && line.trim_end().ends_with(end),
            "{line}"
        );
    }
}

#[tokio::test]
async fn fields_that_cannot_be_written_are_refused() {
    let log =
        "telemetry:\n  access_log: { format: combined, include: [stauts], fields: { a: '{header:a b}' } }\n";
    let text = config("", &Upstream::named("app")) + log;
    let stderr = Start::new(&text).fail().await.stderr;
    for expected in [
        "`include` cannot be used with `format: combined`",
        "did you mean `status`?",
        "`{header:a b}` is not a template",
    ] {
        assert!(stderr.contains(expected), "{expected}:\n{stderr}");
    }
}

const ADA: &str = "cookie: s=ada\r\n";

/// Routes of `test.example` with and without single sign-on, and one of another host and service.
async fn with_sign_on(copy: &str, log: &str, app: &Upstream, login: &Upstream) -> Proxy {
    proxy(&format!(
        "listeners: {{ web: 127.0.0.1:0 }}
telemetry: {{ access_log: {{ output: access.log, {log} }} }}
routes:
  - name: private
    match: {{ host: test.example, path_prefix: /private }}
    cluster: app
    allow: {{ forward_auth: {{ cluster: login, copy: [{copy}] }} }}
    request_headers: {{ set: {{ x-name: 'Dr {{header:x-user}}' }} }}
  - {{ match: {{ host: test.example, path: /broken }}, cluster: app, allow: {{ forward_auth: {{ cluster: gone }} }} }}
  - {{ match: {{ host: test.example, path: /public }}, cluster: app }}
  - {{ match: {{ host: other.example }}, direct_response: {{ status: 200 }} }}
clusters: {{ app: {{ endpoints: [{}] }}, login: {{ endpoints: [{}] }}, gone: {{ endpoints: [] }} }}
",
        app.address(),
        login.address()
    ))
    .await
}

async fn logged(proxy: &Proxy, path: &str, fields: &str) -> Value {
    get(proxy, path, fields).await;
    proxy.logged(|line| line["path"] == path).await
}

#[tokio::test]
async fn an_identity_header_is_logged_as_verified_however_the_request_ends() {
    let (app, login) = (Upstream::named("app"), login_service());
    let log = "fields: { who: '{header:x-user}', alike: '{header:x_user}', name: '{header:x-name}' }";
    let proxy = with_sign_on("x-user", log, &app, &login).await;
    let ada = json!({ "who": "ada", "alike": "", "name": "Dr ada", "user": "ada" });
    let nobody = json!({ "who": "", "alike": "", "name": "" });
    let as_sent = json!({ "who": "bob", "alike": "bob", "name": "bob" });
    for (path, fields, status, expected) in [
        ("/private/admitted", ADA, 200, &ada),
        ("/private/refused", "cookie: s=eve\r\n", 403, &nobody),
        ("/broken", ADA, 503, &nobody),
        ("/public", "", 200, &nobody),
        ("/no-route", "", 404, &nobody),
        ("/unrelated", "host: other.example\r\n", 200, &as_sent),
    ] {
        let forged = format!("{fields}x-user: bob\r\nx_user: bob\r\nx-name: bob\r\n");
        let line = logged(&proxy, path, &forged).await;
        assert_eq!(
            (&line["status"], &line["fields"]),
            (&json!(status), expected),
            "{path}"
        );
    }
}

#[tokio::test]
async fn the_user_comes_only_from_a_header_that_names_one_and_may_be_logged() {
    let (app, login) = (Upstream::named("app"), login_service());
    for (copy, log, user) in [
        ("x-other, x-user", "", json!("ada")),
        ("x-other", "", Value::Null),
        (
            "x-user",
            "redact: x-user, fields: { who: '{header:x-user}' }",
            Value::Null,
        ),
        (
            "x-other, x-user",
            "fields: { user: '{header:x-other}' }",
            json!("1"),
        ),
    ] {
        let proxy = with_sign_on(copy, log, &app, &login).await;
        let line = logged(&proxy, "/private", ADA).await;
        assert_eq!(line["fields"]["user"], user, "{copy}; {log}");
    }
}

#[tokio::test]
async fn a_request_with_authentication_is_logged_and_counted_once() {
    let (app, login) = (Upstream::named("app"), login_service());
    let proxy = with_sign_on("x-user", "", &app, &login).await;
    let private = logged(&proxy, "/private", ADA).await;
    assert_eq!(private["host"], "test.example");
    assert!(private["t_auth"].is_number(), "{private}");
    let broken = logged(&proxy, "/broken", ADA).await;
    let cause = broken["cause"].as_str().unwrap_or_default();
    assert!(cause.starts_with("login service `gone`: "), "{broken}");
    let public = logged(&proxy, "/public", "").await;
    assert!(public["t_auth"].is_null(), "{public}");
    assert_eq!(proxy.access_log().len(), 3);
    let metrics = proxy.metrics().await;
    let counts = [
        metrics.sum("bellwether_requests_total", &[]),
        metrics.sum("bellwether_request_duration_seconds_count", &[]),
        metrics.sum("bellwether_upstream_attempts_total", &[("cluster", "login")]),
    ];
    assert_eq!(json!(counts), json!([3.0, 3.0, 1.0]));
}

#[tokio::test]
async fn a_client_that_gives_up_on_a_hanging_authentication_service_counts_as_failed() {
    let (app, login) = (Upstream::named("app"), Upstream::stalls());
    let proxy = with_sign_on("x-user", "", &app, &login).await;
    let mut client = Client::connect(proxy.web()).await;
    client.send(request("GET", "/private", "", b"")).await;
    eventually("the authentication request", || login.connections() > 0).await;
    // A client that leaves within a second may merely be impatient.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    drop(client);
    proxy.logged(|line| line["path"] == "/private").await;
    let failed = [("route", "private"), ("outcome", "failure")];
    assert!(proxy.metrics().await.sum("bellwether_requests_total", &failed) > 0.0);
}
