//! Fair queuing: a free slot goes to the request whose operation and caller hold the fewest.
//!
//! Paths and tenant keys come from clients, so they are counted in tables of a fixed size. Two callers that share an entry merely
//! share one fair part, and inventing keys costs no memory.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use crate::moment::Moment;
use crate::operation::OperationId;
use crate::rng::scramble;

const OPERATIONS: usize = 256;
const CALLERS: usize = 1024;
/// Time for which the holder of most slots is reported.
const REPORTED_FOR: Duration = Duration::from_secs(10);

/// The requests of one caller for one operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Flow {
    operation: u16,
    caller: u16,
}

impl Flow {
    /// The flow of a request. `caller` is any number that identifies its sender.
    #[must_use]
    pub(crate) const fn new(page: OperationId, caller: u128) -> Self {
        let caller = scramble(caller as u64 ^ scramble((caller >> 64) as u64));
        Self {
            operation: (page.0 as usize % OPERATIONS) as u16,
            caller: (caller as usize % CALLERS) as u16,
        }
    }
}

/// Slots in use by a flow's operation, by its caller, and in all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    /// Slots of the operation, for all callers.
    pub(crate) operation: u32,
    /// Slots of the caller, for all operations.
    pub(crate) caller: u32,
    /// All slots in use.
    pub(crate) all: u32,
}

/// Who holds the slots of one limit.
// Ordering: Relaxed throughout. The counts only decide the order of a queue, and a late one changes it by one place.
#[derive(Debug)]
pub struct Shares {
    operations: [AtomicU32; OPERATIONS],
    callers: [AtomicU32; CALLERS],
    /// The operations that are passed over, because they may not have another slot at present.
    held_back: [AtomicBool; OPERATIONS],
    /// The flow that has freed a slot last. It loses a tie, so that flows take turns even where there is only one slot.
    last_operation: AtomicU32,
    last_caller: AtomicU32,
}

impl Default for Shares {
    fn default() -> Self {
        Self {
            operations: [const { AtomicU32::new(0) }; OPERATIONS],
            callers: [const { AtomicU32::new(0) }; CALLERS],
            held_back: [const { AtomicBool::new(false) }; OPERATIONS],
            last_operation: AtomicU32::new(u32::MAX),
            last_caller: AtomicU32::new(u32::MAX),
        }
    }
}

impl Shares {
    /// Counts a slot. One [`Shares::release`] must follow.
    pub fn take(&self, flow: Flow) {
        self.operations[usize::from(flow.operation)].fetch_add(1, Ordering::Relaxed);
        self.callers[usize::from(flow.caller)].fetch_add(1, Ordering::Relaxed);
    }

    /// Stops counting a slot.
    pub fn release(&self, flow: Flow) {
        self.operations[usize::from(flow.operation)].fetch_sub(1, Ordering::Relaxed);
        self.callers[usize::from(flow.caller)].fetch_sub(1, Ordering::Relaxed);
        self.last_operation
            .store(flow.operation.into(), Ordering::Relaxed);
        self.last_caller.store(flow.caller.into(), Ordering::Relaxed);
        self.reconsider(flow);
    }

    /// Passes the requests for an operation over, until it frees a slot or is [reconsidered](Shares::reconsider).
    pub fn hold_back(&self, flow: Flow) {
        self.held_back[usize::from(flow.operation)].store(true, Ordering::Relaxed);
    }

    /// Lets the requests for an operation try again. True if they were held back.
    pub fn reconsider(&self, flow: Flow) -> bool {
        let held_back = &self.held_back[usize::from(flow.operation)];
        held_back.load(Ordering::Relaxed) && held_back.swap(false, Ordering::Relaxed)
    }

    /// The [`weight`](Shares::weight) of a waiting request, or none if its operation is held back.
    #[must_use]
    pub fn rank(&self, flow: Flow) -> Option<u32> {
        let is_held_back = self.held_back[usize::from(flow.operation)].load(Ordering::Relaxed);
        (!is_held_back).then(|| self.weight(flow))
    }

    /// A measure of the slots that a flow holds. The waiting request with the lowest is served first.
    #[must_use]
    pub fn weight(&self, flow: Flow) -> u32 {
        let (operation, caller) = (usize::from(flow.operation), usize::from(flow.caller));
        let held =
            self.operations[operation].load(Ordering::Relaxed) + self.callers[caller].load(Ordering::Relaxed);
        let was_last = self.last_operation.load(Ordering::Relaxed) == u32::from(flow.operation);
        let was_last_caller = self.last_caller.load(Ordering::Relaxed) == u32::from(flow.caller);
        3 * held + u32::from(was_last) + u32::from(was_last_caller)
    }

    /// The slots in use, for a report.
    #[must_use]
    pub fn held(&self, flow: Flow) -> Held {
        Held {
            operation: self.operations[usize::from(flow.operation)].load(Ordering::Relaxed),
            caller: self.callers[usize::from(flow.caller)].load(Ordering::Relaxed),
            all: self
                .operations
                .iter()
                .map(|held| held.load(Ordering::Relaxed))
                .sum(),
        }
    }
}

/// The operation and the caller that hold most of the slots for which others wait.
#[derive(Debug, Default)]
pub struct Holders {
    operation: Holder,
    caller: Holder,
}

