//! gRPC with a real implementation on both ends: all four kinds of call, answers of trailers alone, cancellation,
//! deadlines, and our own refusals in its language.

use bytes::Bytes;
use http::Request as HttpRequest;
use tokio::io::AsyncReadExt;
use tokio_stream::StreamExt;
use tonic::{Code, Request};

use crate::support::grpc::{GrpcClient, GrpcUpstream, all, say};
use crate::support::h2::{H2, H2Upstream, collect};
use crate::support::pki::Authority;
use crate::support::proxy::{Proxy, proxy, proxy_over, to, with};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::Upstream;
use crate::support::{eventually, soon, tls};

const HTTP2: &str = "    protocol: http2\n";

async fn in_front_of(version: Version, upstream: &GrpcUpstream) -> (Proxy, GrpcClient) {
    let proxy = proxy_over(version, &with("", HTTP2, &[upstream.address()])).await;
    let client = GrpcClient::connect(proxy.streams()).await;
    (proxy, client)
}

over_both!(one_message_is_answered_by_one_and_metadata_goes_along);
async fn one_message_is_answered_by_one_and_metadata_goes_along(version: Version) {
    let upstream = GrpcUpstream::start();
    let (proxy, mut client) = in_front_of(version, &upstream).await;
    let mut request = Request::new(say("hello", 7));
    request
        .metadata_mut()
        .insert("x-tag", "blue".parse().expect("ASCII"));
    let answer = client.one("/test.Echo/One", request).await.expect("a success");
    assert_eq!(answer.metadata().get("x-tag-back").expect("metadata"), "blue");
    assert_eq!(answer.into_inner(), say("hello", 7));
    let line = proxy.logged(|line| line["path"] == "/test.Echo/One").await;
    assert_eq!(line["grpc_status"], 0, "{line}");
}

over_both!(one_message_is_answered_by_many);
async fn one_message_is_answered_by_many(version: Version) {
    let upstream = GrpcUpstream::start();
    let (_proxy, mut client) = in_front_of(version, &upstream).await;
    let stream = client
        .down("/test.Echo/Down", say("", 100))
        .await
        .expect("a stream");
    let (messages, end) = all(stream).await;
    assert_eq!(messages.len(), 100);
    assert_eq!(messages[99], say("item", 99));
    end.expect("a success");
}

over_both!(an_error_after_messages_arrives_after_them);
async fn an_error_after_messages_arrives_after_them(version: Version) {
    let upstream = GrpcUpstream::start();
    let (proxy, mut client) = in_front_of(version, &upstream).await;
    let stream = client
        .down("/test.Echo/Down", say("disk gone", 3))
        .await
        .expect("a stream");
    let (messages, end) = all(stream).await;
    assert_eq!(messages.len(), 3);
    let status = end.expect_err("a failure");
    assert_eq!((status.code(), status.message()), (Code::DataLoss, "disk gone"));
    let line = proxy.logged(|line| line["path"] == "/test.Echo/Down").await;
    assert_eq!(line["grpc_status"], 15, "{line}");
}

over_both!(many_messages_are_answered_by_one);
async fn many_messages_are_answered_by_one(version: Version) {
    let upstream = GrpcUpstream::start();
    let (_proxy, mut client) = in_front_of(version, &upstream).await;
    let sum = client
        .up(vec![say("a", 1), say("b", 2), say("c", 39)])
        .await
        .expect("a sum");
    assert_eq!(sum, say("a b c", 42));
}

over_both!(a_conversation_goes_message_by_message);
async fn a_conversation_goes_message_by_message(version: Version) {
    let upstream = GrpcUpstream::start();
    let (_proxy, mut client) = in_front_of(version, &upstream).await;
    let (send, receive) = tokio::sync::mpsc::channel(1);
    let mut stream = client
        .both(tokio_stream::wrappers::ReceiverStream::new(receive))
        .await
        .expect("a stream");
    for number in 0..10 {
        // The next is said only after the last was answered, so nothing may wait in between.
        send.send(say("ping", number)).await.expect("a stream");
        let answer = soon("an answer", stream.message())
            .await
            .expect("a message")
            .expect("a message");
        assert_eq!(answer, say("PING", number + 1));
    }
    drop(send);
    assert_eq!(soon("the end", stream.message()).await.expect("a success"), None);
}

