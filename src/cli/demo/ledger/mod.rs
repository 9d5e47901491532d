//! The ledger: three nodes that share a list by [`consensus`], each with its own HTTP address, all in this process.
//!
//! The nodes communicate only through [`Ledger::post`], so a node can be cut off from the others while clients still
//! reach it. A killed node loses its address, its connections and its volatile state. A frozen node acts like a stopped
//! process: the system still accepts connections, but there are no responses.
//!
//! A write is confirmed when a majority has it. Followers read the log with a small delay, like real replicas.

mod book;
mod consensus;

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::{Moment, Prng};
use http::{HeaderName, HeaderValue, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde_json::json;
use tokio::net::TcpSocket;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use self::book::{Book, LedgerCommand};
use self::consensus::{Fate, Id, RaftLetter};
use super::web::{self, WebResponse};
use bellwether_net::clock::Clock;

/// Number of nodes.
pub(super) const NODES: usize = 3;
/// Header with the position in the log to which a response belongs.
pub(super) const POSITION: HeaderName = HeaderName::from_static("x-position");
/// Header with the name of the node that responded.
pub(super) const NODE: HeaderName = HeaderName::from_static("x-node");
/// Headers with the key of a write: the key from the client, otherwise the request ID of the proxy, which is the same for
/// all attempts.
const KEYS: [&str; 2] = ["idempotency-key", "x-request-id"];
/// Maximum size of an entry, in bytes.
const MAX_ENTRY: usize = 1024;
/// Number of latest entries in the response to a read.
const SHOWN: usize = 5;
/// Delay after which a follower reads committed entries: a fixed part, and the maximum of a random part.
const LAG: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(150));
/// Maximum number of messages that wait for a node; more are lost.
const INBOX: usize = 1024;

/// Condition of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeCondition {
    Well,
    /// Killed: the address refuses connections.
    Dead,
    /// Frozen: connections are accepted, but there are no responses.
    Frozen,
    /// Reachable for clients, but not for other nodes.
    CutOff,
}

/// Leader of the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LedgerLeader {
    pub(super) node: Id,
    pub(super) epoch: u64,
}

#[derive(Debug)]
pub(super) struct Ledger {
    nodes: Vec<LedgerNode>,
    clock: Clock,
    /// Changes with every action of a node.
    news: watch::Sender<()>,
}

#[derive(Debug)]
struct LedgerNode {
    address: SocketAddr,
    condition: watch::Sender<NodeCondition>,
    state: Mutex<LedgerState>,
    /// Socket that is bound but does not listen, to keep the address of a killed node.
    socket: Mutex<Option<TcpSocket>>,
    inbox: Mutex<mpsc::Sender<RaftLetter>>,
    life: Mutex<Option<AbortOnDropHandle<()>>>,
}

#[derive(Debug)]
struct LedgerState {
    consensus: consensus::RaftNode,
    book: Book,
    /// Time at which each committed position will be read.
    late: VecDeque<(Moment, u64)>,
    rng: Prng,
}

impl Ledger {
    /// Creates nodes with addresses, but does not start them.
    pub(super) fn bind(rng: &mut Prng) -> io::Result<Self> {
        let clock = Clock::start();
        let node = |id| {
            let socket = reserve(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
            let state = LedgerState {
                consensus: consensus::RaftNode::new(id, NODES, rng.split(), clock.now()),
                book: Book::default(),
                late: VecDeque::new(),
                rng: rng.split(),
            };
            Ok(LedgerNode {
                address: socket.local_addr()?,
                condition: watch::Sender::new(NodeCondition::Dead),
                state: Mutex::new(state),
                socket: Mutex::new(Some(socket)),
                inbox: Mutex::new(mpsc::channel(1).0),
                life: Mutex::new(None),
            })
        };
        Ok(Self {
            nodes: (0..NODES).map(node).collect::<io::Result<_>>()?,
            clock,
            news: watch::Sender::new(()),
        })
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address).collect()
    }

    /// Lets the first node stand for election at once. Call it before the tasks of the nodes first run.
    pub(super) fn call_first_election(&self) {
        self.nodes[0]
            .state
            .lock()
            .consensus
            .skip_timeout(self.clock.now());
    }

    /// Current leader that clients can reach; none during an election.
    pub(super) fn leader(&self) -> Option<LedgerLeader> {
        let nodes = self.nodes.iter().enumerate();
        let leaders = nodes.filter_map(|(id, node)| {
            let state = node.state.lock();
            let leads = *node.condition.borrow() == NodeCondition::Well && state.consensus.leads();
            leads.then(|| LedgerLeader {
                node: id,
                epoch: state.consensus.term(),
            })
        });
        leaders.max_by_key(|leader| leader.epoch)
    }

