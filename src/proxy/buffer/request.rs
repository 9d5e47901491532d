//! Reads a request to its end before an endpoint is chosen.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use bellwether_core::Reason;
use bellwether_core::turn::Upload;
use http::{HeaderValue, header};
use http_body::Body as _;

use super::IN_MEMORY;
use super::spool::Spool;
use crate::disk;
use crate::request::Request;
use crate::request::cx::RequestCx;
use bellwether_headers::Headers;
use bellwether_message::replay::StoredContent;
use bellwether_snapshot::files::BufferSpace;

/// Buffers the body and gives it a length. A gRPC call and an upgrade may go on until they get a response, so they pass.
pub(crate) async fn read(
    request: &Request<'_>,
    cx: &mut RequestCx,
    space: &Arc<BufferSpace>,
    headers: &mut Headers,
) -> Result<(), Reason> {
    if cx.replay.is_empty() || cx.is_grpc || request.entered.upgrade.is_some() {
        return Ok(());
    }
    if cx.replay.attempt().size_hint().lower() > space.max_disk.max(IN_MEMORY as u64) {
        tell(cx, "it is larger than `runtime.buffer.max_disk`");
        return Err(Reason::BodyTooLarge);
    }
    cx.wait_for_service(request.route);
    cx.gather(IN_MEMORY).await?;
    let stored: Option<Box<dyn StoredContent>> =
        match cx.replay.is_complete() || cx.replay.failure().is_some() {
            true => None,
            false => Some(Box::new(spill(cx, space).await?)),
        };
    if let Some(failure) = cx.replay.failure() {
        return Err(failure.reason());
    }
    cx.replay.set_whole(stored);
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(cx.replay.received()));
    // The upload counts neither as the service's time, nor as the proxy's overhead.
    let now = cx.worker.tools.wheel.now();
    cx.record.upstream += now.since(cx.upstream.began);
    cx.upstream.began = now;
    Ok(())
}

/// Reads the body into a file, until it ends or fails.
async fn spill(cx: &mut RequestCx, space: &Arc<BufferSpace>) -> Result<Spool, Reason> {
    let (mut spool, mut body) = (Spool::new(space), cx.replay.hand_over());
    let stored = poll_fn(|task| {
        let upload = loop {
            match spool.poll_room(task, false) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => return Poll::Ready(Ok(Err(error))),
                Poll::Pending => break Upload::HeldUp,
            }
            match Pin::new(&mut body).poll_frame(task) {
                Poll::Ready(Some(Ok(frame))) => spool.push(frame.into_data().unwrap_or_default()),
                Poll::Ready(None | Some(Err(_))) => return Poll::Ready(Ok(Ok(()))),
                Poll::Pending => break Upload::Awaited,
            }
        };
        cx.observe(upload, cx.replay.received());
        cx.poll_limit(task).map(|limit| Err(limit.reason()))
    })
    .await?;
    stored.map(|()| spool).map_err(|error| {
        disk::warn(cx, &space.directory, "a request cannot be buffered", &error);
        // The text of the system's error may name the folder.
        let cause = match error.kind() {
            std::io::ErrorKind::Other => error.to_string(),
            kind => kind.to_string(),
        };
        tell(cx, &format!("the body cannot be buffered: {cause}"));
        Reason::Overload
    })
}

fn tell(cx: &mut RequestCx, cause: &str) {
    cx.refusal.detail = Some(cause.into());
    cx.refusal.is_about_request = true;
}
