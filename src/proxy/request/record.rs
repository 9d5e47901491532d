//! The end of a request: access log, tap and metrics.
//!
//! Everything is recorded when the context is dropped, wherever that happens.

use std::rc::Rc;
use std::time::Duration;

use bellwether_core::blame::Ending;
use bellwether_core::retry::RetryVeto;
use bellwether_core::{AttemptOutcome, Origin, Phase, Reason, TerminatedBy};
use bytes::Bytes;
use http::{Response, Version};

use crate::request::cx::{RequestCx, RoutedTo, Timings};
use crate::request::subrequest::peer_at;
use crate::request::view::{ConnectionView, PROBE_ROUTE};
use crate::request::{extras, logged_headers, spans};
use crate::worker::Worker;
use bellwether_headers::Headers;
use bellwether_message::log_field::LogValues;
use bellwether_message::operation::Operation;
use bellwether_message::reply::ErrorFormat;
use bellwether_telemetry::{
    AccessRecord, AccessSettings, AttemptKind, Direction, OutcomeLabel, ReadResult, RequestEnd, RouteMetrics,
    ServedBy, Timeline,
};
use bellwether_wire::{Early, Inbound};

/// Entry of a log line's `fields` with the verified name.
const USER: &str = "user";

impl RequestCx {
    /// Ends the request for this reason.
    pub(crate) fn end(&mut self, reason: Reason) {
        self.record.reason = Some(reason);
        if self.record.is_background {
            return;
        }
        self.metrics().request_rejected(self.worker.id, reason);
        if self.record.ttfb.is_none()
            && matches!(
                self.upstream.breaker.ending,
                Ending::ClientLeft | Ending::ClientDeadlineShort
            )
        {
            self.give_up();
        }
    }

    /// Counts a retry that a rule has refused, and keeps the rule for the log.
    pub(crate) fn refuse_retry(&self, veto: RetryVeto) {
        self.metrics().retry_vetoed(self.worker.id, veto);
        self.timeline.start().retry_refused = veto.name();
    }

    /// Occasion of the attempt that was counted last.
    pub(crate) const fn attempt_kind(&self) -> AttemptKind {
        match self.attempts {
            _ if self.upstream.is_fallback => AttemptKind::Fallback,
            ..=1 => AttemptKind::First,
            _ => AttemptKind::Retry,
        }
    }

    /// Adds the durations of an attempt.
    pub(crate) fn took(&mut self, took: Timings) {
        self.record.connect = took.connect.or(self.record.connect);
        self.record.upstream += took.upstream;
    }

    /// Records the headers of the response after the edits of its route.
    #[inline]
    pub(crate) fn record_headers(&mut self, response: &Headers) {
        if self.view.has_extras {
            extras::record_response(&self.view, response, self.record.headers.as_deref_mut());
        }
    }

    /// Marks the response as completely passed on.
    pub(crate) fn complete(&mut self) {
        self.record.is_complete = true;
        // A failed request keeps the phase in which it failed, even though the error response was delivered.
        if self.record.reason.is_none() {
            self.phase.set(Phase::Done);
        }
    }

    /// Ends a request that is dropped unfinished: its client has disconnected, or a drain has run out of time.
    fn abandon(&mut self) {
        self.end_authentication();
        let (ending, reason) = match self.record.ttfb {
            _ if self.worker.cut_off.is_draining() => (Ending::EndedByProxy, Reason::Draining),
            Some(_) => (Ending::ClientLeftAnswer, Reason::ClientClosed),
            None => (Ending::ClientLeft, Reason::ClientClosed),
        };
        self.upstream.breaker.ending = ending;
        self.note_no_response(ending);
        self.end(reason);
        if self.record.status == 0 {
            self.record.status = reason.status();
        }
    }

    /// Counts which member has responded, in a cluster with a leader.
    pub(crate) fn count_routed(&self, routed_to: RoutedTo) {
        let Some(route) = self.route() else {
            return;
        };
        let role = match self.upstream.endpoint {
            None => ServedBy::None,
            Some(endpoint) if routed_to.leader == Some(endpoint) => ServedBy::Leader,
            Some(_) => ServedBy::Replica,
        };
        let worker = self.worker.id;
        match routed_to.operation {
            Operation::Write => route.metrics.wrote(worker, role),
            Operation::Read => {
                let level = route.consistency.level.into();
                let result = match (self.record.reason, role) {
                    (Some(Reason::StalenessUnknown | Reason::Behind | Reason::PositionLost), _) => {
                        Some(ReadResult::StaleRejected)
                    }
                    (_, ServedBy::None) => None,
                    (_, ServedBy::Leader | ServedBy::Replica) if routed_to.is_degraded => {
                        Some(ReadResult::StaleServed)
                    }
                    (_, ServedBy::Leader | ServedBy::Replica) if routed_to.has_waited => {
                        Some(ReadResult::Waited)
                    }
                    (_, ServedBy::Leader) => Some(ReadResult::Leader),
                    (_, ServedBy::Replica) => Some(ReadResult::Replica),
                };
                route.metrics.read(worker, role, level, result);
            }
        }
    }

