//! Connection of one worker to the store of its fleet.
//!
//! Questions of the same turn are written together, and answers come in the order of the questions. When an answer is late, no
//! further question is asked until a greeting that was sent after it has been answered, so a store that hangs delays only the
//! requests that were waiting already. A connection that is lost is opened again until that succeeds.
//!
//! A healthy store closes idle connections and forgets scripts. Neither is a loss: the connection is opened or the script loaded
//! again at once, and the question is repeated within its time. At worst that counts a request twice.
//!
//! A connection is used only after the script of rate limits has run over it once: this proves that the server is a primary and
//! that the user may do everything that is needed.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bellwether_core::Mode;
use bellwether_core::rate::Rate;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, Pipeline, RedisResult, Value};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::store::{FleetStore, SharedBucket, take};
use crate::PAUSE;
use crate::redis::{HUNG_UP, RedisClient, refusal, text};
use bellwether_net::Address;
use bellwether_telemetry::{
    EventDetails, EventKind, Events, FleetQuestion, FleetResult, ProcessMetrics, WorkerId,
};

/// Time for an answer.
pub(crate) const WITHIN: Duration = Duration::from_millis(20);

/// Error for a question that was not answered in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreLost;

/// Connection of a worker to the store of the current snapshot, if there is one.
#[derive(Debug)]
pub struct FleetLink {
    reporter: Rc<LinkReporter>,
    running: RefCell<Option<Rc<RunningLink>>>,
}

/// Destination of counts and events.
#[derive(Debug)]
struct LinkReporter {
    worker: WorkerId,
    metrics: Arc<ProcessMetrics>,
    events: Arc<Events>,
    /// Number of the current snapshot.
    generation: Cell<u64>,
}

/// Link to one store.
#[derive(Debug)]
struct RunningLink {
    store: Arc<FleetStore>,
    state: watch::Receiver<LinkState>,
    troubles: mpsc::Sender<LinkTrouble>,
    /// Task that keeps the connection open. Ends when this value is dropped.
    _keeper: JoinSet<()>,
}

/// State of a connection, as far as it matters to those who ask.
#[derive(Debug, Clone)]
enum LinkState {
    /// A connection is being opened to a store that has not failed: worth a wait.
    Opening,
    Open(OpenLink),
    Lost,
}

/// Open connection.
#[derive(Debug, Clone)]
pub(super) struct OpenLink {
    redis: MultiplexedConnection,
    /// Name of the script of rate limits there.
    pub(super) script: Arc<str>,
    /// Number of the connection, so that problems of an earlier one are not blamed on it.
    number: u64,
}

/// Problem with the connection of this number.
#[derive(Debug)]
enum LinkTrouble {
    Late(u64),
    Closed(u64),
    Failed(u64, String),
}

impl FleetLink {
    /// A worker without a store.
    pub fn new(worker: WorkerId, metrics: Arc<ProcessMetrics>, events: Arc<Events>) -> Self {
        Self {
            reporter: Rc::new(LinkReporter {
                worker,
                metrics,
                events,
                generation: Cell::new(0),
            }),
            running: RefCell::new(None),
        }
    }

    /// Connects to the store of the current snapshot, unless that has been done. To be called on the worker.
    pub fn follow(&self, store: Option<&Arc<FleetStore>>, generation: u64) {
        self.reporter.generation.set(generation);
        let mut running = self.running.borrow_mut();
        self.reporter.metrics.set_fleet(store.is_some());
        let is_same = match (&*running, store) {
            (Some(running), Some(store)) => Arc::ptr_eq(&running.store, store),
            (running, store) => running.is_none() && store.is_none(),
        };
        if !is_same {
            *running = store.map(|store| Rc::new(RunningLink::start(store, &self.reporter)));
        }
    }

    /// Asks the store, and counts the result.
    pub(super) async fn ask(
        &self,
        question: FleetQuestion,
        commands: impl Fn(&OpenLink) -> Pipeline,
    ) -> Result<Vec<Value>, StoreLost> {
        let running = self.running.borrow().clone();
        let asked = match running {
            Some(running) => running.ask(commands).await,
            None => Err(FleetResult::Lost),
        };
        let result = asked
            .as_ref()
            .map_or_else(|lost| *lost, |_| FleetResult::Answered);
        self.reporter
            .metrics
            .fleet_asked(self.reporter.worker, question, result);
        asked.or(Err(StoreLost))
    }
}

impl RunningLink {
    fn start(store: &Arc<FleetStore>, reporter: &Rc<LinkReporter>) -> Self {
        let (state, seen) = watch::channel(LinkState::Opening);
        let (troubles, heard) = mpsc::channel(TROUBLES);
        let keeper = LinkKeeper {
            store: Arc::clone(store),
            reporter: Rc::clone(reporter),
            state,
            troubles: heard,
            number: 0,
            standing: LinkStanding::New,
        };
        let mut task = JoinSet::new();
        task.spawn_local(keeper.run());
        Self {
            store: Arc::clone(store),
            state: seen,
            troubles,
            _keeper: task,
        }
    }

