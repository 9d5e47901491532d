//! One request: its attempts, and the reports about each of them.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::arbiter::OpinionSource;
use bellwether_core::balance::BalancePolicy;
use bellwether_core::balance::ZoneSample;
use bellwether_core::blame::{self, Ending, blame};
use bellwether_core::breaker::Traits;
use bellwether_core::ejection::{Conclusion, EjectionCause};
use bellwether_core::hang::HangWatch;
use bellwether_core::hedge::HedgeShare;
use bellwether_core::last_response::Reachability;
use bellwether_core::limit::{RequestClass, Seat};
use bellwether_core::occupancy::QUERIED;
use bellwether_core::outlier::{Attempted, Choice, FailureStage};
use bellwether_core::overload::AttemptEnd;
use bellwether_core::panic;
use bellwether_core::pick::{self, AttemptNeeds, NoPick, PickReason, PickedMember, Preference, Probing};
use bellwether_core::retry::{
    AttemptResult, Exposure, Pushback, RetryDecision, RetryState, RetryTarget, RetryTrigger, RetryVeto,
};
use bellwether_core::{AttemptOutcome, Origin, Prng, Reason};

use super::overload::Admission;
use super::{Attempt, Ended, Event, IDLE, Last, Request, Rights, Sim, Trial, View};
use crate::client::Order;
use crate::settings::{Rule, Settings};
use crate::trace::Note;
use crate::world::Step;

