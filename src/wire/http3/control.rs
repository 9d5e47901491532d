//! The unidirectional streams of a connection, which the h3 crate keeps, and its transport over quinn.
//!
//! The crate would buffer a frame of any length, and one whose payload is too short for ever. So it gets only whole and valid
//! frames, one at a time.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use h3::error::{Code, ConnectionError};
use h3::quic::{self, ConnectionErrorIncoming, StreamErrorIncoming, StreamId, WriteBuf};
use tokio::sync::watch;

use super::frames::{self, Frames, Piece};
use super::on_the_wire;
use crate::LocalFuture;

const CONTROL_STREAM: u64 = 0x0;
const PUSH_STREAM: u64 = 0x1;
const DECODER_STREAM: u64 = 0x3;
/// Greatest length of a control frame.
const MAX_FRAME: u32 = 4096;
/// SETTINGS have a few dozen bytes.
const USUAL_FRAME: usize = 64;

/// Runs until the connection has ended. Each value of `goaways` is sent as the first stream that will not be served.
pub(super) async fn run(connection: quinn::Connection, max_head: u32, mut goaways: watch::Receiver<u64>) {
    let kept = async {
        let mut builder = h3::server::builder();
        builder.max_field_section_size(max_head.into()).send_grease(false);
        // Boxed, so that an idle connection does not keep the room of this large future.
        let mut h3 = Box::pin(builder.build(Transport::new(connection))).await?;
        let mut sent = None;
        loop {
            tokio::select! {
                frame = poll_fn(|cx| h3.inner.poll_control(cx)) => drop(frame?),
                changed = goaways.changed() => {
                    let id = StreamId::try_from(*goaways.borrow());
                    let (Ok(()), Ok(id)) = (changed, id) else {
                        return Ok::<(), ConnectionError>(());
                    };
                    h3.inner.shutdown(&mut sent, id).await?;
                }
            }
        }
    };
    // After an error the crate has closed the connection with its code.
    if let Err(error) = kept.await {
        tracing::trace!(%error, "connection");
    }
}

/// A connection as the crate sees it: without requests.
struct Transport {
    connection: quinn::Connection,
    accepting: Option<LocalFuture<Result<quinn::RecvStream, quinn::ConnectionError>>>,
    opening: Option<LocalFuture<Result<quinn::SendStream, quinn::ConnectionError>>>,
}

impl Transport {
    const fn new(connection: quinn::Connection) -> Self {
        Self {
            connection,
            accepting: None,
            opening: None,
        }
    }
}

fn lost(error: quinn::ConnectionError) -> ConnectionErrorIncoming {
    ConnectionErrorIncoming::Undefined(Arc::new(error))
}

fn broken(error: impl std::error::Error + Send + Sync + 'static) -> StreamErrorIncoming {
    StreamErrorIncoming::Unknown(Box::new(error))
}

impl quic::Connection<Bytes> for Transport {
    type RecvStream = Received;
    type OpenStreams = Self;

    fn poll_accept_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<Received, ConnectionErrorIncoming>> {
        let accepting = self.accepting.get_or_insert_with(|| {
            let connection = self.connection.clone();
            Box::pin(async move { connection.accept_uni().await })
        });
        let stream = ready!(accepting.as_mut().poll(cx));
        self.accepting = None;
        let stream = stream.map_err(lost)?;
        Poll::Ready(Ok(Received {
            id: stream.id(),
            stream: Some(stream),
            connection: self.connection.clone(),
            frames: Frames::new(MAX_FRAME),
            kind: None,
        }))
    }

    fn poll_accept_bidi(&mut self, _: &mut Context<'_>) -> Poll<Result<NoStream, ConnectionErrorIncoming>> {
        Poll::Pending
    }

    fn opener(&self) -> Self {
        Self::new(self.connection.clone())
    }
}

impl quic::OpenStreams<Bytes> for Transport {
    type BidiStream = NoStream;
    type SendStream = Sent;

    fn poll_open_bidi(&mut self, _: &mut Context<'_>) -> Poll<Result<NoStream, StreamErrorIncoming>> {
        Poll::Pending
    }

    fn poll_open_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<Sent, StreamErrorIncoming>> {
        let opening = self.opening.get_or_insert_with(|| {
            let connection = self.connection.clone();
            Box::pin(async move { connection.open_uni().await })
        });
        let stream = ready!(opening.as_mut().poll(cx));
        self.opening = None;
        let stream = stream.map_err(broken)?;
        // A GOAWAY must not wait behind large responses.
        stream.set_priority(1).map_err(broken)?;
        Poll::Ready(Ok(Sent { stream, unsent: None }))
    }

    fn close(&mut self, code: Code, reason: &[u8]) {
        self.connection.close(on_the_wire(code), reason);
    }
}

fn id_of(id: quinn::StreamId) -> StreamId {
    let id = h3::proto::varint::VarInt::from_u64(id.into());
    id.unwrap_or_default().into()
}

