//! A model of coordinators, a store, a network and services, and the search through all of its states.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use bellwether_consistency::transaction::{
    Coordinator, Intervention, StepResult, StepState, TransactionEffect, TransactionProgress,
    TransactionRules, TransactionState, UndoKind, Verb,
};
use bellwether_core::Moment;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
const DEADLINE: Moment = Moment::ZERO.plus(Duration::from_secs(30));
const HOUR: Duration = Duration::from_secs(3600);
const REPEAT_UNTIL: Moment = Moment::ZERO.plus(HOUR);
/// Moment at which [`Service::Payments`] forgets its keys.
const KEYS_FORGOTTEN: Moment = Moment::ZERO.plus(Duration::from_secs(86_400));
/// Failures in a row after which the search skips to the next time limit, because further ones add nothing new.
const REPETITIONS: u32 = 3;

/// Behaviour of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    /// Keeps the table of steps: repeats its first result, and refuses a `do` after the `undo`, however late it comes.
    WithTable,
    /// Creates and deletes a resource, and may refuse to create it twice. Drops requests after their timeout.
    Idempotent,
    /// Executes every `do` that it gets. Drops requests after their timeout.
    Naive,
    /// Repeats its first result for a day, and then executes the key again. Checks credentials before the key.
    Payments,
    /// Responds with 202, and executes or declines the request at any later time, even after its `undo`.
    Accepting,
}

/// A rule that a control breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flaw {
    BeginNotStored,
    ResultsNotStored,
    DecisionNotStored,
    DoubtForgotten,
    UndoNotRepeated,
    VersionsIgnored,
    RefusalBelieved,
    AcceptedIsDone,
    RepeatedForEver,
}

#[derive(Debug, Clone)]
pub(crate) struct Model {
    pub(crate) rules: TransactionRules,
    pub(crate) services: Vec<Service>,
    pub(crate) budget: Budget,
    pub(crate) flaw: Option<Flaw>,
}

/// Faults that may still happen.
#[derive(Debug, Clone, Copy, Hash)]
pub(crate) struct Budget {
    pub(crate) crashes: u8,
    /// Requests that are lost, late or without response, unusable responses, and commands of operators.
    pub(crate) faults: u8,
    /// Takeovers from a proxy that is still running.
    pub(crate) takeovers: u8,
    /// Restarts after a day, or with a clock that is wrong.
    pub(crate) jumps: u8,
}

#[derive(Debug, Clone, Hash)]
struct World {
    now: Moment,
    stored: Option<TransactionProgress>,
    /// The last one owns the record; writes of the others fail.
    proxies: Vec<Option<Coordinator>>,
    network: Vec<Request>,
    data: Vec<Data>,
    /// Result that a client has got.
    told: Option<TransactionState>,
    budget: Budget,
}

#[derive(Debug, Clone, Copy, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Request {
    step: usize,
    verb: Verb,
    expires: Moment,
    /// Proxy that waits for the response.
    sender: Option<usize>,
}

#[derive(Debug, Clone, Copy, Default, Hash)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
struct Data {
    effects: u8,
    running: bool,
    refused: bool,
    confirmed: bool,
    undone: bool,
}

