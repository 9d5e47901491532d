//! Classification of a request as a read or a write, by the rules of its route.

use std::borrow::Cow;

use bellwether_consistency::group::Operation;
use bellwether_core::Reason;
use http::StatusCode;

use crate::request::cx::RequestCx;
use bellwether_headers::Headers;
use bellwether_message::operation::{AvailableContent, Classification, Head, PEEK};
use bellwether_message::path;
use bellwether_snapshot::Route;

/// Classifies a request; reads the beginning of its content if the head does not tell.
pub(crate) async fn operation(
    cx: &mut RequestCx,
    route: &Route,
    target: &str,
    headers: &Headers,
) -> Result<Operation, Reason> {
    let method = cx.method.clone();
    let (path, query) = match target.split_once('?') {
        Some((path, query)) => (path, Some(query)),
        None => (target, None),
    };
    // The service gets it as it was sent; what it does is known by its one spelling.
    let path = path::normalise(path).unwrap_or(Cow::Borrowed(path));
    let head = Head {
        method: &method,
        path: &path,
        query,
        headers,
    };
    let mut answer = route.operation.classify(&head, AvailableContent::NotRead);
    if answer == Classification::Look {
        let content = Box::pin(cx.gather(PEEK)).await?;
        let content = content
            .as_deref()
            .map_or(AvailableContent::TooLong, AvailableContent::Whole);
        answer = route.operation.classify(&head, content);
    }
    match answer {
        Classification::Is(verdict) => Ok(verdict.operation),
        // Asked for once only.
        Classification::Look => Ok(Operation::Write),
        Classification::Refused => {
            cx.refusal.status = Some(StatusCode::METHOD_NOT_ALLOWED);
            cx.refusal.detail = Some("a mutation must be sent with POST".into());
            Err(Reason::ClientProtocol)
        }
    }
}
