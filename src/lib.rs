//! Bellwether: a layer-7 proxy that keeps working when your services do not.
//!
//! A [`Proxy`] runs inside your program, from the same YAML as the executable. Its [`Client`] is a [`tower::Service`], so your calls get
//! retries, breakers and failover without a sidecar.
//!
//! ```no_run
//! # async fn example() -> std::io::Result<()> {
//! let yaml = "
//! admin: off
//! telemetry: { access_log: off }
//! listeners: { web: 127.0.0.1:0 }
//! routes: [{ cluster: store }]
//! clusters:
//!   store: { endpoints: [10.0.0.1:2379, 10.0.0.2:2379, 10.0.0.3:2379], leader: etcd }
//! ";
//! let proxy = bellwether::Proxy::start(yaml).await?;
//! proxy.ready().await?;
//! let url = format!("http://{}/", proxy.address("web")?); // for clients such as reqwest
//! proxy.reload(yaml.replace("10.0.0.3", "10.0.0.4")).await?;
//! proxy.shutdown().await
//! # }
//! ```
//!
//! # Calling it
//!
//! Keep a client and clone it: each new one opens a connection.
//!
//! ```no_run
#![cfg_attr(doc, doc = include_str!("../examples/library/calls.rs"))]
//! ```
//!
//! # Sharing a process
//!
//! - The proxy has its own threads (`runtime.worker_threads`). It handles no signal, raises no limit, installs no logger or allocator, and
//!   does not speak to systemd. Several proxies can run side by side.
//! - Defaults are those of the executable: without the first two lines above, it opens the admin port 9900 and writes an access log to
//!   standard output. Relative paths begin in the working directory.
//! - Its messages are `tracing` events. Your subscriber decides their level and format, and the executable's masking of secrets in log
//!   lines does not apply.
//! - Load shedding measures the whole process, including your own memory and descriptors.
//! - [`Proxy::shutdown`] skips `runtime.drain.min` and `wait_for_app`, because your program chooses the moment.
//!
//! # The other modules
//!
//! They are the crates that the executable is made of. Released public items keep their paths and signatures.
//! New programs should use [`Proxy`] and [`Client`].

mod library;

pub use bellwether_app::embedded::Status;
pub use library::{Client, Proxy};

pub use bellwether_admin as admin;
pub use bellwether_app as app;
pub use bellwether_cli as cli;
pub use bellwether_compile as compile;
pub use bellwether_config as config;
pub use bellwether_discovery as discovery;
pub use bellwether_headers as headers;
pub use bellwether_message as message;
pub use bellwether_net as net;
pub use bellwether_proxy as proxy;
pub use bellwether_proxy::listen as server;
pub use bellwether_raft as raft;
pub use bellwether_remote as remote;
pub use bellwether_route as route;
pub use bellwether_store as store;
pub use bellwether_telemetry as telemetry;
pub use bellwether_wire as wire;

/// The crate `bellwether-cluster`.
pub mod cluster {
    pub use bellwether_cluster::*;
}

/// The crate `bellwether-snapshot`, with the modules that were part of it in earlier versions.
pub mod snapshot {
    pub use bellwether_compile::diff::{self, Outline, SnapshotDiff};
    pub use bellwether_compile::{self as compile, Compiled, Plan, check_restart_only, compile, dry_run};
    pub use bellwether_snapshot::*;
}