/// An endpoint, the rights of a probe, and the role in which it is asked.
type Chosen = (usize, Option<Rights>, &'static str);

impl Sim {
    pub(super) fn arrive(&mut self) {
        if self.now >= self.closes {
            return;
        }
        let pause = self.settings.clients.pause(&mut self.rng);
        self.schedule(pause, Event::Arrive);
        let order = self.settings.clients.order(&mut self.rng);
        self.begin(&order);
    }

    /// The number that the next request gets.
    pub fn next_request(&self) -> u32 {
        self.requests.len() as u32
    }

    /// Takes a request at the proxy that acts.
    pub fn begin(&mut self, order: &Order) {
        let id = self.next_request();
        self.note(Note::Arrived {
            request: id,
            get: order.get,
        });
        self.stats.requests += 1;
        self.alive += 1;
        let timeout = self.settings.timeout;
        let length = order.deadline.map_or(timeout, |asked| asked.min(timeout));
        let mut request = Box::new(Request {
            order: *order,
            proxy: self.proxy.index,
            arrived: self.now,
            was_refused: false,
            is_crash: false,
            was_read_ahead: false,
            deadline: self.now.plus(length),
            hurried: length < Duration::from_millis(500) && length != timeout,
            permit: None,
            seat: None,
            retries: RetryState::new(Some(self.settings.retry), order.repeatable),
            target: None,
            attempts: Vec::new(),
            last: Last::None,
            tried: Vec::new(),
            tries: 0,
            hedgeable: order.repeatable,
            forwarded: false,
            status: 0,
            veto: None,
            seen: 0,
            response: None,
            admission: Admission::default(),
        });
        request.retries.set_safe(order.get);
        self.requests.push(None);
        if let Some(breaker) = &mut self.proxy.breaker {
            if order.call.is_some() {
                breaker.traits = traits(order, &self.settings);
                breaker.heed(self.proxy.sign_of_life, self.now, self.trace.get_mut());
            }
            match breaker.admit(self.now, &mut self.rng, self.trace.get_mut()) {
                Ok(held) => {
                    if held.is_probe() {
                        request.retries.set_probe();
                        request.hedgeable = false;
                    } else if held.is_likely_to_fail() && breaker.settings.is_for_outages() {
                        request.retries.set_in_outage();
                    }
                    request.permit = Some(held);
                }
                Err(_) => return self.end(id, request, "breaker_open"),
            }
        }
        if let Some((budget, ledger)) = &mut self.proxy.budget {
            budget.offer(self.now);
            ledger.offer(self.now);
        }
        if let Some(most) = self.settings.max_in_flight {
            match Seat::take(Arc::clone(&self.proxy.seats), RequestClass::Brief, most) {
                Some(seat) => request.seat = Some(seat),
                None => return self.end(id, request, "overflow"),
            }
            assert!(
                self.proxy.seats.of(RequestClass::Brief).in_flight() <= most,
                "no more seats than there are"
            );
        }
        self.schedule(length, Event::Deadline(id));
        if let Some(leaves) = order.leaves {
            self.schedule(leaves, Event::Leave(id));
        }
        self.pass_overload_limit(id, request);
    }

    /// Sends the next attempt.
    pub(super) fn next(&mut self, id: u32, mut request: Box<Request>) {
        let target = request.target.take();
        let picked = RetryTarget::find(target, |same| match same {
            // Somebody may have taken it out since.
            Some(same) if self.may_be_asked(same) => Ok((same, None, "again")),
            Some(_) => Err(NoPick::AllTried),
            None if request.retries.needs_pause() => Err(NoPick::AllTried),
            None => {
                let needs = request.retries.needs(Some(request.order.key), &mut self.rng);
                self.pick(&request, needs)
            }
        });
        let (server, rights, role) = match picked {
            Ok(picked) => picked,
            Err(no_pick) => {
                if let Some(pause) = self.pause_for_return(&mut request) {
                    request.tried.clear();
                    return self.back_off(id, request, pause);
                }
                return match std::mem::replace(&mut request.last, Last::None) {
                    Last::Answer(attempt) => self.forward(id, request, attempt),
                    Last::Failure(how) => self.end(id, request, how),
                    Last::None => {
                        let how = match no_pick {
                            NoPick::NoneAvailable => "no_endpoint",
                            NoPick::AllTried => "all_tried",
                            NoPick::AtLimit | NoPick::BreakersOpen(_) => "overflow",
                        };
                        self.end(id, request, how);
                    }
                };
            }
        };
        if request.retries.has_waited() && !self.proxy.endpoints[server].last_response.may_reconnect(self.now)
        {
            request.retries.pass_over();
            request.tried.push(server);
            if let Some(rights) = rights {
                self.release(server, rights);
            }
            return self.next(id, request);
        }
        request.was_refused = false;
        if let Last::Answer(attempt) = std::mem::replace(&mut request.last, Last::None) {
            self.close(attempt);
        }
        self.send(id, &mut request, server, rights, role);
        self.requests[id as usize] = Some(request);
    }

    fn pause_for_return(&self, request: &mut Request) -> Option<Duration> {
        let asked = (0..self.proxy.endpoints.len()).filter(|index| self.may_be_asked(*index));
        let outage = asked
            .filter_map(|index| self.proxy.endpoints[index].last_response.refusing_since())
            .max();
        let outage = outage.filter(|_| request.was_refused && self.settings.has(Rule::Wait))?;
        let left = request.deadline.since(self.now);
        request.retries.wait_for_return(outage, Some(left), self.now)
    }

    /// Gives back the rights of a probe that is not sent.
    fn release(&mut self, server: usize, rights: Rights) {
        let endpoint = &self.proxy.endpoints[server];
        if let Some(Trial { ticket, .. }) = rights.ejection {
            endpoint.exile.borrow_mut().released(ticket);
        }
        if let (Some(held), Some(watched)) = (rights.breaker, &endpoint.breaker) {
            watched.borrow_mut().drop(held, self.now);
        }
    }

    fn has_other(&self, request: &Request, server: usize) -> bool {
        let reach = match self.settings.panic.asks_all() {
            true => Preference::Unhealthy,
            false => Preference::InService,
        };
        self.proxy.endpoints.iter().enumerate().any(|(index, endpoint)| {
            let group = Preference::of(endpoint.arbiter.availability(), &endpoint.last_response);
            index != server
                && !request.tried.contains(&index)
                && group.is_some_and(|group| group <= reach)
                && !self.is_spared(index)
        })
    }

    /// True if retries go to an endpoint in service again rather than to this one.
    pub(super) fn is_spared(&self, server: usize) -> bool {
        use bellwether_core::pick::{can_serve, is_unhealthy};
        let as_written = self.settings.without == Some(Rule::LastOneFails);
        is_unhealthy(self.proxy.endpoints[server].arbiter.availability(), as_written)
            && self.proxy.endpoints.iter().any(|other| {
                can_serve(
                    other.arbiter.availability(),
                    &other.last_response,
                    other.stats.failures_in_a_row(),
                )
            })
    }

    /// Ending of an attempt whose server has refused the connection, as this proxy or the server's sidecar saw it.
    fn refusal(&self, server: usize) -> (Ending, FailureStage) {
        if !self.settings.sidecars {
            return (Ending::ConnectFailed, FailureStage::ConnectFailed);
        }
        if !self.settings.has(Rule::Sidecar) {
            return (Ending::RefusedFurtherOn, FailureStage::Gateway);
        }
        let reason = match self.servers[server].unchanged_for(self.now) < Duration::from_secs(2) {
            true => Reason::ConnectFailed,
            false => Reason::BreakerOpen,
        };
        let was_refusing = self.proxy.endpoints[server].last_response.reachability() != Reachability::Accepts;
        match blame::reported(reason, was_refusing) {
            Ending::ConnectFailed => (Ending::ConnectFailed, FailureStage::RefusedBehind),
            ending => (ending, FailureStage::Gateway),
        }
    }

    fn may_be_asked(&self, index: usize) -> bool {
        !panic::is_taken_out(self.proxy.endpoints[index].arbiter.availability())
    }

    /// Queries the servers for every request, which is the most that `least_loaded` can deviate from the default.
    fn least_loaded(&self, view: &View<'_>, wish: AttemptNeeds, rng: &mut Prng) -> Option<u32> {
        if self.settings.policy != BalancePolicy::LeastLoaded {
            return None;
        }
        let members = pick::in_service(view, wish, self.now);
        let list = self.proxy.balancer.shortlist(&members, self.now, rng);
        let load = |server: usize| {
            let proxies = self.other_proxies.iter().chain([&self.proxy]);
            proxies.map(|proxy| proxy.endpoints[server].load.waiting()).sum()
        };
        let reports: Vec<_> = (list.iter().take(QUERIED))
            .map(|server| (*server, load(*server)))
            .collect();
        let chosen = (self.proxy.balancer).least_loaded(*list.first()?, &reports, &members, self.now, rng);
        Some(chosen as u32)
    }

    fn pick(&mut self, request: &Request, wish: AttemptNeeds) -> Result<Chosen, NoPick> {
        // Where a key decides, an endpoint waits for a request of its own.
        let may_probe = wish.probing != Probing::Never && !self.settings.policy.is_hashing();
        let is_needed = wish.reach > Preference::InService;
        let mut rng = self.rng.split();
        // These invariants are expensive, and do not depend on what the application does.
        let is_watched = self.application.is_none();
        let due = if is_watched { self.due(request) } else { Vec::new() };
        let view = View {
            sim: self,
            tried: &request.tried,
        };
        let wish = AttemptNeeds {
            chosen: self.least_loaded(&view, wish, &mut rng),
            ..wish
        };
        let picked = pick::pick(
            &self.proxy.balancer,
            &view,
            Some(&self.settings.panic),
            wish,
            self.now,
            &mut rng,
        );
        let census = pick::census(&view);
        if is_watched {
            self.mind_the_due(&due, may_probe, &picked);
            self.mind_panic(&picked, request, is_needed);
        }
        if let Some(edge) =
            self.proxy
                .panic
                .observe(&self.settings.panic, census.available, census.total, self.now)
        {
            let began = edge == panic::Edge::Began;
            self.stats.panics += u64::from(began);
            self.note(Note::Panic { began });
        }
        let PickedMember { index, role, .. } = picked?;
        self.sync_breaker(index);
        Ok(match role {
            PickReason::Usual => (index, None, "usual"),
            PickReason::Probe(rights) => (index, Some(rights), "probe"),
            PickReason::Panic => (index, None, "panic"),
        })
    }

    fn send(
        &mut self,
        id: u32,
        request: &mut Request,
        server: usize,
        rights: Option<Rights>,
        role: &'static str,
    ) {
        let known = &self.servers[server];
        assert!(known.listed, "nothing is sent to an endpoint that is gone");
        assert!(
            !known.drained,
            "nothing is sent to an endpoint that an operator took out"
        );
        self.stats.probes += u64::from(role == "probe");
        self.note(Note::Sent {
            request: id,
            server,
            role,
        });
        let endpoint = &mut self.proxy.endpoints[server];
        let is_available = endpoint.arbiter.availability().is_available();
        match role {
            "usual" => assert!(is_available, "only those in service get ordinary requests"),
            // Asking a breaker lets time pass, and its earlier probes may have lasted long enough to close it.
            "probe" if endpoint.breaker.is_some() => {}
            "probe" | "panic" => assert!(!is_available, "{role} is for those who are out"),
            _ => {}
        }
        let rights = rights.unwrap_or_else(|| Rights {
            ejection: None,
            breaker: endpoint.breaker.as_ref().and_then(|breaker| {
                let mut breaker = breaker.borrow_mut();
                // Who is asked although its breaker is open (panic, the same again) finds out nothing for it.
                let closed = !breaker.refuses();
                closed.then(|| breaker.admit(self.now, &mut self.rng, self.trace.get_mut()).ok())?
            }),
        });
        let ahead = endpoint.load.waiting();
        request.admission.sent = Some(self.proxy.overload.protection.send(ahead, self.now));
        endpoint.load.begin(self.now);
        endpoint.active += 1;
        assert_eq!(endpoint.active, endpoint.load.in_flight(), "loads are exact");
        let first = request.tries == 0;
        request.tries += 1;
        request.retries.begin_attempt();
        let number = request.tries;
        request.attempts.push(Attempt {
            request: id,
            number,
            server,
            started: self.now,
            rights,
            outcome: None,
            kind: FailureStage::Other,
            rtt: None,
            sent: false,
            first,
            has_failed_before: request.retries.has_failed_before(),
            choice: match self.settings.policy.is_hashing() {
                true => Choice::Key(request.order.key as u32),
                false => Choice::Balanced,
            },
            watch: HangWatch::default(),
            may_move: request.retries.may_move(),
            status: 0,
            is_correct: false,
            pattern: None,
            awaits_content: false,
            is_left_waiting: false,
        });
        self.sent[server] += 1;
        let pause = blame::next_look(self.now.since(request.arrived));
        if self.settings.outlier.is_some() || self.settings.policy != BalancePolicy::RoundRobin {
            self.schedule(pause, Event::Look { request: id, number });
        }
        if first && self.settings.policy.is_hashing() {
            *self.homes.entry((request.order.key, server)).or_default() += 1;
        }
        self.serve(server, &request.order, id, number);
        let left = request.deadline.since(self.now);
        if let Some(share) = request.retries.per_try_timeout(|| Some(left)) {
            let request = id;
            self.schedule(share, Event::PerTry { request, number });
        }
        if first && let Some((delay, share)) = self.settings.hedge {
            self.proxy.begun += 1;
            self.proxy.hedge.begin(HedgeShare::new(share));
            if request.hedgeable
                && let Some(delay) = self.proxy.hedge.delay(delay, self.now)
            {
                let request = id;
                self.schedule(delay, Event::Hedge { request, number });
            }
        }
    }

    pub(super) fn step(&mut self, id: u32, number: u16, step: Step) {
        let Some(mut request) = self.take(id) else { return };
        let Some(place) = request.attempts.iter().position(|a| a.number == number) else {
            self.requests[id as usize] = Some(request);
            return;
        };
        let server = request.attempts[place].server;
        self.note(Note::Step {
            request: id,
            server,
            step,
        });
        let sent = request.attempts[place].sent;
        let maybe = if sent { Exposure::Maybe } else { Exposure::Nothing };
        match step {
            Step::Seen => {
                request.attempts[place].sent = true;
                request.seen += 1;
                self.repeated += u32::from(request.seen == 2);
                let once = request.order.repeatable || request.seen == 1;
                assert!(once, "a request that must not be repeated is seen once");
            }
            Step::Head {
                status,
                wait,
                is_correct,
            } => {
                request.attempts[place].is_correct = is_correct;
                return self.head(id, request, place, status, wait);
            }
            Step::Content => {
                request.attempts[place].awaits_content = false;
                self.report_sample(&mut request.attempts[place]);
                self.judge_stream(&mut request, place);
            }
            Step::Refused => {
                let (ending, kind) = self.refusal(server);
                request.attempts[place].kind = kind;
                return self.failed(id, request, place, ending, Exposure::Nothing, "connect");
            }
            Step::Stale { sent } => {
                let exposure = if sent { Exposure::Maybe } else { Exposure::Stale };
                return self.failed(id, request, place, Ending::StaleConnection, exposure, "closed");
            }
            Step::GoingAway => {
                return self.failed(
                    id,
                    request,
                    place,
                    Ending::NotProcessed,
                    Exposure::Refused,
                    "reset",
                );
            }
            Step::Reset => {
                return self.failed(id, request, place, Ending::BrokeBeforeHead, maybe, "reset");
            }
            Step::End => {
                if !request.forwarded {
                    request.status = request.attempts[place].status;
                }
                let mut attempt = request.attempts.swap_remove(place);
                attempt.awaits_content = false;
                request.response = Some((server, attempt.status, attempt.is_correct));
                self.close(attempt);
                let how = if request.status < 400 { "ok" } else { "status" };
                return self.end(id, request, how);
            }
            Step::Cut if !request.forwarded => {
                return self.failed(id, request, place, Ending::BrokeBeforeHead, maybe, "reset");
            }
            Step::Cut => {
                if request.attempts[place].rights.ejection.is_some() {
                    self.proxy.endpoints[server].ejection.end_trials();
                }
                let mut attempt = request.attempts.swap_remove(place);
                attempt.outcome = said_by(Ending::BrokeOff);
                self.close(attempt);
                return self.end(id, request, "cut");
            }
        }
        self.requests[id as usize] = Some(request);
    }

    fn head(&mut self, id: u32, mut request: Box<Request>, place: usize, status: u16, wait: Option<u8>) {
        let hint = wait.map(|seconds| Duration::from_secs(seconds.into()));
        let attempt = &mut request.attempts[place];
        let took = self.now.since(attempt.started);
        attempt.rtt = Some(took);
        attempt.status = status;
        attempt.awaits_content = request.order.is_stream && status == 200;
        let load = &self.proxy.endpoints[attempt.server].load;
        load.heard(self.now);
        attempt.watch.answered(load);
        attempt.kind = match status {
            502..=504 => FailureStage::Gateway,
            500.. => FailureStage::ServerError,
            _ => FailureStage::Other,
        };
        attempt.outcome = Some(match status {
            503 if hint.is_some() => AttemptOutcome::Pushback(hint),
            500 | 502..=504 => AttemptOutcome::Failure(Origin::Remote),
            429 => AttemptOutcome::Pushback(hint),
            _ => AttemptOutcome::Success,
        });
        let well = matches!(attempt.outcome, Some(AttemptOutcome::Success));
        if status < 400 {
            self.proxy
                .pages
                .record(|| request.order.operation.page, took, self.now);
        }
        self.sample(attempt, &request.order);
        let is_failed_trial = self
            .outcome_of_trial(attempt)
            .is_some_and(|outcome| matches!(outcome, AttemptOutcome::Failure(_)));
        if attempt.first && status < 400 {
            self.proxy.hedge.answered(took, self.now);
        }
        let (server, is_probe) = (attempt.server, attempt.rights.ejection.is_some());
        self.proxy.endpoints[server]
            .last_response
            .record(attempt.outcome.unwrap_or(AttemptOutcome::Ignored), self.now);
        self.compare(&mut request, server, well);
        let end = if well {
            AttemptEnd::Success
        } else {
            AttemptEnd::Error
        };
        self.report_to_overload(&mut request, end);
        let well = well && !is_failed_trial;
        let has_other = self.has_other(&request, server);
        if is_probe
            && well
            && !self.settings.has_long_bodies
            && !request.order.is_stream
            && has_other
            && request.attempts.len() == 1
            && request.retries.may_move()
        {
            // The body of a probe is read before it is passed on.
            request.was_read_ahead = true;
            self.requests[id as usize] = Some(request);
            return;
        }
        let has_record = |index: usize| {
            let settings = self.settings.outlier.as_ref();
            settings.is_some_and(|settings| self.proxy.endpoints[index].stats.has_record(settings, self.now))
        };
        let is_suspect = status >= 500
            && request.retries.retries_suspects()
            && has_record(server)
            && (0..self.proxy.endpoints.len())
                .any(|other| !has_record(other) && !self.out().contains(&other));
        let of_probe = ((is_probe || is_suspect) && !well && has_other).then_some(RetryTrigger::Status);
        if let Some(trigger) = request.retries.retryable_answer(status, None).or(of_probe) {
            if request.attempts.len() > 1 {
                // The other one may do better.
                let attempt = request.attempts.swap_remove(place);
                request.tried.push(attempt.server);
                self.close(attempt);
                self.requests[id as usize] = Some(request);
                return;
            }
            let binds_only_here = (status == 503 || is_probe) && self.settings.has(Rule::WaitBindsOne);
            let pushback = hint.map(|wait| (Pushback::After(wait), binds_only_here));
            if let Some(pause) = self.decide(id, &mut request, server, Exposure::Maybe, trigger, pushback) {
                let attempt = request.attempts.swap_remove(place);
                request.last = Last::Answer(attempt);
                return self.back_off(id, request, pause);
            }
        }
        let attempt = request.attempts.swap_remove(place);
        for loser in request.attempts.drain(..) {
            self.close(loser);
        }
        self.forward(id, request, attempt);
    }

    /// Takes the first content of a stream for its success, so that a probe does not last as long as the stream.
    fn judge_stream(&mut self, request: &mut Request, place: usize) {
        if request.attempts[place].status != 200 {
            return;
        }
        let attempt = &mut request.attempts[place];
        if self.proxy.endpoints[attempt.server].ejection.is_ended_by_head()
            && let Some(trial) = attempt.rights.ejection.take()
        {
            self.judge(
                attempt.server,
                trial,
                AttemptOutcome::Success,
                EjectionCause::Answers,
            );
        }
        if let (Some(held), Some(breaker)) = (request.permit.take(), &mut self.proxy.breaker) {
            breaker.record(held, AttemptOutcome::Success, self.now, self.trace.get_mut());
        }
    }

    /// Passes a response on; its body follows.
    fn forward(&mut self, id: u32, mut request: Box<Request>, attempt: Attempt) {
        request.forwarded = true;
        request.status = match attempt.outcome {
            Some(AttemptOutcome::Success) => attempt.status,
            Some(AttemptOutcome::Pushback(_)) => 429,
            _ if attempt.kind == FailureStage::Gateway => 503,
            _ => 500,
        };
        let (request_id, number) = (id, attempt.number);
        if !request.order.is_stream {
            self.schedule(
                IDLE,
                Event::Idle {
                    request: request_id,
                    number,
                },
            );
        }
        if attempt.started.plus(attempt.rtt.unwrap_or_default()) < self.now {
            // It waited for another endpoint in vain; its body has arrived meanwhile.
            self.schedule(
                Duration::ZERO,
                Event::Step {
                    request: request_id,
                    number,
                    step: Step::End,
                },
            );
        }
        request.attempts.push(attempt);
        self.requests[id as usize] = Some(request);
    }

    pub(super) fn failed(
        &mut self,
        id: u32,
        mut request: Box<Request>,
        place: usize,
        ending: Ending,
        exposure: Exposure,
        how: &'static str,
    ) {
        let mut attempt = request.attempts.swap_remove(place);
        let (server, began) = (attempt.server, attempt.started);
        if ending == Ending::AttemptTimedOut {
            self.report_to_overload(&mut request, AttemptEnd::TimedOut);
        }
        self.compare(&mut request, server, false);
        // A client that gives hardly any time says nothing about who did not answer in it.
        let has_short_deadline = request.hurried && ending == Ending::AttemptTimedOut;
        attempt.outcome = said_by(if has_short_deadline {
            Ending::ClientDeadlineShort
        } else {
            ending
        });
        self.close(attempt);
        if !request.attempts.is_empty() {
            request.tried.push(server);
            self.requests[id as usize] = Some(request);
            return;
        }
        request.was_refused = ending == Ending::ConnectFailed;
        let trigger = match ending {
            // A sidecar has turned the request away.
            Ending::AnsweredFailure => Some(RetryTrigger::Refused),
            Ending::BrokeBeforeHead
                if exposure == Exposure::Maybe && self.may_spread_crash(&request, server) =>
            {
                None
            }
            _ => RetryTrigger::of(ending),
        };
        request.is_crash = ending == Ending::BrokeBeforeHead
            && self.proxy.endpoints[server].last_response.broke(began, self.now)
            && self.settings.has(Rule::Crash);
        let pause =
            trigger.and_then(|trigger| self.decide(id, &mut request, server, exposure, trigger, None));
        match pause {
            Some(pause) => {
                request.last = Last::Failure(how);
                self.back_off(id, request, pause);
            }
            None => self.end(id, request, how),
        }
    }

    /// True if the server has gone away under a request that is kept from the last one.
    fn may_spread_crash(&self, request: &Request, server: usize) -> bool {
        let endpoint = &self.proxy.endpoints[server];
        let others = (0..self.servers.len()).filter(|other| {
            *other != server
                && !request.tried.contains(other)
                && self.proxy.endpoints[*other].arbiter.availability().is_available()
        });
        let is_routine = self.proxy.pages.is_routine(request.order.operation.page);
        !self.settings.sidecars
            && request.retries.may_spread_crash(
                (&endpoint.last_response, &endpoint.load),
                is_routine,
                others.count(),
                self.now,
            )
            && !self.servers[server].accepts(self.now)
    }

    /// Tells outlier detection how a request went here that had failed elsewhere.
    fn compare(&mut self, request: &mut Request, server: usize, well: bool) {
        let Some(before) = request.retries.take_failed_elsewhere(server) else {
            return;
        };
        let Some(settings) = &self.settings.outlier else {
            return;
        };
        let endpoint = &self.proxy.endpoints[before];
        let is_out = endpoint
            .arbiter
            .availability()
            .is_down_by(OpinionSource::Ejection);
        if !is_out && endpoint.stats.retried(settings, well) {
            self.judge_suspect(before);
        }
    }

    /// Asks core about another attempt. Returns the pause before it.
    fn decide(
        &mut self,
        id: u32,
        request: &mut Request,
        endpoint: usize,
        exposure: Exposure,
        trigger: RetryTrigger,
        pushback: Option<(Pushback, bool)>,
    ) -> Option<Duration> {
        let has_broken =
            exposure == Exposure::Maybe && matches!(trigger, RetryTrigger::Reset | RetryTrigger::Stale);
        if has_broken && !self.has_other(request, endpoint) {
            request.tried.clear();
        }
        let competes_for_slots = self.competes_for_slots(request);
        let end = AttemptResult {
            endpoint,
            exposure,
            trigger,
            pushback: pushback.map(|(pushback, _)| pushback),
            binds_only_here: pushback.is_some_and(|(_, binds_only_here)| binds_only_here),
            has_other: self.has_other(request, endpoint),
            is_replayable: true,
            left: Some(request.deadline.since(self.now)),
        };
        let active = self.proxy.endpoints.iter().map(|endpoint| endpoint.active).sum();
        let held_budget = request.retries.holds_budget();
        let (now, budget, settings) = (self.now, &mut self.proxy.budget, &self.settings.budget);
        let is_crash = std::mem::take(&mut request.is_crash);
        let pay = || {
            let (Some((budget, ledger)), Some(settings)) = (budget, settings) else {
                return Ok(None);
            };
            ledger.in_flight -= u32::from(held_budget);
            if is_crash {
                return Ok(None);
            }
            if competes_for_slots {
                return Err(RetryVeto::InFlightCap);
            }
            let spent = budget.spend(settings, active, now)?;
            ledger.granted(now);
            Ok(Some(spent))
        };
        match request.retries.decide(&end, pay, &mut self.rng) {
            RetryDecision::Retry { after, target } => {
                if let RetryTarget::Other { .. } = target {
                    request.tried.push(endpoint);
                    self.stats.retries += 1;
                    let why = trigger.name();
                    self.note(Note::Retry { request: id, why });
                }
                request.target = Some(target);
                Some(after)
            }
            RetryDecision::Stop(veto) => {
                let by_budget = matches!(veto, Some(RetryVeto::Budget | RetryVeto::InFlightCap));
                self.stats.vetoed += u64::from(by_budget);
                request.veto = veto;
                None
            }
        }
    }

    /// Returns a running retry to the budget.
    fn give_back(&mut self, request: Request) {
        let held_budget = request.retries.holds_budget();
        drop(request);
        if let (Some((budget, ledger)), Some(settings)) = (&mut self.proxy.budget, &self.settings.budget) {
            ledger.in_flight -= u32::from(held_budget);
            let said = budget.left(settings, self.now).1;
            assert_eq!(said, ledger.in_flight, "no retry leaks from the budget");
        }
    }

    fn back_off(&mut self, id: u32, request: Box<Request>, pause: Duration) {
        self.requests[id as usize] = Some(request);
        self.schedule(pause, Event::BackOff(id));
    }

    pub(super) fn again(&mut self, id: u32) {
        if let Some(request) = self.take(id) {
            if request.attempts.is_empty() {
                self.next(id, request);
            } else {
                self.requests[id as usize] = Some(request);
            }
        }
    }

    pub(super) fn deadline(&mut self, id: u32) {
        let Some(mut request) = self.take(id) else { return };
        if request.forwarded {
            self.requests[id as usize] = Some(request);
            return;
        }
        if let Last::Answer(attempt) = std::mem::replace(&mut request.last, Last::None) {
            return self.forward(id, request, attempt);
        }
        let ending = if request.hurried {
            Ending::ClientDeadlineShort
        } else {
            Ending::TimedOut
        };
        if !request.attempts.is_empty() {
            self.report_to_overload(&mut request, AttemptEnd::TimedOut);
        }
        for mut attempt in std::mem::take(&mut request.attempts) {
            self.given_up(&mut attempt, ending);
            attempt.outcome = said_by(ending);
            self.close(attempt);
        }
        self.end(id, request, "timeout");
    }

    pub(super) fn per_try(&mut self, id: u32, number: u16) {
        let Some(request) = self.take(id) else { return };
        let waits = |attempt: &Attempt| attempt.number == number && attempt.rtt.is_none();
        let Some(place) = request.attempts.iter().position(waits) else {
            self.requests[id as usize] = Some(request);
            return;
        };
        let sent = request.attempts[place].sent;
        let exposure = if sent { Exposure::Maybe } else { Exposure::Nothing };
        self.failed(id, request, place, Ending::AttemptTimedOut, exposure, "per_try");
    }

    pub(super) fn idle(&mut self, id: u32, number: u16) {
        let waits = |request: &Request| request.attempts.iter().any(|attempt| attempt.number == number);
        if self.requests[id as usize].as_deref().is_some_and(waits) {
            let step = Step::Cut;
            self.step(id, number, step);
        }
    }

    pub(super) fn leave(&mut self, id: u32) {
        let Some(mut request) = self.take(id) else { return };
        let flows = |attempt: &Attempt| attempt.rtt.is_some() && !attempt.awaits_content;
        if request.order.is_stream && request.forwarded && request.attempts.iter().any(flows) {
            self.requests[id as usize] = Some(request);
            return;
        }
        if !request.attempts.is_empty() {
            self.report_to_overload(&mut request, AttemptEnd::ClientLeft);
        }
        for mut attempt in std::mem::take(&mut request.attempts) {
            if attempt.watch.is_overdue() {
                attempt.outcome = None;
            }
            attempt.is_left_waiting = true;
            self.given_up(&mut attempt, Ending::ClientLeft);
            self.close(attempt);
        }
        if let Last::Answer(attempt) = std::mem::replace(&mut request.last, Last::None) {
            self.close(attempt);
        }
        self.end(id, request, "left");
    }

    pub(super) fn hedge(&mut self, id: u32, number: u16) {
        let Some(mut request) = self.take(id) else { return };
        let waits = request.attempts.len() == 1
            && request.attempts[0].number == number
            && request.attempts[0].rtt.is_none();
        if waits && self.proxy.hedge.pay() {
            self.proxy.hedged += 1;
            let Some((_, share)) = self.settings.hedge else {
                unreachable!("it was scheduled by the settings")
            };
            let most = share * self.proxy.begun as f64;
            assert!(
                self.proxy.hedged as f64 <= most + 1e-6,
                "hedges stay within their share"
            );
            let first = request.attempts[0].server;
            request.tried.push(first);
            let picked = self.pick(&request, AttemptNeeds::of_copy(Some(request.order.key)));
            request.tried.pop();
            if let Ok((server, rights, role)) = picked {
                self.stats.hedges += 1;
                self.note(Note::Hedged { request: id });
                self.send(id, &mut request, server, rights, role);
            }
        }
        self.requests[id as usize] = Some(request);
    }

    pub(super) fn take(&mut self, id: u32) -> Option<Box<Request>> {
        self.requests[id as usize].take()
    }

    /// Ends a request.
    pub(super) fn end(&mut self, id: u32, mut request: Box<Request>, how: &'static str) {
        self.note(Note::Ended { request: id, how });
        assert!(request.attempts.is_empty(), "no attempt outlives its request");
        self.alive -= 1;
        let was_held = self.leave_overload_limit(&mut request);
        if request.order.call.is_some() {
            let ended = Ended {
                request: id,
                how,
                response: request.response.map(|(server, status, _)| (server, status)),
                is_correct: request.response.is_some_and(|(.., is_correct)| is_correct),
                was_held,
            };
            self.ended.push_back(ended);
        }
        self.served += u64::from(how == "ok");
        let success = matches!(how, "ok" | "left");
        if request.order.get && how != "ok" {
            self.lost.push((request.arrived, how));
        }
        self.stats.failed += u64::from(!success);
        self.stats.unserved += u64::from(matches!(how, "connect" | "no_endpoint" | "all_tried"));
        if let (Some(held), Some(breaker)) = (request.permit.take(), &mut self.proxy.breaker) {
            let outcome = match how {
                // Without a failure rate the breaker judges the head.
                "cut"
                    if self
                        .settings
                        .route_breaker
                        .as_ref()
                        .is_some_and(|b| b.failure_rate.is_none()) =>
                {
                    AttemptOutcome::Success
                }
                "status" if request.status >= 500 => AttemptOutcome::Failure(Origin::Remote),
                "status" if request.status == 429 => AttemptOutcome::Pushback(None),
                "ok" | "status" => AttemptOutcome::Success,
                "timeout" if request.hurried => AttemptOutcome::Ignored,
                "no_endpoint" | "all_tried" | "overflow" | "overload" | "left" => AttemptOutcome::Ignored,
                _ => AttemptOutcome::Failure(Origin::Local),
            };
            // A request that ends without a word drops its permit; one that says it was nobody's fault records that.
            if how == "left" {
                breaker.drop(held, self.now);
            } else {
                let is_error = how == "status" && request.status != 503 && self.settings.has(Rule::OneCaller);
                breaker.traits = traits(&request.order, &self.settings).with_error_response(is_error);
                breaker.record(held, outcome, self.now, self.trace.get_mut());
            }
        }
        self.mind_the_gentle(&request, how);
        self.give_back(*request);
    }

    // --- One attempt ---

    /// Ends an attempt and reports its result.
    fn close(&mut self, mut attempt: Attempt) {
        self.disconnect(&attempt);
        self.report_sample(&mut attempt);
        let outcome_of_trial = self.outcome_of_trial(&attempt);
        let has_lost_client = attempt.awaits_content;
        let is_unfinished = attempt.is_left_waiting || attempt.awaits_content || attempt.watch.is_stalled();
        let Attempt {
            server,
            started,
            rights,
            outcome,
            kind,
            rtt,
            has_failed_before,
            choice,
            watch,
            status,
            ..
        } = attempt;
        let now = self.now;
        let endpoint = &mut self.proxy.endpoints[server];
        if rtt.is_none() {
            endpoint.load.unheard();
        }
        // A request that fails again says nothing about who got it this time.
        let fails_again = has_failed_before && !kind.is_unconnected();
        let said = outcome.filter(|outcome| {
            status != 429 && !(fails_again && matches!(outcome, AttemptOutcome::Failure(_)))
        });
        match said {
            Some(outcome) => endpoint
                .load
                .finish(rtt.unwrap_or_else(|| now.since(started)), outcome, now),
            None if rtt.is_none() && outcome.is_none() => endpoint.load.end_at_least(now.since(started), now),
            None => endpoint.load.end_ignored(),
        }
        let is_error = status >= 400 || matches!(outcome, Some(AttemptOutcome::Failure(_)));
        if self.settings.has(Rule::QuickErrors) {
            endpoint.load.record_error(is_error);
        }
        if !has_failed_before && self.settings.has(Rule::ZoneComparison) {
            let outcome = outcome.unwrap_or(AttemptOutcome::Ignored);
            let head = if is_unfinished { None } else { rtt };
            let sample = ZoneSample::of(outcome, is_error, head, now.since(started));
            self.proxy.balancer.record(server, &endpoint.load, sample, now);
        }
        if let Some(rtt) = rtt {
            endpoint.load.record_rest(now.since(started).saturating_sub(rtt));
        }
        endpoint.active -= 1;
        assert_eq!(endpoint.active, endpoint.load.in_flight(), "loads are exact");
        let verdict = outcome.unwrap_or(AttemptOutcome::Ignored);
        endpoint.last_response.record(verdict, now);
        endpoint.last_response.unconnected(kind, now);
        let Rights { ejection, breaker } = rights;
        if let (Some(held), Some(watched)) = (breaker, &endpoint.breaker) {
            let mut watched = watched.borrow_mut();
            match outcome {
                Some(outcome) => watched.record(held, outcome, now, self.trace.get_mut()),
                None => watched.drop(held, now),
            }
        }
        self.sync_breaker(server);
        let attempted = Attempted {
            outcome: match verdict {
                AttemptOutcome::Success if watch.is_overdue() => AttemptOutcome::Slow,
                _ if said.is_none() && !self.settings.has(Rule::SameSeconds) => AttemptOutcome::Ignored,
                verdict => verdict,
            },
            kind,
            began: started,
            took: rtt.unwrap_or_default(),
            choice,
            has_failed_before,
        };
        match ejection {
            Some(trial) if kind.is_unconnected() => {
                self.judge(server, trial, verdict, EjectionCause::Connections);
            }
            Some(trial) => {
                let verdict = outcome_of_trial.unwrap_or(verdict);
                self.judge(server, trial, verdict, EjectionCause::Answers);
                if has_lost_client && matches!(verdict, AttemptOutcome::Failure(_)) {
                    self.proxy.endpoints[server].ejection.end_trials();
                }
            }
            None => self.count(server, &attempted),
        }
    }

    pub(super) fn judge(
        &mut self,
        server: usize,
        trial: Trial,
        outcome: AttemptOutcome,
        cause: EjectionCause,
    ) {
        let Trial { probe, epoch, ticket } = trial;
        let Some(settings) = &self.settings.outlier else {
            return;
        };
        let mut terms = settings.ejection;
        let rejections = self.proxy.endpoints[server].stats.responses().evidence();
        if rejections.is_some() {
            terms.trials = terms.trials.min(1);
        }
        let conclusion = probe.judge(&terms, outcome, cause, self.now, &mut self.rng);
        let endpoint = &self.proxy.endpoints[server];
        endpoint
            .exile
            .borrow_mut()
            .judged(epoch, ticket, conclusion, outcome, self.now);
        if !endpoint.ejection.awaits_test_connect(self.now) {
            endpoint
                .exile
                .borrow_mut()
                .put_off(endpoint.ejection.view(self.now).until);
        }
        let name = match conclusion {
            Conclusion::Returned => {
                endpoint.stats.clear(self.now);
                "returned"
            }
            Conclusion::Again(_) => "again",
            Conclusion::Released => "released",
            Conclusion::Stale => "stale",
        };
        self.note(Note::Probed {
            server,
            conclusion: name,
        });
        self.sync_ejection(server);
    }

    fn count(&mut self, server: usize, attempted: &Attempted) {
        let Some(settings) = &self.settings.outlier else {
            return;
        };
        let endpoint = &self.proxy.endpoints[server];
        // Of one that is out only the probe's verdict counts.
        if endpoint
            .arbiter
            .availability()
            .is_down_by(OpinionSource::Ejection)
        {
            let went_well = matches!(attempted.outcome, AttemptOutcome::Success | AttemptOutcome::Slow);
            if went_well && endpoint.ejection.responded_late(self.now) {
                endpoint.exile.borrow_mut().invited(self.now);
            }
            return;
        }
        if endpoint.stats.observe(settings, attempted, self.now) {
            self.judge_suspect(server);
        }
    }

    pub(super) fn judge_suspect(&mut self, server: usize) {
        let Some(settings) = &self.settings.outlier else {
            return;
        };
        let indices = self.compared();
        let Some(place) = indices.iter().position(|index| *index == server) else {
            return;
        };
        let mut rng = self.rng.split();
        let verdict = self.proxy.outlier_detector.judge_suspect(
            settings,
            &self.members(&indices),
            place,
            self.score,
            self.now,
            &mut rng,
        );
        if let Some(verdict) = verdict {
            self.announce(&indices, &verdict);
        }
    }
}

fn traits(order: &Order, settings: &Settings) -> Traits {
    match settings.has(Rule::Traits) {
        true => order.operation.traits,
        false => Traits::default(),
    }
}

/// Result for the endpoint, if the ending says anything about it.
fn said_by(ending: Ending) -> Option<AttemptOutcome> {
    Some(blame(ending).endpoint.outcome()).filter(|outcome| *outcome != AttemptOutcome::Ignored)
}
