//! A running fetch, as the requests that wait for it see it.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Moment;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::entry::Entry;
use crate::freshness::Failure;

/// What a running fetch has come to.
#[derive(Debug, Clone)]
pub enum Progress {
    Running,
    /// The response, whose body may still be arriving.
    Shared(Arc<Entry>),
    Unshared,
    Failed(Failure),
    /// It has ended for a reason that concerns only its own request.
    Abandoned,
}

/// IDs of the endpoints that a fetch and the overdue ones before it have gone to.
pub type Tried = Arc<Mutex<Vec<u64>>>;

/// One or more fetches in a row that have not got a response in time.
#[derive(Debug, Clone)]
pub struct Hang {
    /// The start of the first one.
    pub since: Moment,
    pub tried: Tried,
}

/// A fetch for which other requests can wait.
#[derive(Debug, Clone)]
pub struct Flight {
    pub(super) progress: watch::Sender<Progress>,
    pub began: Moment,
    /// True if no response has shown yet that the URL can be shared. It may be a slow page, but also a long poll.
    pub is_trial: bool,
    /// Its own start and endpoints, unless it follows overdue fetches.
    pub history: Hang,
}

impl Flight {
    /// Waits until it is no longer [`Progress::Running`].
    pub async fn outcome(&self) -> Progress {
        let mut progress = self.progress.subscribe();
        let outcome = progress
            .wait_for(|progress| !matches!(progress, Progress::Running))
            .await;
        outcome.map_or(Progress::Abandoned, |progress| progress.clone())
    }

    pub(super) fn is(&self, other: &Self) -> bool {
        self.progress.same_channel(&other.progress)
    }

    pub(super) fn follows_hang(&self) -> bool {
        self.history.since < self.began
    }

    /// True if another request should try. Nothing is overdue about a long poll.
    pub(super) fn is_overdue(&self, patience: Duration, now: Moment) -> bool {
        !self.is_trial
            && now.since(self.began) >= patience
            && matches!(*self.progress.borrow(), Progress::Running)
    }
}

/// A fetch that [is a trial](Flight::is_trial).
#[derive(Debug)]
pub struct Trial(pub(super) watch::Sender<Progress>);

impl Trial {
    #[must_use]
    pub fn has_waiters(&self) -> bool {
        self.0.receiver_count() > 0
    }
}
