//! Turns for hashing passwords, which takes a core for a tenth of a second.
//!
//! A request passes a queue for its client, file and user, one for its client and file, one for its client, and then that of
//! the process. Each queue lets one request through at a time. So all guesses of a client take one of the two places, and a
//! login from the same address waits for one guess at each other file.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use bellwether_net::address::network_of;

/// Passwords that the process hashes at once, so that guessing cannot take more cores.
static PLACES: Semaphore = Semaphore::const_new(2);
/// Queues that have a request.
static QUEUES: Mutex<BTreeMap<QueueKey, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());
/// Longest wait for a turn.
const LONGEST_WAIT: Duration = Duration::from_secs(10);

/// Client, name of the file, name of the user.
type QueueKey = (IpAddr, Option<String>, Option<String>);

/// Right to hash one password.
pub(crate) struct HashingTurn {
    _place: SemaphorePermit<'static>,
    _queues: Vec<QueueMember>,
}

impl HashingTurn {
    /// Waits for the turn; none if that takes too long.
    pub(crate) async fn wait(client: IpAddr, file: &str, user: &str) -> Option<Self> {
        let client = network_of(client);
        let keys = [
            (client, Some(file.to_owned()), Some(user.to_owned())),
            (client, Some(file.to_owned()), None),
            (client, None, None),
        ];
        let waiting = async {
            let mut queues = Vec::with_capacity(keys.len());
            for key in keys {
                queues.push(QueueMember::pass(key).await?);
            }
            Some(Self {
                _place: PLACES.acquire().await.ok()?,
                _queues: queues,
            })
        };
        tokio::time::timeout(LONGEST_WAIT, waiting).await.ok()?
    }
}

/// A request in a queue or at its head. The last one removes the queue.
struct QueueMember {
    key: QueueKey,
    queue: Option<Arc<Semaphore>>,
    head: Option<OwnedSemaphorePermit>,
}

impl QueueMember {
    async fn pass(key: QueueKey) -> Option<Self> {
        let queue = Arc::clone(
            QUEUES
                .lock()
                .entry(key.clone())
                .or_insert_with(|| Arc::new(Semaphore::new(1))),
        );
        let mut member = Self {
            key,
            queue: Some(Arc::clone(&queue)),
            head: None,
        };
        member.head = Some(queue.acquire_owned().await.ok()?);
        Some(member)
    }
}

impl Drop for QueueMember {
    fn drop(&mut self) {
        self.head = None;
        self.queue = None;
        let mut queues = QUEUES.lock();
        if queues
            .get(&self.key)
            .is_some_and(|queue| Arc::strong_count(queue) == 1)
        {
            queues.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Waker};

    use super::*;

    type Waiting = Pin<Box<dyn Future<Output = Option<HashingTurn>>>>;

    fn poll(waiting: &mut Waiting) -> Option<HashingTurn> {
        match waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            std::task::Poll::Ready(turn) => turn,
            std::task::Poll::Pending => None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_delay_neither_other_clients_nor_other_files() {
        let wait = |client: &str, file: &'static str, user: String| -> Waiting {
            let client = client.parse().unwrap();
            Box::pin(async move { HashingTurn::wait(client, file, &user).await })
        };
        let guess = |number| wait(&format!("2001:db8::{number}"), "shop", format!("user{number}"));
        let running = poll(&mut guess(0)).unwrap();
        let mut guesses: Vec<_> = (1..20).map(guess).collect();
        assert!(guesses.iter_mut().all(|guess| poll(guess).is_none()));
        assert!(poll(&mut wait("192.0.2.1", "shop", "ada".into())).is_some());
        let mut neighbour = wait("2001:db8::1", "wiki", "ada".into());
        assert!(poll(&mut neighbour).is_none());
        drop(running);
        assert!(guesses.iter_mut().all(|guess| poll(guess).is_none()));
        assert!(poll(&mut neighbour).is_some());
        drop((guesses, neighbour));
        assert!(QUEUES.lock().is_empty());
    }
}
