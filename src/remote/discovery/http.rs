//! HTTP source: a list of endpoints, usually JSON, fetched at an interval.
//!
//! `If-None-Match` saves the server from sending a list that has not changed. Anything but a 200 with a valid list (or a 304 to
//! an ETag that was sent) is a failure and changes nothing. Redirects are not followed, because a cluster should take its members
//! only from the configured address, and a token must reach no other.
//!
//! Invariant: at most [`MAX_BYTES`] of a response body are held, and one exchange lasts at most the timeout.

use std::time::Duration;

use bellwether_core::Prng;
use http::header::{ACCEPT, CONNECTION, ETAG, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use http_body_util::Full;
use tokio::time::Instant;

use super::consul::{self, ConsulSettings};
use super::dns::Resolver;
use super::entry::{self, EndpointList};
use super::event::{DiscoveryEvent, SourceKind, Task};
use super::keep::{self, MemberKeeper, QueryInterval, SourceAnswer};
use super::pacing::ServerPace;
use crate::Server;

/// Greatest length of a list in bytes.
pub(crate) const MAX_BYTES: usize = 1 << 20;

/// Settings of an HTTP source.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpSourceSettings {
    server: Server,
    /// Headers of every request, such as a token.
    headers: HeaderMap,
    /// None if the server has a plain list.
    consul: Option<Box<ConsulSettings>>,
    /// Interval, and handling of failures and removals.
    pub(crate) keep: keep::KeepSettings,
    /// Time limit for one exchange, from connecting to the last byte.
    pub(crate) timeout: Duration,
}

impl HttpSourceSettings {
    /// Settings with the default timeout.
    pub fn new(server: Server, headers: HeaderMap, interval: Duration) -> Self {
        Self {
            server,
            headers,
            keep: keep::KeepSettings::new(QueryInterval::Every(interval)),
            timeout: Duration::from_secs(5),
            consul: None,
        }
    }

    /// Settings for a server that is an agent of Consul.
    #[must_use]
    pub fn of_consul(server: Server, headers: HeaderMap, consul: ConsulSettings) -> Self {
        Self {
            consul: Some(Box::new(consul)),
            ..Self::new(server, headers, Duration::ZERO)
        }
    }

    /// The service to follow, if the server is an agent of Consul.
    #[must_use]
    pub fn consul(&self) -> Option<&ConsulSettings> {
        self.consul.as_deref()
    }
}

/// Last list, with its ETag.
struct KnownList {
    tag: HeaderValue,
    list: EndpointList,
}

/// Runs until the receiver of the events is closed.
pub(super) async fn run(settings: HttpSourceSettings, resolver: &Resolver, task: Task) {
    match settings.consul() {
        Some(service) => {
            Box::pin(consul::run(
                &settings.server,
                &settings.headers,
                service,
                resolver,
                task,
            ))
            .await;
        }
        None => poll_list(settings, task).await,
    }
}

async fn poll_list(settings: HttpSourceSettings, task: Task) {
    let mut rng = Prng::new(task.seed);
    let mut keeper = MemberKeeper::default();
    let mut known = None;
    let mut told = None;
    let pace = ServerPace::of(&settings.server.url.authority.as_str().into());
    loop {
        let asked = pace
            .run(|| tokio::time::timeout(settings.timeout, ask(&settings, &mut known)))
            .await;
        let mut left_out = None;
        let answer = match asked {
            Ok(Ok(list)) => {
                left_out = list.left_out;
                SourceAnswer::Members(list.members, None)
            }
            Ok(Err(why)) => SourceAnswer::Failed(why.into()),
            Err(_elapsed) => SourceAnswer::Failed(format!("no answer within {:?}", settings.timeout).into()),
        };
        let at = Instant::now();
        let step = keeper.take(&settings.keep, answer, at, rng.next_u64());
        let event = DiscoveryEvent {
            cluster: task.cluster.clone(),
            source: SourceKind::Http,
            at,
            asked: step.asked,
            // Reported once, and not again with every answer that has the same invalid entries.
            detail: step
                .detail
                .or_else(|| left_out.clone().filter(|_| left_out != told)),
            stale: step.stale,
            members: step.members,
        };
        told = left_out;
        if task.events.send(event).await.is_err() {
            return;
        }
        tokio::time::sleep(step.next).await;
    }
}

