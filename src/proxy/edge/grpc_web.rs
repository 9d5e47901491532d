//! The response to a gRPC-Web call; see [`bellwether_message::grpc_web`].

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as _, Frame};

use crate::forward::body::Body;
use bellwether_message::grpc;
use bellwether_message::grpc_web::{WebCall, WebEncoder};
use bellwether_wire::{BodyError, Reply};

/// Translates a gRPC response. Clients read any other one by its status.
pub(super) fn translate(call: &WebCall, reply: &mut Reply<Body>) {
    if !grpc::is_grpc(&reply.head.headers) {
        if let Some(cx) = reply.body.context_mut() {
            // If this body breaks off, trailers would make it look complete.
            cx.is_grpc = false;
        }
        return;
    }
    let encoder = call.translate_response(&mut reply.head.headers);
    if !reply.body.is_end_stream() {
        reply.body.encode_for_grpc_web(encoder);
    }
}

/// A body of gRPC with its encoder.
#[derive(Debug)]
pub(crate) struct GrpcWebBody {
    pub(crate) inner: Body,
    pub(crate) encoder: WebEncoder,
}

impl GrpcWebBody {
    #[inline(never)]
    pub(crate) fn poll_frame(
        &mut self,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        while let Some(frame) = ready!(Pin::new(&mut self.inner).poll_frame(task)?) {
            let encoded = match frame.trailers_ref() {
                Some(trailers) => (self.encoder.trailers(trailers))
                    .ok_or(BodyError::Abandoned("the call ended inside a message"))?,
                None => self.encoder.data(frame.into_data().unwrap_or_default()),
            };
            if !encoded.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(encoded))));
            }
        }
        Poll::Ready(None)
    }
}