    async fn ask(&self, commands: impl Fn(&OpenLink) -> Pipeline) -> Result<Vec<Value>, FleetResult> {
        let mut asked = None;
        let answers = tokio::time::timeout(WITHIN, async {
            // A connection that has broken is followed by one more.
            for _ in 0..2 {
                let mut open = self.open(asked).await?;
                asked = Some(open.number);
                match open.ask(&commands).await {
                    Ok(answers) => return Some(answers),
                    Err(_) => self
                        .troubles
                        .try_send(LinkTrouble::Closed(open.number))
                        .unwrap_or(()),
                }
            }
            None
        });
        let answers = answers.await;
        let number = asked.unwrap_or_default();
        let (result, trouble) = match answers {
            Ok(Some(answers)) => match answers.iter().find_map(refused) {
                None => return Ok(answers),
                Some(why) => (FleetResult::Lost, LinkTrouble::Failed(number, why)),
            },
            Ok(None) => return Err(FleetResult::Lost),
            Err(_elapsed) => (FleetResult::Late, LinkTrouble::Late(number)),
        };
        // A full channel has the same news already.
        self.troubles.try_send(trouble).unwrap_or(());
        Err(result)
    }

    /// Returns a connection other than the `broken` one, after waiting for it if it is being opened.
    async fn open(&self, broken: Option<u64>) -> Option<OpenLink> {
        if let (LinkState::Open(open), None) = (&*self.state.borrow(), broken) {
            return Some(open.clone());
        }
        let mut state = self.state.clone();
        let is_settled = |state: &LinkState| match state {
            LinkState::Opening => false,
            LinkState::Open(open) => Some(open.number) != broken,
            LinkState::Lost => true,
        };
        let state = state.wait_for(is_settled).await;
        match &*state.ok()? {
            LinkState::Open(open) => Some(open.clone()),
            LinkState::Opening | LinkState::Lost => None,
        }
    }
}

impl OpenLink {
    /// Sends a question, and once more if Redis has lost the script.
    async fn ask(&mut self, commands: impl Fn(&Self) -> Pipeline) -> RedisResult<Vec<Value>> {
        let commands = commands(self);
        let answers = self
            .redis
            .send_packed_commands(&commands, 0, commands.len())
            .await?;
        if !matches!(answers.first(), Some(Value::ServerError(error)) if error.code() == "NOSCRIPT") {
            return Ok(answers);
        }
        self.redis.send_packed_command(&load_script()).await?;
        self.redis
            .send_packed_commands(&commands, 0, commands.len())
            .await
    }
}

fn load_script() -> Cmd {
    let mut load = redis::cmd("SCRIPT");
    load.arg("LOAD").arg(include_str!("take.lua"));
    load
}

/// Text of an error of Redis.
fn refused(answer: &Value) -> Option<String> {
    match answer {
        Value::ServerError(error) => Some(refusal(error.code(), error.details())),
        _ => None,
    }
}

/// Keeps the connection of a worker open.
struct LinkKeeper {
    store: Arc<FleetStore>,
    reporter: Rc<LinkReporter>,
    state: watch::Sender<LinkState>,
    troubles: mpsc::Receiver<LinkTrouble>,
    /// Number of the current connection.
    number: u64,
    standing: LinkStanding,
}

/// Connection as it is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkStanding {
    New,
    Open,
    Lost,
}