over_both!(an_answer_of_trailers_alone_keeps_its_details);
async fn an_answer_of_trailers_alone_keeps_its_details(version: Version) {
    let upstream = GrpcUpstream::start();
    let (_proxy, mut client) = in_front_of(version, &upstream).await;
    let status = client
        .one("/test.Echo/Refuse", Request::new(say("häh?", 0)))
        .await
        .expect_err("a refusal");
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert_eq!(status.message(), "not now: häh?");
    assert_eq!(status.metadata().get("x-why").expect("metadata"), "because");
    // It is an answer, not a failure of the endpoint: the next call goes there too.
    client
        .one("/test.Echo/One", Request::new(say("", 0)))
        .await
        .expect("a success");
    assert_eq!(upstream.calls(), 2);
}

over_both!(a_call_that_the_client_cancels_is_cancelled_upstream);
async fn a_call_that_the_client_cancels_is_cancelled_upstream(version: Version) {
    let upstream = GrpcUpstream::start();
    let (_proxy, client) = in_front_of(version, &upstream).await;
    let mut caller = client.clone();
    let call = tokio::spawn(async move { caller.one("/test.Echo/Hang", Request::new(say("", 0))).await });
    // In its method, not only on its way there: a message that was never read is no call.
    eventually("the call arrives", || upstream.hanging() == 1).await;
    call.abort();
    eventually("the call is cancelled", || upstream.cancelled() == 1).await;

    let mut caller = client.clone();
    let mut stream = caller
        .down("/test.Echo/Endless", say("", 0))
        .await
        .expect("a stream");
    for _ in 0..3 {
        soon("a message", stream.next())
            .await
            .expect("a message")
            .expect("a message");
    }
    drop(stream);
    eventually("the stream is cancelled", || upstream.cancelled() == 2).await;
}

over_both!(a_deadline_is_passed_on_and_enforced);
async fn a_deadline_is_passed_on_and_enforced(version: Version) {
    // An endpoint that hears of the deadline and does not care.
    let (tell, mut heard) = tokio::sync::mpsc::unbounded_channel();
    let upstream = H2Upstream::each(move |request, mut respond| {
        let tell = tell.clone();
        async move {
            let timeout = request.headers().get("grpc-timeout").cloned();
            tell.send(
                timeout
                    .expect("a deadline upstream")
                    .to_str()
                    .expect("ASCII")
                    .to_owned(),
            )
            .expect("a listener");
            let reset = std::future::poll_fn(|cx| respond.poll_reset(cx)).await;
            tell.send(format!("{reset:?}")).expect("a listener");
        }
    });
    let proxy = proxy_over(version, &with("", HTTP2, &[upstream.address()])).await;
    // By hand, because a good client would not wait for us.
    let mut client = H2::connect(proxy.streams()).await;
    let request = HttpRequest::post(format!("http://{}/test.Echo/Hang", proxy.web()))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-timeout", "2000m")
        .body(())
        .expect("a request");
    let (answer, mut send) = client.start(request, false).await;
    send.send_data(Bytes::from_static(&[0, 0, 0, 0, 0]), true)
        .expect("a stream");
    let answer = collect(answer).await.expect("an answer");
    assert_eq!(
        (answer.status, answer.fields.get("grpc-status")),
        (200, Some("4")),
        "{answer:?}"
    );
    let told = soon("a deadline", heard.recv()).await.expect("a deadline");
    let (digits, unit) = told.split_at(told.len() - 1);
    let amount: u64 = digits.parse().expect("a number");
    let micros = match unit {
        "m" => amount * 1000,
        "u" => amount,
        "n" => amount / 1000,
        _ => panic!("{told}"),
    };
    assert!(micros <= 2_000_000, "{told} is later than the client's deadline");
    assert_eq!(
        soon("a reset", heard.recv()).await.expect("a reset"),
        "Ok(CANCEL)"
    );
}

over_both!(a_deadline_that_has_passed_ends_a_stalled_call);
async fn a_deadline_that_has_passed_ends_a_stalled_call(version: Version) {
    // An endpoint that knows nothing of deadlines.
    let upstream = H2Upstream::each(|_, mut respond| async move {
        drop(std::future::poll_fn(|cx| respond.poll_reset(cx)).await);
    });
    let proxy = proxy_over(version, &with("", HTTP2, &[upstream.address()])).await;
    let mut client = GrpcClient::connect(proxy.streams()).await;
    let mut request = Request::new(say("", 0));
    // The call must reach the endpoint within this time, which for HTTP/3 includes the handshake.
    request
        .metadata_mut()
        .insert("grpc-timeout", "2000m".parse().expect("ASCII"));
    let status = client
        .one("/test.Echo/Hang", request)
        .await
        .expect_err("too late");
    assert!(
        matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled),
        "{status:?}"
    );
    eventually("the call has arrived", || upstream.requests() > 0).await;
    assert_eq!(upstream.requests(), 1);
}