#[derive(Debug, Default)]
struct Holder {
    /// Its name, the slots that it holds, all slots in use, and the time of these counts.
    found: Option<(String, u32, u32, Moment)>,
    /// Last time at which somebody else wanted a slot. It is no news that the only operation or caller has them all.
    rival: Option<Moment>,
}

impl Holders {
    /// Takes a request that has to wait.
    pub fn note(
        &mut self,
        held: Held,
        (method, path): (&str, &str),
        caller: impl FnOnce() -> String,
        now: Moment,
    ) {
        let operation = || crate::breaker::operation_name(method, path);
        self.operation.note(held.operation, held.all, operation, now);
        self.caller.note(held.caller, held.all, caller, now);
    }

    /// Sentences that name them, or none if the slots are spread out.
    #[must_use]
    pub fn describe(&self, now: Moment) -> Option<String> {
        let sentences = [("The operation", &self.operation), ("The caller", &self.caller)];
        let sentences = sentences.into_iter().filter_map(|(kind, holder)| {
            let (name, held, all, at) = holder.found.as_ref()?;
            let is_recent = now.since(holder.rival?.min(*at)) < REPORTED_FOR;
            is_recent.then(|| format!("{kind} {name} holds {held} of the {all} slots in use."))
        });
        sentences.reduce(|first, second| format!("{first} {second}"))
    }
}

impl Holder {
    fn note(&mut self, held: u32, all: u32, name: impl FnOnce() -> String, now: Moment) {
        if held < all {
            self.rival = Some(now);
        }
        let is_fresh = (self.found.as_ref()).is_some_and(|(.., at)| now.since(*at) < Duration::from_secs(1));
        if held >= 2 && 2 * held > all && !is_fresh {
            self.found = Some((name(), held, all, now));
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::queue::line::Line;
    use crate::shed::Priority;

    fn flow(path: &str, caller: u128) -> Flow {
        Flow::new(OperationId::of("GET", path, None), caller)
    }

    fn line(flows: &[(Flow, Priority)]) -> Line<Flow> {
        let mut line = Line::new();
        for (flow, priority) in flows {
            let pushed = line.push(*flow, *priority, Moment::FAR_FUTURE, 100, Moment::ZERO, |_| {});
            assert!(pushed.is_ok());
        }
        line
    }

    fn next(line: &mut Line<Flow>, shares: &Shares) -> Option<Flow> {
        let next = line.next(Moment::ZERO, |_| {}, |flow| shares.rank(*flow));
        next.map(|(_, flow)| *flow)
    }

    #[test]
    fn a_free_slot_goes_to_the_operation_and_the_caller_that_hold_the_fewest() {
        let shares = Shares::default();
        let heavy = flow("/report", 1);
        (0..3).for_each(|_| shares.take(heavy));
        for light in [flow("/page", 1), flow("/report", 2)] {
            let mut line = line(&[heavy, light, heavy].map(|flow| (flow, Priority::Normal)));
            assert_eq!(next(&mut line, &shares), Some(light));
        }
        let mut line = line(&[(flow("/page", 2), Priority::Normal), (heavy, Priority::High)]);
        assert_eq!(next(&mut line, &shares), Some(heavy), "priorities come first");
    }

    #[test]
    fn callers_take_turns_at_a_single_slot() {
        let shares = Shares::default();
        let (noisy, quiet) = (flow("/", 1), flow("/", 2));
        shares.take(noisy);
        shares.release(noisy);
        let mut line = line(&[noisy, quiet, noisy].map(|flow| (flow, Priority::Normal)));
        assert_eq!(next(&mut line, &shares), Some(quiet));
    }

    #[test]
    fn an_operation_that_is_held_back_blocks_nobody() {
        let shares = Shares::default();
        let (stuck, page) = (flow("/pay", 1), flow("/page", 1));
        shares.hold_back(stuck);
        let mut line = line(&[(stuck, Priority::High), (page, Priority::Low)]);
        assert_eq!(next(&mut line, &shares), Some(page));
        assert!(shares.reconsider(stuck));
        assert_eq!(next(&mut line, &shares), Some(stuck));
    }

    #[test]
    fn the_holder_of_most_slots_is_named_only_if_it_has_a_rival() {
        let mut holders = Holders::default();
        let mut note = |operation, caller| {
            let held = Held {
                operation,
                caller,
                all: 8,
            };
            holders.note(
                held,
                ("GET", "/export/4711"),
                || "10.0.0.7".to_owned(),
                Moment::ZERO,
            );
            holders.describe(Moment::ZERO)
        };
        assert_eq!(note(8, 8), None);
        assert_eq!(
            note(0, 8).unwrap(),
            "The operation GET /export/{id} holds 8 of the 8 slots in use."
        );
        assert!(
            note(8, 0)
                .unwrap()
                .ends_with("The caller 10.0.0.7 holds 8 of the 8 slots in use.")
        );
    }

    #[test]
    fn a_full_queue_drops_the_heaviest_caller() {
        let shares = Shares::default();
        let (noisy, quiet) = (flow("/", 1), flow("/", 2));
        shares.take(noisy);
        let mut line = line(&[quiet, noisy].map(|flow| (flow, Priority::Normal)));
        let rank = |flow: &Flow| shares.rank(*flow);
        assert_eq!(line.displace(Priority::Normal, &noisy, rank), None);
        assert_eq!(line.displace(Priority::Normal, &quiet, rank), Some(noisy));
        assert_eq!(line.displace(Priority::Normal, &quiet, rank), None);
    }
}