    /// Waits for a leader with an epoch above this one.
    pub(super) async fn elected(&self, above: u64) -> LedgerLeader {
        let mut news = self.news.subscribe();
        loop {
            if let Some(leader) = self.leader().filter(|leader| leader.epoch > above) {
                return leader;
            }
            // The sender belongs to this ledger, so it exists.
            news.changed().await.unwrap_or(());
        }
    }

    /// Waits until all nodes have read the whole log.
    pub(super) async fn agreed(&self) {
        let mut news = self.news.subscribe();
        loop {
            let leader = self.leader().map(|leader| leader.node);
            let position = |node: &LedgerNode| node.state.lock().book.position();
            let committed = leader.map(|id| self.nodes[id].state.lock().consensus.committed());
            if committed.is_some_and(|committed| self.nodes.iter().all(|node| position(node) == committed)) {
                return;
            }
            news.changed().await.unwrap_or(());
        }
    }

    /// Entries in the book of each node.
    pub(super) fn books(&self) -> Vec<Vec<String>> {
        let nodes = self.nodes.iter();
        nodes
            .map(|node| node.state.lock().book.entries().to_vec())
            .collect()
    }

    /// Nodes that are not in the condition `Well`.
    pub(super) fn unwell(&self) -> Vec<(Id, NodeCondition)> {
        let nodes = self.nodes.iter().enumerate();
        nodes
            .map(|(id, node)| (id, *node.condition.borrow()))
            .filter(|(_, condition)| *condition != NodeCondition::Well)
            .collect()
    }

    /// Changes the condition of a node.
    pub(super) async fn make(self: &Arc<Self>, id: Id, condition: NodeCondition) -> io::Result<()> {
        let node = &self.nodes[id];
        let before = node.condition.send_replace(condition);
        if before == NodeCondition::Dead && condition != NodeCondition::Dead {
            self.begin(id)?;
        }
        if condition == NodeCondition::Dead {
            let life = node.life.lock().take();
            node.end(life).await?;
        }
        self.news.send_replace(());
        Ok(())
    }

    fn begin(self: &Arc<Self>, id: Id) -> io::Result<()> {
        let node = &self.nodes[id];
        let socket = node.socket.lock().take();
        let listener = socket.map_or_else(|| reserve(node.address), Ok)?.listen(1024)?;
        let (inbox, letters) = mpsc::channel(INBOX);
        *node.inbox.lock() = inbox;
        node.state.lock().consensus.restart(self.clock.now());
        let (serving, thinking) = (Arc::clone(self), Arc::clone(self));
        let life = tokio::spawn(async move {
            let answer = move |request| Arc::clone(&serving).answer(id, request);
            tokio::join!(web::serve(listener, answer), thinking.think(id, letters));
        });
        *node.life.lock() = Some(AbortOnDropHandle::new(life));
        Ok(())
    }

    /// Main loop of a node: receives messages, waits for timers, and sends the answers.
    async fn think(self: Arc<Self>, id: Id, mut letters: mpsc::Receiver<RaftLetter>) {
        let node = &self.nodes[id];
        loop {
            let due = self.clock.instant(node.state.lock().due());
            let letter = tokio::select! {
                // Messages that arrived while the node was frozen come before its own timer.
                biased;
                letter = letters.recv() => letter,
                () = tokio::time::sleep_until(due) => None,
            };
            node.thawed().await;
            let now = self.clock.now();
            let answers = node.state.lock().step(letter, now);
            self.post(answers);
            self.news.send_replace(());
        }
    }

    /// Delivers messages between nodes that can reach each other.
    fn post(&self, letters: Vec<RaftLetter>) {
        let is_cut = |id: Id| *self.nodes[id].condition.borrow() == NodeCondition::CutOff;
        for letter in letters {
            if !is_cut(letter.from) && !is_cut(letter.to) {
                // Lost messages are sent again, like all messages of this protocol.
                drop(self.nodes[letter.to].inbox.lock().try_send(letter));
            }
        }
    }

    async fn answer(self: Arc<Self>, id: Id, request: Request<Incoming>) -> WebResponse {
        let node = &self.nodes[id];
        node.thawed().await;
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let answer = match request.uri().path() {
            "/replication" if is_read => {
                let state = node.state.lock();
                let role = if state.consensus.leads() {
                    "leader"
                } else {
                    "replica"
                };
                web::json(&json!({
                    "role": role,
                    "epoch": state.consensus.term(),
                    "position": state.book.position(),
                }))
            }
            "/ledger" if is_read => {
                let state = node.state.lock();
                let (position, entries) = (state.book.position(), state.book.entries());
                let latest = &entries[entries.len().saturating_sub(SHOWN)..];
                let content = json!({
                    "node": name(id),
                    "position": position,
                    "entries": entries.len(),
                    "latest": latest,
                });
                from(id, position, web::json(&content))
            }
            "/ledger" if *request.method() == Method::POST => self.write(id, request).await,
            "/ledger" | "/replication" => web::text(StatusCode::METHOD_NOT_ALLOWED, "not that way\n"),
            _ => web::text(StatusCode::NOT_FOUND, "there is /ledger and /replication\n"),
        };
        // A frozen node sends its response when it is resumed.
        node.thawed().await;
        answer
    }