over_both!(our_own_refusals_speak_grpc);
async fn our_own_refusals_speak_grpc(version: Version) {
    let dead = Upstream::refuses();
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - match: {{ grpc: {{ service: test.Echo, method: One }} }}\n    cluster: app\n\
         clusters:\n  app:\n    protocol: http2\n    endpoints: [{}]\n",
        dead.address()
    );
    let proxy = proxy_over(version, &config).await;
    let mut client = GrpcClient::connect(proxy.streams()).await;
    let status = client
        .one("/test.Echo/One", Request::new(say("", 0)))
        .await
        .expect_err("nobody there");
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    assert_eq!(
        status.metadata().get("x-bellwether-rejected").expect("a reason"),
        "connect_failed"
    );
    let status = client
        .one("/test.Echo/Other", Request::new(say("", 0)))
        .await
        .expect_err("no route");
    assert_eq!(status.code(), Code::Unimplemented, "{status:?}");
}

over_both!(a_large_message_goes_through_both_ways);
async fn a_large_message_goes_through_both_ways(version: Version) {
    let upstream = GrpcUpstream::start();
    let (_proxy, mut client) = in_front_of(version, &upstream).await;
    let text = "x".repeat(3_000_000);
    let answer = client
        .one("/test.Echo/One", Request::new(say(&text, 1)))
        .await
        .expect("a success");
    assert_eq!(answer.into_inner().text.len(), text.len());
}

/// A server that ends calls with UNAVAILABLE: `messages` after its head, or in its head alone.
fn unavailable(messages: Option<usize>) -> H2Upstream {
    H2Upstream::each(move |_, mut respond| async move {
        let head = http::Response::builder().header("content-type", "application/grpc");
        let Some(messages) = messages else {
            let head = head.header("grpc-status", "14").body(()).expect("a head");
            respond.send_response(head, true).expect("a stream");
            return;
        };
        let head = head.body(()).expect("a head");
        let mut stream = respond.send_response(head, false).expect("a stream");
        for _ in 0..messages {
            let message = Bytes::from_static(&[0, 0, 0, 0, 0]);
            stream.send_data(message, false).expect("a stream");
        }
        let mut trailers = http::HeaderMap::new();
        trailers.insert("grpc-status", "14".parse().expect("ASCII"));
        stream.send_trailers(trailers).expect("a stream");
    })
}

/// Asks once and tells the status of the call and how many messages came.
pub(crate) async fn status_of_call(proxy: &Proxy) -> (String, usize) {
    let mut client = H2::connect(proxy.streams()).await;
    let request = HttpRequest::post(format!("http://{}/test.Echo/One", proxy.web()))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(&[0_u8, 0, 0, 0, 0][..])
        .expect("a request");
    let answer = client.ask(request).await;
    let status = answer
        .fields
        .get("grpc-status")
        .or_else(|| answer.trailers.get("grpc-status"));
    (status.unwrap_or("").to_owned(), answer.body.len() / 5)
}

over_both!(scenario_31_a_call_that_ends_without_a_message_is_tried_again_wherever_its_status_is);
async fn scenario_31_a_call_that_ends_without_a_message_is_tried_again_wherever_its_status_is(
    version: Version,
) {
    let route = "    circuit_breaker: off\n    retry: { retry_on: [\"grpc:unavailable\"], methods: all }\n";
    let cluster =
        format!("{HTTP2}    load_balancing: round_robin\n    slow_start: off\n    outlier_detection: off\n");
    for (messages, is_tried_again) in [(None, true), (Some(0), true), (Some(1), false)] {
        let (bad, good) = (unavailable(messages), GrpcUpstream::start());
        let proxy = proxy_over(version, &with(route, &cluster, &[bad.address(), good.address()])).await;
        let mut met = 0;
        for _ in 0..4 {
            let before = bad.requests();
            let (status, came) = status_of_call(&proxy).await;
            if bad.requests() == before {
                continue;
            }
            met += 1;
            if is_tried_again {
                assert_eq!(
                    (status.as_str(), came),
                    ("0", 1),
                    "{messages:?}: the other one answered"
                );
            } else {
                assert_eq!(
                    (status.as_str(), came),
                    ("14", 1),
                    "{messages:?}: what was begun is not begun again"
                );
            }
        }
        assert!(met > 0, "{messages:?}: it had its turn");
        let metrics = proxy.metrics().await;
        let failed = metrics.sum("bellwether_upstream_failures_total", &[("reason", "grpc")]);
        assert_eq!(
            failed as usize, met,
            "{messages:?}: each is a failure of its endpoint"
        );
        let retries = metrics.sum("bellwether_retries_total", &[("trigger", "grpc")]);
        assert_eq!(
            retries as usize,
            if is_tried_again { met } else { 0 },
            "{messages:?}"
        );
    }
}

