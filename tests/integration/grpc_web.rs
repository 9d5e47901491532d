//! gRPC-Web calls to a plain gRPC server: binary and text, over HTTP/1.1 and HTTP/2.

use std::sync::atomic::{AtomicUsize, Ordering};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::{Request, Response};
use prost::Message;

use crate::support::client::{Answer, Client, ask, request};
use crate::support::eventually;
use crate::support::grpc::{GrpcClient, GrpcUpstream, Say, say};
use crate::support::h2::{H2, H2Upstream, read, uri};
use crate::support::proxy::{Proxy, proxy, proxy_over, with};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::Upstream;

const WEB: &str = "    grpc_web: true\n";
const BINARY: &str = "application/grpc-web+proto";
const TEXT: &str = "application/grpc-web-text";
/// Content type, and whether the client speaks HTTP/2.
const FORMS: [(&str, bool); 4] = [(BINARY, false), (BINARY, true), (TEXT, false), (TEXT, true)];

fn framed(message: &Say) -> Vec<u8> {
    let length = u32::try_from(message.encoded_len()).expect("a short message");
    [&[0][..], &length.to_be_bytes(), &message.encode_to_vec()].concat()
}

/// Makes a call from another origin. The body of the result is decoded.
async fn call(proxy: &Proxy, (kind, is_http2): (&str, bool), method: &str, message: &Say) -> Answer {
    let path = format!("/test.Echo/{method}");
    let mut body = framed(message);
    if kind == TEXT {
        body = BASE64_STANDARD.encode(body).into();
    }
    let mut response = if is_http2 {
        let request = Request::post(uri(&path))
            .header("content-type", kind)
            .header("content-length", body.len())
            .header("origin", "https://app.example");
        let request = request.body(&body[..]).expect("a request");
        H2::connect(proxy.streams()).await.ask(request).await
    } else {
        let fields = format!("content-type: {kind}\r\norigin: https://app.example\r\n");
        ask(proxy.web(), "POST", &path, &fields, &body).await
    };
    assert_eq!(response.status, 200, "{response:?}");
    assert!(
        response
            .fields
            .get("content-type")
            .is_some_and(|sent| sent.starts_with(kind))
    );
    assert!(response.trailers.0.is_empty());
    if kind == TEXT {
        let groups = response.body.chunks(4);
        response.body = groups
            .flat_map(|group| BASE64_STANDARD.decode(group).expect("base64"))
            .collect();
    }
    response
}

/// Messages of a body, and the text of its last frame.
fn parts(mut body: &[u8]) -> (Vec<Say>, String) {
    let mut messages = Vec::new();
    while let [flags, a, b, c, d, rest @ ..] = body {
        let (content, behind) = rest.split_at(u32::from_be_bytes([*a, *b, *c, *d]) as usize);
        if *flags == 0x80 {
            assert!(behind.is_empty());
            return (messages, String::from_utf8_lossy(content).into_owned());
        }
        messages.push(Say::decode(content).expect("a message"));
        body = behind;
    }
    panic!("no trailers");
}

over_both!(calls_reach_a_grpc_server_and_trailers_become_the_last_frame);
async fn calls_reach_a_grpc_server_and_trailers_become_the_last_frame(version: Version) {
    let upstream = GrpcUpstream::start();
    let proxy = proxy_over(version, &with(WEB, "", &[upstream.address()])).await;
    for form in FORMS {
        for message in [say("hello", 7), say(&"long".repeat(100_000), 1)] {
            let response = call(&proxy, form, "One", &message).await;
            assert!(
                parts(&response.body) == (vec![message], "grpc-status:0\r\n".into()),
                "{form:?}"
            );
        }
        let (messages, end) = parts(&call(&proxy, form, "Down", &say("full", 50)).await.body);
        assert_eq!((messages.len(), &messages[49]), (50, &say("item", 49)));
        assert!(
            end.contains("grpc-status:15\r\n") && end.contains("grpc-message:full\r\n"),
            "{end}"
        );
        let unknown = call(&proxy, form, "Unknown", &say("", 0)).await;
        assert_eq!(unknown.fields.get("grpc-status"), Some("12"));
    }
    assert_eq!(
        proxy.logged(|line| line["path"] == "/test.Echo/Down").await["grpc_status"],
        15
    );
    let mut plain = GrpcClient::connect(proxy.streams()).await;
    let response = plain
        .one("/test.Echo/One", tonic::Request::new(say("plain", 1)))
        .await;
    assert_eq!(response.expect("a success").into_inner(), say("plain", 1));
}

