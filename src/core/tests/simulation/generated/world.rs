//! The description of a world: its servers, operations and clients, and what happens to them. All times are in seconds.

use std::fmt;
use std::ops::Range;

use bellwether_core::balance::BalancePolicy;

use crate::world::{Fault, OnDisconnect};

#[derive(Debug, Clone)]
pub struct World {
    pub proxies: usize,
    /// The first proxy and the first servers are in the first zone, and so on.
    pub zones: usize,
    pub policy: BalancePolicy,
    pub has_health_checks: bool,
    /// True if each crowd sends its key in an `Authorization` header, rather than where the proxy does not see it.
    pub has_authorization: bool,
    pub machines: Vec<Machine>,
    pub on_disconnect: OnDisconnect,
    /// The most popular come first.
    pub operations: Vec<Operation>,
    pub crowds: Vec<Crowd>,
    /// All events take place within this period. The time before it is calm, and the time after it shows what they leave behind.
    pub period: Range<f64>,
    pub events: Vec<Event>,
}

/// Time for which a world goes on after its period.
pub const AFTERMATH: f64 = 30.0;

#[derive(Debug, Clone, Copy)]
pub struct Machine {
    pub weight: u32,
    /// Factor by which its responses take longer, and the time that its distance adds.
    pub slowness: f64,
    pub distance: f64,
    pub workers: Option<usize>,
    /// Requests per second above which it responds with 429.
    pub quota: Option<f64>,
}