/// A stream from the client.
struct Received {
    id: quinn::StreamId,
    /// None once [`ignore`] has it.
    stream: Option<quinn::RecvStream>,
    connection: quinn::Connection,
    frames: Frames,
    kind: Option<u64>,
}

impl Received {
    /// The type of the stream or its next frame, for the crate.
    fn next(&mut self) -> Result<Option<Bytes>, Code> {
        let mut out = BytesMut::new();
        if self.kind.is_none() {
            self.kind = self.frames.stream_type();
            match self.kind {
                None => return Ok(None),
                Some(PUSH_STREAM) => return Err(Code::H3_STREAM_CREATION_ERROR),
                Some(kind) => frames::put_number(&mut out, kind),
            }
            if let Some(stream) = self.stream.take_if(|_| self.kind == Some(DECODER_STREAM)) {
                tokio::task::spawn_local(ignore(stream));
            }
            return Ok(Some(out.freeze()));
        }
        match self.frames.next() {
            None => return Ok(None),
            Some(Piece::TooLong(_)) => return Err(Code::H3_EXCESSIVE_LOAD),
            Some(Piece::Whole(kind @ (frames::SETTINGS | 0x3 | 0x7 | 0xd), payload)) => {
                // CANCEL_PUSH, GOAWAY and MAX_PUSH_ID are one number each.
                let mut rest = &payload[..];
                if kind != frames::SETTINGS && (frames::number(&mut rest).is_none() || !rest.is_empty()) {
                    return Err(Code::H3_FRAME_ERROR);
                }
                frames::put_header(&mut out, kind, payload.len());
                out.extend_from_slice(&payload);
            }
            Some(Piece::Data(_) | Piece::Whole(..)) => return Err(Code::H3_FRAME_UNEXPECTED),
        }
        Ok(Some(out.freeze()))
    }
}

/// Reads and drops a stream. Browsers report each cancelled request on that of QPACK's decoder, which the crate never reads, so it
/// would take window from the uploads.
async fn ignore(mut stream: quinn::RecvStream) {
    while let Ok(Some(_)) = stream.read_chunk(usize::MAX, true).await {}
}

impl quic::RecvStream for Received {
    type Buf = Bytes;

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        while self.kind.is_none_or(|kind| kind == CONTROL_STREAM) {
            match self.next() {
                Ok(Some(bytes)) => return Poll::Ready(Ok(Some(bytes))),
                Ok(None) => {}
                Err(code) => {
                    self.connection.close(on_the_wire(code), b"");
                    break;
                }
            }
            let Some(stream) = &mut self.stream else { break };
            let read = tokio_util::io::poll_read_buf(Pin::new(stream), cx, self.frames.room(USUAL_FRAME));
            if ready!(read).map_err(broken)? == 0 {
                break;
            }
        }
        Poll::Ready(Ok(None))
    }

    fn stop_sending(&mut self, code: u64) {
        if let Some(stream) = &mut self.stream {
            _ = stream.stop(on_the_wire(code.into()));
        }
    }

    fn recv_id(&self) -> StreamId {
        id_of(self.id)
    }
}

/// A stream to the client.
struct Sent {
    stream: quinn::SendStream,
    unsent: Option<WriteBuf<Bytes>>,
}

impl quic::SendStream<Bytes> for Sent {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        while let Some(unsent) = self.unsent.as_mut().filter(|unsent| unsent.has_remaining()) {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, unsent.chunk()));
            unsent.advance(written.map_err(broken)?);
        }
        Poll::Ready(Ok(()))
    }

    fn send_data<T: Into<WriteBuf<Bytes>>>(&mut self, data: T) -> Result<(), StreamErrorIncoming> {
        self.unsent = Some(data.into());
        Ok(())
    }

    fn poll_finish(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        Poll::Ready(self.stream.finish().map_err(broken))
    }

    fn reset(&mut self, code: u64) {
        _ = self.stream.reset(on_the_wire(code.into()));
    }

    fn send_id(&self) -> StreamId {
        id_of(self.stream.id())
    }
}

/// The crate's traits need a type for the streams of requests.
enum NoStream {}

impl quic::RecvStream for NoStream {
    type Buf = Bytes;

    fn poll_data(&mut self, _: &mut Context<'_>) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        match *self {}
    }

    fn stop_sending(&mut self, _: u64) {}

    fn recv_id(&self) -> StreamId {
        match *self {}
    }
}

impl quic::SendStream<Bytes> for NoStream {
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        match *self {}
    }

    fn send_data<T: Into<WriteBuf<Bytes>>>(&mut self, _: T) -> Result<(), StreamErrorIncoming> {
        match *self {}
    }

    fn poll_finish(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        match *self {}
    }

    fn reset(&mut self, _: u64) {}

    fn send_id(&self) -> StreamId {
        match *self {}
    }
}