/// A server that ends calls with these trailers, after a head.
pub(crate) fn ends_with(trailers: &'static [(&'static str, &'static str)]) -> H2Upstream {
    H2Upstream::each(move |_, mut respond| async move {
        let head = http::Response::builder().header("content-type", "application/grpc");
        let head = head.body(()).expect("a head");
        let mut stream = respond.send_response(head, false).expect("a stream");
        let fields = trailers.iter().map(|(name, value)| {
            let name = http::HeaderName::from_static(name);
            (name, http::HeaderValue::from_static(value))
        });
        stream.send_trailers(fields.collect()).expect("a stream");
    })
}

over_both!(the_metadata_at_the_end_of_a_call_is_its_own_affair);
async fn the_metadata_at_the_end_of_a_call_is_its_own_affair(version: Version) {
    const METADATA: &[(&str, &str)] = &[
        ("grpc-status", "0"),
        ("x-request-id", "abc"),
        ("retry-after", "3"),
        ("location", "eu-1"),
        ("content-language", "de"),
        ("if-revision", "7"),
        ("set-cookie", "a=1"),
        ("date", "x"),
    ];
    let upstream = ends_with(METADATA);
    let proxy = proxy_over(version, &with("", HTTP2, &[upstream.address()])).await;
    let mut client = H2::connect(proxy.streams()).await;
    let request = HttpRequest::post(format!("http://{}/test.Echo/One", proxy.web()))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(&[0_u8, 0, 0, 0, 0][..])
        .expect("a request");
    let answer = client.ask(request).await;
    for (name, value) in METADATA {
        assert_eq!(answer.trailers.get(name), Some(*value), "{answer:?}");
    }
}

over_both!(a_server_that_wants_no_retry_says_so_in_trailers_as_well);
async fn a_server_that_wants_no_retry_says_so_in_trailers_as_well(version: Version) {
    let route = "    circuit_breaker: off\n    retry: { retry_on: [\"grpc:unavailable\"], methods: all }\n";
    let cluster = format!("{HTTP2}    outlier_detection: off\n");
    for (trailers, tries) in [
        (&[("grpc-status", "14"), ("grpc-retry-pushback-ms", "-1")][..], 1),
        (&[("grpc-status", "14")], 2),
    ] {
        let (one, other) = (ends_with(trailers), ends_with(trailers));
        let proxy = proxy_over(version, &with(route, &cluster, &[one.address(), other.address()])).await;
        assert_eq!(status_of_call(&proxy).await.0, "14");
        assert_eq!(one.requests() + other.requests(), tries, "{trailers:?}");
    }
}

#[tokio::test]
async fn http_2_has_no_switch_of_protocols() {
    let upstream = H2Upstream::each(|_, mut respond| async move {
        let switch = http::Response::builder().status(101).body(()).expect("a head");
        respond.send_informational(switch).expect("a stream");
        drop(respond.send_response(http::Response::new(()), true));
    });
    let proxy = proxy(&with("    retry: off\n", HTTP2, &[upstream.address()])).await;
    crate::support::client::get(proxy.web(), "/")
        .await
        .is_refusal(502, "upstream_protocol");
}

over_both!(calls_need_no_protocol_in_the_configuration);
async fn calls_need_no_protocol_in_the_configuration(version: Version) {
    let upstream = GrpcUpstream::start();
    let proxy = proxy_over(version, &to(&[upstream.address()])).await;
    let mut client = GrpcClient::connect(proxy.streams()).await;
    for number in 0..3 {
        let answer = client.one("/test.Echo/One", Request::new(say("", number))).await;
        assert_eq!(answer.expect("a success").into_inner().number, number);
    }
    assert_eq!(upstream.calls(), 3);
}

over_both!(calls_get_http_2_from_a_server_that_prefers_http_1);
async fn calls_get_http_2_from_a_server_that_prefers_http_1(version: Version) {
    let mut authority = Authority::new("ca");
    let identity = authority.issue("server", &["app.internal"]);
    let server = tls::server(&identity, None, &["http/1.1", "h2"]);
    let upstream = H2Upstream::with_tls(Some(server), crate::support::h2::echo);
    let cluster = format!(
        "    tls: {{ server_name: app.internal, ca: {} }}\n",
        authority.ca().display()
    );
    let proxy = proxy_over(version, &with("", &cluster, &[upstream.address()])).await;
    let mut client = H2::connect(proxy.streams()).await;
    client.ask(post("application/grpc")).await;
    assert_eq!((upstream.connections(), upstream.requests()), (1, 1));
}

