//! The world: servers that work or do not, and what becomes of a request that is sent to one.
//!
//! The invariants know the true state; the proxy sees only what a real proxy would.

use std::collections::VecDeque;
use std::time::Duration;

use bellwether_core::health::{CheckFailure, CheckResult};
use bellwether_core::heartbeat;
use bellwether_core::{Moment, Prng};

use crate::client::Operation;

/// A fault of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Fault {
    /// Nothing.
    None,
    /// Answers are late by so many milliseconds, those to checks too.
    Slow(u16),
    /// So many of a hundred requests are answered with this status; checks are green.
    Failing { percent: u8, status: u16 },
    /// All requests are answered with 503, checks are green.
    HalfDead,
    /// Takes requests and says nothing.
    Hanging,
    /// Does so with so many of a hundred; checks are green.
    HangsInPart(u8),
    /// Refuses connections.
    Refusing,
    /// Resets so many of a hundred before the answer.
    ResetsHead(u8),
    /// Cuts so many of a hundred answers short.
    ResetsBody(u8),
    /// Begins its answers and never ends them.
    Stalling,
    /// Asks for less: 429 with so many seconds, 0 for none.
    Overloaded(u8),
    /// Maintenance: 503, with a wait of 30 seconds.
    Unavailable,
    /// Says that it has not processed the request.
    GoingAway,
    /// Refuses and works in turns of so many milliseconds.
    Flapping(u16),
    /// Answers every request at once with this status; checks are green.
    QuickErrors(u16),
    /// Checks time out, and requests are served.
    SlowChecks,
    /// The process is gone, and its beats with it.
    Dead,
}

/// State of a page on all servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Page {
    Fine,
    /// The response has this status.
    Fails(u16),
    /// The connection is reset.
    Resets,
    /// The response comes after so many milliseconds.
    Takes(u16),
    /// 429, with a wait of a minute.
    OverQuota,
}

impl Page {
    /// The page as the proxy knows it.
    pub fn operation(self, caller: u32) -> Operation {
        let target = match self {
            Self::Fine => "/",
            Self::Takes(_) => "/search?q=all",
            _ => "/other",
        };
        Operation::new("GET", target, caller)
    }
}

/// The program that all servers run. The faults of a server come on top of what it does.
pub trait Application {
    /// Decides the response to a [`Call`](crate::play::Call), at the time in seconds at which `server` begins to work on it.
    fn respond(&mut self, call: usize, server: usize, at: f64) -> Response;
}

#[derive(Debug, Clone, Copy)]
pub struct Response {
    pub status: u16,
    /// Any status can be the correct one, and a 200 can be wrong.
    pub is_correct: bool,
    /// Seconds until the head, and from there to the end of the body.
    pub head: f64,
    pub body: f64,
}

impl Response {
    pub const fn correct(status: u16, seconds: f64) -> Self {
        Self {
            status,
            is_correct: true,
            head: seconds,
            body: 0.0,
        }
    }

    pub const fn wrong(status: u16, seconds: f64) -> Self {
        Self {
            is_correct: false,
            ..Self::correct(status, seconds)
        }
    }
}

/// What a server does with a request whose client has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDisconnect {
    Continues,
    /// It does not begin the work, but finishes what it has begun.
    SkipsQueued,
    Stops,
}

/// An attempt at a server.
#[derive(Debug, Clone, Copy)]
pub struct Job {
    pub proxy: usize,
    pub request: u32,
    pub number: u16,
    pub page: Page,
    pub call: Option<u32>,
    pub is_stream: bool,
    pub arrived: Moment,
}

/// One server.
#[derive(Debug)]
pub struct Server {
    fault: Fault,
    since: Moment,
    /// Last time that it had a fault, while it has none.
    unwell: Moment,
    /// The middle of its response times.
    pub pace: Duration,
    /// None if it works on any number of requests at once.
    pub workers: Option<usize>,
    pub on_disconnect: OnDisconnect,
    /// The attempts that occupy a worker, and those that wait for one.
    pub running: Vec<(u32, u16)>,
    pub queue: VecDeque<Job>,
    /// Connections in the proxy's pool that ended with the last process.
    stale: u32,
    /// Until when the pool has not noticed.
    unnoticed: Moment,
    /// Discovery names it.
    pub listed: bool,
    /// An operator took it out.
    pub drained: bool,
    /// Its heartbeats are lost.
    pub muted: bool,
    pub incarnation: u64,
    pub seq: u64,
    pub wants: heartbeat::ReportedState,
}

