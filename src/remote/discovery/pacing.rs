//! A limit on the requests that the sources of all clusters begin at one server.
//!
//! At the start every cluster needs its members. Thousands of connections at once overflow the accept queue of the server,
//! and most requests time out. A request counts only for its first [`COUNTS_FOR`], so that slow or hanging ones cannot
//! keep the others waiting for long.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Greatest number of requests to a server that count at the same time.
const MOST_REQUESTS: usize = 128;
const COUNTS_FOR: Duration = Duration::from_millis(250);

/// Number of sources that use a server, and the places for their requests.
type ServerLimit = (usize, Arc<Semaphore>);

/// Limits by host and port, for as long as a source uses them.
static SERVERS: Mutex<BTreeMap<Arc<str>, ServerLimit>> = Mutex::new(BTreeMap::new());

/// The limit of one server, as one source holds it.
pub(super) struct ServerPace {
    authority: Arc<str>,
    places: Arc<Semaphore>,
}

impl ServerPace {
    pub(super) fn of(authority: &Arc<str>) -> Self {
        let mut servers = SERVERS.lock();
        let (sources, places) = servers
            .entry(Arc::clone(authority))
            .or_insert_with(|| (0, Arc::new(Semaphore::new(MOST_REQUESTS))));
        *sources += 1;
        Self {
            authority: Arc::clone(authority),
            places: Arc::clone(places),
        }
    }

    /// Waits for a place, and only then creates the request, so that its timeout does not include the wait.
    pub(super) async fn run<F: Future>(&self, request: impl FnOnce() -> F) -> F::Output {
        let place = self.places.acquire().await;
        // Boxed, because a source sleeps most of the time.
        let mut request = Box::pin(request());
        if let Ok(result) = tokio::time::timeout(COUNTS_FOR, &mut request).await {
            return result;
        }
        drop(place);
        request.await
    }
}

impl Drop for ServerPace {
    fn drop(&mut self) {
        let mut servers = SERVERS.lock();
        match servers.get_mut(&self.authority) {
            Some((sources, _)) if *sources > 1 => *sources -= 1,
            _ => drop(servers.remove(&self.authority)),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_requests_delay_only_those_to_the_same_server_and_only_briefly() {
        let (start, mut sources) = (Instant::now(), JoinSet::new());
        for server in std::iter::repeat_n("busy", MOST_REQUESTS + 1).chain(["other"]) {
            let request = move || async move {
                let waited = start.elapsed();
                tokio::time::sleep(Duration::from_secs(5)).await;
                (server, waited)
            };
            sources.spawn(async move { ServerPace::of(&server.into()).run(request).await });
        }
        let mut delayed = sources.join_all().await;
        delayed.retain(|(_, waited)| !waited.is_zero());
        assert_eq!(delayed, [("busy", COUNTS_FOR)]);
        assert!(!SERVERS.lock().contains_key("busy"));
    }
}