fn post(content_type: &str) -> HttpRequest<&'static [u8]> {
    let request = HttpRequest::post("http://test.example/a.B/C").header("content-type", content_type);
    request.body(&b"\0\0\0\0\0"[..]).expect("a request")
}

/// A server of HTTP/1.1 that sends these bytes in reply to the preface of HTTP/2, and closes.
fn without_http_2(reply: &'static str) -> Upstream {
    Upstream::each(move |mut peer| async move {
        let mut start = [0; 3];
        peer.reader.io.peek(&mut start).await?;
        if &start == b"PRI" {
            peer.reader.io.read_exact(&mut [0; 24]).await?;
            return peer.send(reply.as_bytes()).await;
        }
        while let Some(request) = peer.request().await? {
            peer.answer(&request, 200, "grpc-status: 0\r\n", b"over HTTP/1.1")
                .await?;
        }
        Ok(())
    })
}

over_both!(a_server_without_http_2_gets_each_call_once_over_http_1);
async fn a_server_without_http_2_gets_each_call_once_over_http_1(version: Version) {
    for reply in ["HTTP/1.1 505 No\r\n\r\n", ""] {
        let upstream = without_http_2(reply);
        let proxy = proxy_over(version, &with("    retry: off\n", "", &[upstream.address()])).await;
        let mut client = H2::connect(proxy.streams()).await;
        for _ in 0..3 {
            assert_eq!(client.ask(post("application/grpc")).await.text(), "over HTTP/1.1");
        }
        assert_eq!((upstream.requests(), upstream.connections()), (3, 2), "{reply}");
    }
}

over_both!(grpc_web_stays_with_http_1);
async fn grpc_web_stays_with_http_1(version: Version) {
    let upstream = without_http_2("");
    let proxy = proxy_over(version, &to(&[upstream.address()])).await;
    let mut client = H2::connect(proxy.streams()).await;
    assert_eq!(client.ask(post("application/grpc-web+proto")).await.status, 200);
    assert_eq!(upstream.connections(), 1);
}

over_both!(a_conversation_may_be_quiet_for_longer_than_an_upload);
async fn a_conversation_may_be_quiet_for_longer_than_an_upload(version: Version) {
    let upstream = GrpcUpstream::start();
    let listener = "web:\n    address: 127.0.0.1:0\n    timeouts: { body_idle: 1s }";
    let config = with("", HTTP2, &[upstream.address()]).replace("web: 127.0.0.1:0", listener);
    let proxy = proxy_over(version, &config).await;
    let (send, receive) = tokio::sync::mpsc::channel(1);
    let mut client = GrpcClient::connect(proxy.streams()).await;
    let messages = tokio_stream::wrappers::ReceiverStream::new(receive);
    let mut stream = client.both(messages).await.expect("a stream");
    // The control, which also shows that the time has passed.
    let mut other = H2::connect(proxy.streams()).await;
    let upload = HttpRequest::post("http://test.example/test.Echo/One").body(());
    let (answer, _stalled) = other.start(upload.expect("a request"), false).await;
    collect(answer)
        .await
        .expect("an answer")
        .is_refusal(408, "client_timeout");
    send.send(say("ping", 1)).await.expect("a stream");
    let answer = soon("an answer", stream.message()).await;
    assert_eq!(answer.expect("a message"), Some(say("PING", 2)));
}

over_both!(a_server_that_dies_in_a_stream_is_not_taken_for_the_wish_of_its_client);
async fn a_server_that_dies_in_a_stream_is_not_taken_for_the_wish_of_its_client(version: Version) {
    let upstream = H2Upstream::each(|_, mut respond| async move {
        let head = http::Response::builder().header("content-type", "application/grpc");
        let head = head.body(()).expect("a head");
        let mut stream = respond.send_response(head, false).expect("a stream");
        stream
            .send_data(Bytes::from_static(&[0; 5]), false)
            .expect("a stream");
        drop(std::future::poll_fn(|cx| stream.poll_reset(cx)).await);
    });
    let proxy = proxy_over(version, &with("", HTTP2, &[upstream.address()])).await;
    let mut client = GrpcClient::connect(proxy.streams()).await;
    let mut stream = client
        .down("/test.Echo/Endless", say("", 0))
        .await
        .expect("a stream");
    soon("a message", stream.message()).await.expect("a message");
    drop(upstream);
    let status = all(stream).await.1.expect_err("no end");
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
}
