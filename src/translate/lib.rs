//! Turns objects of Gateway API and Ingress into configuration, manifests and status.
//!
//! Put objects into [`Objects`], and call [`Translator::translate`] after each change. It opens no socket or file and reads
//! no clock. What it remembers between calls makes it faster and does not change the result, with one exception: a Secret
//! that becomes invalid keeps its last good content.
//!
//! Invariant: the files of a Gateway compile, whatever the objects are.

mod kind;
mod objects;
mod status;
mod translation;
pub mod workload;

pub use kind::{Key, Kind, Name};
pub use objects::{Object, Objects};
pub use status::Status;
pub use translation::{
    Event, File, GatewayOutput, Proxies, ROOT_FILE, Settings, Stamp, Translation, Translator, translate,
};
