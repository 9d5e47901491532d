//! Clients: requests arrive independently of how the service is doing, and some are cancelled.

use std::time::Duration;

use bellwether_core::breaker::Traits;
use bellwether_core::outlier::RequestPattern;
use bellwether_core::shed::Priority;
use bellwether_core::{Prng, operation};

use crate::world::Page;

/// Rate and kinds of the requests.
#[derive(Debug, Clone, Copy)]
pub struct Clients {
    /// Requests per second.
    pub rate: f64,
    /// Share of requests that must not be sent twice.
    pub posts: f64,
    /// Share that is cancelled before the response.
    pub leavers: f64,
    /// Time after which all others give up.
    pub patience: Option<Duration>,
    /// Share with a very short deadline.
    pub hurried: f64,
    /// Share of requests for a page that is broken on every server, and how. Hashing policies see it as key 0.
    pub broken: (f64, Page),
}

/// One request.
#[derive(Debug, Clone, Copy)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the properties of a request are independent"
)]
pub struct Order {
    pub get: bool,
    /// True if the request may be sent again after a server has seen it.
    pub repeatable: bool,
    /// Deadline of the client.
    pub deadline: Option<Duration>,
    /// Time after which the client cancels.
    pub leaves: Option<Duration>,
    /// Key for hashing policies.
    pub key: u64,
    pub page: Page,
    pub operation: Operation,
    /// The [`Call`](crate::play::Call) that the request belongs to, by which the application knows it.
    pub call: Option<u32>,
    /// False if a server responds without a worker, as it may for static files and long polls.
    pub needs_worker: bool,
    /// The response has no length. Its client stays to the end once the first content has come.
    pub is_stream: bool,
    pub priority: Priority,
}

/// What the proxy's rules know about a request: its method, its URL and its caller.
#[derive(Debug, Clone, Copy)]
pub struct Operation {
    pub page: operation::OperationId,
    pub traits: Traits,
    pub pattern: RequestPattern,
    pub caller: u32,
}

impl Operation {
    pub fn new(method: &str, target: &str, caller: u32) -> Self {
        let (path, query) = match target.split_once('?') {
            Some((path, query)) => (path, Some(query)),
            None => (target, None),
        };
        Self {
            page: operation::OperationId::of(method, path, query),
            traits: Traits::of(method, path, caller),
            pattern: RequestPattern::of(method, path, false),
            caller,
        }
    }
}

impl Order {
    /// A request that the application of the world responds to, and whose client waits as long as it takes.
    pub fn new(method: &str, target: &str, caller: u32) -> Self {
        Self {
            get: method == "GET",
            repeatable: method == "GET",
            deadline: None,
            leaves: None,
            key: caller.into(),
            page: Page::Fine,
            operation: Operation::new(method, target, caller),
            call: None,
            needs_worker: true,
            is_stream: false,
            priority: Priority::Normal,
        }
    }
}

impl Clients {
    /// For a world whose requests come from a [`Play`](crate::play::Play).
    pub const NONE: Self = Self {
        rate: 0.0,
        posts: 0.0,
        leavers: 0.0,
        patience: None,
        hurried: 0.0,
        broken: (0.0, Page::Fine),
    };

    pub fn draw(rng: &mut Prng) -> Self {
        Self {
            rate: [4.0, 8.0, 15.0, 30.0][rng.below(4) as usize],
            posts: [0.2, 0.2, 0.5][rng.below(3) as usize],
            leavers: [0.0, 0.02, 0.2][rng.below(3) as usize],
            hurried: [0.0, 0.0, 0.1][rng.below(3) as usize],
            patience: None,
            broken: (0.0, Page::Fine),
        }
    }

    /// Pause before the next request: exponential, so requests come in bunches.
    pub fn pause(&self, rng: &mut Prng) -> Duration {
        Duration::from_secs_f64(-(1.0 - rng.unit()).ln() / self.rate)
    }

    pub fn order(&self, rng: &mut Prng) -> Order {
        let get = !rng.chance(self.posts);
        let (share, broken) = self.broken;
        let is_broken = share > 0.0 && rng.chance(share);
        let millis = |rng: &mut Prng, most| Duration::from_millis(1 + u64::from(rng.below(most)));
        let page = if is_broken { broken } else { Page::Fine };
        let key = if is_broken {
            0
        } else {
            1 + u64::from(rng.below(50))
        };
        Order {
            operation: page.operation(key as u32),
            call: None,
            needs_worker: true,
            is_stream: false,
            priority: Priority::Normal,
            get,
            // An idempotency key makes a POST repeatable.
            repeatable: get || rng.chance(0.1),
            deadline: rng.chance(self.hurried).then(|| millis(rng, 400)),
            leaves: rng
                .chance(self.leavers)
                .then(|| {
                    let most = if rng.chance(0.5) { 30 } else { 3_000 };
                    millis(rng, most)
                })
                .or(self.patience),
            key,
            page,
        }
    }
}
