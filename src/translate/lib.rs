//! Turns objects of Gateway API and Ingress into configuration, manifests and status.
//!
//! Put objects into [`Objects`], and call [`Translator::translate`] after each change. It opens no socket and reads no clock.
//! What it remembers between calls makes it faster and does not change the result, with one exception: a certificate,
//! parameters or addresses that become invalid keep their last good content.
//!
//! A round has three steps: `gateway` decides about listeners; `route` and `ingress` turn each route into its share of each
//! Gateway, which is kept until something that it has read changes; `output` sorts the shares into files.
//!
//! Invariants: the files of a Gateway compile, whatever the objects are (`check`, `output::budget`); no text of an object
//! becomes a variable, a template or the name of a file (`yaml`).

mod api;
mod backend;
mod check;
mod gaps;
mod gateway;
mod host;
mod ingress;
mod kind;
mod lookup;
pub mod mesh;
mod objects;
mod output;
mod patch;
mod policy;
mod round;
mod route;
mod status;
mod translation;
pub mod workload;
mod yaml;

pub use gateway::nodes::node_addresses;
pub use kind::{Key, Kind, Name};
pub use lookup::LastGoodCertificate;
pub use objects::{ManifestReport, Object, Objects};
pub use policy::{PolicyReview, permitted_paths, policy_crd};
pub use round::Translator;
pub use status::Status;
pub use translation::{
    Event, File, GatewayOutput, Proxies, ROOT_FILE, Settings, Stamp, Translation, translate,
};
pub use yaml::to_yaml;
