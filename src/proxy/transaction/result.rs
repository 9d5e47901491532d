//! The response to the client of a transaction. It is made from the record alone, so every proxy gives the same one.

use bellwether_consistency::group::fence::WriteOutcome;
use bellwether_consistency::transaction::{AbortCause, TransactionState, Verb};
use bellwether_core::Reason;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use serde_json::json;

use super::compose::restore;
use super::patience::Patience;
use super::step::TRANSACTION;
use crate::request::cx::RequestCx;
use bellwether_message::reply::OUTCOME;
use bellwether_store::record::{StepReply, TransactionRecord};

/// Header that tells a client what is wrong with its key or body.
pub(super) const PROBLEM: HeaderName = HeaderName::from_static("x-bellwether-problem");

/// Makes the response for the current state of a transaction, with these further headers.
pub(super) fn respond(
    cx: &mut RequestCx,
    record: &TransactionRecord,
    patience: Patience,
    mut headers: HeaderMap,
) -> Result<Response<Bytes>, Reason> {
    let state = record.progress.state;
    if let Ok(value) = HeaderValue::try_from(format!("{}; state={}", record.id, state.name())) {
        headers.insert(TRANSACTION, value);
    }
    cx.request_id.write(&mut headers);
    let reply = record.deciding_step().and_then(|step| record.replies.get(&step));
    let response = match state {
        TransactionState::Doing | TransactionState::Confirming | TransactionState::Undoing => {
            match patience {
                Patience::Polls => {
                    headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
                    Ok(summary(record, StatusCode::ACCEPTED))
                }
                Patience::Waits => {
                    cx.refusal.outcome = Some(WriteOutcome::Unknown);
                    Err(Reason::UpstreamTimeout)
                }
            }
        }
        TransactionState::Done => {
            // The reply is a failure if an operator has skipped the step.
            let answer = reply.and_then(|reply| replay(record, reply).ok());
            Ok(answer
                .filter(|answer| is_done(record, answer.status()))
                .unwrap_or_else(|| summary(record, StatusCode::OK)))
        }
        TransactionState::Undone | TransactionState::Unknown => {
            headers.insert(OUTCOME, HeaderValue::from_static(state.name()));
            match (reply, record.progress.cause) {
                // A refusal or a redirect would say that nothing has happened.
                (Some(StepReply::Response { status: ..500, .. }), _)
                    if state == TransactionState::Unknown =>
                {
                    Ok(summary(record, StatusCode::BAD_GATEWAY))
                }
                (Some(reply), _) if state == TransactionState::Unknown => {
                    replay(record, reply).map_err(|reason| match reason.status() {
                        500.. => reason,
                        _ => Reason::UpstreamReset,
                    })
                }
                (Some(reply), _) => replay(record, reply),
                (None, Some(AbortCause::Operator)) => Ok(summary(record, StatusCode::CONFLICT)),
                // A crash or the deadline came before any response.
                (None, _) => Err(Reason::UpstreamTimeout),
            }
        }
    };
    match response {
        Ok(mut response) => {
            response.headers_mut().extend(headers);
            Ok(response)
        }
        Err(reason) => {
            cx.refusal.headers = Some(Box::new(headers));
            Err(reason)
        }
    }
}

/// Makes the response for a request that may or may not come from the caller of this transaction. The ID is for operators.
pub(super) fn withheld(
    cx: &RequestCx,
    record: &TransactionRecord,
    mut headers: HeaderMap,
) -> Response<Bytes> {
    const WHY: &str =
        "the key was first used by a caller who may be another one; this request was not executed";
    let body = json!({ "transaction": record.id, "problem": WHY });
    let mut response = json_response(&body, StatusCode::CONFLICT);
    headers.insert(PROBLEM, HeaderValue::from_static(WHY));
    cx.request_id.write(&mut headers);
    response.headers_mut().extend(headers);
    response
}

/// True for a status with which the step in `answer` succeeds.
fn is_done(record: &TransactionRecord, status: StatusCode) -> bool {
    let plan = &record.plan;
    let request = plan
        .answer
        .and_then(|step| plan.steps.get(step)?.request(Verb::Do));
    status.is_success()
        || status.is_redirection()
            && request.is_some_and(|request| request.settled_by.contains(&status.as_u16()))
}

fn replay(record: &TransactionRecord, reply: &StepReply) -> Result<Response<Bytes>, Reason> {
    match reply {
        StepReply::Failure(word) => {
            let mut reasons = Reason::ALL.iter().copied();
            Err(reasons
                .find(|reason| reason.name() == word)
                .unwrap_or(Reason::UpstreamReset))
        }
        StepReply::Response {
            status,
            headers,
            cookies,
            body,
        } => {
            let status = StatusCode::from_u16(*status).or(Err(Reason::UpstreamProtocol))?;
            let Some(body) = body else {
                return Ok(summary(record, status));
            };
            let mut response = Response::new(Bytes::copy_from_slice(body.as_ref()));
            *response.status_mut() = status;
            *response.headers_mut() = restore(headers);
            response.headers_mut().extend(restore(cookies));
            Ok(response)
        }
    }
}

fn summary(record: &TransactionRecord, status: StatusCode) -> Response<Bytes> {
    let steps = record.plan.steps.iter().zip(&record.progress.steps);
    let steps: serde_json::Map<_, _> = steps
        .map(|(plan, step)| (plan.name.clone(), step.state.name().into()))
        .collect();
    let body = json!({ "transaction": record.id, "state": record.progress.state.name(), "steps": steps });
    json_response(&body, status)
}

fn json_response(body: &serde_json::Value, status: StatusCode) -> Response<Bytes> {
    let mut response = Response::new(format!("{body}\n").into());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
