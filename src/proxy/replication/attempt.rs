//! One try to deliver a copy, and the meaning of its end.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::copies::DeliveryResult;
use bellwether_core::Reason;
use bytes::Bytes;
use http::Response;
use tokio::time::Instant;

use super::member::MemberSender;
use super::prepared::PreparedRequest;
use crate::forward::connecting::{RUNNING_SINCE, RunningSince};
use crate::request::subrequest::SubrequestFailure;

/// Maximum time for which a try outlasts the `timeout` of its route.
const OVERTIME: Duration = Duration::from_secs(30);

pub(super) struct EndedCopy {
    pub(super) member: Arc<str>,
    pub(super) write: u64,
    pub(super) result: DeliveryResult,
    pub(super) response: Result<Response<Bytes>, Reason>,
    /// Method and path, for operators.
    pub(super) request_line: String,
}

impl EndedCopy {
    /// The request and its result, for operators.
    pub(super) fn describe(&self) -> String {
        match &self.response {
            Ok(response) => format!("{}: {}", self.request_line, response.status().as_u16()),
            Err(reason) => format!("{}: {}", self.request_line, reason.name()),
        }
    }
}

pub(super) async fn send(
    sender: &MemberSender,
    member: Arc<str>,
    write: u64,
    request: Option<PreparedRequest>,
    since: RunningSince,
) -> EndedCopy {
    let (method, request_line, response) = match request {
        Some(mut request) => {
            // A query can contain a password.
            let line = format!(
                "{} {}",
                request.method,
                request.target.split('?').next().unwrap_or("")
            );
            // Only a response shows that a try cannot overtake later writes, so it is worth more time than a client has.
            request.timeout += request.timeout.saturating_mul(4).min(OVERTIME);
            let method = request.method.clone();
            let can_overtake = DeliveryResult::of_timeout(method.as_str()) == DeliveryResult::Abandoned;
            since.set(can_overtake.then(Instant::now));
            let response = RUNNING_SINCE
                .scope(Rc::clone(&since), sender.send(&member, request))
                .await;
            since.set(None);
            (method, line, response)
        }
        None => (
            http::Method::POST,
            "an unreadable write".to_owned(),
            Err(SubrequestFailure::unsent(Reason::CopiesUnavailable)),
        ),
    };
    let result = match response.as_ref().map(Response::status) {
        Ok(status)
        | Err(&SubrequestFailure {
            status: Some(status), ..
        }) => DeliveryResult::of_status(method.as_str(), status.as_u16()),
        Err(failure) if !failure.may_have_acted => DeliveryResult::Unavailable,
        Err(failure) => match failure.reason {
            Reason::UpstreamReset | Reason::UpstreamClosed | Reason::UpstreamProtocol => {
                DeliveryResult::InDoubt
            }
            _ => DeliveryResult::of_timeout(method.as_str()),
        },
    };
    EndedCopy {
        member,
        write,
        result,
        response: response.map_err(|failure| failure.reason),
        request_line,
    }
}