impl LinkKeeper {
    async fn run(mut self) {
        let store = Arc::clone(&self.store);
        let addresses = &store.settings.access.addresses;
        for (tried, address) in (1_usize..).zip(addresses.iter().cycle()) {
            let why = loop {
                match self.serve(&store, address).await {
                    Ok(lasted) if lasted >= SHORTEST_LIFE => self.state.send_replace(LinkState::Opening),
                    Ok(_) => break HUNG_UP.to_owned(),
                    Err(why) => break why,
                };
            };
            self.state.send_replace(LinkState::Lost);
            self.stands(LinkStanding::Lost, &format!("{address}: {why}"));
            if tried.is_multiple_of(addresses.len()) {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Opens a connection, and returns how long it has lasted when it is closed. All else is an error.
    async fn serve(&mut self, store: &FleetStore, address: &Address) -> Result<Duration, String> {
        let access = &store.settings.access;
        let client = RedisClient {
            access,
            timeout: TIME_LIMIT,
            interval: TIME_LIMIT,
            most: MOST,
        };
        let primary = match &access.sentinel {
            Some(_) => client.primary(address).await?,
            None => address.clone(),
        };
        let mut connection = client.open(&primary, &access.who()).await?;
        let script = prepare(client, &mut connection.redis, store).await?;
        self.number += 1;
        let open = LinkState::Open(OpenLink {
            redis: connection.redis.clone(),
            script,
            number: self.number,
        });
        self.stands(LinkStanding::Open, &format!("{primary} answers"));
        self.state.send_replace(open.clone());
        let mut elsewhere = pin!(client.another_primary(address, &primary));
        let opened = tokio::time::Instant::now();
        let mut greetings = tokio::time::interval_at(opened + KEEPALIVE, KEEPALIVE);
        greetings.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let greeting = redis::cmd("PING");
        loop {
            let trouble = tokio::select! {
                trouble = self.troubles.recv() => trouble,
                () = connection.ended() => return Ok(opened.elapsed()),
                _ = greetings.tick() => None,
                other = &mut elsewhere => return Err(format!("{other} is the primary now")),
            };
            match trouble {
                Some(LinkTrouble::Failed(number, why)) if number == self.number => return Err(why),
                Some(LinkTrouble::Late(number)) if number == self.number => {
                    self.state.send_replace(LinkState::Lost);
                    client
                        .answer(connection.redis.send_packed_command(&greeting))
                        .await?;
                    while self.troubles.try_recv().is_ok() {}
                    self.state.send_replace(open.clone());
                }
                Some(LinkTrouble::Closed(number)) if number == self.number => return Ok(opened.elapsed()),
                Some(_) => {}
                None => {
                    if client
                        .answer(connection.redis.send_packed_command(&greeting))
                        .await
                        .is_err()
                    {
                        return Ok(opened.elapsed());
                    }
                }
            }
        }
    }

    /// Reports a change: for each worker in the metrics, and an event when the first one loses the store or the last one has it
    /// back.
    fn stands(&mut self, now: LinkStanding, evidence: &str) {
        let before = std::mem::replace(&mut self.standing, now);
        let LinkReporter { worker, metrics, .. } = &*self.reporter;
        let is_open = |standing| standing == LinkStanding::Open;
        if is_open(before) != is_open(now) {
            metrics.fleet_connected(*worker, is_open(now));
        }
        // Ordering: Relaxed; a lone count.
        let changes = match (before == LinkStanding::Lost, now == LinkStanding::Lost) {
            (false, true) => self.store.lost.fetch_add(1, Ordering::Relaxed) == 0,
            (true, false) => self.store.lost.fetch_sub(1, Ordering::Relaxed) == 1,
            _ => false,
        };
        if !changes || now == LinkStanding::New {
            return;
        }
        let (from, to) = match now {
            LinkStanding::Lost => ("connected", "lost"),
            LinkStanding::New | LinkStanding::Open => ("lost", "connected"),
        };
        match now {
            LinkStanding::Lost => tracing::warn!(evidence, "the store of the fleet is out of reach"),
            LinkStanding::New | LinkStanding::Open => {
                tracing::info!(evidence, "the store of the fleet is back");
            }
        }
        self.reporter.events.push(EventDetails {
            kind: EventKind::Fleet,
            subject: self.store.settings.name.to_string(),
            from: from.to_owned(),
            to: to.to_owned(),
            reason: to.to_owned(),
            evidence: evidence.to_owned(),
            generation: self.reporter.generation.get(),
        });
    }
}

impl Drop for LinkKeeper {
    fn drop(&mut self) {
        self.stands(LinkStanding::New, "");
    }
}

/// Loads the script of rate limits and runs it once. Returns its name.
async fn prepare(
    client: RedisClient<'_>,
    redis: &mut MultiplexedConnection,
    store: &FleetStore,
) -> Result<Arc<str>, String> {
    let loaded = client.answer(redis.send_packed_command(&load_script())).await?;
    let script: Arc<str> = match (refused(&loaded), text(&loaded)) {
        (None, Some(script)) => script.into(),
        (why, _) => return Err(why.unwrap_or_else(|| "it knows no scripts".to_owned())),
    };
    let key = store.keys("check", &[]);
    let rehearsal = take(
        &script,
        &[SharedBucket {
            key: &key,
            rate: &Rate::new(
                std::num::NonZeroU32::MIN,
                Duration::from_millis(1),
                std::num::NonZeroU32::MIN,
            ),
            mode: Mode::Observe,
        }],
    );
    let answers = client
        .answer(redis.send_packed_commands(&rehearsal, 0, rehearsal.len()))
        .await?;
    match answers.iter().find_map(refused) {
        Some(why) => Err(why),
        None => Ok(script),
    }
}

/// Time for everything that no request waits for.
const TIME_LIMIT: Duration = Duration::from_secs(1);
/// Interval of greetings, which keep Redis and firewalls from dropping an idle connection.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// A store that closes connections sooner than this is not healthy, and is left alone for a moment.
const SHORTEST_LIFE: Duration = Duration::from_millis(100);
/// Greatest number of bytes that are read after a question: answers to all questions of a busy worker.
const MOST: usize = 16 << 20;
/// Number of problems that are remembered.
const TROUBLES: usize = 4;
