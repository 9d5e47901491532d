//! Messages that end early: whatever the two sides speak, none is passed on as a whole one.
//!
//! Every case runs once more with a message that is whole, or a proxy that breaks everything would pass.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use h2::Reason;
use http::{Request, Response};
use parking_lot::Mutex;

use crate::support::client::{Client, request};
use crate::support::eventually;
use crate::support::h2::{H2, H2Upstream, read, uri};
use crate::support::http1::{Framing, latin1};
use crate::support::proxy::{BEAT, Proxy, proxy_over, with};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::Upstream;

/// How an HTTP/2 peer ends a message after its first half.
#[derive(Clone, Copy, Debug)]
enum End {
    /// As if that had been all.
    Stream,
    Reset(Reason),
    /// With the second half.
    Whole,
}

const ENDS: [End; 5] = [
    End::Reset(Reason::NO_ERROR),
    End::Reset(Reason::CANCEL),
    End::Reset(Reason::INTERNAL_ERROR),
    End::Reset(Reason::REFUSED_STREAM),
    End::Whole,
];

async fn to(version: Version, endpoint: SocketAddr, cluster: &str) -> Proxy {
    let cluster = format!("    outlier_detection: off\n{cluster}");
    proxy_over(
        version,
        &with(
            "    retry: off\n    circuit_breaker: off\n",
            &cluster,
            &[endpoint],
        ),
    )
    .await
}

/// Ends a message of which the first half is out.
fn finish(stream: &mut h2::SendStream<Bytes>, end: End) {
    // Fails where the peer has seen through it already.
    match end {
        End::Stream => drop(stream.send_data(Bytes::new(), true)),
        End::Whole => drop(stream.send_data(" whole".into(), true)),
        End::Reset(reason) => stream.send_reset(reason),
    }
}