#[derive(Debug, Clone, Copy)]
pub struct Operation {
    pub method: &'static str,
    pub url: Url,
    pub kind: Kind,
    /// Share of the requests of a crowd that uses all operations.
    pub popularity: f64,
    pub seconds: f64,
    /// False if its times are within 30 % of `seconds`, true if they are often half or twice that.
    pub is_wide: bool,
    /// Shares of its requests that a cache answers, and that correctly get 404.
    pub cached: f64,
    pub missing: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Url {
    Plain,
    WithId,
    WithQuery,
    /// Ends with a name, such as the title of an article, which the proxy cannot recognise as an ID.
    WithName,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Occupies a worker, as no other kind does.
    Ordinary,
    File,
    LongPoll,
    Stream,
}

/// Clients that behave alike.
#[derive(Debug, Clone, Copy)]
pub struct Crowd {
    /// Calls per second.
    pub rate: f64,
    /// Number of clients that each wait for a response before their next call. None if calls come whatever happens.
    pub closed_loop: Option<u32>,
    pub addresses: u32,
    pub patience: Option<f64>,
    pub tries: u32,
    /// The only operation that they use.
    pub only: Option<usize>,
    /// The status that all their requests correctly get, because their key is invalid or their quota is used up.
    pub refused_with: Option<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Event {
    /// Each server is stopped in turn. It is `down` for a while, and at first `cold` times as slow.
    Restarts {
        shutdown: Shutdown,
        down: f64,
        cold: f64,
    },
    /// The first `servers` get a new version, one after the other.
    Upgrade { servers: usize, difference: Difference },
    /// The last server is new, and joins at the start of the period.
    ScaleUp,
    /// The last server is removed from service discovery.
    ScaleDown,
    /// For a few seconds, the rate of calls is multiplied.
    Burst { factor: f64, seconds: f64 },
    /// The caches of all servers are empty, and fill up again during the period.
    ColdCache,
    // The events from here on are incidents.
    /// Something that some operations depend on has trouble. `operations` has a bit for each, and repeats after 64.
    Dependency {
        operations: u64,
        trouble: Trouble,
        is_gradual: bool,
    },
    /// The rate of calls is multiplied.
    Overload { factor: f64 },
    /// The first `servers` have a fault.
    Fault { servers: usize, fault: Fault },
    /// The first server responds to everything with 200 and a placeholder page, in the usual time or at once.
    Placeholder { is_quick: bool },
    /// A crowd sends records that the service fails on with 500.
    BadRecords { crowd: usize },
    /// Nothing happens.
    Calm,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shutdown {
    /// The process ends at once, as many do on SIGTERM.
    Abrupt,
    /// It refuses new connections, and finishes its requests.
    Graceful,
    /// Service discovery removes it first.
    Deregistered,
}

/// What the new version does differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Difference {
    /// The old version responds to this operation with 404, which clients can live with.
    AddsOptional(usize),
    /// The same, but the 404 is of no use to them.
    AddsRequired(usize),
    /// It refuses this crowd with this status, because its key has been revoked or limited. The old version wrongly accepts it.
    Revokes(usize, u16),
    /// It fails on this operation with 500, until it is rolled back at the end of the period.
    Breaks(usize),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Trouble {
    /// Adds so many seconds to each request.
    Slow(f64),
    Hangs,
    Fails(u16),
}

impl Event {
    /// True if every server works as it should, and all of them stay in the cluster.
    pub const fn leaves_shares_alone(self) -> bool {
        match self {
            Self::Upgrade { difference, .. } => !matches!(difference, Difference::Breaks(_)),
            Self::Burst { .. } | Self::ColdCache | Self::Calm => true,
            _ => false,
        }
    }
}

impl World {
    pub fn length(&self) -> f64 {
        self.period.end + AFTERMATH
    }

    /// The time at which it is a server's turn, in an event that reaches one after the other.
    pub fn turn_of(&self, server: usize) -> f64 {
        self.period.start + self.turn_length() * server as f64
    }

    pub fn turn_length(&self) -> f64 {
        (self.period.end - self.period.start) / self.machines.len() as f64
    }

    /// Mean time for which a request of this crowd needs a worker, or for which its client waits.
    pub fn mean_seconds(&self, crowd: &Crowd, counts: impl Fn(Kind) -> bool) -> f64 {
        let seconds = |operation: &Operation| match counts(operation.kind) {
            true => operation.seconds * (1.0 - operation.cached),
            false => 0.0,
        };
        match crowd.only {
            Some(only) => seconds(&self.operations[only]),
            None => self
                .operations
                .iter()
                .map(|operation| operation.popularity * seconds(operation))
                .sum(),
        }
    }
}

impl fmt::Display for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let checks = if self.has_health_checks { "with" } else { "without" };
        writeln!(
            f,
            "  proxies: {}, zones: {}, {}, {checks} health checks",
            self.proxies,
            self.zones,
            self.policy.name()
        )?;
        for (index, machine) in self.machines.iter().enumerate() {
            write!(
                f,
                "  server {index}: weight {}, {:.2} times the usual time",
                machine.weight, machine.slowness
            )?;
            if let Some(workers) = machine.workers {
                write!(
                    f,
                    ", {workers} workers (when a client leaves: {:?})",
                    self.on_disconnect
                )?;
            }
            if let Some(quota) = machine.quota {
                write!(f, ", a quota of {quota:.1}/s")?;
            }
            writeln!(f)?;
        }
        for (index, operation) in self.operations.iter().enumerate().take(super::judge::POPULAR) {
            let Operation {
                method,
                url,
                kind,
                seconds,
                ..
            } = operation;
            let spread = if operation.is_wide {
                "widely varying"
            } else {
                "steady"
            };
            writeln!(
                f,
                "  operation {index} of {}: {:.0} % of the calls, {method}, {url:?}, {kind:?}, a {spread} {seconds:.3} s, {:.0} % cached, {:.0} % missing",
                self.operations.len(),
                100.0 * operation.popularity,
                100.0 * operation.cached,
                100.0 * operation.missing,
            )?;
        }
        for (index, crowd) in self.crowds.iter().enumerate() {
            writeln!(f, "  crowd {index}: {crowd}")?;
        }
        for event in &self.events {
            writeln!(
                f,
                "  from {:.0} to {:.0} s: {event:?}",
                self.period.start, self.period.end
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for Crowd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.1} calls/s from {} addresses, {} tries",
            self.rate, self.addresses, self.tries
        )?;
        if let Some(clients) = self.closed_loop {
            write!(f, ", a closed loop of {clients}")?;
        }
        if let Some(patience) = self.patience {
            write!(f, ", giving up after {patience} s")?;
        }
        if let Some(only) = self.only {
            write!(f, ", only operation {only}")?;
        }
        if let Some(status) = self.refused_with {
            write!(f, ", correctly refused with {status}")?;
        }
        Ok(())
    }
}