#[tokio::test]
async fn without_the_key_a_call_does_not_match_a_grpc_route() {
    let upstream = GrpcUpstream::start();
    let route = "    match: { grpc: { service: test.Echo } }\n";
    let proxy = proxy(&with(route, "", &[upstream.address()])).await;
    let fields = format!("content-type: {BINARY}\r\n");
    let response = ask(
        proxy.web(),
        "POST",
        "/test.Echo/One",
        &fields,
        &framed(&say("", 1)),
    )
    .await;
    response.is_refusal(404, "no_route");
}

#[tokio::test]
async fn messages_of_a_stream_arrive_before_its_end_and_leaving_cancels_it() {
    let upstream = GrpcUpstream::start();
    let proxy = proxy(&with(WEB, "", &[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    let fields = format!("content-type: {BINARY}\r\n");
    client
        .send(request(
            "POST",
            "/test.Echo/Endless",
            &fields,
            &framed(&say("", 0)),
        ))
        .await;
    assert_eq!(client.answer_head().await.0, 200);
    let chunk = crate::support::soon("a message", client.reader.chunk()).await;
    assert!(
        chunk
            .expect("a chunk")
            .expect("no end")
            .starts_with(&framed(&say("tick", 0)))
    );
    drop(client);
    eventually("the call is cancelled", || upstream.cancelled() == 1).await;
}

over_both!(pages_of_other_origins_can_call_and_can_read_the_errors_of_the_proxy);
async fn pages_of_other_origins_can_call_and_can_read_the_errors_of_the_proxy(version: Version) {
    let down = Upstream::refuses();
    let route = "    grpc_web: true\n    match: { grpc: { service: test.Echo } }\n    retry: off\n    \
                 cors: { origins: https://app.example, headers: [authorization], expose: [x-tag] }\n";
    let proxy = proxy_over(version, &with(route, "", &[down.address()])).await;
    let preflight = "origin: https://app.example\r\naccess-control-request-method: POST\r\n\
                     access-control-request-headers: content-type,x-grpc-web,x-user-agent\r\n";
    assert_eq!(
        ask(proxy.web(), "OPTIONS", "/test.Echo/One", preflight, b"")
            .await
            .status,
        204
    );
    for form in FORMS {
        let response = call(&proxy, form, "One", &say("", 0)).await;
        assert_eq!(response.fields.get("grpc-status"), Some("14"));
        assert_eq!(
            response.fields.get("access-control-expose-headers"),
            Some("x-tag, grpc-status, grpc-message, grpc-status-details-bin")
        );
    }
}

over_both!(a_stream_that_the_proxy_ends_has_the_reason_in_its_last_frame);
async fn a_stream_that_the_proxy_ends_has_the_reason_in_its_last_frame(version: Version) {
    let upstream = GrpcUpstream::start();
    let route = "    grpc_web: true\n    idle_timeout: 500ms\n";
    let proxy = proxy_over(version, &with(route, "", &[upstream.address()])).await;
    for form in [(TEXT, false), (BINARY, true)] {
        let (_, end) = parts(&call(&proxy, form, "Endless", &say("", 0)).await.body);
        assert!(end.contains("stream_idle"), "{end}");
    }
}

#[tokio::test]
async fn a_retry_sends_the_decoded_message_again() {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let upstream = H2Upstream::each(|request, mut respond| async move {
        let (content, _) = read(request.into_body()).await.expect("a message");
        let head = Response::builder().header("content-type", "application/grpc");
        if CALLS.fetch_add(1, Ordering::SeqCst) == 0 {
            let head = head.header("grpc-status", "14").body(()).expect("a head");
            respond.send_response(head, true).expect("a stream");
            return;
        }
        let mut send = respond
            .send_response(head.body(()).expect("a head"), false)
            .expect("a stream");
        send.send_data(Bytes::from(content), false).expect("a stream");
        let status = (
            http::HeaderName::from_static("grpc-status"),
            http::HeaderValue::from(0),
        );
        send.send_trailers([status].into_iter().collect())
            .expect("a stream");
    });
    let route = "    grpc_web: true\n    retry: { methods: all, retry_on: [\"grpc:unavailable\"] }\n";
    let proxy = proxy(&with(route, "", &[upstream.address()])).await;
    let (messages, _) = parts(&call(&proxy, (TEXT, false), "One", &say("again", 2)).await.body);
    assert_eq!((messages, upstream.requests()), (vec![say("again", 2)], 2));
}

#[tokio::test]
async fn text_that_is_not_base64_is_refused() {
    let upstream = GrpcUpstream::start();
    let proxy = proxy(&with(WEB, "", &[upstream.address()])).await;
    let fields = format!("content-type: {TEXT}\r\n");
    for body in ["AAAA!!!!", "AAAAA"] {
        let response = ask(proxy.web(), "POST", "/test.Echo/One", &fields, body.as_bytes()).await;
        assert_eq!(response.rejected(), Some("client_protocol"), "{response:?}");
        assert_eq!(response.fields.get("grpc-status"), Some("13"));
    }
}
