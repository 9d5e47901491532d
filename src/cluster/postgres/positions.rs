//! The position of a server on demand. All workers share one connection, and one question serves all who wait.
//!
//! Invariant: [`PositionSource::ask`] returns the answer to a question that was sent after its call.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bellwether_consistency::group::Lineage;
use bellwether_core::Moment;
use bellwether_core::status::PostgresTrouble;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{QUESTION, is_outage};
use crate::Cluster;
use crate::group::database::{Failure, PostgresConnection};
use bellwether_net::wheel::{Timer, Wheel};

const IDLE: Duration = Duration::from_mins(1);
const LOOK_FOR_SHUTDOWN: Duration = Duration::from_secs(1);
const AFTER_FAILURE: Duration = Duration::from_secs(1);
/// Longest time between two questions to a replica that is behind.
const WHILE_BEHIND: Duration = Duration::from_millis(200);

/// Endpoint, history, and whether it is the primary.
type Key = (u64, Lineage, bool);

thread_local! {
    static SOURCES: RefCell<BTreeMap<Key, Rc<PositionSource>>> = RefCell::default();
    /// That of this worker. A source has none of its own, so that it stays `Send`.
    static WHEEL: RefCell<Option<Wheel>> = const { RefCell::new(None) };
}

#[derive(Default)]
pub(super) struct Positions(Mutex<BTreeMap<Key, Weak<Questions>>>);

/// One server in one role, as a worker uses it.
#[derive(Debug)]
pub struct PositionSource {
    questions: Arc<Questions>,
    /// The endpoint, in the latest snapshot that has used it.
    server: RefCell<(Weak<Cluster>, usize)>,
}

#[derive(Debug, Default)]
struct Questions {
    is_primary: bool,
    state: Mutex<State>,
    wake: Notify,
    news: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The endpoint, while a task asks it. That runs on the worker that has needed it first.
    server: Option<(Arc<Cluster>, usize)>,
    /// Numbers of questions.
    wanted: u64,
    sent: u64,
    answered: u64,
    position: Option<u64>,
    /// A position for which a read has waited in vain.
    missed: Option<u64>,
    is_failing: bool,
    /// The server has since got another role or history, and with it another connection.
    is_superseded: bool,
}

impl Questions {
    /// Gives the task that asks the settings of a later snapshot. The worker that has started it may never come again.
    fn follow(&self, cluster: &Arc<Cluster>, index: usize) {
        if let Some(server) = &mut self.state.lock().server {
            *server = (Arc::clone(cluster), index);
        }
    }
}

impl PositionSource {
    /// That of an endpoint. It connects when it is first asked.
    #[must_use]
    pub fn of(
        cluster: &Arc<Cluster>,
        index: usize,
        lineage: Lineage,
        is_primary: bool,
        wheel: &Wheel,
    ) -> Rc<Self> {
        let key = (cluster.endpoints[index].state.id, lineage, is_primary);
        SOURCES.with_borrow_mut(|own| {
            if let Some(known) = own.get(&key) {
                if known.server.borrow().0.as_ptr() != Arc::as_ptr(cluster) {
                    known.server.replace((Arc::downgrade(cluster), index));
                    known.questions.follow(cluster, index);
                }
                return Rc::clone(known);
            }
            own.retain(|_, other| Rc::strong_count(other) > 1 || other.server.borrow().0.strong_count() > 0);
            WHEEL.set(Some(wheel.clone()));
            let mut all = cluster.state.postgres.positions.0.lock();
            all.retain(|_, other| other.strong_count() > 0);
            let questions = all.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
                let earlier = all.iter().filter(|(other, _)| other.0 == key.0);
                earlier
                    .filter_map(|(_, other)| other.upgrade())
                    .for_each(|other| other.state.lock().is_superseded = true);
                Arc::new(Questions {
                    is_primary,
                    ..Questions::default()
                })
            });
            all.insert(key, Arc::downgrade(&questions));
            drop(all);
            questions.follow(cluster, index);
            Rc::clone(own.entry(key).or_insert(Rc::new(Self {
                questions,
                server: RefCell::new((Arc::downgrade(cluster), index)),
            })))
        })
    }

    /// The position; none if the server does not tell it.
    pub async fn ask(&self) -> Option<u64> {
        let number = self.want()?;
        loop {
            let news = self.questions.news.notified();
            match &*self.questions.state.lock() {
                state if state.answered >= number => return state.position,
                state if state.is_failing || state.server.is_none() => return None,
                _ => {}
            }
            news.await;
        }
    }

    /// Asks for the next question, and returns its number.
    fn want(&self) -> Option<u64> {
        let mut state = self.questions.state.lock();
        let number = state.sent + 1;
        let (is_new, is_first) = (
            std::mem::replace(&mut state.wanted, number) < number,
            state.server.is_none(),
        );
        let mut timer = None;
        if is_first {
            timer = Some(WHEEL.with_borrow(|wheel| wheel.as_ref().map(Wheel::timer))?);
            let (cluster, index) = &*self.server.borrow();
            state.server = Some((cluster.upgrade()?, *index));
            state.is_superseded = false;
        }
        drop(state);
        if let Some(timer) = timer {
            tokio::task::spawn_local(Asker(Arc::clone(&self.questions)).run(timer));
        } else if is_new {
            self.questions.wake.notify_one();
        }
        Some(number)
    }

    /// True while a replica has not passed a position that it has missed.
    pub fn is_behind(&self) -> bool {
        let state = self.questions.state.lock();
        state.position < state.missed
    }

    /// True if a replica has replayed so far, or does within the `limit`.
    pub async fn reaches(&self, position: u64, limit: Duration) -> bool {
        if self.questions.state.lock().position >= Some(position) {
            return true;
        }
        if !limit.is_zero() {
            let catching_up = async {
                while self.ask().await.is_some_and(|replayed| replayed < position) {
                    // Until the next millisecond.
                    tokio::time::sleep(Duration::from_micros(1)).await;
                }
            };
            _ = tokio::time::timeout(limit, catching_up).await;
        }
        let has_reached = self.questions.state.lock().position >= Some(position);
        if !has_reached && self.want().is_some() {
            let mut state = self.questions.state.lock();
            state.missed = state.missed.max(Some(position));
        }
        has_reached
    }
}

