//! Lets the sender of a request of the proxy itself tell a wait for a connection from a wait for the response.
//!
//! The state belongs to the task and is read only when a connection is opened, so other requests do not pay for it.

use std::cell::Cell;
use std::rc::Rc;

use tokio::time::Instant;

/// Time since which an endpoint may be working on a request; none if that is not measured.
pub(crate) type RunningSince = Rc<Cell<Option<Instant>>>;

tokio::task_local! {
    pub(crate) static RUNNING_SINCE: RunningSince;
}

/// Tells the request of this task, if it is measured, that it waits for a connection, so that no endpoint can be working on it.
pub(crate) struct Connecting(Option<RunningSince>);

impl Connecting {
    pub(crate) fn begin() -> Self {
        let since = RUNNING_SINCE.try_with(Rc::clone).ok();
        Self(since.filter(|since| since.take().is_some()))
    }
}

impl Drop for Connecting {
    fn drop(&mut self) {
        if let Some(since) = &self.0 {
            since.set(Some(Instant::now()));
        }
    }
}
