//! Connects a request to the overload protection, as `src/proxy/request/overload.rs` does.

use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::overload::{self, AttemptEnd, Protection, Review, Sent, Slot, Source};
use bellwether_core::queue::fair::{Flow, Shares};
use bellwether_core::queue::line::{Line, Spot};

use super::{Event, Request, Sim};
use crate::settings::Settings;

/// Time after which the first request in the queue asks for a slot again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const MAX_QUEUE: usize = overload::DEFAULT_QUEUE as usize;

/// The protection of one proxy, and the requests that it holds.
#[derive(Default)]
pub(super) struct Overload {
    pub(super) protection: Protection,
    queue: Line<(u32, Flow)>,
    shares: Box<Shares>,
    /// Time at which the queue asks again.
    asks_at: Moment,
}

/// The part of one request in the protection.
#[derive(Default)]
pub(super) struct Admission {
    /// Set while an attempt has not been reported.
    pub(super) sent: Option<Sent>,
    stage: Stage,
    was_held: bool,
}

#[derive(Default)]
enum Stage {
    #[default]
    Unlimited,
    Held(Spot),
    /// It has passed the limit. The slot is given back with the first response.
    Passed(Option<Slot>),
}

fn source(request: &Request, settings: &Settings) -> Source {
    let operation = &request.order.operation;
    Source::new(operation.page, operation.caller.into()).exempt(!request.order.get && !settings.holds_writes)
}

impl Sim {
    /// Sends the first attempt of a request, or holds the request until the protection lets it pass.
    pub(super) fn pass_overload_limit(&mut self, id: u32, mut request: Box<Request>) {
        let now = self.now;
        let Overload {
            protection,
            queue,
            shares,
            ..
        } = &mut self.proxy.overload;
        if !protection.is_engaged() || !protection.covers(source(&request, &self.settings), now) {
            return self.next(id, request);
        }
        let (waiter, priority) = (
            (id, source(&request, &self.settings).flow()),
            request.order.priority,
        );
        let mut displaced = None;
        let mut join = |queue: &mut Line<_>| {
            queue.push(waiter, priority, Moment::FAR_FUTURE, MAX_QUEUE, now, |other| {
                displaced = Some(other);
            })
        };
        let mut heavier = None;
        let joined = join(queue).or_else(|_| {
            heavier = queue.displace(priority, &waiter, |(_, flow)| shares.rank(*flow));
            join(queue)
        });
        let Ok(spot) = joined else {
            protection.count_shed(now);
            return self.end(id, request, "overload");
        };
        queue.serve_newest_first(priority);
        request.admission.stage = Stage::Held(spot);
        self.requests[id as usize] = Some(request);
        if let Some((other, _)) = displaced.or(heavier) {
            let request = self.take(other).expect("a request leaves the queue when it ends");
            self.end(other, request, "overload");
        }
        self.admit_held();
        if let Some(request) = &mut self.requests[id as usize] {
            request.admission.was_held = matches!(request.admission.stage, Stage::Held(_));
        }
        self.shed(id);
    }

    pub(super) fn admit_held(&mut self) {
        let now = self.now;
        loop {
            let Overload { queue, shares, .. } = &mut self.proxy.overload;
            let Some((spot, &(id, flow))) = queue.next(now, |_| {}, |(_, flow)| shares.rank(*flow)) else {
                return;
            };
            let mut request = self.take(id).expect("a request leaves the queue when it ends");
            let serving = (self.servers.len() - self.out().len()) as u32;
            let protection = &self.proxy.overload.protection;
            let slot = match protection.admit(
                source(&request, &self.settings),
                request.arrived,
                serving,
                self.proxy.sign_of_life,
                now,
            ) {
                overload::Admission::Granted(slot) => Some(slot),
                overload::Admission::Free => None,
                overload::Admission::HeldBack => {
                    self.proxy.overload.shares.hold_back(flow);
                    self.requests[id as usize] = Some(request);
                    continue;
                }
                _ => {
                    self.requests[id as usize] = Some(request);
                    if self.proxy.overload.asks_at <= now {
                        self.proxy.overload.asks_at = now.plus(RETRY_INTERVAL);
                        self.schedule(RETRY_INTERVAL, Event::Admit);
                    }
                    return;
                }
            };
            self.proxy.overload.queue.remove(spot);
            self.proxy.overload.shares.take(flow);
            request.admission.stage = Stage::Passed(slot);
            self.next(id, request);
        }
    }

