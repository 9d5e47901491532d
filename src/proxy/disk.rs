//! Calls to the file system, on other threads than the worker's.
//!
//! Invariant: a folder takes only a few threads of a worker, so one that hangs holds up only its own requests.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bellwether_core::Moment;
use tokio::sync::{Semaphore, oneshot};

use crate::blocking;
use crate::request::cx::RequestCx;

/// Calls of one worker to one folder at a time.
const AT_ONCE: usize = 8;
/// Least time between two warnings of a worker.
const WARN_EVERY: Duration = Duration::from_secs(10);

thread_local! {
    /// By the text of the path, because a `Path` is hashed and compared component by component.
    static QUEUES: RefCell<HashMap<OsString, Disk>> = RefCell::default();
    static WARNED: Cell<Option<Moment>> = const { Cell::new(None) };
}

/// The queue of calls to one folder.
#[derive(Clone, Debug)]
pub(crate) struct Disk(Arc<Semaphore>);

impl Disk {
    pub(crate) fn of(folder: &Path) -> Self {
        let folder = folder.as_os_str();
        QUEUES.with_borrow_mut(|queues| {
            queues.get(folder).cloned().unwrap_or_else(|| {
                queues.retain(|_, queue| Arc::strong_count(&queue.0) > 1);
                let queue = Self(Arc::new(Semaphore::new(AT_ONCE)));
                queues.insert(folder.to_owned(), queue.clone());
                queue
            })
        })
    }

    /// Starts a call. It goes on while nobody polls it, so that a client that does not read keeps no place.
    pub(crate) fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> DiskCall<T> {
        let (mut sender, result) = oneshot::channel();
        let start = move |place, sender: oneshot::Sender<_>| {
            blocking::spawn(move || {
                let _place = place;
                drop(sender.send(work()));
            });
        };
        match Arc::clone(&self.0).try_acquire_owned() {
            Ok(place) => start(place, sender),
            Err(_) => {
                let waiting = Arc::clone(&self.0).acquire_owned();
                tokio::spawn(async move {
                    tokio::select! {
                        Ok(place) = waiting => start(place, sender),
                        () = sender.closed() => {}
                    }
                });
            }
        }
        DiskCall(result)
    }

    /// Drops something that holds a file. Closing can take long, above all that of a large file without a name.
    pub(crate) fn close(&self, file: impl Send + 'static) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let closing = self.call(move || {
                drop(file);
                Ok(())
            });
            runtime.spawn(closing.0);
        }
    }
}

/// The result of a call that is under way.
#[derive(Debug)]
pub(crate) struct DiskCall<T>(oneshot::Receiver<io::Result<T>>);

impl<T> DiskCall<T> {
    pub(crate) fn poll(&mut self, task: &mut Context<'_>) -> Poll<io::Result<T>> {
        Pin::new(&mut self.0).poll(task).map(|result| {
            result.map_err(|_dropped| io::Error::new(io::ErrorKind::ResourceBusy, blocking::NO_THREAD))?
        })
    }
}

/// Tells operators of a problem with a folder, whose name is not for clients.
pub(crate) fn warn(cx: &RequestCx, folder: &Path, what: &str, error: &io::Error) {
    let now = cx.worker.tools.wheel.recent();
    if WARNED.get().is_none_or(|last| now.since(last) >= WARN_EVERY) {
        WARNED.set(Some(now));
        let folder = cx.view.snapshot.mask.quotation(&folder.to_string_lossy());
        let error = cx.view.snapshot.mask.quotation(&error.to_string());
        let route = cx.route().map_or("", |route| &route.name);
        tracing::warn!(route, folder, path = cx.uri.path(), %error, "{what}");
    }
}
