//! The task that delivers the writes of one cluster. [`CopyLog`] decides; this file sends, stores and reports.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bellwether_consistency::copies::{CopyChange, CopyLog, CopyVerdict, DeliveryResult};
use bellwether_core::Reason;
use bytes::Bytes;
use http::Response;
use tokio::sync::mpsc::Receiver;
use tokio::task::{AbortHandle, JoinSet, spawn_blocking};
use tokio::time::{Instant, MissedTickBehavior, sleep};

use super::attempt::{EndedCopy, send};
use super::member::MemberSender;
use super::prepared::PreparedRequest;
use super::storage::CopyStorage;
use crate::forward::connecting::RunningSince;
use crate::worker::Worker;
use bellwether_snapshot::replication::{
    CopyOrder, CopyQueue, MAX_WAITING, ReplicationMode, WaitingWriter, respellings,
};
use bellwether_store::keys::wall_millis;
use bellwether_store::late_writes::{LateWrites, NewWrite};
use bellwether_telemetry::CopyMetrics;

/// Resolution of pauses and time limits.
const TICK: Duration = Duration::from_millis(50);
/// Time for which copies without a client delay the end of a turn. The next process sends them again.
const GRACE: Duration = Duration::from_secs(2);
/// Duration after which a try is stored as one that could outlive this process.
const STALL: Duration = Duration::from_millis(500);
/// Minimum time between two log lines about the failures of one member.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Runs until the queue is closed or its cluster has left the configuration.
pub(crate) async fn deliver(
    worker: Rc<Worker>,
    queue: Arc<CopyQueue>,
    file: Option<Arc<LateWrites>>,
    mut inbox: Receiver<CopyOrder>,
) {
    let Some(mut sender) = sender_of(&worker, &queue) else {
        return;
    };
    let mut has_reported = false;
    loop {
        sender = sender_of(&worker, &queue).unwrap_or(sender);
        if queue.is_closing.load(Ordering::Relaxed) && inbox.is_empty() {
            break;
        }
        let log = match &file {
            None => Some(CopyLog::default()),
            Some(file) if file.take_turn(!inbox.is_empty() || !has_reported) => load(file).await,
            Some(_) => None,
        };
        if let Some(log) = log {
            CopyDelivery::new(sender.clone(), &queue, file.clone(), log)
                .run(&mut inbox)
                .await;
            has_reported = true;
        }
        file.iter().for_each(|file| file.end_turn());
        sleep(TICK / 5).await;
    }
    let cluster = &*sender.cluster.name;
    for (endpoint, status) in &queue.report.borrow().members {
        match (status.late_writes, &file) {
            (0, _) => {}
            (writes, Some(file)) => {
                tracing::info!(cluster, %endpoint, writes, file = %file.path.display(), "late writes stay in their file");
            }
            (writes, None) => {
                tracing::error!(cluster, %endpoint, writes, "late writes are lost; `replicate: {{ late: FOLDER }}` would keep them");
            }
        }
    }
}

/// Sender with the current snapshot. Closes a queue that is not in it.
fn sender_of(worker: &Rc<Worker>, queue: &Arc<CopyQueue>) -> Option<MemberSender> {
    let snapshot = worker.reader.current();
    let Some((cluster, _)) = snapshot
        .copy_queues()
        .find(|(_, known)| Arc::ptr_eq(known, queue))
    else {
        // Ordering: Relaxed, here and where it is read; a lone flag.
        queue.is_closing.store(true, Ordering::Relaxed);
        return None;
    };
    Some(MemberSender {
        worker: Rc::clone(worker),
        cluster: Arc::clone(cluster),
        snapshot: Arc::clone(&snapshot),
    })
}

async fn load(file: &Arc<LateWrites>) -> Option<CopyLog> {
    let shared = Arc::clone(file);
    let loaded = spawn_blocking(move || shared.load()).await.ok()?;
    if let Err(error) = &loaded {
        tracing::error!(file = %file.path.display(), %error, "late writes cannot be read; requests to the cluster fail");
        sleep(GRACE).await;
    }
    loaded.ok()
}

/// State of the task during one turn at the file.
struct CopyDelivery<'a> {
    sender: MemberSender,
    queue: &'a Arc<CopyQueue>,
    log: CopyLog,
    storage: CopyStorage,
    /// Requests in memory. With a file, only those whose clients wait.
    requests: BTreeMap<u64, Bytes>,
    clients: BTreeMap<u64, CopyClient>,
    /// Tries, each with the number of renamings before it.
    sending: JoinSet<(usize, EndedCopy)>,
    renamings: Vec<(Arc<str>, Arc<str>)>,
    /// Start of the turn, also by the wall clock. Ages count from it, so that a step of that clock drops no write.
    began: (Instant, u64),
    /// Ends the request of a copy that is dropped, so that a hanging member does not collect them.
    cancels: BTreeMap<(Arc<str>, u64), (AbortHandle, RunningSince)>,
    logged: BTreeMap<Arc<str>, Instant>,
    has_complete: bool,
}

