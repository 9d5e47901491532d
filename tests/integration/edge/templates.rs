//! Each user of templates encodes values for its place. The property itself is tested in `message/escape/mod.rs`.

use super::{config, get};
use crate::support::proxy::proxy;
use crate::support::upstream::Upstream;

const TARGET: &str = "//x/a'&b=c;d";

#[tokio::test]
async fn a_path_stays_text_in_an_error_page_and_in_headers() {
    let app = Upstream::answers(404, "no");
    let settings = r#"response_headers: { set: { set-cookie: "last={path}; Secure", x-at: "{host}{path}", x-how: "{lbrace}path}" } },
      fallback: { when: [404], direct_response: { headers: { content-type: text/html }, body: "<a href='{path}'>" } }"#;
    let proxy = proxy(&config(settings, &app)).await;
    for (accept, body) in [("text/html", "<a href='/x/a&#39;&amp;b&#61;c;d'>"), ("*/*", "no")] {
        let answer = get(&proxy, TARGET, &format!("accept: {accept}\r\n")).await;
        assert_eq!(answer.text(), body);
        assert_eq!(
            ["set-cookie", "x-at", "x-how"].map(|name| answer.fields.get(name)),
            ["last=/x/a'&b=c%3Bd; Secure", "test.example/x/a'&b=c;d", "{path}"].map(Some)
        );
    }
}

#[tokio::test]
async fn a_path_stays_text_in_a_redirect_and_in_a_body_whose_type_the_route_sets() {
    let proxy = proxy(
        r#"listeners: { web: "127.0.0.1:0" }
routes:
  - { match: { host: login.example }, redirect: { path: "/login?next={path}#form" } }
  - { direct_response: { body: "<p>{path}" }, response_headers: { set: { content-type: text/html } } }
"#,
    )
    .await;
    let moved = get(&proxy, &format!("{TARGET}?q=1"), "host: login.example\r\n").await;
    assert_eq!(
        moved.fields.get("location"),
        Some("http://login.example/login?next=/x/a'%26b%3Dc%3Bd&q=1#form")
    );
    assert_eq!(get(&proxy, TARGET, "").await.text(), "<p>/x/a&#39;&amp;b&#61;c;d");
}