/// A step of a request, as the proxy sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Step {
    /// No connection.
    Refused,
    /// The pooled connection was gone; whether anything of the request had left.
    Stale { sent: bool },
    /// The server has it from here on, and may act.
    Seen,
    /// The server reports that it has not processed the request.
    GoingAway,
    /// The connection broke before an answer.
    Reset,
    /// The head of the answer, with the seconds it asks to wait.
    Head {
        status: u16,
        wait: Option<u8>,
        is_correct: bool,
    },
    /// The first content of a stream.
    Content,
    /// The end of the answer.
    End,
    /// The answer broke off.
    Cut,
}

/// The steps of one request, each with the time since the server began to work on it.
pub type Plan = [Option<(Duration, Step)>; 3];

/// Time that a connection or a request takes to reach a server.
pub const NETWORK: Duration = Duration::from_micros(300);

impl Server {
    pub fn new(pace: Duration, listed: bool) -> Self {
        Self {
            fault: Fault::None,
            since: Moment::ZERO,
            unwell: Moment::ZERO,
            pace,
            workers: None,
            on_disconnect: OnDisconnect::Continues,
            running: Vec::new(),
            queue: VecDeque::new(),
            stale: 0,
            unnoticed: Moment::ZERO,
            listed,
            drained: false,
            muted: false,
            incarnation: 1,
            seq: 0,
            wants: heartbeat::ReportedState::Up,
        }
    }

    /// Returns the current fault.
    pub fn fault(&self, now: Moment) -> Fault {
        match self.fault {
            Fault::Flapping(period) => {
                let turn = now.since(self.since).as_millis() / u128::from(period.max(1));
                if turn.is_multiple_of(2) {
                    Fault::Refusing
                } else {
                    Fault::None
                }
            }
            fault => fault,
        }
    }

    /// True if it accepts connections, whatever happens on them.
    pub fn accepts(&self, now: Moment) -> bool {
        !matches!(
            self.fault(now),
            Fault::Refusing | Fault::Dead | Fault::Flapping(_)
        )
    }

    /// True if it has no fault, not even an intermittent one.
    pub fn is_well(&self) -> bool {
        self.fault == Fault::None
    }

    pub fn lives(&self) -> bool {
        self.fault != Fault::Dead
    }

    /// Time for which it has had its fault, or none.
    pub fn unchanged_for(&self, now: Moment) -> Duration {
        now.since(self.since)
    }

    /// Last time that it had a fault.
    pub fn last_unwell(&self, now: Moment) -> Moment {
        if self.is_well() { self.unwell } else { now }
    }

    pub fn set(&mut self, fault: Fault, now: Moment) {
        if self.fault == Fault::Dead && fault != Fault::Dead {
            self.incarnation += 1;
            self.seq = 0;
        }
        if !self.is_well() {
            self.unwell = now;
        }
        self.fault = fault;
        self.since = now;
    }

    /// A new process takes over from a dead one: pooled connections are gone, and for a moment nobody knows.
    pub fn restarted(&mut self, now: Moment) {
        self.stale = 3;
        self.unnoticed = now.plus(Duration::from_secs(1));
    }

    /// Forgets all requests, because the process has ended.
    pub fn lose_work(&mut self) {
        self.running.clear();
        self.queue.clear();
    }

    /// The first step of a request that is sent now. Only after [`Step::Seen`] does the server work on it.
    pub fn receive(&mut self, now: Moment, rng: &mut Prng) -> Step {
        if self.stale > 0 && now < self.unnoticed && rng.chance(0.7) {
            self.stale -= 1;
            // Of what had left the proxy the dead process has seen nothing.
            return Step::Stale {
                sent: rng.chance(0.7),
            };
        }
        match self.fault(now) {
            Fault::Refusing | Fault::Dead | Fault::Flapping(_) => Step::Refused,
            Fault::GoingAway => Step::GoingAway,
            _ => Step::Seen,
        }
    }

    /// The response to a page, in a world without an application.
    pub fn respond(&self, page: Page, now: Moment, rng: &mut Prng) -> Response {
        let pace = self.pace.as_secs_f64();
        let usual = Response {
            body: pace * 0.5 * rng.unit(),
            ..Response::correct(200, pace * (0.5 + rng.unit()))
        };
        match (self.fault(now), page) {
            (Fault::None, Page::Fails(status)) => Response { status, ..usual },
            (Fault::None, Page::OverQuota) => Response { status: 429, ..usual },
            (Fault::None, Page::Takes(millis)) => Response {
                head: usual.head + f64::from(millis) / 1e3,
                ..usual
            },
            _ => usual,
        }
    }

