//! The link between a pod and the controller of its mesh: one long poll brings certificate, roots, files and directory.
//!
//! All of it is kept in one folder, so a sidecar can start again while the controller is away:
//!
//! | path | content |
//! |---|---|
//! | `*` | the configuration |
//! | `identity/` | certificate with key, and roots. The proxy watches them like any others |
//! | `link/` | ticket, directory, the names that the pod has resolved, and the files that were last received and last loaded |
//!
//! The folder is in memory, so its files are read and written without a thread of their own.

mod connection;
mod credentials;
mod folder;
mod journal;
pub mod leaders;
mod parts;
pub mod protocol;
mod sidecar;
pub mod traffic;
mod window;

pub use self::connection::Link;
pub use self::folder::{Files, Folder};
pub use self::parts::{Parts, PodFiles};
pub use self::sidecar::SidecarLink;
pub use self::window::CallWindow;
