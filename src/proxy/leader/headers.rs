//! Header fields by which requests and responses of a cluster with a leader tell epoch, freshness and consistency.

use std::borrow::Cow;
use std::fmt::Write as _;

use bellwether_consistency::group::fence::WriteOutcome;
use bellwether_consistency::group::token::Past;
use bellwether_consistency::group::{Basis, ConsistencyLevel};
use bellwether_core::Reason;
use bellwether_core::status::Harm;
use http::HeaderValue;

use crate::forward::attempt::UpstreamResponse;
use crate::forward::request_head::RequestHead;
use crate::leader::session::RequestSession;
use crate::leader::{CONSISTENCY, GroupRequest};
use crate::request::cx::RequestCx;
use bellwether_headers::{Headers, ValueRef};
use bellwether_message::reply::OUTCOME;

/// True if the service says that the request has failed.
pub(super) fn has_failed(response: &UpstreamResponse) -> bool {
    response.head.status.as_u16() >= 400 || response.rest.attempt.grpc_status().is_some_and(|code| code != 0)
}

impl GroupRequest {
    /// Tells the system how fresh the response to a read must be, where it wants to be told. Returns the new target.
    pub(crate) fn freshen<'a>(&self, target: Cow<'a, str>, headers: &mut Headers) -> Cow<'a, str> {
        if self.is_write() || self.is_native {
            return target;
        }
        let asked = match self.placement.routing().policy.level {
            ConsistencyLevel::Strong if self.placement.leadership().strong_read.is_empty() => None,
            ConsistencyLevel::Strong => Some(self.placement.leadership().strong_read.ask(&target, headers)),
            level => {
                let is_degraded = matches!(self.placement.routing().basis(), Basis::Degraded(_));
                let may_be_old = matches!(
                    level,
                    ConsistencyLevel::Eventual | ConsistencyLevel::BoundedStaleness(_)
                ) || is_degraded;
                let local = self.placement.leadership().local_read.filter(|_| may_be_old);
                local.and_then(|local| local.ask(&target))
            }
        };
        asked.map_or(target, Cow::Owned)
    }

    /// Stamps a write with the epoch of the leader that it is meant for.
    pub(crate) fn stamp(&self, head: &mut RequestHead<'_>) -> Result<(), Reason> {
        let (Some(name), Some(leader), true) = (
            &self.placement.leadership().epoch_header,
            self.placement.routing().leader(),
            self.is_write(),
        ) else {
            return Ok(());
        };
        let mut epoch = String::with_capacity(32);
        write!(epoch, "{}", leader.epoch).or(Err(Reason::NoLeader))?;
        head.replace(name, ValueRef::new(epoch.as_bytes()).ok_or(Reason::NoLeader)?);
        Ok(())
    }

    /// Labels a response: with the outcome of a write that failed, and with a consistency that is less than was promised.
    pub(crate) fn label(&self, response: &mut UpstreamResponse, outcome: WriteOutcome) {
        let is_failed_write = self.is_write() && has_failed(response);
        let headers = &mut response.head.headers;
        if is_failed_write && !headers.contains_key(OUTCOME) {
            headers.insert(OUTCOME, HeaderValue::from_static(outcome.name()));
        }
        if let Some(label) = self.consistency_label() {
            headers.insert(CONSISTENCY, label);
        }
    }

    /// Tells the status of a read that gets less than its level, where the configuration could keep that.
    pub(crate) fn report_lowered(&self, cx: &RequestCx) {
        let is_degraded = !self.is_native && matches!(self.placement.routing().basis(), Basis::Degraded(_));
        let is_unproven = !self.is_write()
            && self.placement.leadership().group.lacks_positions()
            && self
                .session
                .as_ref()
                .is_some_and(|session| session.seen.is_unprovable());
        if is_degraded || is_unproven {
            let label = || Some(self.consistency_label()?.to_str().ok()?.to_owned());
            cx.note_harm(Harm::LoweredLevel, || label().unwrap_or_default());
        }
    }

    pub(crate) fn consistency_label(&self) -> Option<HeaderValue> {
        if self.session.as_deref().is_some_and(RequestSession::is_unstored) {
            return Some(HeaderValue::from_static("degraded; reason=session-not-stored"));
        }
        if let Basis::Degraded(degraded) = self.placement.routing().basis() {
            let (wanted, got) = (self.wanted.name(), degraded.got.name());
            let mut label = format!("degraded; wanted={wanted}; got={got}");
            if let Some(age) = degraded.staleness {
                // Writing to a string does not fail.
                write!(label, "; staleness={:.3}s", age.as_secs_f64()).unwrap_or(());
            }
            return HeaderValue::try_from(label).ok();
        }
        if self.is_short && !self.is_write() {
            return Some(HeaderValue::from_static("degraded; wanted=strong; got=leader"));
        }
        match self.past {
            Past::Lost => return Some(HeaderValue::from_static("reset; reason=lineage-lost")),
            Past::Unproven | Past::Unknown => {
                return Some(HeaderValue::from_static("degraded; reason=lineage-unknown"));
            }
            Past::Kept => {}
        }
        let is_unprovable = self
            .session
            .as_deref()
            .is_some_and(|session| session.seen.is_unprovable());
        if self.is_write() || !is_unprovable || !self.wanted.is_session() {
            return None;
        }
        let level = self.wanted.name();
        HeaderValue::try_from(format!("best-effort; wanted={level}")).ok()
    }
}