    pub(crate) fn metrics(&self) -> &RouteMetrics {
        match self.route() {
            Some(route) => &route.metrics,
            None => &self.view.snapshot.unrouted,
        }
    }

    /// Outcome of the request for the metrics of its route.
    pub(crate) fn outcome(&self) -> AttemptOutcome {
        let fault = self.record.reason.map(Reason::fault);
        match (fault, self.record.status, self.record.grpc_status) {
            (Some(TerminatedBy::Client | TerminatedBy::Admin), ..) | (Some(_), 1..500, _) => {
                AttemptOutcome::Ignored
            }
            (Some(TerminatedBy::Upstream | TerminatedBy::Timeout), ..) => {
                AttemptOutcome::Failure(Origin::Local)
            }
            (Some(_), ..) | (_, 500.., _) | (.., Some(2 | 4 | 13..=15)) => {
                AttemptOutcome::Failure(Origin::Remote)
            }
            (_, 429, _) | (.., Some(8)) => AttemptOutcome::Pushback(None),
            _ => AttemptOutcome::Success,
        }
    }

    fn write_line(&self, settings: Option<&AccessSettings>, timeline: Option<&Timeline>, total: Duration) {
        let time = u64::try_from(self.worker.since_epoch(self.started).as_micros()).unwrap_or(0);
        let mut values = self.template_values();
        let mut method = self.method.as_str();
        let mut path = self.uri.path();
        if self.record.is_unparsed {
            (method, path, values.path) = ("-", "-", "-");
        }
        let wanted = &self.view.snapshot.access_fields;
        let rendered: Vec<Vec<u8>> = wanted
            .iter()
            .map(|(_, template)| {
                template.render(&LogValues {
                    common: values,
                    query: self.uri.query().unwrap_or(""),
                    scheme: self.scheme.as_str(),
                    headers: self.record.headers.as_deref(),
                })
            })
            .collect();
        // A custom field of such a name may be older than the proxy's own, and keeps its meaning.
        let is_free = |own: &str| wanted.iter().all(|(name, _)| **name != *own);
        let cache = (self.edge.as_ref().and_then(|edge| edge.cache_field())).filter(|(own, _)| is_free(own));
        // The name from a password or a token is certain, so no custom field hides it.
        let user = (self.user_of_credentials()).or_else(|| self.user_of_header().filter(|_| is_free(USER)));
        let fields: Vec<(&str, &[u8])> = wanted
            .iter()
            .zip(&rendered)
            .map(|((name, _), value)| (&**name, &**value))
            .filter(|(name, _)| user.is_none() || *name != USER)
            .chain(user.map(|user| (USER, user)))
            .chain(cache)
            .collect();
        let limit = self
            .upstream
            .reached
            .get()
            .filter(|limit| self.record.reason == Some(limit.reason()));
        let limit = limit.map(|limit| limit.to_string());
        let is_cause_logged = || {
            self.refusal.is_about_request
                || matches!(self.record.reason, Some(Reason::Denied | Reason::AuthUnavailable))
        };
        let record = AccessRecord {
            time,
            request_id: self.request_id.as_str().as_bytes(),
            trace_id: self
                .record
                .trace
                .as_ref()
                .map_or(b"", |trace| trace.trace_id().as_bytes()),
            listener: self.view.source_name(),
            route: values.route,
            cluster: values.cluster,
            endpoint: values.endpoint,
            method: method.as_bytes(),
            host: values.host.as_bytes(),
            path: path.as_bytes(),
            protocol: match self.version {
                Version::HTTP_3 => "HTTP/3",
                Version::HTTP_2 => "HTTP/2",
                Version::HTTP_10 => "HTTP/1.0",
                _ => "HTTP/1.1",
            },
            status: self.record.status,
            grpc_status: self.record.grpc_status.map(u32::from),
            reason: self.record.reason,
            limit: limit.as_deref().unwrap_or(""),
            cause: self
                .refusal
                .detail
                .as_deref()
                .filter(|_| is_cause_logged())
                .unwrap_or(""),
            terminated_by: self.record.reason.map_or(TerminatedBy::None, Reason::fault),
            phase: self.phase.get(),
            attempts: self.attempts,
            hedged: self.record.hedged,
            client: Some(self.client_ip),
            bytes_in: self.replay.received(),
            bytes_out: self.record.bytes_out,
            user_agent: self.record.user_agent.as_deref().unwrap_or_default(),
            t_auth: self.authentication_time(),
            t_connect: self.record.connect,
            t_ttfb: self.record.ttfb,
            t_total: total,
            fields: &fields,
        };
        self.worker.log.report(settings, &record, timeline);
    }
}