    /// Determines the steps of a request on which the work begins now, and which gets `response` unless a fault interferes.
    pub fn plan(&self, job: &Job, response: Response, now: Moment, rng: &mut Prng) -> Plan {
        let head_after = NETWORK + Duration::from_secs_f64(response.head);
        let body = Duration::from_secs_f64(response.body);
        let mut percent = |share: u8| rng.below(100) < u32::from(share);
        let head = |after, status, wait, is_correct| {
            Some((
                after,
                Step::Head {
                    status,
                    wait,
                    is_correct,
                },
            ))
        };
        let error = |after, status, wait| [head(after, status, wait, false), Some((after, Step::End)), None];
        let usual = |after: Duration, last| {
            let wait = (job.page == Page::OverQuota && response.status == 429).then_some(60);
            [
                head(after, response.status, wait, response.is_correct),
                job.is_stream.then_some((after, Step::Content)),
                Some((after + body, last)),
            ]
        };
        let reset = [Some((head_after, Step::Reset)), None, None];
        match self.fault(now) {
            Fault::None if job.page == Page::Resets => reset,
            Fault::Hanging => [None; 3],
            Fault::HangsInPart(share) if percent(share) => [None; 3],
            Fault::HalfDead => error(head_after, 503, None),
            Fault::QuickErrors(status) => error(NETWORK, status, None),
            Fault::Failing {
                percent: share,
                status,
            } if percent(share) => error(head_after, status, None),
            Fault::ResetsHead(share) if percent(share) => reset,
            Fault::ResetsBody(share) if percent(share) => usual(head_after, Step::Cut),
            Fault::Stalling => [head(head_after, 200, None, false), None, None],
            Fault::Overloaded(seconds) => error(head_after, 429, (seconds > 0).then_some(seconds)),
            Fault::Unavailable => error(head_after, 503, Some(30)),
            Fault::Slow(late) => usual(head_after + Duration::from_millis(late.into()), Step::End),
            _ => usual(head_after, Step::End),
        }
    }

    /// Determines result and duration of a health check that is sent now.
    pub fn check(&self, timeout: Duration, now: Moment) -> (Duration, CheckResult) {
        let soon = Duration::from_millis(2);
        // A check waits for a worker like any other request.
        if self
            .queue
            .front()
            .is_some_and(|job| now.since(job.arrived) > timeout)
        {
            return (timeout, CheckResult::Failed(CheckFailure::TimedOut));
        }
        match self.fault(now) {
            Fault::Refusing | Fault::Dead | Fault::Flapping(_) => {
                (soon, CheckResult::Failed(CheckFailure::Refused))
            }
            Fault::SlowChecks | Fault::Hanging => (timeout, CheckResult::Failed(CheckFailure::TimedOut)),
            Fault::Slow(late) if Duration::from_millis(late.into()) >= timeout => {
                (timeout, CheckResult::Failed(CheckFailure::TimedOut))
            }
            Fault::Slow(late) => (Duration::from_millis(late.into()), CheckResult::Passed),
            Fault::Stalling => (soon, CheckResult::Failed(CheckFailure::Unfit)),
            Fault::None
            | Fault::Failing { .. }
            | Fault::QuickErrors(_)
            | Fault::HalfDead
            | Fault::ResetsHead(_)
            | Fault::ResetsBody(_)
            | Fault::Overloaded(_)
            | Fault::Unavailable
            | Fault::HangsInPart(_)
            | Fault::GoingAway => (soon, CheckResult::Passed),
        }
    }
}

impl Fault {
    /// Any fault.
    pub fn draw(rng: &mut Prng) -> Self {
        let percent = 10 + 10 * rng.below(10) as u8;
        match rng.below(12) {
            0 => Self::Slow(100 + 100 * rng.below(40) as u16),
            1 | 2 => Self::Failing {
                percent,
                status: [500, 502, 503, 504][rng.below(4) as usize],
            },
            3 => Self::HalfDead,
            4 => Self::Hanging,
            5 => Self::Refusing,
            6 => Self::ResetsHead(percent),
            7 => Self::ResetsBody(percent),
            8 => Self::Stalling,
            9 => Self::Overloaded(rng.below(6) as u8),
            10 => Self::GoingAway,
            _ => match rng.below(2) {
                0 => Self::Dead,
                _ => Self::Flapping(200 + 200 * rng.below(20) as u16),
            },
        }
    }
}
