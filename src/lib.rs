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
//! - Load shedding counts the descriptors of the whole process. The proxy cannot tell its memory from yours, so a shortage of memory
//!   only shrinks its cache, unless you set `runtime.overload.max_memory`, which applies to the whole process.
//! - [`Proxy::shutdown`] skips `runtime.drain.min` and `wait_for_app`, because your program chooses the moment.

mod library;

pub use bellwether_app::embedded::Status;
pub use library::{Client, Proxy};