impl Model {
    /// Visits every reachable state. Returns their number, or the first broken promise.
    pub(crate) fn explore(&self) -> Result<usize, &'static str> {
        let mut open = vec![World {
            now: Moment::ZERO,
            stored: None,
            proxies: vec![Some(
                self.limited(Coordinator::begin(self.rules.clone(), DEADLINE), REPEAT_UNTIL),
            )],
            network: Vec::new(),
            data: vec![Data::default(); self.services.len()],
            told: None,
            budget: self.budget,
        }];
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let mut seen = HashSet::new();
        while let Some(world) = open.pop() {
            self.check(&world)?;
            let mut next = Vec::new();
            (0..world.proxies.len()).for_each(|proxy| self.act(&world, proxy, &mut next));
            (0..world.network.len()).for_each(|index| self.transmit(&world, index, &mut next));
            world.complete_accepted(&mut next);
            if next.is_empty() && world.stored.is_some() && world.told.is_none() {
                return Err("never ends");
            }
            self.disturb(&world, &mut next);
            for mut world in next {
                let now = world.now;
                world
                    .network
                    .retain(|request| request.sender.is_some() || now < request.expires);
                world.network.sort();
                world.network.dedup();
                if seen.insert(hasher.hash_one(&world)) {
                    open.push(world);
                }
            }
        }
        Ok(seen.len())
    }

    fn limited(&self, coordinator: Coordinator, until: Moment) -> Coordinator {
        match self.flaw {
            Some(Flaw::RepeatedForEver) => coordinator,
            _ => coordinator.repeating_until(until),
        }
    }

    fn check(&self, world: &World) -> Result<(), &'static str> {
        let any = |test: fn(&Data) -> bool| world.data.iter().any(test);
        if any(|data| data.effects > 1) {
            return Err("executed twice");
        }
        if any(|data| data.confirmed) && any(|data| data.undone) {
            return Err("half done");
        }
        if world.stored.is_none() && any(|data| data.effects > 0) {
            return Err("executed without a record");
        }
        for (step, (rules, data)) in self.rules.steps.iter().zip(&world.data).enumerate() {
            let may_stay = rules.undo == UndoKind::None && self.rules.pivot() != Some(step);
            let is_true = match world.told {
                Some(TransactionState::Done) => {
                    data.effects == u8::from(rules.action.is_some()) && data.confirmed == rules.has_confirm
                }
                Some(_) => (data.effects == 0 || may_stay) && !data.confirmed,
                None => true,
            };
            if !is_true {
                return Err("half done");
            }
        }
        Ok(())
    }

    /// Lets a proxy perform its next effect.
    fn act(&self, world: &World, proxy: usize, next: &mut Vec<World>) {
        let mut world = world.clone();
        let is_owner = proxy + 1 == world.proxies.len() || self.flaw == Some(Flaw::VersionsIgnored);
        let Some(coordinator) = &mut world.proxies[proxy] else {
            return;
        };
        let effect = coordinator.next(world.now);
        let state = coordinator.progress().state;
        let steps = &coordinator.progress().steps;
        let is_repeating = steps.iter().any(|step| step.failures >= REPETITIONS);
        let given_up = steps
            .iter()
            .position(|step| step.is_stuck() && step.state == StepState::InDoubt);
        let is_quiet = world.data.iter().all(|data| !data.running);
        match effect {
            TransactionEffect::Write if !is_owner => world.stop(proxy),
            TransactionEffect::Write => {
                let flaw = match state {
                    _ if world.stored.is_none() => Some(Flaw::BeginNotStored),
                    TransactionState::Doing => Some(Flaw::ResultsNotStored),
                    TransactionState::Confirming | TransactionState::Undoing => Some(Flaw::DecisionNotStored),
                    _ => None,
                };
                if flaw.is_none() || flaw != self.flaw {
                    world.stored = Some(coordinator.progress().clone());
                }
            }
            TransactionEffect::Send(step, verb) => {
                let expires = match self.services[step] {
                    Service::WithTable => Moment::FAR_FUTURE,
                    _ => world.now.plus(TIMEOUT),
                };
                world.network.push(Request {
                    step,
                    verb,
                    expires,
                    sender: Some(proxy),
                });
            }
            // The operator waits until the service is quiet, and looks at its data.
            _ if state == TransactionState::Unknown && is_quiet => {
                let pivot = self.rules.pivot().expect("only a pivot is unknown");
                let command = match world.data[pivot].effects {
                    0 => Intervention::Undo,
                    _ => Intervention::Skip(pivot),
                };
                coordinator.intervene(command).expect("both commands apply");
                (0..proxy).for_each(|earlier| world.stop(earlier));
                world
                    .network
                    .retain(|request| request.step != pivot || request.sender.is_some());
            }
            _ if state == TransactionState::Unknown => return,
            TransactionEffect::Wait(Moment::FAR_FUTURE) => {
                let Some(step) = given_up.filter(|_| is_quiet && world.network.is_empty()) else {
                    return;
                };
                // The operator reverts whatever the service has done.
                coordinator
                    .intervene(Intervention::Skip(step))
                    .expect("the step is open");
                world.data[step].effects = 0;
                (0..proxy).for_each(|earlier| world.stop(earlier));
            }
            TransactionEffect::Wait(until) if is_repeating => {
                let limits = [DEADLINE, DEADLINE.plus(HOUR), REPEAT_UNTIL.plus(HOUR)];
                let limit = limits.into_iter().find(|limit| *limit > world.now);
                world.now = until.max(limit.unwrap_or(until));
            }
            TransactionEffect::Wait(until) => world.now = until,
            TransactionEffect::End => {
                world.told.get_or_insert(state);
                world.stop(proxy);
            }
        }
        next.push(world);
    }

    /// Adds everything that can happen to a request.
    fn transmit(&self, world: &World, index: usize, next: &mut Vec<World>) {
        let mut world = world.clone();
        let request = world.network.remove(index);
        let may_fail = world.budget.faults > 0 && request.sender.is_some();
        let mut respond = |mut world: World, result, faults| {
            let result = match (self.flaw, request.verb, result) {
                (Some(Flaw::DoubtForgotten), Verb::Do, StepResult::InDoubt) => StepResult::NotExecuted,
                (Some(Flaw::UndoNotRepeated), Verb::Undo, _)
                | (Some(Flaw::AcceptedIsDone), _, StepResult::Running) => StepResult::Done,
                (Some(Flaw::RefusalBelieved), _, StepResult::Refused) => StepResult::Declined,
                _ => result,
            };
            world.budget.faults -= faults;
            if let Some(coordinator) = request.sender.and_then(|proxy| world.proxies[proxy].as_mut()) {
                coordinator.report(request.step, result, world.now);
            }
            next.push(world);
        };
        for (data, result) in self.execute(request, world.data[request.step]) {
            let mut world = world.clone();
            world.data[request.step] = data;
            if may_fail && (request.verb, result) == (Verb::Do, StepResult::Done) {
                respond(world.clone(), StepResult::Unusable, 1);
            }
            if may_fail {
                respond(world.clone(), StepResult::InDoubt, 1);
            }
            respond(world, result, 0);
        }
        if may_fail && self.services[request.step] == Service::Payments {
            respond(world.clone(), StepResult::Refused, 1);
        }
        if may_fail {
            respond(world.clone(), StepResult::NotExecuted, 1);
            // The request stays in the network, and arrives later or never.
            world.network.push(Request {
                sender: None,
                ..request
            });
            respond(world, StepResult::InDoubt, 1);
        }
    }

    /// Possible reactions of a service.
    fn execute(&self, request: Request, data: Data) -> Vec<(Data, StepResult)> {
        let done = |data| (data, StepResult::Done);
        let refused = |data| (data, StepResult::Refused);
        let with = |effects| Data { effects, ..data };
        match (request.verb, self.services[request.step]) {
            (Verb::Confirm, _) => vec![done(Data {
                confirmed: true,
                ..data
            })],
            (Verb::Undo, _) => vec![done(Data {
                undone: true,
                ..with(0)
            })],
            (Verb::Do, Service::Idempotent) => vec![done(with(1)), (data, StepResult::Conflict)],
            (Verb::Do, Service::Naive) => vec![done(with(data.effects + 1)), refused(data)],
            (Verb::Do, Service::Payments) if request.expires > KEYS_FORGOTTEN => {
                vec![done(with(data.effects + 1))]
            }
            (Verb::Do, _) if data.undone || data.refused => vec![(data, StepResult::Declined)],
            (Verb::Do, _) if data.effects > 0 => vec![done(data)],
            (Verb::Do, Service::Accepting) => vec![(
                Data {
                    running: true,
                    ..data
                },
                StepResult::Running,
            )],
            (Verb::Do, Service::WithTable | Service::Payments) => vec![
                done(with(1)),
                refused(Data {
                    refused: true,
                    ..data
                }),
            ],
        }
    }

    /// Adds a crash, a takeover, and an operator who asks for the undo.
    fn disturb(&self, world: &World, next: &mut Vec<World>) {
        let owner = world.proxies.len() - 1;
        let recover_with = |now, deadline, repeat_until| {
            let stored = world.stored.clone()?;
            Some(self.limited(
                Coordinator::recover(self.rules.clone(), stored, deadline, now),
                repeat_until,
            ))
        };
        let recover = |now| recover_with(now, DEADLINE, REPEAT_UNTIL);
        // A day has passed; the clock is far ahead; the clock is behind, so that the limits begin anew.
        for (now, deadline, repeat_until) in [
            (world.now.max(KEYS_FORGOTTEN), DEADLINE, REPEAT_UNTIL),
            (world.now, world.now, world.now),
            (world.now, DEADLINE.plus(HOUR), REPEAT_UNTIL.plus(HOUR)),
        ] {
            if world.budget.jumps > 0 {
                let mut world = World { now, ..world.clone() };
                world.budget.jumps -= 1;
                world.stop(owner);
                world.proxies[owner] = recover_with(now, deadline, repeat_until);
                next.push(world);
            }
        }
        for now in [world.now, world.now.max(DEADLINE)] {
            if world.budget.crashes > 0 {
                let mut world = World { now, ..world.clone() };
                world.budget.crashes -= 1;
                world.stop(owner);
                world.proxies[owner] = recover(now);
                next.push(world);
            }
        }
        if world.budget.takeovers > 0 && world.stored.is_some() {
            let mut world = world.clone();
            world.budget.takeovers -= 1;
            world.proxies.push(recover(world.now));
            next.push(world);
        }
        if world.budget.faults > 0 {
            let mut world = world.clone();
            world.budget.faults -= 1;
            if let Some(coordinator) = &mut world.proxies[owner]
                && coordinator.progress().state == TransactionState::Doing
                && coordinator.intervene(Intervention::Undo).is_ok()
            {
                next.push(world);
            }
        }
    }
}

impl World {
    /// Adds both ends of each request that a service has accepted.
    fn complete_accepted(&self, next: &mut Vec<Self>) {
        for step in (0..self.data.len()).filter(|step| self.data[*step].running) {
            for refused in [false, true] {
                let mut world = self.clone();
                let data = &mut world.data[step];
                data.running = false;
                data.refused = refused;
                data.effects += u8::from(!refused);
                next.push(world);
            }
        }
    }

    fn stop(&mut self, proxy: usize) {
        self.proxies[proxy] = None;
        for request in &mut self.network {
            request.sender.take_if(|sender| *sender == proxy);
        }
    }
}