    /// Writes an entry, and responds when a majority has it.
    async fn write(&self, id: Id, request: Request<Incoming>) -> WebResponse {
        let key = KEYS.iter().find_map(|name| request.headers().get(*name));
        let key = key.and_then(|key| key.to_str().ok()).map(str::to_owned);
        let Ok(content) = Limited::new(request.into_body(), MAX_ENTRY).collect().await else {
            return web::text(StatusCode::PAYLOAD_TOO_LARGE, "an entry has at most 1 KiB\n");
        };
        let text = String::from_utf8_lossy(&content.to_bytes()).trim().to_owned();
        let command = LedgerCommand {
            key: key.clone(),
            text,
        };
        let node = &self.nodes[id];
        let mut news = self.news.subscribe();
        let proposed = node.state.lock().consensus.propose(command, self.clock.now());
        let Some((place, letters)) = proposed else {
            let said = format!("{} does not lead\n", name(id));
            return web::text(StatusCode::MISDIRECTED_REQUEST, said);
        };
        self.post(letters);
        loop {
            {
                let state = node.state.lock();
                match state.consensus.fate(place) {
                    Fate::Committed if state.book.position() >= place.index => {
                        let position = state.book.place(key.as_deref(), place.index);
                        let said = format!("written at position {position}\n");
                        return from(id, position, web::text(StatusCode::CREATED, said));
                    }
                    Fate::Open | Fate::Committed => {}
                    // Not 421, because the entry can still be committed if a node that has it leads again.
                    Fate::Replaced => {
                        let said = format!("{} leads no more; it may be written or not\n", name(id));
                        return web::text(StatusCode::SERVICE_UNAVAILABLE, said);
                    }
                }
            }
            news.changed().await.unwrap_or(());
        }
    }
}

impl LedgerNode {
    /// Waits while the node is frozen.
    async fn thawed(&self) {
        let mut condition = self.condition.subscribe();
        let is_awake = condition.wait_for(|condition| *condition != NodeCondition::Frozen);
        // The sender belongs to this node, so it exists.
        drop(is_awake.await);
    }

    /// Stops a node, and reserves its address.
    async fn end(&self, life: Option<AbortOnDropHandle<()>>) -> io::Result<()> {
        let Some(life) = life else { return Ok(()) };
        life.abort();
        // The task was cancelled, so its result does not matter.
        drop(life.await);
        *self.socket.lock() = Some(reserve(self.address)?);
        Ok(())
    }
}

impl LedgerState {
    fn due(&self) -> Moment {
        let read = self.late.front().map_or(Moment::FAR_FUTURE, |(due, _)| *due);
        self.consensus.due().min(read)
    }

    fn step(&mut self, letter: Option<RaftLetter>, now: Moment) -> Vec<RaftLetter> {
        let before = self.consensus.committed();
        let mut answers = letter.map_or_else(Vec::new, |letter| self.consensus.hear(letter, now));
        answers.extend(self.consensus.tick(now));
        let committed = self.consensus.committed();
        if committed > before {
            let lag = LAG.0 + LAG.1.mul_f64(self.rng.unit());
            self.late.push_back((now.plus(lag), committed));
        }
        if self.consensus.leads() {
            self.late.clear();
            self.read(committed);
        }
        while let Some((_, to)) = self.late.pop_front_if(|(due, _)| *due <= now) {
            self.read(to);
        }
        answers
    }

    fn read(&mut self, to: u64) {
        while self.book.position() < to {
            let next = self.consensus.command(self.book.position() + 1);
            self.book.read(next);
        }
    }
}

/// Name of a node in messages.
pub(super) fn name(id: Id) -> String {
    format!("node-{}", id + 1)
}

fn from(id: Id, position: u64, mut answer: WebResponse) -> WebResponse {
    let fields = answer.headers_mut();
    fields.insert(POSITION, HeaderValue::from(position));
    if let Ok(name) = HeaderValue::try_from(name(id)) {
        fields.insert(NODE, name);
    }
    answer
}

/// Binds an address without listening, so that connections are refused and no other process gets the address.
fn reserve(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    // The system may still have connections of the stopped node.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}
