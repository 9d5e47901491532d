//! Load: clients of the ledger, and the results that they see.
//!
//! Half of the requests write a unique entry, the other half read. They arrive at a constant rate, even if earlier ones
//! have no response yet, like the requests of many users. Clients do not retry, so every failure is counted. Writes have
//! a key, so that the proxy can repeat them safely.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderName, Method, Request, StatusCode};
use http_body_util::Full;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::ledger::{NODE, POSITION};
use bellwether_message::reply::REJECTED;
use bellwether_net::SocketAddress;
use bellwether_net::tcp::{self, ConnectOptions};
use bellwether_remote::Client;

/// Time between two requests.
const PACE: Duration = Duration::from_millis(25);
/// Maximum number of requests in flight; above it, no new ones are sent.
const MOST: usize = 200;
/// Greatest length of a response in bytes.
const MAX_BODY: usize = 1 << 20;
/// Time limit of a client, longer than that of the proxy.
const TIME_LIMIT: Duration = Duration::from_secs(20);
/// Target of reads that replicas may serve.
pub(super) const REPLICA_READ: &str = "/ledger?from=replica";
/// Time after which a confirmed write must be visible to reads, according to the route.
pub(super) const MAX_STALENESS: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct DemoClients {
    proxy: SocketAddr,
    tally: Mutex<ClientTally>,
    /// True while requests are sent.
    open: watch::Sender<bool>,
    /// Changes with every response.
    news: watch::Sender<()>,
}

/// Results that clients have seen.
#[derive(Clone, Debug, Default)]
pub(super) struct ClientTally {
    pub(super) reads: RequestCount,
    pub(super) writes: RequestCount,
    /// Number of reads without an entry that they should have contained.
    pub(super) stale: u64,
    /// Entries whose writes were confirmed.
    pub(super) acknowledged: Vec<String>,
    /// Number of failures, by message.
    pub(super) failures: BTreeMap<String, u64>,
    /// Numbers of the writes in flight.
    pub(super) waiting: BTreeSet<u64>,
    reading: usize,
    failed: BTreeSet<u64>,
    shown: RequiredPosition,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RequestCount {
    pub(super) answered: u64,
    pub(super) failed: u64,
    pub(super) longest: Duration,
}

/// Position that reads must include.
#[derive(Clone, Debug, Default)]
struct RequiredPosition {
    /// Times and positions of confirmed writes, the oldest first.
    recent: VecDeque<(Instant, u64)>,
    least: u64,
}

impl RequiredPosition {
    fn acknowledged(&mut self, position: u64, now: Instant) {
        self.recent.push_back((now, position));
    }

    fn least(&mut self, now: Instant) -> u64 {
        while let Some((at, position)) = self.recent.front()
            && now.duration_since(*at) >= MAX_STALENESS
        {
            self.least = self.least.max(*position);
            self.recent.pop_front();
        }
        self.least
    }
}

impl RequestCount {
    fn add(&mut self, is_well: bool, took: Duration) {
        *(if is_well {
            &mut self.answered
        } else {
            &mut self.failed
        }) += 1;
        self.longest = self.longest.max(took);
    }
}

impl ClientTally {
    pub(super) const fn errors(&self) -> u64 {
        self.reads.failed + self.writes.failed
    }
}

impl DemoClients {
    pub(super) fn new(proxy: SocketAddr) -> Self {
        Self {
            proxy,
            tally: Mutex::default(),
            open: watch::Sender::new(false),
            news: watch::Sender::new(()),
        }
    }

    pub(super) fn tally(&self) -> ClientTally {
        self.tally.lock().clone()
    }

    /// Starts or stops new requests.
    pub(super) fn open(&self, is_open: bool) {
        self.open.send_replace(is_open);
    }

    /// Sends requests while they are enabled. Dropping the future ends all clients.
    pub(super) async fn run(self: Arc<Self>) {
        let mut pace = interval(PACE);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut open = self.open.subscribe();
        let mut clients = JoinSet::new();
        for number in 1..=u64::MAX {
            // The sender belongs to this load, so it exists.
            drop(open.wait_for(|is_open| *is_open).await);
            pace.tick().await;
            while clients.try_join_next().is_some() {}
            let under_way = {
                let tally = self.tally.lock();
                tally.reading + tally.waiting.len()
            };
            if under_way >= MOST {
                continue;
            }
            let this = Arc::clone(&self);
            clients.spawn(async move {
                if number.is_multiple_of(2) {
                    this.write(number).await;
                } else {
                    this.read().await;
                }
                this.news.send_replace(());
            });
        }
    }

