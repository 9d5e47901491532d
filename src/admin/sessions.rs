//! Orders for the sessions of PostgreSQL in this process, and in the one that it has replaced, which keeps its own for a while.
//!
//! The two exchange lines of JSON over the socket of the handover. Versions without this close that socket.

use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::cache::Purge;
use super::content::{LimitedContent, read};
use super::context::AdminContext;
use super::leaders::hear_all;
use super::problem::{self, Problem};
use bellwether_cluster::Cluster;
use bellwether_cluster::group::Group;
use bellwether_cluster::postgres::{Census, SessionView, foreign_cancels};

/// Time limit for sessions to settle. One that has not is listed with its bond.
const SETTLING: Duration = Duration::from_secs(10);
/// Time after which the previous process counts as gone.
const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Order {
    /// Pause all writes, for at most this time.
    HoldAll(Duration),
    /// Let only `BEGIN` wait.
    HoldTransactions,
    Release,
    Count,
    /// Have the primary asked for what each session has.
    PrepareToMove,
    /// Find the present primary, and let sessions listen there.
    PrepareToResume,
    List,
    /// End those of this role.
    End(String),
    /// Cancel the statement of the one with this key.
    Cancel(Vec<u8>),
    /// Remove these responses from the cache.
    Purge(Purge),
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Reply {
    pub(super) census: Census,
    pub(super) sessions: Vec<SessionView>,
    has_cancelled: bool,
    pub(super) purged: u64,
}

/// The connection to the previous process, while that runs.
#[derive(Clone, Debug, Default)]
pub(super) struct Predecessor(Arc<tokio::sync::Mutex<Option<BufReader<UnixStream>>>>);

impl Predecessor {
    /// True until the previous process has exited. Any question will do, because only a running process answers.
    pub(super) async fn is_running(&self) -> bool {
        self.ask(None, &Order::Count).await.is_some()
    }

    /// The exchange is a task of its own, because a request that is dropped would leave its reply to the next.
    async fn ask(&self, cluster: Option<&str>, order: &Order) -> Option<Reply> {
        let mut link = Arc::clone(&self.0).lock_owned().await;
        let mut socket = link.take()?;
        let question = json!([cluster, order]).to_string() + "\n";
        let exchange = tokio::spawn(async move {
            let mut line = String::new();
            socket.write_all(question.as_bytes()).await.ok()?;
            timeout(PATIENCE, socket.read_line(&mut line)).await.ok()?.ok()?;
            let reply = serde_json::from_str(&line).ok()?;
            *link = Some(socket);
            Some(reply)
        });
        exchange.await.ok()?
    }
}

fn opened(socket: StdUnixStream) -> std::io::Result<BufReader<UnixStream>> {
    socket.set_nonblocking(true)?;
    UnixStream::from_std(socket).map(BufReader::new)
}

/// Passes pauses and cancels on to the process that this one has replaced, and lists its sessions too.
pub fn follow_predecessor(context: &AdminContext, socket: StdUnixStream) {
    if let Ok(mut link) = context.kept.predecessor.0.try_lock() {
        *link = opened(socket).ok();
    }
    let (predecessor, mut cancels) = (context.kept.predecessor.clone(), foreign_cancels());
    tokio::spawn(async move {
        while let Some((key, found)) = cancels.recv().await
            && let Some(reply) = predecessor.ask(None, &Order::Cancel(key)).await
        {
            _ = found.send(reply.has_cancelled);
        }
    });
}

/// Serves the other end of [`follow_predecessor`], until that is closed.
///
/// # Errors
/// The socket has failed.
pub async fn obey_successor(context: Arc<AdminContext>, socket: StdUnixStream) -> std::io::Result<()> {
    let (mut socket, mut line) = (opened(socket)?, String::new());
    while socket.read_line(&mut line).await? > 0 {
        let reply = match serde_json::from_str::<(Option<String>, Order)>(&std::mem::take(&mut line)) {
            Ok((cluster, order)) => give(&context, cluster.as_deref(), order).await,
            Err(_of_a_later_version) => Reply::default(),
        };
        socket
            .write_all((json!(reply).to_string() + "\n").as_bytes())
            .await?;
    }
    Ok(())
}

/// Executes an order for one cluster, or for all.
pub(super) async fn give(context: &AdminContext, name: Option<&str>, order: Order) -> Reply {
    let here = async {
        let (snapshot, mut reply) = (context.cell.load(), Reply::default());
        if let Order::Purge(purge) = &order {
            reply.purged = purge.execute(&snapshot);
        }
        for cluster in snapshot
            .clusters
            .iter()
            .filter(|cluster| name.is_none_or(|name| *cluster.name == *name))
        {
            execute(context, cluster, &order, &mut reply).await;
        }
        reply
    };
    let (mut reply, there) = tokio::join!(here, context.kept.predecessor.ask(name, &order));
    if let Some(there) = there {
        reply.census += there.census;
        reply.has_cancelled |= there.has_cancelled;
        reply.purged += there.purged;
        reply.sessions.extend(there.sessions);
    }
    reply
}

async fn execute(context: &AdminContext, cluster: &Cluster, order: &Order, reply: &mut Reply) {
    let now = context.clock.now();
    match (order, &cluster.leadership) {
        (Order::List, _) => reply.sessions.extend(cluster.session_views()),
        (Order::Count, _) => reply.census += cluster.census(),
        (Order::End(role), _) => reply.sessions.extend(cluster.end_sessions(role).await),
        (Order::Cancel(key), _) => {
            reply.has_cancelled |= timeout(SETTLING, cluster.cancel_session(key))
                .await
                .unwrap_or(true);
        }
        (_, None) | (Order::Purge(_), _) => {}
        (Order::HoldAll(most), Some(leadership)) => {
            (leadership.hold.iter()).for_each(|limits| leadership.group.queue.pause(limits, *most, now));
            cluster.hold_transactions(false);
        }
        (Order::HoldTransactions | Order::Release, Some(leadership)) => {
            cluster.hold_transactions(matches!(order, Order::HoldTransactions));
            leadership.group.queue.resume();
            leadership.update_queue(now);
        }
        (Order::PrepareToMove, Some(leadership)) => {
            _ = timeout(leadership.sources.timeout, cluster.check_login_keys(now)).await;
            _ = timeout(SETTLING, cluster.settle_sessions(false)).await;
            // By this position the sessions will know that the next primary has their commits.
            _ = timeout(
                leadership.sources.timeout,
                hear_all(&leadership.group, context.clock.now()),
            )
            .await;
            cluster.note_position();
        }
        (Order::PrepareToResume, Some(leadership)) => {
            // The leader may have moved a moment ago, and the former one still run. A member that is down does not answer.
            if leadership.sources.question.is_some() {
                _ = timeout(leadership.sources.timeout, hear_all(&leadership.group, now)).await;
            }
            let listening = async {
                // Released without a primary, they would end. No write could go on meanwhile.
                if cluster.session_views().iter().any(|session| session.listens) {
                    find_leader(context, &leadership.group).await;
                }
                cluster.settle_sessions(true).await;
            };
            _ = timeout(SETTLING, listening).await;
        }
    }
}

/// Waits until a member leads, or the pause has ended by itself.
async fn find_leader(context: &AdminContext, group: &Group) {
    let mut news = group.subscribe();
    let is_awaited = |now| group.queue.is_paused(now) && group.snapshot().view.leader_at(now).is_none();
    while is_awaited(context.clock.now()) && news.changed().await.is_ok() {}
}

pub(super) async fn list(State(context): State<Arc<AdminContext>>) -> Response {
    let mut sessions = give(&context, None, Order::List).await.sessions;
    sessions.sort_by(|one, other| {
        (&one.cluster, &one.role, &one.client).cmp(&(&other.cluster, &other.role, &other.client))
    });
    problem::ok(&json!({ "sessions": sessions }))
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Ending {
    role: String,
    cluster: Option<String>,
}

pub(super) async fn end(
    State(context): State<Arc<AdminContext>>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let Ending { role, cluster } = read(&body)?;
    if role.is_empty() {
        return Err(Problem::new(400, "name the `role` whose sessions are to end"));
    }
    if let Some(name) = cluster
        .as_ref()
        .filter(|name| context.cell.load().cluster_named(name).is_none())
    {
        return Err(Problem::new(
            404,
            format!("there is no cluster `{}`", name.escape_default()),
        ));
    }
    let sessions = give(&context, cluster.as_deref(), Order::End(role.clone()))
        .await
        .sessions;
    tracing::info!(
        role,
        sessions = sessions.len(),
        "an operator has ended sessions of PostgreSQL"
    );
    Ok(problem::ok(&json!({ "sessions": sessions })))
}