    /// Sends or refuses a held request, or looks at it again later.
    pub(super) fn shed(&mut self, id: u32) {
        let Some(request) = self.requests[id as usize].as_deref() else {
            return;
        };
        let Stage::Held(spot) = request.admission.stage else {
            return;
        };
        let (source, arrived) = (source(request, &self.settings), request.arrived);
        if self.proxy.overload.shares.reconsider(source.flow()) {
            self.wake_queue();
        }
        match (self.proxy.overload.protection).review(source, arrived, self.now) {
            Review::Wait(until) => self.schedule(until.since(self.now), Event::Shed(id)),
            Review::Shed(_) => {
                let request = self.take(id).expect("it is held");
                self.end(id, request, "overload");
            }
            _ => {
                let mut request = self.take(id).expect("it is held");
                self.proxy.overload.queue.remove(spot);
                self.proxy.overload.shares.take(source.flow());
                request.admission.stage = Stage::Passed(None);
                self.next(id, request);
            }
        }
    }

    /// Reports how the latest attempt of a request has ended.
    pub(super) fn report_to_overload(&mut self, request: &mut Request, end: AttemptEnd) {
        let Some(sent) = request.admission.sent.take() else {
            return;
        };
        let (now, proxy) = (self.now, &self.proxy);
        let protection = &proxy.overload.protection;
        let waited = now.since(sent.at());
        let is_response = matches!(end, AttemptEnd::Success | AttemptEnd::Error);
        if !self.settings.protects_from_overload
            || (is_response && !protection.wants_response(sent, waited, now))
        {
            return;
        }
        let slot = match &mut request.admission.stage {
            Stage::Passed(slot) => slot.take(),
            Stage::Unlimited | Stage::Held(_) => None,
        };
        let serving = match self.servers.len() - self.out().len() {
            0 => self.servers.iter().filter(|server| server.listed).count() as u32,
            serving => serving as u32,
        };
        protection.record(
            (sent, source(request, &self.settings)),
            slot,
            (end, waited),
            (serving, || 0),
            now,
        );
        self.wake_queue();
    }

    /// Gives back what a request that ends still has of the protection. True if it was ever held.
    pub(super) fn leave_overload_limit(&mut self, request: &mut Request) -> bool {
        let overload = &mut self.proxy.overload;
        match std::mem::take(&mut request.admission.stage) {
            Stage::Held(spot) => {
                overload.queue.remove(spot);
                overload.protection.count_shed(self.now);
            }
            Stage::Passed(slot) => {
                overload.shares.release(source(request, &self.settings).flow());
                if let Some(slot) = slot {
                    overload.protection.release(&slot, self.now);
                    self.wake_queue();
                }
            }
            Stage::Unlimited => {}
        }
        request.admission.was_held
    }

    /// True if a retry would take the service's time from requests that wait.
    pub(super) fn competes_for_slots(&self, request: &Request) -> bool {
        matches!(request.admission.stage, Stage::Passed(_)) && !self.proxy.overload.queue.is_empty()
    }

    pub(super) fn note_overload(&mut self) {
        if self.proxy.overload.protection.report(self.now).is_some() {
            self.last_engaged = Some(self.now);
        }
    }

    fn wake_queue(&mut self) {
        if !self.proxy.overload.queue.is_empty() {
            self.schedule(Duration::ZERO, Event::Admit);
        }
    }
}