    /// Waits until the proxy accepts writes and sends reads to replicas. Only then can reads continue without this leader.
    pub(super) async fn is_served(&self, leader: &str) {
        let pause = || tokio::time::sleep(Duration::from_millis(100));
        while self.ask(Method::POST, "the first entry").await.is_err() {
            pause().await;
        }
        while !matches!(self.ask(Method::GET, "").await, Ok((_, by)) if by != leader) {
            pause().await;
        }
    }

    /// Waits until these writes, or all in flight, have a response, and returns how many of them succeeded.
    pub(super) async fn answered(&self, writes: &BTreeSet<u64>) -> usize {
        let mut news = self.news.subscribe();
        loop {
            {
                let tally = self.tally.lock();
                if tally.waiting.is_disjoint(writes) {
                    return writes.difference(&tally.failed).count();
                }
            }
            news.changed().await.unwrap_or(());
        }
    }

    /// Waits until no request is in flight.
    pub(super) async fn is_quiet(&self) {
        let mut news = self.news.subscribe();
        loop {
            {
                let tally = self.tally.lock();
                if tally.waiting.is_empty() && tally.reading == 0 {
                    return;
                }
            }
            news.changed().await.unwrap_or(());
        }
    }

    async fn write(&self, number: u64) {
        self.tally.lock().waiting.insert(number);
        let began = Instant::now();
        let entry = format!("entry {number}");
        let answer = self.ask(Method::POST, &entry).await;
        let now = Instant::now();
        let mut tally = self.tally.lock();
        tally.waiting.remove(&number);
        tally.writes.add(answer.is_ok(), now.duration_since(began));
        match answer {
            Ok((position, _)) => {
                tally.acknowledged.push(entry);
                tally.shown.acknowledged(position, now);
            }
            Err(said) => {
                tally.failed.insert(number);
                *tally.failures.entry(format!("write: {said}")).or_default() += 1;
            }
        }
    }

    async fn read(&self) {
        let began = Instant::now();
        let least = {
            let mut tally = self.tally.lock();
            tally.reading += 1;
            tally.shown.least(began)
        };
        let answer = self.ask(Method::GET, "").await;
        let mut tally = self.tally.lock();
        tally.reading -= 1;
        tally.reads.add(answer.is_ok(), began.elapsed());
        match answer {
            Ok((position, _)) => tally.stale += u64::from(position < least),
            Err(said) => *tally.failures.entry(format!("read: {said}")).or_default() += 1,
        }
    }

    /// Sends a request, and returns the position and the node of the response, or a message about the failure.
    async fn ask(&self, method: Method, entry: &str) -> Result<(u64, String), String> {
        let exchange = self.exchange(method, entry);
        match timeout(TIME_LIMIT, exchange).await {
            Ok(Ok(result)) => result,
            Ok(Err(error)) => Err(error.to_string()),
            Err(_elapsed) => Err("no answer".to_owned()),
        }
    }

    async fn exchange(
        &self,
        method: Method,
        entry: &str,
    ) -> Result<Result<(u64, String), String>, Box<dyn Error + Send + Sync>> {
        let io = tcp::connect(&SocketAddress::Ip(self.proxy), &ConnectOptions::default()).await?;
        let mut client = Client::new(io, &self.proxy.to_string()).await?;
        let request = match method == Method::POST {
            true => Request::post("/ledger").header("idempotency-key", entry),
            false => Request::get(REPLICA_READ),
        };
        let content = Full::new(Bytes::copy_from_slice(entry.as_bytes()));
        let answer = client.fetch(request.body(content)?, MAX_BODY).await?;
        let (head, _) = answer.into_parts();
        let field = |name: HeaderName| head.headers.get(&name).and_then(|value| value.to_str().ok());
        if !matches!(head.status, StatusCode::OK | StatusCode::CREATED) {
            let why = field(REJECTED).unwrap_or("from the ledger");
            return Ok(Err(format!("{} {why}", head.status.as_u16())));
        }
        let position = field(POSITION).and_then(|position| position.parse().ok());
        let node = field(NODE).map(str::to_owned);
        let place = position.zip(node);
        Ok(place.ok_or_else(|| "an answer from nowhere".to_owned()))
    }
}
