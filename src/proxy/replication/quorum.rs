//! The wait for a majority of the stores of one key.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use bellwether_consistency::register::roster::Places;
use bellwether_core::Reason;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::roster;
use super::store::{KeyAtStore, KeyRequests, PATIENCE, StoreFailure};
use bellwether_snapshot::replication::endpoints_of;

/// One key at all stores, for one request of a client.
pub(super) struct Quorum {
    pub(super) key: Rc<KeyRequests>,
    pub(super) until: Instant,
}

impl Quorum {
    /// Asks all stores, and returns the results of the first majority in the order of their arrival.
    pub(super) async fn majority<T: 'static, F>(
        &self,
        ask: impl Fn(KeyAtStore) -> F,
    ) -> Result<Vec<T>, StoreFailure>
    where
        F: Future<Output = Result<T, StoreFailure>> + 'static,
    {
        let stores = self.key.sender.cluster.members.len();
        let (sender, mut results) = mpsc::unbounded_channel();
        (0..stores).for_each(|index| self.start(index, &ask, &sender));
        let (mut good, mut bad) = (Vec::new(), Vec::new());
        let (mut served, mut failed): (Places, Places) = (0, 0);
        loop {
            let majorities = self.key.settings.majorities();
            if majorities.are_met(served) {
                return Ok(good);
            }
            // A write that has failed waits a little for the other stores, which tell whether it may have been applied.
            let is_lost = !majorities.are_possible(failed);
            if bad.len() + good.len() == stores
                || (is_lost && !bad.is_empty() && !self.key.may_have_written())
            {
                return Err(summary(bad));
            }
            match timeout(PATIENCE, results.recv()).await {
                Ok(Some((index, Ok(result)))) => {
                    served |= 1 << index;
                    good.push(result);
                }
                Ok(Some((index, Err(failure)))) => {
                    failed |= 1 << index;
                    bad.push(failure);
                }
                Ok(None) | Err(_) if is_lost => return Err(summary(bad)),
                Ok(None) | Err(_) => {}
            }
        }
    }

    /// Asks one store in service, and another one whenever that fails or is slow.
    pub(super) async fn one<T: 'static, F>(
        &self,
        ask: impl Fn(KeyAtStore) -> F,
    ) -> Result<Vec<T>, StoreFailure>
    where
        F: Future<Output = Result<T, StoreFailure>> + 'static,
    {
        let KeyRequests { sender, settings, .. } = &*self.key;
        let members = &sender.cluster.members;
        let current = settings.majorities().current();
        let mut order: Vec<usize> = (0..members.len()).collect();
        order.sort_by_cached_key(|index| {
            let is_usable = sender.snapshot.cluster(sender.cluster.id).is_some_and(|known| {
                endpoints_of(known, &members[*index])
                    .iter()
                    .any(|place| known.endpoints[place.index()].is_usable())
            });
            (
                current >> index & 1 == 0,
                !is_usable,
                sender.worker.rng.borrow_mut().next_u64(),
            )
        });
        let (sender, mut results) = mpsc::unbounded_channel();
        let (mut order, mut bad) = (order.into_iter(), Vec::new());
        while bad.len() < members.len() {
            if let Some(index) = order.next() {
                self.start(index, &ask, &sender);
            }
            match timeout(PATIENCE, results.recv()).await {
                Ok(Some((_, Ok(result)))) => return Ok(vec![result]),
                Ok(Some((_, Err(failure)))) => bad.push(failure),
                Ok(None) | Err(_) => {}
            }
        }
        Err(summary(bad))
    }

    fn start<T: 'static, F>(
        &self,
        index: usize,
        ask: impl Fn(KeyAtStore) -> F,
        results: &mpsc::UnboundedSender<(usize, Result<T, StoreFailure>)>,
    ) where
        F: Future<Output = Result<T, StoreFailure>> + 'static,
    {
        let store = self.key.at(index);
        let ask = ask(store.clone());
        let admitted = async move {
            match roster::admit(&store).await {
                Ok(()) => (index, ask.await),
                Err(failure) => (index, Err(failure)),
            }
        };
        let places = Arc::clone(&self.key.settings.stragglers[index]);
        tokio::task::spawn_local(finish(admitted, results.clone(), places));
    }
}

/// Runs a request to one store. It continues for a while when its result is no longer needed, so that the slowest store gets
/// writes too and keeps its connections. `places` bounds the requests that a hanging store collects.
async fn finish<T>(
    ask: impl Future<Output = T>,
    result: mpsc::UnboundedSender<T>,
    places: Arc<tokio::sync::Semaphore>,
) {
    let mut ask = pin!(ask);
    tokio::select! {
        done = &mut ask => drop(result.send(done)),
        () = result.closed() => {
            if let Ok(_place) = places.try_acquire() {
                drop(timeout(PATIENCE, ask).await);
            }
        }
    }
}

fn summary(failures: Vec<StoreFailure>) -> StoreFailure {
    let (mut reason, mut details) = (Reason::NoQuorum, Vec::new());
    for failure in failures {
        let StoreFailure::Failed(own, detail) = failure else {
            return failure;
        };
        reason = if own == Reason::NoQuorum { reason } else { own };
        details.push(detail);
    }
    if details.is_empty() {
        details.push("too few of the stores in the roster are listed".to_owned());
    }
    StoreFailure::Failed(reason, details.join("; "))
}
