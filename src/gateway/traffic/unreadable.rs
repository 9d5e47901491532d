//! What the view may say about calls whose responses no sidecar can read, such as HTTPS and databases. Pure.
//!
//! A provider that responds with 503 inside TLS looks just like one that works. So such calls get no success rate, and a Service
//! that would take the blame for them names them.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_remote::link::traffic::Protocol;

use super::{Cause, Figures, Traffic};

impl Traffic {
    /// Call this after the likely causes are known, because finding them needs the rates.
    pub(super) fn mark_unreadable(&mut self) {
        let mut readable = BTreeSet::new();
        let mut by_workload = BTreeMap::<&str, Vec<&String>>::new();
        for call in &mut self.calls {
            if call.protocol == Protocol::Http {
                readable.insert(&call.to);
            } else {
                call.figures.withhold_success_rate();
                by_workload.entry(&call.from).or_default().push(&call.to);
            }
        }
        for service in &mut self.services {
            if !readable.contains(&service.name) {
                service.figures.withhold_success_rate();
            }
            // With any other trouble, the calls have not reached the application, or it is known to be overloaded.
            if service.likely_cause
                && matches!(
                    service.trouble,
                    Some(Cause::Errors | Cause::Timeouts | Cause::Slow)
                )
            {
                let called = service
                    .workloads
                    .iter()
                    .filter_map(|workload| by_workload.get(&**workload));
                let others = called.flatten().filter(|name| ***name != service.name);
                service.unreadable_dependencies = others.map(|name| String::clone(name)).collect();
            }
        }
    }
}

impl Figures {
    /// The failures that were seen give only an upper bound, which is exact if it is zero.
    fn withhold_success_rate(&mut self) {
        self.success_rate.take_if(|rate| *rate > 0.0);
    }
}
