//! The body of a response that is still arriving in the cache.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bellwether_cache::{ContentReader, Piece};
use bytes::Bytes;
use http_body::{Body as _, Frame};

use crate::forward::body::Body;

/// The rest of a body that the cache has stopped reading, for the client that has asked for it.
#[derive(Debug, Default)]
pub(crate) struct Remainder(RefCell<Option<(Frame<Bytes>, Body)>>);

impl Remainder {
    pub(super) fn set(&self, first: Frame<Bytes>, rest: Body) {
        self.0.replace(Some((first, rest)));
    }
}

#[derive(Debug)]
pub(crate) enum ArrivingBody {
    FromCache(ContentReader, Option<Rc<Remainder>>),
    /// The inner body has a context of its own, which is not recorded.
    FromService(Body),
}

/// The service has not sent the whole body.
pub(crate) struct BrokenOff;

impl ArrivingBody {
    /// Bytes that are still to come, if that is known.
    pub(crate) fn left(&self) -> Option<u64> {
        match self {
            Self::FromCache(reader, _) => reader.left(),
            Self::FromService(_) => None,
        }
    }

    pub(crate) fn poll_frame(
        &mut self,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BrokenOff>>> {
        let (reader, remainder) = match self {
            Self::FromCache(reader, remainder) => (reader, remainder),
            Self::FromService(body) => return Pin::new(body).poll_frame(task).map_err(|_broken| BrokenOff),
        };
        Poll::Ready(match ready!(reader.poll_piece(task)) {
            Piece::Data(data) => Some(Ok(Frame::data(data))),
            Piece::End => None,
            Piece::Stopped => match remainder.as_ref().and_then(|remainder| remainder.0.take()) {
                Some((first, rest)) => {
                    *self = Self::FromService(rest);
                    Some(Ok(first))
                }
                None => Some(Err(BrokenOff)),
            },
        })
    }
}
