//! Compression of responses.

use std::io::Read;

use super::{config, get};
use crate::support::client::{Client, ask, request};
use crate::support::h2::{H2, uri};
use crate::support::proxy::{proxy, proxy_over};
use crate::support::relay::{Version, over_both};
use crate::support::soon;
use crate::support::upstream::Upstream;

const GZIP: &str = "accept-encoding: gzip\r\n";
const STREAM: &str =
    "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ntransfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n";

fn text() -> Vec<u8> {
    (0..20_000)
        .flat_map(|n| format!("line {n}\n").into_bytes())
        .collect()
}

/// Everything that can be decoded, and whether the body was complete.
fn decode(coding: Option<&str>, body: &[u8]) -> (Vec<u8>, bool) {
    let mut plain = Vec::new();
    let read = match coding {
        Some("gzip") => flate2::read::GzDecoder::new(body).read_to_end(&mut plain),
        Some(_) => zstd::Decoder::new(body).unwrap().read_to_end(&mut plain),
        None => return (body.to_vec(), true),
    };
    (plain, read.is_ok())
}

fn service() -> Upstream {
    Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let (status, media_type, more) = match &*request.target {
                "/image" => (200, "image/png", ""),
                "/events" => (200, "text/event-stream", ""),
                "/encoded" => (200, "text/plain", "content-encoding: br\r\n"),
                "/exact" => (200, "text/plain", "cache-control: public, No-Transform\r\n"),
                "/range" => (206, "text/plain", ""),
                "/same" => (304, "text/plain", ""),
                _ => (200, "Application/Problem+JSON; charset=utf-8", "vary: cookie\r\n"),
            };
            let body = if request.target == "/small" {
                vec![b'a'; 1023]
            } else {
                text()
            };
            peer.answer(
                &request,
                status,
                &format!("content-type: {media_type}\r\netag: \"1\"\r\n{more}"),
                &body,
            )
            .await?;
        }
        Ok(())
    })
}

over_both!(clients_get_the_same_bytes_in_the_coding_that_they_prefer);
async fn clients_get_the_same_bytes_in_the_coding_that_they_prefer(version: Version) {
    let app = service();
    let proxy = proxy_over(version, &config("compression: true", &app)).await;
    let (mut h1, mut h2) = (
        Client::connect(proxy.web()).await,
        H2::connect(proxy.streams()).await,
    );
    for (accepted, coding) in [
        ("GZIP", Some("gzip")),
        ("gzip, br, zstd", Some("zstd")),
        ("zstd;q=0.5, *", Some("gzip")),
        ("gzip;q=0, *", None),
        ("br", None),
    ] {
        let request = http::Request::get(uri("/")).header("accept-encoding", accepted);
        for answer in [
            h1.ask("GET", "/", &format!("accept-encoding: {accepted}\r\n"), b"")
                .await,
            h2.ask(request.body(&b""[..]).unwrap()).await,
        ] {
            assert_eq!(answer.fields.get("content-encoding"), coding, "{accepted}");
            assert!(decode(coding, &answer.body) == (text(), true), "{accepted}");
            assert_eq!(answer.body.len() < text().len() / 3, coding.is_some());
            assert_eq!(
                answer.fields.get("etag"),
                Some(&*coding.map_or("\"1\"".to_owned(), |coding| format!("\"1-{coding}-bw\"")))
            );
            assert_eq!(answer.fields.get("vary"), Some("cookie, accept-encoding"));
        }
    }
    let same = get(&proxy, "/same", &format!("{GZIP}if-none-match: W/\"1\"\r\n")).await;
    assert_eq!((same.status, same.fields.get("etag")), (304, Some("W/\"1\"")));
}

#[tokio::test]
async fn other_responses_stay_as_they_are() {
    let app = service();
    let proxy = proxy(&config("compression: true", &app)).await;
    for path in [
        "/plain", "/image", "/events", "/encoded", "/exact", "/range", "/small",
    ] {
        let answer = get(&proxy, path, GZIP).await;
        assert!(
            answer.body.is_ascii() && answer.fields.get("etag") == Some("\"1\""),
            "{path}"
        );
    }
    let head = ask(proxy.web(), "HEAD", "/", GZIP, b"").await;
    assert_eq!(
        head.fields.get("content-length"),
        Some(&*text().len().to_string())
    );
    proxy
        .reload(&config(
            "compression: { types: [image/*, application/problem+json], min_size: 100B }",
            &app,
        ))
        .await;
    for path in ["/image", "/small"] {
        assert_eq!(
            get(&proxy, path, GZIP).await.fields.get("content-encoding"),
            Some("gzip")
        );
    }
}

#[tokio::test]
async fn a_pause_is_flushed_and_a_break_stays_visible() {
    for coding in ["gzip", "zstd"] {
        let app = Upstream::sends(STREAM);
        let proxy = proxy(&config("compression: true", &app)).await;
        let mut client = Client::connect(proxy.web()).await;
        client
            .send(request(
                "GET",
                "/",
                &format!("accept-encoding: {coding}\r\n"),
                b"",
            ))
            .await;
        client.answer_head().await;
        let mut body = Vec::new();
        while decode(Some(coding), &body).0 != b"first" {
            body.extend(
                soon("the first words", client.reader.chunk())
                    .await
                    .unwrap()
                    .unwrap(),
            );
        }
        app.stop();
        assert!(soon("the break", client.reader.chunk()).await.is_err());
    }
}

#[tokio::test]
async fn trailers_follow_the_body_and_encoders_are_released() {
    let app = Upstream::sends(format!("{STREAM}0\r\nx-rows: 1\r\n\r\n"));
    let proxy = proxy(&config("compression: true", &app)).await;
    let mut client = Client::connect(proxy.web()).await;
    // More responses than may be compressed at once.
    for _ in 0..260 {
        let answer = client
            .ask("GET", "/", "accept-encoding: zstd\r\nte: trailers\r\n", b"")
            .await;
        assert_eq!(decode(Some("zstd"), &answer.body), (b"first".to_vec(), true));
        assert_eq!(answer.trailers.get("x-rows"), Some("1"));
    }
}