async fn ask(settings: &HttpSourceSettings, known: &mut Option<KnownList>) -> Result<EndpointList, String> {
    let url = &settings.server.url;
    let mut request = Request::get(&url.target)
        .header(ACCEPT, "application/json")
        .header(CONNECTION, "close");
    if let Some(known) = known.as_ref() {
        request = request.header(IF_NONE_MATCH, known.tag.clone());
    }
    let mut request = request.body(Full::default()).map_err(|error| error.to_string())?;
    request.headers_mut().extend(settings.headers.clone());
    let client = settings.server.open().await;
    let client = client.map_err(|error| format!("connecting to {}: {error}", url.authority))?;
    let (head, body) = client.stream(request).await?.into_parts();
    match (head.status, known.as_ref()) {
        (StatusCode::OK, _) => {}
        // Counts like the list itself, also as the confirmation of a removal.
        (StatusCode::NOT_MODIFIED, Some(known)) => return Ok(known.list.clone()),
        (StatusCode::NOT_MODIFIED, None) => return Err("answered 304 to a request without an ETag".into()),
        (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _) => {
            return Err(format!(
                "answered {status}; `discovery.http.headers` must have a valid token"
            ));
        }
        (status, _) => return Err(format!("answered {status}")),
    }
    let body = body.whole(MAX_BYTES).await;
    let list = entry::read_aside(body.map_err(|error| format!("reading the list: {error}"))?).await?;
    *known = head.headers.get(ETAG).map(|tag| KnownList {
        tag: tag.clone(),
        list: list.clone(),
    });
    Ok(list)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio_util::sync::CancellationToken;

    use super::super::{DiscoverySource, QueryResult, run as run_source};
    use super::*;

    /// Answers one request after the other with what is given, and passes on their heads.
    async fn serve(answers: Vec<String>) -> (String, tokio::task::JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/members?cluster=app", listener.local_addr().unwrap());
        let serving = tokio::spawn(async move {
            let mut heads = Vec::new();
            for answer in answers {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap());
                }
                heads.push(String::from_utf8(head).unwrap());
                // The other end may have heard enough before all is sent.
                let _cut = stream.write_all(answer.as_bytes()).await.is_err();
            }
            heads
        });
        (url, serving)
    }

    fn settings(url: &str) -> HttpSourceSettings {
        let url = crate::Url::http(url).unwrap();
        HttpSourceSettings::new(
            Server { url, tls: None },
            HeaderMap::new(),
            Duration::from_secs(1),
        )
    }

    fn ok(headers: &str, body: &str) -> String {
        format!(
            "HTTP/1.1 200 OK\r\n{headers}content-length: {}\r\n\r\n{body}",
            body.len()
        )
    }

    async fn ask_once(answer: String) -> Result<EndpointList, String> {
        let (url, _serving) = serve(vec![answer]).await;
        ask(&settings(&url), &mut None).await
    }

    #[tokio::test]
    async fn the_tag_is_sent_back_and_a_304_is_the_list_again() {
        let list = "[\"10.0.0.1:80\"]";
        let (url, serving) = serve(vec![
            ok("etag: \"v1\"\r\n", list),
            "HTTP/1.1 304 Not Modified\r\n\r\n".to_owned(),
            ok("", "[\"10.0.0.2:80\"]"),
            ok("", list),
        ])
        .await;
        let settings = settings(&url);
        let mut known = None;
        let first = ask(&settings, &mut known).await.unwrap();
        assert_eq!(ask(&settings, &mut known).await.unwrap(), first);
        assert_ne!(ask(&settings, &mut known).await.unwrap(), first);
        ask(&settings, &mut known).await.unwrap();
        let heads = serving.await.unwrap();
        let tagged: Vec<bool> = heads
            .iter()
            .map(|head| head.contains("if-none-match: \"v1\"\r\n"))
            .collect();
        assert_eq!(tagged, [false, true, true, false]);
        assert!(
            heads[0].starts_with("GET /members?cluster=app HTTP/1.1\r\n"),
            "{}",
            heads[0]
        );
        assert!(heads[0].contains("host: 127.0.0.1:"));
    }

    #[tokio::test]
    async fn what_is_not_a_list_is_a_failure() {
        for (answer, expected) in [
            (
                "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n".to_owned(),
                "503",
            ),
            (
                "HTTP/1.1 302 Found\r\nlocation: /\r\ncontent-length: 0\r\n\r\n".to_owned(),
                "302",
            ),
            ("HTTP/1.1 304 Not Modified\r\n\r\n".to_owned(), "304"),
            (ok("", "{\"endpoints\": []}"), "sequence"),
            (ok("", ""), "there is no list"),
            (ok("", &format!("[{}]", " ".repeat(MAX_BYTES))), "limit"),
            (
                "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n[]".to_owned(),
                "reading the list",
            ),
            ("SSH-2.0-x\r\n".to_owned(), ""),
        ] {
            let error = ask_once(answer.clone()).await.unwrap_err();
            assert!(error.contains(expected), "{answer:.40}: {error}");
        }
        // A port without a listener.
        let port = TcpListener::bind("127.0.0.1:0")
            .await
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let settings = settings(&format!("http://127.0.0.1:{port}/"));
        assert!(
            ask(&settings, &mut None)
                .await
                .unwrap_err()
                .starts_with("connecting to 127.0.0.1")
        );
    }

    #[tokio::test]
    async fn members_are_sent_and_outlive_a_failure() {
        let (url, _serving) = serve(vec![
            ok("", "[\"10.0.0.1:80\"]"),
            "HTTP/1.1 500 No\r\ncontent-length: 0\r\n\r\n".to_owned(),
        ])
        .await;
        let (events, mut heard) = tokio::sync::mpsc::channel(1);
        let cancel = CancellationToken::new();
        let settings = settings(&url);
        let task = Task {
            cluster: "app".into(),
            events,
            seed: 1,
            cancel: cancel.clone(),
        };
        let running = tokio::spawn(run_source(
            DiscoverySource::Http(settings),
            Arc::default(),
            |_| unreachable!(),
            task,
        ));
        let first = heard.recv().await.unwrap();
        assert_eq!(
            (first.asked, first.members.map(|members| members.len())),
            (QueryResult::Changed, Some(1))
        );
        let second = heard.recv().await.unwrap();
        assert_eq!(
            (second.asked, second.members, second.stale),
            (QueryResult::Failed, None, true)
        );
        cancel.cancel();
        running.await.unwrap();
    }
}