struct CopyClient {
    writer: WaitingWriter,
    /// Best response so far, and its rank.
    response: Result<Response<Bytes>, Reason>,
    rank: u8,
    /// Start of the write, if an added endpoint gets it only after the others.
    began: Option<Instant>,
}

impl<'a> CopyDelivery<'a> {
    fn new(
        sender: MemberSender,
        queue: &'a Arc<CopyQueue>,
        file: Option<Arc<LateWrites>>,
        log: CopyLog,
    ) -> Self {
        Self {
            sender,
            queue,
            log,
            storage: CopyStorage::new(file),
            requests: BTreeMap::new(),
            clients: BTreeMap::new(),
            sending: JoinSet::new(),
            renamings: Vec::new(),
            began: (Instant::now(), wall_millis()),
            cancels: BTreeMap::new(),
            logged: BTreeMap::new(),
            has_complete: true,
        }
    }

    async fn run(mut self, inbox: &mut Receiver<CopyOrder>) {
        let mut ticks = tokio::time::interval_at(Instant::now() + TICK, TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (has_file, mut ending): (_, Option<Instant>) = (self.storage.file.is_some(), None);
        self.begin().await;
        loop {
            if ending.is_some() {
                self.note_stalls();
            }
            self.publish();
            self.storage.start();
            let is_handing_over = has_file && ending.is_some() && self.clients.is_empty();
            if !is_handing_over {
                self.send_due();
            }
            let is_sent =
                self.sending.is_empty() || (has_file && ending.is_some_and(|since| since.elapsed() > GRACE));
            if ending.is_some() && is_sent && self.clients.is_empty() && self.storage.is_idle() {
                return;
            }
            tokio::select! {
                Some(order) = inbox.recv(), if !has_file || ending.is_none() => self.obey(order).await,
                Some(ended) = self.sending.join_next() => ended.map_or((), |(renamings, ended)| self.ended(renamings, ended)),
                Some(stored) = self.storage.committed() => self.append(stored),
                _ = ticks.tick() => {
                    self.reconfigure().await;
                    self.note_stalls();
                    for write in self.clients.keys().copied().collect::<Vec<_>>() {
                        self.settle(write);
                    }
                    let is_wanted = self.storage.file.as_ref().is_some_and(|file| file.is_turn_wanted());
                    if is_wanted || self.queue.is_closing.load(Ordering::Relaxed) {
                        ending.get_or_insert_with(Instant::now);
                    }
                }
            }
        }
    }

    /// Tells a new log which members have the earlier writes.
    async fn begin(&mut self) {
        let (cluster, began_ms) = (&self.sender.cluster, self.began.1);
        self.log.resume(began_ms);
        self.log
            .inherit(std::mem::take(&mut *self.queue.inherited.lock()));
        if let ReplicationMode::Copies { founders, .. } = cluster.mode {
            let members = cluster.members.iter().enumerate();
            let founders = members.filter(|(place, _)| founders >> place & 1 == 1);
            self.log
                .inherit(founders.map(|(_, member)| (Arc::clone(member), None)).collect());
        }
        self.queue
            .report
            .send_modify(|report| report.first_mark = began_ms);
        self.set_endpoints().await;
    }

    async fn reconfigure(&mut self) {
        if let Some(sender) = sender_of(&self.sender.worker, self.queue) {
            let has_changed = sender.cluster.members != self.sender.cluster.members;
            self.sender = sender;
            if has_changed {
                self.set_endpoints().await;
            }
        }
    }

    /// Gives the log the configured members. One whose address is only spelt differently keeps its state.
    async fn set_endpoints(&mut self) {
        let cluster = Arc::clone(&self.sender.cluster);
        let known: Vec<_> = self
            .log
            .statuses()
            .into_iter()
            .map(|(member, _)| member)
            .collect();
        let pairs = match known.iter().all(|member| cluster.members.contains(member)) {
            true => Ok(Vec::new()),
            false => spawn_blocking(move || respellings(&known, &cluster.members)).await,
        };
        for (old, new) in pairs.unwrap_or_default() {
            self.log.rename(&old, &new);
            let tries: Vec<_> = self
                .cancels
                .extract_if(.., |(member, _), _| *member == old)
                .collect();
            let renamed = tries
                .into_iter()
                .map(|((_, write), cancel)| ((Arc::clone(&new), write), cancel));
            self.cancels.extend(renamed);
            self.renamings.push((old, new));
        }
        self.log.set_endpoints(&self.sender.cluster.members);
    }

    fn note_stalls(&mut self) {
        let is_slow = |since: &RunningSince| since.get().is_some_and(|since| since.elapsed() >= STALL);
        let slow = self.cancels.iter().filter(|(_, (_, since))| is_slow(since));
        self.log
            .note_stalls(&slow.map(|((member, _), _)| member).collect::<Vec<_>>());
    }

    fn now_ms(&self) -> u64 {
        let (began, began_ms) = self.began;
        began_ms.saturating_add(began.elapsed().as_millis().try_into().unwrap_or(u64::MAX))
    }

    async fn obey(&mut self, order: CopyOrder) {
        self.reconfigure().await;
        let (has_changed, reply) = match order {
            CopyOrder::Write(request, writer) => return self.admit(request, writer),
            CopyOrder::Accept(member, mark, reply) => {
                self.publish();
                let is_latest = mark.is_none() || mark == self.queue.report.borrow().mark_of(&member);
                (is_latest && !reply.is_closed() && self.log.accept(&member), reply)
            }
            CopyOrder::Skip(member, reply) => (!reply.is_closed() && self.log.skip(&member), reply),
        };
        self.publish();
        reply.send(has_changed).unwrap_or(());
    }

    fn admit(&mut self, request: Bytes, writer: WaitingWriter) {
        let arrived_ms = self.now_ms();
        let batch = &mut self.storage.next;
        let refusal = if writer.until <= Instant::now() {
            Reason::QueueTimeout
        } else if self.clients.len() + batch.writers.len() >= MAX_WAITING {
            Reason::Overflow
        } else {
            batch.writes.push(NewWrite {
                id: self.log.number(),
                arrived_ms,
                request,
            });
            return batch.writers.push(writer);
        };
        drop(writer.result.send((CopyVerdict::Withdrawn, Err(refusal))));
    }

    fn append(&mut self, stored: Vec<(NewWrite<Bytes>, WaitingWriter)>) {
        for (write, writer) in stored {
            self.log
                .append(write.id, write.request.len() as u64, write.arrived_ms);
            self.requests.insert(write.id, write.request);
            self.clients.insert(
                write.id,
                CopyClient {
                    writer,
                    response: Err(Reason::NoEndpoint),
                    rank: 0,
                    began: self.log.has_added().then(Instant::now),
                },
            );
        }
    }

    fn send_due(&mut self) {
        for (member, write) in self.log.due(self.sender.worker.tools.wheel.now()) {
            let (sender, file, kept) = (
                self.sender.clone(),
                self.storage.file.clone(),
                self.requests.get(&write).cloned(),
            );
            let key = (Arc::clone(&member), write);
            let renamings = self.renamings.len();
            let since = RunningSince::default();
            let shared = Rc::clone(&since);
            let cancel = self.sending.spawn_local(async move {
                let request = match (kept, file) {
                    (None, Some(file)) => spawn_blocking(move || file.request(write).ok())
                        .await
                        .ok()
                        .flatten()
                        .map(Bytes::from),
                    (kept, _) => kept,
                };
                let request = request.as_ref().and_then(PreparedRequest::decode);
                (renamings, send(&sender, member, write, request, shared).await)
            });
            self.cancels.insert(key, (cancel, since));
        }
    }

    fn ended(&mut self, renamings: usize, mut ended: EndedCopy) {
        for (old, new) in &self.renamings[renamings..] {
            if ended.member == *old {
                ended.member = Arc::clone(new);
            }
        }
        self.log.delivered(
            &ended.member,
            ended.write,
            ended.result,
            self.sender.worker.tools.wheel.now(),
        );
        self.count(|metrics| metrics.delivered(ended.result));
        self.pass_changes(Some(&ended));
        let Some(client) = self.clients.get_mut(&ended.write) else {
            return self.report_late(&ended);
        };
        let rank = match (ended.result, &ended.response) {
            (DeliveryResult::Applied, Ok(response)) => 7 + u8::from(response.status().is_success()),
            (DeliveryResult::Applied, Err(_)) => 6,
            (DeliveryResult::InDoubt | DeliveryResult::Abandoned, _) => 5,
            (DeliveryResult::Refused | DeliveryResult::Redirected, _) => 4,
            (DeliveryResult::Failed, _) => 3,
            (DeliveryResult::Unavailable, response) => 1 + u8::from(response.is_ok()),
        };
        if rank > client.rank {
            (client.rank, client.response) = (rank, ended.response);
        }
        if ended.result == DeliveryResult::Applied {
            // An added endpoint begins only now, and gets the time that this one has taken.
            let head_start = client.began.map_or(Duration::ZERO, |began| began.elapsed());
            let writer = &mut client.writer;
            writer.until = writer
                .until
                .min(Instant::now() + head_start + writer.route.ack.within);
        }
        self.settle(ended.write);
    }

    /// Responds to the client of a write if its result is known.
    fn settle(&mut self, write: u64) {
        let Some(CopyClient { writer, .. }) = self.clients.get(&write) else {
            return;
        };
        let is_overdue = writer.until <= Instant::now() || writer.result.is_closed();
        let Some(verdict) = self.log.settle(write, writer.route.needed(), is_overdue) else {
            return;
        };
        let Some(mut client) = self.clients.remove(&write) else {
            return;
        };
        if self.storage.file.is_some() {
            self.requests.remove(&write);
        }
        // The next read of this client must know which members lack the write.
        self.publish();
        if verdict == CopyVerdict::Unknown && is_overdue {
            client.response = Err(Reason::UpstreamTimeout);
        }
        match verdict {
            CopyVerdict::Withdrawn => self.storage.next.withdrawn.push((client.writer, client.response)),
            _ => drop(client.writer.result.send((verdict, client.response))),
        }
    }

    /// Tells operators about a failure that no client sees.
    fn report_late(&mut self, ended: &EndedCopy) {
        let member = &ended.member;
        if ended.result == DeliveryResult::Applied {
            return (self.queue.report).send_modify(|report| drop(report.failures.remove(member)));
        }
        let failure = ended.describe();
        if self.logged.get(member).is_none_or(|at| at.elapsed() > LOG_EVERY) {
            self.logged.insert(Arc::clone(member), Instant::now());
            let (cluster, endpoint) = (&*self.sender.cluster.name, &**member);
            match ended.result {
                DeliveryResult::Refused | DeliveryResult::Redirected => tracing::warn!(
                    cluster,
                    endpoint,
                    failure,
                    "a late write was refused, and is not sent again"
                ),
                _ => tracing::warn!(
                    cluster,
                    endpoint,
                    failure,
                    "a late write failed; it is sent again, and later ones wait for it"
                ),
            }
        }
        self.queue
            .report
            .send_modify(|report| drop(report.failures.insert(Arc::clone(member), failure)));
    }

    /// Enforces the limits, and passes the state of the log on to the file, to reads and to the metrics.
    fn publish(&mut self) {
        if let ReplicationMode::Copies { max_late, .. } = self.sender.cluster.mode {
            self.log.trim(max_late, self.now_ms());
        }
        self.pass_changes(None);
        let (members, dropped) = (self.log.statuses(), self.log.take_dropped());
        let has_complete = members.iter().any(|(_, status)| !status.is_incomplete);
        if std::mem::replace(&mut self.has_complete, has_complete) && !has_complete {
            let cluster = &*self.sender.cluster.name;
            tracing::warn!(
                cluster,
                "no endpoint is complete, so reads can lack writes; `bellwether copies {cluster}` shows which serve them"
            );
        }
        self.count(|metrics| {
            metrics.dropped(dropped);
            metrics.endpoints.clone_from(&members);
        });
        self.queue.report.send_modify(|report| {
            let is_behind = |member: &Arc<str>| {
                members
                    .iter()
                    .any(|(name, status)| name == member && status.late_writes > 0)
            };
            report.failures.retain(|member, _| is_behind(member));
            report.members = members;
        });
    }

    /// Passes the changes of the log on to the file. `ended` is the try that has caused them.
    fn pass_changes(&mut self, ended: Option<&EndedCopy>) {
        let cluster = &*self.sender.cluster.name;
        for change in self.log.take_changes() {
            match &change {
                CopyChange::Forgotten(write) => drop(self.requests.remove(write)),
                CopyChange::Marked(endpoint, Some(cause)) => {
                    let write = ended.map(|ended| match ended.member == *endpoint {
                        true => ended.describe(),
                        false => format!("{}: {}", ended.request_line, cause.name()),
                    });
                    tracing::warn!(
                        cluster, %endpoint, cause = cause.name(), write,
                        "the endpoint is incomplete; copy the data to it, then run `bellwether copies {cluster} accept {endpoint}`"
                    );
                    let failure = write.map(|write| (Arc::clone(endpoint), write));
                    self.queue
                        .report
                        .send_modify(|report| report.marked_for.extend(failure));
                }
                CopyChange::Marked(endpoint, None) => {
                    self.queue
                        .report
                        .send_modify(|report| drop(report.marked_for.remove(endpoint)));
                }
                CopyChange::Dequeued(member, write) => {
                    self.cancels
                        .remove(&(Arc::clone(member), *write))
                        .inspect(|(cancel, _)| cancel.abort());
                }
                CopyChange::Applied(_)
                | CopyChange::Stalled(..)
                | CopyChange::Renamed(..)
                | CopyChange::Removed(_) => {}
            }
            self.storage.next.changes.push(change);
        }
    }

    fn count(&self, change: impl FnOnce(&mut CopyMetrics)) {
        if let Some(cluster) = self.sender.snapshot.cluster(self.sender.cluster.id) {
            change(&mut cluster.metrics.copies.lock());
        }
    }
}
