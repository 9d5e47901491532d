//! What is known about each operation of a service: how it normally behaves, and whether its clients are being served.
//!
//! Each operation is judged by its own responses. Static files that come promptly say nothing about pages that wait for a worker,
//! and pages that hang say nothing about a healthy operation beside them.

use std::time::Duration;

use super::evidence::LEAST_WATCH;
use super::normal::Normal;
use crate::moment::Moment;
use crate::operation::{OperationId, OperationTable};

/// Number of clients in a row that have to give up on an operation before it can be held back.
const STARVES_FROM: u32 = 3;
/// Number of clients in a row that have to give up on an operation before it is reported, and the time for which it then is.
const REPORTED_FROM: u32 = 10;
const REPORTED_FOR: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Operation {
    pub(super) normal: Normal,
    /// Start of the latest request that got a timely response.
    served: Moment,
    /// Start of the latest request that was given up without being overtaken, unless a later one has been served since.
    pub(super) missed: Option<Moment>,
    /// Number of such requests since the last timely response, and the start of the first.
    misses: u32,
    pub(super) first_miss: Moment,
    /// Start of the latest one that followed others, and came after none had been served for a while. A few misses among timely
    /// responses are no reason to hold any request back.
    starved: Option<Moment>,
    /// Number of requests that were given up since the last response.
    pub(super) unanswered: u32,
    /// The clients that have waited in vain for unusually long since the last response.
    abandoned: Option<AbandonedOperation>,
    updated: Moment,
}

/// An operation whose clients all give up, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AbandonedOperation {
    /// Method and path pattern.
    pub name: String,
    /// Number of clients that have given up in a row.
    pub count: u32,
    /// Time for which the latest of them waited.
    pub waited: Duration,
    /// Normal response time.
    pub normal: Duration,
    /// Time at which the first of them gave up.
    pub since: Moment,
}

impl Operation {
    /// True if a request that began later than `sent` has been served.
    pub(super) fn has_overtaken(&self, sent: Moment) -> bool {
        self.served > sent
    }

    /// Takes a timely response to a request that began at `sent`. True if an earlier one had been given up.
    pub(super) fn serve(&mut self, sent: Moment) -> bool {
        self.served = self.served.max(sent);
        self.misses = 0;
        self.missed.is_some_and(|missed| sent > missed)
    }

    /// Takes a request that began at `sent`, and was given up without being overtaken.
    pub(super) fn miss(&mut self, sent: Moment) {
        self.missed = self.missed.max(Some(sent));
        if self.misses == 0 {
            self.first_miss = sent;
        }
        self.misses = self.misses.saturating_add(1);
        if self.misses >= STARVES_FROM && sent.since(self.served) >= LEAST_WATCH {
            self.starved = self.missed;
        }
    }

    /// Takes any response, however late.
    pub(super) fn respond(&mut self) {
        (self.abandoned, self.unanswered) = (None, 0);
    }

    /// True if clients keep giving up on the operation, and none has ever got a good response.
    pub(super) fn is_hopeless(&self) -> bool {
        self.unanswered >= REPORTED_FROM && self.normal.time().is_none()
    }

    /// Counts a client that has waited unusually long in vain.
    pub(super) fn count_abandoned(&mut self, waited: Duration, normal: Duration, now: Moment) {
        let abandoned = self.abandoned.get_or_insert_with(|| AbandonedOperation {
            name: String::new(),
            count: 0,
            waited,
            normal,
            since: now,
        });
        abandoned.count = abandoned.count.saturating_add(1);
        abandoned.waited = waited;
        self.updated = now;
    }
}

/// The most common operations of a service, and all rare ones as one.
#[derive(Debug, Default)]
pub(super) struct Operations {
    known: OperationTable<OperationId, Operation>,
    /// Its normal behaviour is that of the whole service, because nothing better is known about a new path.
    pub(super) rare: Operation,
}

impl Operations {
    pub(super) fn get(&self, id: OperationId) -> Option<&Operation> {
        self.known.get(id)
    }

    /// Finds an operation, or adds it as one that has never been answered.
    pub(super) fn remember(&mut self, id: OperationId, now: Moment) -> &mut Operation {
        let expiry = |operation: &Operation| operation.normal.retained_until().max(operation.updated);
        let operation = self.known.entry(id, expiry);
        if operation.normal.time().is_none() {
            operation.updated = now;
        }
        operation
    }

    /// True if the clients of an operation have not been served since `since`.
    pub(super) fn is_starving(&self, id: OperationId, since: Moment) -> bool {
        let own = self.get(id);
        let is_starved =
            |operation: &Operation| operation.missed.is_some() && operation.starved >= Some(since);
        own.is_some_and(is_starved) || (own.is_none_or(|own| own.normal.is_rare()) && is_starved(&self.rare))
    }

    /// Gives an operation its name, if it may have to be reported.
    pub(super) fn name(&mut self, id: OperationId, name: impl FnOnce() -> String) {
        let abandoned = self
            .known
            .get_mut(id)
            .and_then(|operation| operation.abandoned.as_mut());
        if let Some(abandoned) = abandoned.filter(|abandoned| abandoned.name.is_empty()) {
            abandoned.name = name();
        }
    }

    /// The operations whose clients all give up, the one with the most of them first.
    pub(super) fn abandoned(&self, now: Moment) -> Vec<AbandonedOperation> {
        let operations = self.known.iter().map(|(_, operation)| operation);
        let mut found: Vec<_> = operations
            .filter_map(|operation| {
                let abandoned = operation.abandoned.as_ref()?;
                let is_recent = now.since(operation.updated) < REPORTED_FOR + abandoned.waited;
                (abandoned.count >= REPORTED_FROM && is_recent).then(|| abandoned.clone())
            })
            .collect();
        found.sort_by_key(|abandoned| std::cmp::Reverse(abandoned.count));
        found
    }
}
