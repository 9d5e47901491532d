//! Chosen fields and the combined format of the access log.

use super::{config, get};
use crate::support::eventually;
use crate::support::proxy::{Start, proxy};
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