/// The task that asks. Another begins when it has ended, also with its worker.
struct Asker(Arc<Questions>);

impl Drop for Asker {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        let server = state.server.take();
        (state.position, state.missed, state.is_failing) = (None, None, false);
        drop((state, server));
        self.0.news.notify_waiters();
    }
}

impl Asker {
    async fn run(self, timer: Timer) {
        let (wheel, questions) = (timer.wheel(), &*self.0);
        let (mut connection, mut used) = (None::<PostgresConnection>, wheel.now());
        let look = || {
            let state = questions.state.lock();
            Some((
                state.server.clone()?,
                state.wanted > state.sent,
                state.position < state.missed,
            ))
        };
        while let Some(((cluster, index), is_wanted, is_behind)) = look() {
            let idle = wheel.recent().since(used);
            // As the primary it gets a connection of its own.
            let is_promoted = || !questions.is_primary && cluster.primary(wheel.recent()) == Some(index);
            let is_over =
                !is_wanted && (idle >= IDLE || is_promoted() || questions.state.lock().is_superseded);
            if let Some(connection) = connection.take_if(|_| cluster.is_shutting_down(index) || is_over) {
                connection.close().await;
                continue;
            }
            if is_wanted {
                used = wheel.now();
            } else if is_over {
                return;
            } else {
                let pause = match is_behind {
                    true => (idle / 4).min(WHILE_BEHIND) + Duration::from_millis(1),
                    false => LOOK_FOR_SHUTDOWN,
                };
                if until(&timer, wheel.recent().plus(pause), questions.wake.notified())
                    .await
                    .is_some()
                    || !is_behind
                {
                    continue;
                }
            }
            questions.state.lock().sent += 1;
            let position = self.answer((&cluster, index), &mut connection, &timer).await;
            let is_wanted = {
                let mut state = questions.state.lock();
                (state.position, state.answered, state.is_failing) =
                    (position, state.sent, position.is_none());
                state.wanted > state.sent
            };
            questions.news.notify_waiters();
            // Reads that arrive while these are sent on can share the next question.
            if is_wanted {
                tokio::task::yield_now().await;
            }
            if position.is_none() {
                wheel.sleep_until(wheel.now().plus(AFTER_FAILURE)).await;
            }
        }
    }

    /// A kept connection that fails says nothing about its server, so a new one is tried.
    async fn answer(
        &self,
        (cluster, index): (&Cluster, usize),
        kept: &mut Option<PostgresConnection>,
        timer: &Timer,
    ) -> Option<u64> {
        let now = timer.wheel().recent();
        let ask = async |connection: &mut PostgresConnection| match self.0.is_primary {
            true => connection.committed().await,
            false => connection.replayed().await,
        };
        if let Some(connection) = kept
            && let Some(Ok(position)) = until(timer, now.plus(QUESTION / 5), ask(connection)).await
        {
            return Some(position);
        }
        *kept = None;
        let anew = Box::pin(async {
            let mut connection = PostgresConnection::open(cluster, index, None).await?;
            let position = ask(&mut connection).await?;
            *kept = Some(connection);
            Ok::<_, Failure>(position)
        });
        let result = until(timer, now.plus(QUESTION), anew).await?;
        let trouble = result.as_ref().err().filter(|failure| !is_outage(failure));
        cluster.set_postgres_trouble(
            PostgresTrouble::Position,
            &cluster.endpoints[index].label,
            trouble.map(|failure| &*failure.what),
        );
        result.ok()
    }
}

async fn until<F: Future>(timer: &Timer, deadline: Moment, work: F) -> Option<F::Output> {
    timer.set(deadline);
    tokio::select! {
        biased;
        output = work => Some(output),
        () = poll_fn(|task| timer.poll_expired(task)) => None,
    }
}
