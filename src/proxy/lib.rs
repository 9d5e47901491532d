//! Listeners, and each request from its head to the end of its response.
//!
//! ```text
//! listen    accept, shake hands, read requests            (listen/)
//! enter     check the request and find its route          (request/enter.rs)
//! guard     CORS preflights and access rules              (edge/)
//! admit     rate limits, overload, places under limits    (request/admit.rs, admission.rs)
//!           limits that all proxies share                 (request/fleet.rs)
//! files     respond from the folder of the route          (files/)
//! buffer    read the whole request                        (buffer/)
//! cache     respond from memory, or share a fetch         (cache/)
//! attempts  send it until there is a response to keep     (forward/)
//!           only to members that are allowed to serve it  (leader/)
//!           otherwise run the fallback of the route       (forward/fallback.rs)
//! record    metrics, access log and tap, on drop          (request/record.rs)
//! ```
//!
//! `request/steps.rs` has this order. Connections of TCP listeners are handled in [`tcp`].
//!
//! Everything that is acquired on the way is a guard inside the context, which travels with the response body, so a client
//! that disconnects leaves nothing behind.
//!
//! Invariant: a request sees exactly one snapshot.

mod admission;
mod blocking;
mod buffer;
mod cache;
mod callers;
mod disk;
mod edge;
mod files;
mod forward;
mod leader;
pub mod listen;
mod outgoing;
mod replication;
mod request;
pub mod tcp;
mod timeline;
mod transaction;
mod worker;

use std::rc::Rc;
use std::sync::Arc;

pub use buffer::buffered_on_disk;
pub use forward::body::Body;
pub(crate) use listen::frontend::Frontend;
use request::permit;
pub use transaction::resume as resume_transaction;
pub use worker::Worker;

use bellwether_snapshot::replication::{CopyOrder, CopyQueue, RegisterSettings};
use bellwether_store::late_writes::LateWrites;

/// Starts the task that delivers the copied writes of a cluster, on this worker.
pub fn deliver_copies(
    worker: &Rc<Worker>,
    queue: Arc<CopyQueue>,
    file: Option<Arc<LateWrites>>,
    inbox: tokio::sync::mpsc::Receiver<CopyOrder>,
) {
    tokio::task::spawn_local(replication::deliver(Rc::clone(worker), queue, file, inbox));
}

/// Starts the task that follows the change of stores which these settings propose.
pub fn change_stores(worker: &Rc<Worker>, settings: Arc<RegisterSettings>) {
    tokio::task::spawn_local(replication::change_stores(Rc::clone(worker), settings));
}
