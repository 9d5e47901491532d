//! Makes a client's response from the cache's memory.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use bellwether_cache::{CacheStatus, Content, ContentReader, Entry, RequestKind};
use bellwether_headers::{HeaderFlags, Headers, ValueRef};
use bellwether_message::conditions::{NewerCopy, Selection, select};
use bellwether_message::request_id::REQUEST_ID;
use bellwether_wire::{Reply, ResponseParts};
use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode, header};

use super::body::{ArrivingBody, Remainder};
use super::fetch::Kept;
use super::lookup::Lookup;
use crate::forward::body::Body;
use crate::forward::response_head::ResponseWriter;
use crate::request::cx::RequestCx;

/// A response from the cache, in the form that the client gets.
pub(crate) struct CachedResponse {
    pub(crate) head: ResponseParts,
    content: CachedContent,
}

enum CachedContent {
    Whole(Bytes),
    Arriving(Box<ArrivingBody>),
}

impl CachedResponse {
    /// Returns the reply for the connection. The context travels with it.
    pub(crate) fn into_reply(self, mut cx: Box<RequestCx>) -> Reply<Body> {
        let Self { mut head, content } = self;
        cx.write_rate_limit(&mut head.headers);
        cx.record_headers(&head.headers);
        Reply {
            head,
            idle: cx.route().and_then(|route| route.idle_timeout),
            body: match content {
                CachedContent::Whole(content) => Body::local(content, cx),
                CachedContent::Arriving(body) => Body::arriving(body, cx),
            },
            tunnel: None,
        }
    }
}

impl Lookup<'_> {
    /// Responds with what another request has fetched.
    pub(super) fn respond_with_entry(
        &self,
        cx: &mut RequestCx,
        request: &Headers,
        entry: &Entry,
        mut status: CacheStatus,
    ) -> CachedResponse {
        let (freshness, now) = (&entry.terms.freshness, cx.worker.tools.wheel.recent());
        if let Some(cache) = self.request.route.state.cache() {
            cache.note_used();
        }
        status.age = Some(freshness.age(now));
        status.ttl = Some(freshness.seconds_left(self.settings(), now));
        let mut headers = entry.headers.clone_with_room(2, CacheStatus::BYTES);
        // The service echoes the ID, and that of the first request would lead to the wrong line in the log.
        if headers.has(HeaderFlags::REQUEST_ID) {
            headers.insert(REQUEST_ID, cx.request_id.to_value());
        }
        let head = ResponseParts {
            status: entry.status,
            headers,
        };
        let response = self.respond(cx, request, head, (&entry.content, None), &status);
        cx.answered();
        response
    }

    /// Responds with what this request has fetched.
    pub(super) fn respond_with_fetched(
        &self,
        cx: &mut RequestCx,
        request: &Headers,
        kept: Kept,
        status: &CacheStatus,
    ) -> CachedResponse {
        self.respond(cx, request, kept.head, (&kept.content, kept.remainder), status)
    }

    #[inline]
    fn respond(
        &self,
        cx: &mut RequestCx,
        request: &Headers,
        mut head: ResponseParts,
        (content, remainder): (&Arc<Content>, Option<Rc<Remainder>>),
        status: &CacheStatus,
    ) -> CachedResponse {
        let is_head = cx.method == Method::HEAD;
        let selection = match (self.wishes.kind, head.status) {
            (RequestKind::Conditional | RequestKind::Unchangeable, StatusCode::OK) => {
                let length = content.length().filter(|_| !is_head);
                select(request, &head.headers, length, NewerCopy::IsCurrent)
            }
            _ => Selection::Whole,
        };
        let content = match selection {
            Selection::Whole if is_head => {
                if let Some(length) = content.length().filter(|_| head.status != StatusCode::NO_CONTENT) {
                    head.headers
                        .insert(header::CONTENT_LENGTH, HeaderValue::from(length));
                }
                CachedContent::Whole(Bytes::new())
            }
            Selection::Whole => match content.whole() {
                Some(whole) => CachedContent::Whole(whole.clone()),
                None => arriving(ContentReader::new(content, 0, None), remainder),
            },
            Selection::Part(range) => part(&mut head, content, range),
            Selection::NotModified => without_content(&mut head, StatusCode::NOT_MODIFIED),
            Selection::Unsatisfiable => {
                set_range(&mut head.headers, "*", content);
                // Another cache must not keep this in place of the resource.
                head.headers.remove(header::CACHE_CONTROL);
                head.headers.remove(header::EXPIRES);
                without_content(&mut head, StatusCode::RANGE_NOT_SATISFIABLE)
            }
        };
        cx.record.status = head.status.as_u16();
        self.finish_head(cx, request, &mut head.headers, status);
        CachedResponse { head, content }
    }

    /// Adds what the proxy would have added to a forwarded response, and says what the cache has done.
    #[inline]
    pub(super) fn finish_head(
        &self,
        cx: &RequestCx,
        request: &Headers,
        response: &mut Headers,
        status: &CacheStatus,
    ) {
        status.write_to(response);
        ResponseWriter::new(self.request, self.cluster, request).edit_for_client(cx, response);
    }
}

fn arriving(reader: ContentReader, remainder: Option<Rc<Remainder>>) -> CachedContent {
    CachedContent::Arriving(Box::new(ArrivingBody::FromCache(reader, remainder)))
}

fn part(head: &mut ResponseParts, content: &Arc<Content>, range: Range<u64>) -> CachedContent {
    head.status = StatusCode::PARTIAL_CONTENT;
    set_range(
        &mut head.headers,
        &format!("{}-{}", range.start, range.end - 1),
        content,
    );
    head.headers
        .insert(header::CONTENT_LENGTH, HeaderValue::from(range.end - range.start));
    // These are digests of the bytes in the message.
    head.headers.remove("content-md5");
    head.headers.remove("content-digest");
    match content.whole() {
        // The range lies within a body that is in memory.
        Some(whole) => CachedContent::Whole(whole.slice(range.start as usize..range.end as usize)),
        None => arriving(ContentReader::new(content, range.start, Some(range.end)), None),
    }
}

fn set_range(headers: &mut Headers, range: &str, content: &Content) {
    let text = format!("bytes {range}/{}", content.length().unwrap_or(0));
    if let Some(value) = ValueRef::new(text.as_bytes()) {
        headers.insert(header::CONTENT_RANGE, value);
    }
}

fn without_content(head: &mut ResponseParts, status: StatusCode) -> CachedContent {
    head.status = status;
    let of_content = [
        "content-length",
        "content-type",
        "content-encoding",
        "content-language",
        "content-md5",
        "content-digest",
    ];
    head.headers
        .retain(|line| !of_content.iter().any(|name| line.is(name)));
    CachedContent::Whole(Bytes::new())
}