impl RequestCx {
    /// Counts the bodies for the endpoint of the last attempt, if it is known whether they have crossed zones.
    #[inline]
    fn count_zone_bytes(&self) {
        if let Some(locality) = self.endpoint().and_then(|endpoint| endpoint.locality)
            && let Some(cluster) = self.cluster_in_use()
        {
            let count = |direction, bytes| {
                cluster
                    .metrics
                    .zone_bytes(self.worker.id, locality, direction, bytes);
            };
            count(Direction::Sent, self.replay.received());
            count(Direction::Received, self.record.bytes_out);
        }
    }
}

impl Drop for RequestCx {
    fn drop(&mut self) {
        self.count_zone_bytes();
        if self.record.is_background {
            return self.report_to_breaker(self.worker.tools.wheel.now());
        }
        if !self.record.is_complete && self.record.reason.is_none() {
            self.abandon();
        }
        let now = self.worker.tools.wheel.now();
        let total = now.since(self.started);
        self.report_to_breaker(now);
        if let Some(routed_to) = self.upstream.routed_to.take() {
            self.count_routed(routed_to);
        }
        let is_lost = self
            .record
            .reason
            .is_some_and(|reason| self.count_for_status(reason, now) || self.gave_up_on_login());
        let metrics = self.metrics();
        if self.route.is_none() {
            metrics.request_started(self.worker.id);
        }
        if let Some(result) = self.edge.as_ref().and_then(|edge| edge.cache.result) {
            metrics.cache_result(self.worker.id, result);
        }
        if let Some(status @ 1..) = self.record.grpc_status {
            metrics.grpc_error(self.worker.id, status);
        }
        let end = RequestEnd {
            code: self.record.status,
            outcome: OutcomeLabel::from(self.outcome()),
            duration: total,
            ttfb: self.record.ttfb,
            overhead: (self.attempts > 0).then(|| {
                self.record
                    .ttfb
                    .unwrap_or(total)
                    .saturating_sub(self.record.upstream)
            }),
            attempts: self.attempts,
        };
        if let Some(caller) = self
            .view
            .caller
            .as_ref()
            .filter(|_| self.route != Some(PROBE_ROUTE))
        {
            let is_denied = self.attempts == 0 && matches!(self.record.status, 401 | 403)
                || self.record.reason == Some(Reason::Denied);
            caller.request_ended(
                &self.worker,
                is_denied,
                if is_lost {
                    OutcomeLabel::Failure
                } else {
                    end.outcome
                },
            );
        }
        self.count_call(is_lost);
        if is_lost {
            let outcome = OutcomeLabel::Failure;
            metrics.lost_request_ended(self.worker.id, &RequestEnd { outcome, ..end });
        } else {
            metrics.request_ended(self.worker.id, &end);
        }
        if self.record.headers.is_some() {
            logged_headers::keep_filled(self);
        }
        let settings = self
            .view
            .snapshot
            .access_log
            .as_ref()
            .filter(|_| self.view.is_logged() && self.route().is_none_or(|route| route.is_logged));
        if let Some(mut timeline) = self.timeline.finish(self.started, now) {
            timeline.detail = self.refusal.detail.clone().filter(|_| self.record.is_error);
            if timeline.is_watched {
                let user = self.user_of_credentials().or_else(|| self.user_of_header());
                timeline.user = user.unwrap_or_default().into();
                timeline.is_to_login_service = self.is_to_login_service();
            }
            self.write_line(settings, Some(&timeline), total);
        } else if settings.is_some() {
            self.write_line(settings, None, total);
        }
        if self.record.spans.is_some() {
            spans::end(self);
        }
    }
}

/// Counts a request that could not be parsed, and builds the response.
pub(crate) fn record_refusal(
    worker: &Rc<Worker>,
    view: &Rc<ConnectionView>,
    version: Version,
    reason: Reason,
    detail: &'static str,
) -> Response<Bytes> {
    let inbound = Inbound {
        request: Box::default(),
        early: Early::None,
    };
    let mut cx = RequestCx::new(worker, view, &peer_at(view.client), &inbound);
    cx.version = version;
    cx.record.is_unparsed = true;
    cx.request_id = worker.fresh_id(cx.started);
    cx.refusal.detail = Some(detail.into());
    cx.refusal.is_about_request = reason == Reason::ClientProtocol;
    cx.end(reason);
    let response = cx.refusal(reason, ErrorFormat::Text);
    cx.record.status = response.status().as_u16();
    cx.record.bytes_out = response.body().len() as u64;
    cx.record.is_complete = true;
    response
}