/// What clients of each version take for a whole answer, if anything.
async fn taken(proxy: &Proxy) -> [(&'static str, Option<String>); 3] {
    let mut new = Client::connect(proxy.web()).await;
    new.send(request("GET", "/", "", b"")).await;
    let new = new.try_answer("GET").await.ok();
    let mut old = Client::connect(proxy.web()).await;
    old.send("GET / HTTP/1.0\r\nhost: test.example\r\n\r\n").await;
    // Its answers end with the connection, so only a reset tells it.
    let old = old.reader.rest().await.ok().and_then(|raw| {
        let text = latin1(&raw);
        let (head, content) = text.split_once("\r\n\r\n")?;
        let length = head
            .to_ascii_lowercase()
            .split_once("content-length: ")
            .map(|(_, rest)| rest.lines().next().unwrap_or_default().parse::<usize>());
        let whole = length.is_none_or(|length| length == Ok(content.len()));
        (whole && head.contains(" 200 ")).then(|| content.to_owned())
    });
    let get = Request::get(uri("/")).body(&b""[..]).expect("a request");
    let h2 = H2::connect(proxy.streams()).await.try_ask(get).await.ok();
    let of = |answer: Option<crate::support::client::Answer>| {
        answer
            .filter(|answer| answer.status == 200)
            .map(|answer| answer.text())
    };
    [("HTTP/1.1", of(new)), ("HTTP/1.0", old), ("a stream", of(h2))]
}

over_both!(half_an_answer_of_http_1_1_is_half_an_answer);
async fn half_an_answer_of_http_1_1_is_half_an_answer(version: Version) {
    let cases: [(&str, &[u8], bool, Option<&str>); 8] = [
        (
            "short of its length",
            b"content-length: 10\r\n\r\nhalf",
            false,
            None,
        ),
        (
            "reset within its length",
            b"content-length: 10\r\n\r\nhalf",
            true,
            None,
        ),
        (
            "no last chunk",
            b"transfer-encoding: chunked\r\n\r\n4\r\nhalf\r\n",
            false,
            None,
        ),
        (
            "inside a chunk",
            b"transfer-encoding: chunked\r\n\r\na\r\nhalf",
            false,
            None,
        ),
        (
            "inside the trailers",
            b"transfer-encoding: chunked\r\n\r\n4\r\nhalf\r\n0\r\nx-a: b\r\n",
            false,
            None,
        ),
        ("reset before its end", b"\r\nhalf", true, None),
        (
            "a length",
            b"content-length: 10\r\n\r\nhalf whole",
            false,
            Some("half whole"),
        ),
        ("until it closes", b"\r\nhalf whole", false, Some("half whole")),
    ];
    for (name, answer, reset, expected) in cases {
        let upstream = Upstream::each(move |mut peer| async move {
            if peer.request().await?.is_some() {
                peer.send(b"HTTP/1.1 200 OK\r\n").await?;
                peer.send(answer).await?;
                if reset {
                    peer.sent().await?;
                    peer.reset();
                }
            }
            Ok(())
        });
        let proxy = to(version, upstream.address(), "").await;
        for (client, taken) in taken(&proxy).await {
            assert_eq!(taken.as_deref(), expected, "{name}, {client}");
        }
    }
}

over_both!(a_refusal_without_a_length_may_end_with_a_reset);
async fn a_refusal_without_a_length_may_end_with_a_reset(version: Version) {
    let upstream = Upstream::each(|mut peer| async move {
        if peer.head().await?.is_some() {
            peer.send(b"HTTP/1.1 401 Unauthorized\r\n\r\nlog in").await?;
            peer.sent().await?;
            peer.reset();
        }
        Ok(())
    });
    let proxy = to(version, upstream.address(), "").await;
    let upload = Request::put(uri("/")).body(&b"unread"[..]).expect("a request");
    let answer = H2::connect(proxy.streams()).await.ask(upload).await;
    assert_eq!((answer.status, answer.text().as_str()), (401, "log in"));
}

over_both!(half_an_answer_of_http_2_is_half_an_answer);
async fn half_an_answer_of_http_2_is_half_an_answer(version: Version) {
    for length in [None, Some(10)] {
        for end in ENDS.into_iter().chain(length.map(|_| End::Stream)) {
            let upstream = H2Upstream::each(move |_, mut respond| async move {
                let mut head = Response::builder();
                if let Some(length) = length {
                    head = head.header("content-length", length);
                }
                let head = head.body(()).expect("a head");
                if let Ok(mut stream) = respond.send_response(head, false) {
                    drop(stream.send_data("half".into(), false));
                    // A reset takes the place of what has not left yet.
                    tokio::time::sleep(BEAT * 3).await;
                    finish(&mut stream, end);
                }
            });
            let proxy = to(version, upstream.address(), "    protocol: http2\n").await;
            let expected = matches!(end, End::Whole).then_some("half whole");
            for (client, taken) in taken(&proxy).await {
                assert_eq!(taken.as_deref(), expected, "{end:?}, length {length:?}, {client}");
            }
        }
    }
}

over_both!(an_answer_whose_service_dies_is_half_an_answer);
async fn an_answer_whose_service_dies_is_half_an_answer(version: Version) {
    let upstream = H2Upstream::each(|_, mut respond| async move {
        let head = Response::builder().body(()).expect("a head");
        if let Ok(mut stream) = respond.send_response(head, false) {
            drop(stream.send_data("half".into(), false));
            // Until the server is gone.
            drop(poll_fn(|cx| stream.poll_reset(cx)).await);
        }
    });
    let proxy = to(version, upstream.address(), "    protocol: http2\n").await;
    let mut old = Client::connect(proxy.web()).await;
    old.send(request("GET", "/", "", b"")).await;
    assert_eq!(old.answer_head().await.0, 200);
    let mut new = H2::connect(proxy.streams()).await;
    let get = Request::get(uri("/")).body(()).expect("a request");
    let (answer, _) = new.start(get, true).await;
    let (_, answer) = crate::support::h2::head(answer).await.expect("a head");
    drop(upstream);
    assert!(old.reader.chunked().await.is_err());
    let error = read(answer.into_body()).await.expect_err("no end");
    // CANCEL is what gRPC clients take for their own wish.
    assert_eq!(error.reason(), Some(Reason::INTERNAL_ERROR));
}

/// What an endpoint has made of the requests that reached it.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Received>>);

#[derive(Default)]
struct Received {
    begun: usize,
    /// The content of each, if it was whole.
    ended: Vec<Option<String>>,
}

impl Log {
    fn begins(&self) {
        self.0.lock().begun += 1;
    }

    fn ends(&self, content: Option<&[u8]>) {
        self.0.lock().ended.push(content.map(latin1));
    }

    /// Waits until this many have begun.
    async fn begun(&self, count: usize) {
        eventually("the request arrives", || self.0.lock().begun == count).await;
    }

    /// Waits for the end of that many, and tells what the last one was.
    async fn ended(&self, count: usize) -> Option<String> {
        eventually("the request ends", || self.0.lock().ended.len() == count).await;
        self.0.lock().ended[count - 1].clone()
    }
}

/// Sends requests that end early, and whole ones, to an endpoint that keeps this log.
async fn requests(endpoint: &str, proxy: &Proxy, log: &Log) {
    let mut count = 0;
    let old: [(&str, &str, Option<&str>); 4] = [
        ("content-length: 10\r\n\r\nhalf", "", None),
        ("transfer-encoding: chunked\r\n\r\n4\r\nhalf\r\n", "", None),
        ("content-length: 10\r\n\r\nhalf", " whole", Some("half whole")),
        (
            "transfer-encoding: chunked\r\n\r\n4\r\nhalf\r\n",
            "6\r\n whole\r\n0\r\n\r\n",
            Some("half whole"),
        ),
    ];
    for (start, rest, expected) in old {
        count += 1;
        let mut client = Client::connect(proxy.web()).await;
        client
            .send(format!("PUT / HTTP/1.1\r\nhost: test.example\r\n{start}"))
            .await;
        log.begun(count).await;
        client.send(rest).await;
        // Who leaves behind a whole request does not want its answer either, and takes back what is not yet sent.
        if expected.is_none() {
            client.finish().await;
        }
        let received = log.ended(count).await;
        assert_eq!(
            received.as_deref(),
            expected,
            "HTTP/1.1 to {endpoint}: {start:?}{rest:?}"
        );
    }
    for length in [None, Some(10)] {
        for end in ENDS.into_iter().chain(length.map(|_| End::Stream)) {
            count += 1;
            let mut client = H2::connect(proxy.streams()).await;
            let mut put = Request::put(uri("/"));
            if let Some(length) = length {
                put = put.header("content-length", length);
            }
            let (_answer, mut stream) = client.start(put.body(()).expect("a request"), false).await;
            stream.send_data("half".into(), false).expect("a stream");
            log.begun(count).await;
            finish(&mut stream, end);
            let received = log.ended(count).await;
            let expected = matches!(end, End::Whole).then_some("half whole");
            assert_eq!(
                received.as_deref(),
                expected,
                "a stream to {endpoint}: {end:?}, length {length:?}"
            );
        }
    }
}

over_both!(half_a_request_is_half_a_request_for_an_endpoint_of_http_1_1);
async fn half_a_request_is_half_a_request_for_an_endpoint_of_http_1_1(version: Version) {
    let log = Log::default();
    let kept = log.clone();
    let upstream = Upstream::each(move |mut peer| {
        let log = kept.clone();
        async move {
            while let Some(head) = peer.head().await? {
                log.begins();
                let body = match head.framing()? {
                    Framing::None => Ok(Vec::new()),
                    Framing::Length(length) => peer.reader.exactly(length).await,
                    Framing::Chunked => peer.reader.chunked().await.map(|(body, _)| body),
                };
                log.ends(body.as_deref().ok());
                body?;
                peer.send(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await?;
            }
            Ok(())
        }
    });
    requests("HTTP/1.1", &to(version, upstream.address(), "").await, &log).await;
}

over_both!(half_a_request_is_half_a_request_for_an_endpoint_of_http_2);
async fn half_a_request_is_half_a_request_for_an_endpoint_of_http_2(version: Version) {
    let log = Log::default();
    let kept = log.clone();
    let upstream = H2Upstream::each(move |request, mut respond| {
        let log = kept.clone();
        async move {
            log.begins();
            let body = read(request.into_body()).await;
            log.ends(body.as_ref().ok().map(|(body, _)| &body[..]));
            drop(respond.send_response(Response::new(()), true));
        }
    });
    requests(
        "HTTP/2",
        &to(version, upstream.address(), "    protocol: http2\n").await,
        &log,
    )
    .await;
}
