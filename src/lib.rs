//! Bellwether: a layer-7 proxy that keeps working when your services do not.
//!
//! Each folder beside this file is a crate, and sees only those below it (`docs/contributing/architecture.md` has the table). This one
//! gives them a common name. Their items are internal, and may change in any version.

pub use bellwether_admin as admin;
pub use bellwether_app as app;
pub use bellwether_cli as cli;
pub use bellwether_cluster as cluster;
pub use bellwether_config as config;
pub use bellwether_headers as headers;
pub use bellwether_message as message;
pub use bellwether_net as net;
pub use bellwether_proxy as proxy;
pub use bellwether_raft as raft;
pub use bellwether_route as route;
pub use bellwether_server as server;
pub use bellwether_snapshot as snapshot;
pub use bellwether_store as store;
pub use bellwether_telemetry as telemetry;
pub use bellwether_wire as wire;
