//! The response to a metrics scrape, which is rendered and compressed at the pace at which the scraper reads it.
//!
//! Rendering takes time and reads `/proc`, so each chunk is made on a blocking thread. Between chunks a scrape holds neither a
//! thread, a lock nor a snapshot, which is why a slow scraper delays nobody else.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bellwether_message::compression::{BodyEncoder, ContentCoding};
use bellwether_telemetry::ScrapeStream;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::context::AdminContext;
use super::problem::Problem;
use super::serve::Finite;

const CHUNK_SIZE: usize = 256 * 1024;
/// Time after which a scrape is abandoned if its reader takes no further chunk.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn metrics(State(context): State<Arc<AdminContext>>, request: HeaderMap) -> Response {
    let coding = ContentCoding::accepted(&(&request).into());
    let begin = move || {
        super::gauges::prepare_scrape(&context);
        context.recorder.stream(CHUNK_SIZE)
    };
    let response = async { respond(spawn_blocking(begin).await?, coding).await };
    (response.await)
        .unwrap_or_else(|_| Problem::new(500, "the metrics could not be rendered").into_response())
}

/// The response is compressed if the scraper accepts that and an encoder is free. It has a length if it fits into one chunk.
async fn respond(text: ScrapeStream, coding: Option<ContentCoding>) -> io::Result<Response> {
    let (coding, encoder) = coding
        .and_then(|coding| Some((coding, BodyEncoder::new(coding)?)))
        .unzip();
    let rendering = Rendering {
        text,
        chunk: String::new(),
        encoder,
    };
    let body = match rendering.next_chunk().await? {
        (whole, None) => Body::from(whole),
        (first, Some(rest)) => streamed(first, rest),
    };
    let mut response = super::probes::text(body, "text/plain; version=0.0.4; charset=utf-8");
    response.extensions_mut().insert(Finite);
    if let Some(coding) = coding {
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static(coding.name()));
        headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
    }
    Ok(response)
}

/// A task of its own renders the rest, because the body of a stalled connection is not polled and so could not time out.
fn streamed(first: Bytes, rest: Rendering) -> Body {
    let (sender, chunks) = mpsc::channel(1);
    let task = tokio::spawn(async move {
        let mut next = (first, Some(rest));
        loop {
            let (chunk, rest) = next;
            sender
                .send_timeout(chunk, STALL_TIMEOUT)
                .await
                .map_err(io::Error::other)?;
            match rest {
                Some(rest) => next = rest.next_chunk().await?,
                None => return io::Result::Ok(()),
            }
        }
    });
    Body::from_stream(futures_util::stream::try_unfold(
        (chunks, task),
        |(mut chunks, task)| async move {
            match chunks.recv().await {
                Some(chunk) => Ok(Some((chunk, (chunks, task)))),
                // An error breaks the connection, so that no scraper takes a part of the series for all of them.
                None => task.await?.map(|()| None),
            }
        },
    ))
}

struct Rendering {
    text: ScrapeStream,
    /// Reused for all chunks. A new buffer would grow through many sizes, and the allocator keeps memory for each size on each thread.
    chunk: String,
    encoder: Option<BodyEncoder>,
}

impl Rendering {
    /// Returns the next part of the body, and the rest unless that part is the last.
    async fn next_chunk(mut self) -> io::Result<(Bytes, Option<Self>)> {
        spawn_blocking(move || {
            let chunk = self.render()?;
            Ok((chunk, (!self.text.is_finished()).then_some(self)))
        })
        .await?
    }

    fn render(&mut self) -> io::Result<Bytes> {
        self.text.read_into(&mut self.chunk);
        let Some(encoder) = &mut self.encoder else {
            return Ok(Bytes::copy_from_slice(self.chunk.as_bytes()));
        };
        encoder.input().write_all(self.chunk.as_bytes())?;
        match self.text.is_finished() {
            true => self.encoder.take().map_or(Ok(Bytes::new()), BodyEncoder::finish),
            false => Ok(encoder.output()),
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::{HttpBody as _, to_bytes};
    use bellwether_telemetry::{Recorder, RecorderSettings};

    use super::*;

    async fn scrape(chunk_size: usize, coding: Option<ContentCoding>) -> Response {
        let recorder = Recorder::new(RecorderSettings::default());
        let _routes = ["a", "b", "c"].map(|name| recorder.route(name));
        respond(recorder.stream(chunk_size), coding).await.unwrap()
    }

    fn series(text: impl io::Read) -> Vec<String> {
        let text = io::read_to_string(text).unwrap();
        text.lines()
            .map(|line| line.rsplit_once(' ').unwrap().0.to_owned())
            .collect()
    }

    #[tokio::test]
    async fn a_compressed_scrape_has_the_same_series() {
        let (head, plain) = scrape(CHUNK_SIZE, None).await.into_parts();
        assert!(!head.headers.contains_key("content-encoding"));
        let plain = to_bytes(plain, usize::MAX).await.unwrap();
        for size in [1000, CHUNK_SIZE] {
            let (head, body) = scrape(size, Some(ContentCoding::Gzip)).await.into_parts();
            assert_eq!(head.headers["content-encoding"], "gzip");
            assert_eq!(head.headers["vary"], "accept-encoding");
            assert_eq!(
                head.headers["content-type"],
                "text/plain; version=0.0.4; charset=utf-8"
            );
            assert_eq!(body.size_hint().exact().is_some(), size == CHUNK_SIZE);
            let body = to_bytes(body, usize::MAX).await.unwrap();
            assert!(body.len() < plain.len() / 4);
            assert_eq!(
                series(flate2::read::GzDecoder::new(&body[..])),
                series(&plain[..])
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_scrape_ends_with_an_error_and_a_slow_one_is_completed() {
        for (pause, is_complete) in [(STALL_TIMEOUT / 2, true), (STALL_TIMEOUT * 2, false)] {
            let body = scrape(1000, None).await.into_body();
            tokio::time::sleep(pause).await;
            assert_eq!(to_bytes(body, usize::MAX).await.is_ok(), is_complete);
        }
    }
}
