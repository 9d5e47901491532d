//! A request body in base64, decoded while it is read. Padding may occur inside, because a client may encode each message apart.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http_body::{Body, Frame};

use crate::{BodyError, RequestBody};

const INVALID: &str = "invalid base64";

/// The decoded form of a body.
#[derive(Debug)]
pub struct Base64Body {
    pub(crate) text: RequestBody,
    /// Characters that are less than a group of four.
    rest: Vec<u8>,
}

impl Base64Body {
    /// Wraps a body.
    pub fn decode(text: RequestBody) -> RequestBody {
        RequestBody::Base64(Box::new(Self {
            text,
            rest: Vec::new(),
        }))
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.text.is_end_stream()
    }

    #[inline(never)]
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        loop {
            let text = match ready!(Pin::new(&mut self.text).poll_frame(cx)?).map(Frame::into_data) {
                Some(Ok(text)) => text,
                _ if !self.rest.is_empty() => return Poll::Ready(Some(Err(BodyError::Malformed(INVALID)))),
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            };
            let data = self.push(&text).ok_or(BodyError::Malformed(INVALID))?;
            if !data.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(data.into()))));
            }
        }
    }

    /// Decodes the groups that are complete with `text`.
    fn push(&mut self, text: &[u8]) -> Option<Vec<u8>> {
        let mut all = std::mem::take(&mut self.rest);
        all.extend_from_slice(text);
        self.rest = all.split_off(all.len() / 4 * 4);
        let mut data = Vec::with_capacity(all.len() / 4 * 3);
        let mut groups = &all[..];
        while !groups.is_empty() {
            let end = memchr::memchr(b'=', groups).map_or(groups.len(), |padding| padding / 4 * 4 + 4);
            BASE64_STANDARD.decode_vec(&groups[..end], &mut data).ok()?;
            groups = &groups[end..];
        }
        Some(data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_boundaries_of_reads_and_padding_inside_change_nothing() {
        let text = b"YQ==YmM=ZGVmZw==";
        for size in 1..=text.len() {
            let mut body = Base64Body {
                text: RequestBody::Empty,
                rest: Vec::new(),
            };
            let data: Vec<u8> = text
                .chunks(size)
                .flat_map(|piece| body.push(piece).unwrap())
                .collect();
            assert_eq!(data, b"abcdefg");
            assert!(body.is_end_stream());
            assert_eq!(body.push(b"a=b!"), None);
        }
    }
}
