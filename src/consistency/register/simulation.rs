//! Proxies that read and write one register, against stores whose writes take effect late: after the time limit of their
//! request, and after later writes. The checker of linearizability judges what the clients saw.
//!
//! Versions and majorities are the real ones. Neither reads a clock; a clock that jumps only ends a request early.

use bellwether_checkers::history::{History, Kind, Operation, Outcome};
use bellwether_checkers::linear::{self, Verdict};

use super::RegisterVersion;
use super::roster::{ListedStores, Places};
use bellwether_core::Prng;

const STORES: ListedStores = ListedStores {
    before: 0b111,
    after: 0b111,
};

/// Rule that a control leaves out.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Mistake {
    /// A store compares versions when a write arrives, and not when it takes effect.
    ComparesEarly,
    /// A write that has timed out is reported as not executed.
    DeniesTimeouts,
    /// A read does not write its value back.
    NoWriteBack,
}

type Versioned = (RegisterVersion, Option<u64>);

/// A request of a client. Its number is the value that it writes.
struct Request {
    number: u64,
    kind: Kind,
    call: u64,
    latest: Versioned,
    is_spreading: bool,
    served: Places,
}

/// A GET or PUT that has reached a store.
struct Message {
    request: u64,
    store: usize,
    put: Option<Versioned>,
    effect_at: u64,
    was_newer: bool,
}

struct World {
    rng: Prng,
    mistake: Option<Mistake>,
    now: u64,
    stores: [Versioned; 3],
    messages: Vec<Message>,
    requests: Vec<Request>,
    history: History,
    late_effects: usize,
}

impl World {
    fn send(&mut self, request: u64, put: Option<Versioned>) {
        for store in 0..3 {
            let longest = if put.is_some() && self.rng.chance(0.4) {
                120
            } else {
                4
            };
            self.messages.push(Message {
                request,
                store,
                put,
                effect_at: self.now + 1 + self.rng.next_u64() % longest,
                was_newer: put.is_some_and(|put| put.0 > self.stores[store].0),
            });
        }
    }

    fn take_effect(&mut self, message: &Message) {
        let stored = &mut self.stores[message.store];
        let mut requests = self.requests.iter_mut();
        let request = requests.find(|request| request.number == message.request);
        if let Some(put) = message.put
            && (put.0 > stored.0 || (message.was_newer && self.mistake == Some(Mistake::ComparesEarly)))
        {
            *stored = put;
            self.late_effects += usize::from(request.is_none());
        }
        if let Some(request) = request.filter(|request| request.is_spreading == message.put.is_some()) {
            request.served |= 1 << message.store;
            if !request.is_spreading {
                request.latest = request.latest.max(*stored);
            }
        }
    }

    /// The result of a request; none while it goes on.
    fn advance(&mut self, request: &mut Request) -> Option<Outcome> {
        let value = request.kind.writes();
        if !STORES.majorities().are_met(request.served) {
            let is_overdue = self.now > request.call + 20 || self.rng.chance(0.02);
            let may_have_written = request.is_spreading && self.mistake != Some(Mistake::DeniesTimeouts);
            return is_overdue.then_some(match value.is_some() && may_have_written {
                true => Outcome::Unknown,
                false => Outcome::NotExecuted,
            });
        }
        if request.is_spreading || (value.is_none() && self.mistake == Some(Mistake::NoWriteBack)) {
            return Some(value.map_or(Outcome::Saw(request.latest.1), |_| Outcome::Done));
        }
        if value.is_some() {
            request.latest = (request.latest.0.next(request.number % 2, request.number), value);
        }
        request.is_spreading = true;
        request.served = 0;
        self.send(request.number, Some(request.latest));
        None
    }

    fn step(&mut self) {
        self.now += 1;
        let now = self.now;
        if self.requests.len() < 3 && self.rng.chance(0.3) {
            self.requests.push(Request {
                number: now,
                kind: if self.rng.chance(0.3) {
                    Kind::Write(now)
                } else {
                    Kind::Read
                },
                call: now,
                latest: Versioned::default(),
                is_spreading: false,
                served: 0,
            });
            self.send(now, None);
        }
        let due = self.messages.extract_if(.., |message| message.effect_at <= now);
        for message in due.collect::<Vec<_>>() {
            self.take_effect(&message);
        }
        for mut request in std::mem::take(&mut self.requests) {
            match self.advance(&mut request) {
                Some(outcome) => self.record(&request, outcome),
                None => self.requests.push(request),
            }
        }
    }

    fn record(&mut self, request: &Request, outcome: Outcome) {
        let operation = Operation {
            session: request.number,
            key: "k".to_owned(),
            kind: request.kind,
            call: request.call,
            ret: self.now,
            outcome,
            notes: Default::default(),
        };
        self.history.push(operation).expect("a valid operation");
    }
}

/// Returns the verdict, and the number of writes that took effect after their request had ended.
fn run(seed: u64, mistake: Option<Mistake>) -> (Verdict, usize) {
    let mut world = World {
        rng: Prng::new(seed),
        mistake,
        now: 0,
        stores: Default::default(),
        messages: Vec::new(),
        requests: Vec::new(),
        history: History::new(),
        late_effects: 0,
    };
    (0..300).for_each(|_| world.step());
    for request in std::mem::take(&mut world.requests) {
        world.record(&request, Outcome::Unknown);
    }
    (
        linear::check(&world.history, linear::STEPS).verdict(),
        world.late_effects,
    )
}

#[test]
fn writes_that_take_effect_late_leave_a_register_linearizable() {
    let mut late_effects = 0;
    for seed in 0..300 {
        let (verdict, late) = run(seed, None);
        assert_eq!(verdict, Verdict::Linearizable, "seed {seed}");
        late_effects += late;
    }
    assert!(late_effects > 300, "only {late_effects} writes were late");
}

#[test]
fn each_mistake_is_found() {
    for mistake in [
        Mistake::ComparesEarly,
        Mistake::DeniesTimeouts,
        Mistake::NoWriteBack,
    ] {
        let is_found = (0..300).any(|seed| run(seed, Some(mistake)).0 == Verdict::Violated);
        assert!(is_found, "{mistake:?}");
    }
}
