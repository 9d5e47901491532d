//! The endpoints of a log: changes of the list, their marks, and which of them serve reads.

use std::cmp::Reverse;
use std::sync::Arc;

use super::{CopyChange, CopyLog, CopyStatus, IncompleteCause};

impl CopyStatus {
    /// True if the endpoint is known to lack a write that it will not get.
    #[must_use]
    pub fn has_gap(&self) -> bool {
        self.cause.is_some_and(|cause| !cause.is_doubt())
    }

    /// True if the endpoint is among the best that there are of the data.
    #[must_use]
    pub fn is_source(&self, all_have_gaps: bool) -> bool {
        !self.has_gap() || (all_have_gaps && self.cause != Some(IncompleteCause::Added))
    }

    const fn set_cause(&mut self, cause: Option<IncompleteCause>) {
        self.is_incomplete = cause.is_some();
        self.cause = cause;
    }
}

/// Endpoints that may serve a read: those with the lightest mark, and of these the ones that are least behind. Endpoints in
/// service set the standard. Others that meet it are included, because an ejected endpoint returns only by a request.
///
/// An endpoint with a gap serves only if all have one; otherwise marks alone could end all reads. An added one never serves.
#[must_use]
pub fn readers(endpoints: &[(CopyStatus, bool)]) -> Vec<usize> {
    let all_have_gaps = endpoints.iter().all(|(status, _)| status.has_gap());
    let rank = |(status, is_usable): &(CopyStatus, bool)| {
        let lacks = status.oldest.map_or(u64::MAX, |(write, _)| write);
        let mark = Reverse(status.cause.map(IncompleteCause::severity));
        (status.is_source(all_have_gaps)).then_some((*is_usable, (mark, lacks)))
    };
    let best = endpoints.iter().filter_map(rank).max();
    (0..endpoints.len())
        .filter(|index| {
            rank(&endpoints[*index])
                .zip(best)
                .is_some_and(|(own, best)| own.1 >= best.1)
        })
        .collect()
}

impl CopyLog {
    /// Adds a stored endpoint.
    pub fn restore_endpoint(&mut self, endpoint: &str, cause: Option<IncompleteCause>) {
        let queue = self.queues.entry(endpoint.into()).or_default();
        queue.status.set_cause(cause);
    }

    /// Gives a new log the endpoints that are known to have had the earlier writes, with their marks.
    pub fn inherit(&mut self, endpoints: Vec<(Arc<str>, Option<IncompleteCause>)>) {
        if self.queues.is_empty() {
            for (endpoint, cause) in endpoints {
                self.restore_endpoint(&endpoint, cause);
                self.changes.push(CopyChange::Marked(endpoint, cause));
            }
        }
    }

    /// Sets the endpoints. Unless the log is new, one that is added lacks the earlier writes, so it is incomplete.
    pub fn set_endpoints(&mut self, endpoints: &[Arc<str>]) {
        let cause = (!self.queues.is_empty()).then_some(IncompleteCause::Added);
        let gone = self.queues.keys().filter(|known| !endpoints.contains(known));
        for endpoint in gone.cloned().collect::<Vec<_>>() {
            while let Some((&write, _)) = self.queues[&endpoint].copies.first_key_value() {
                self.dropped += 1;
                self.dequeue(&endpoint, write);
            }
            self.queues.remove(&endpoint);
            self.changes.push(CopyChange::Removed(endpoint));
        }
        for endpoint in endpoints {
            if !self.queues.contains_key(endpoint) {
                self.restore_endpoint(endpoint, cause);
                self.changes.push(CopyChange::Marked(Arc::clone(endpoint), cause));
            }
        }
    }

    /// Gives an endpoint a name that no other has. It keeps its queue and its mark.
    pub fn rename(&mut self, old: &Arc<str>, new: &Arc<str>) {
        let Some(queue) = self.queues.remove(old) else {
            return;
        };
        self.queues.insert(Arc::clone(new), queue);
        let missing = self.writes.values_mut().flat_map(|logged| &mut logged.missing);
        for (endpoint, _) in missing.filter(|(endpoint, _)| endpoint == old) {
            *endpoint = Arc::clone(new);
        }
        self.changes
            .push(CopyChange::Renamed(Arc::clone(old), Arc::clone(new)));
    }

    /// Marks an endpoint as complete, on the word of an operator. False if it was.
    pub fn accept(&mut self, endpoint: &Arc<str>) -> bool {
        let queue = self.queues.get_mut(endpoint);
        let Some(queue) = queue.filter(|queue| queue.status.is_incomplete) else {
            return false;
        };
        queue.status.set_cause(None);
        queue.is_stalled = false;
        self.changes.push(CopyChange::Marked(Arc::clone(endpoint), None));
        true
    }

    /// Notes which endpoints have a slow try. The next process would repeat it, without learning when it ends.
    pub fn note_stalls(&mut self, stalled: &[&Arc<str>]) {
        for (endpoint, queue) in &mut self.queues {
            let is_stalled = stalled.contains(&endpoint);
            if !queue.status.is_incomplete && queue.is_stalled != is_stalled {
                queue.is_stalled = is_stalled;
                self.changes
                    .push(CopyChange::Stalled(Arc::clone(endpoint), is_stalled));
            }
        }
    }

    /// Marks an endpoint as incomplete. The first cause stays, unless a more severe one follows.
    pub(super) fn mark(&mut self, endpoint: &Arc<str>, cause: IncompleteCause) {
        let Some(queue) = self.queues.get_mut(endpoint) else {
            return;
        };
        queue.status.marks += 1;
        if (queue.status.cause).is_none_or(|known| known.severity() < cause.severity()) {
            queue.status.set_cause(Some(cause));
            self.changes
                .push(CopyChange::Marked(Arc::clone(endpoint), Some(cause)));
        }
    }
}
