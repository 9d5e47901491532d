//! Three services that do not replicate, with faults that a test can switch.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::support::client::{Answer, ask, get};
use crate::support::proxy::{Proxy, with};
use crate::support::upstream::{Received, Upstream};
use crate::support::{eventually, eventually_async};

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) enum Mode {
    #[default]
    Up,
    /// Resets every connection after a request, without applying it.
    Dead,
    Hangs,
    Responds(u16),
    /// Serves GET, and is dead for PUT.
    LosesWrites,
}

#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "independent faults")]
pub(super) struct Data {
    pub(super) mode: Mode,
    /// Bodies of the applied POSTs.
    pub(super) appended: Vec<String>,
    /// Version and value of each register.
    pub(super) values: HashMap<String, (String, Vec<u8>)>,
    /// For controls: acknowledges the PUTs of reads without applying them.
    pub(super) ignores_write_backs: bool,
    /// Responds 403 for the path of the roster.
    pub(super) refuses_roster: bool,
    /// Keeps the keys of each `authorization` apart, and responds 401 without one.
    pub(super) has_tenants: bool,
    /// Does not compare versions.
    pub(super) takes_every_put: bool,
    /// Does not return versions.
    pub(super) hides_versions: bool,
    /// Delay of the PUTs of writes.
    pub(super) delay: Duration,
}

impl Data {
    fn serve(&mut self, index: usize, request: &Received) -> Option<(u16, String, Vec<u8>)> {
        let tenant = request.fields.get("authorization").filter(|_| self.has_tenants);
        let key = format!("{}{}", tenant.unwrap_or(""), request.target);
        let stored = self.values.get(&key);
        let status = match (self.mode, request.method.as_str()) {
            (Mode::Dead, _) | (Mode::LosesWrites, "PUT") => return None,
            (Mode::Responds(status), _) => status,
            _ if self.has_tenants && tenant.is_none() => 401,
            _ if self.refuses_roster && request.target.starts_with("/.") => 403,
            (_, "PUT") if request.body.len() > 6 << 20 => 413,
            (_, "POST") if request.target.starts_with("/status/") => request.target[8..].parse().unwrap(),
            (_, "POST") => {
                self.appended.push(String::from_utf8_lossy(&request.body).into());
                201
            }
            (_, "PUT") if self.ignores_write_backs && request.fields.has("x-bellwether-copy") => 204,
            (_, "PUT") => match request.fields.get("x-bellwether-version")? {
                version if !self.takes_every_put && stored.is_some_and(|(known, _)| **known >= *version) => {
                    412
                }
                version => {
                    self.values.insert(key, (version.into(), request.body.clone()));
                    204
                }
            },
            _ => match stored {
                Some((_, value)) if self.hides_versions => return Some((200, String::new(), value.clone())),
                Some((version, value)) => {
                    return Some((200, format!("x-bellwether-version: {version}\r\n"), value.clone()));
                }
                None => 404,
            },
        };
        Some((status, String::new(), index.to_string().into()))
    }
}

pub(crate) struct Stores {
    pub(super) servers: [Upstream; 3],
    data: [Arc<Mutex<Data>>; 3],
}

impl Stores {
    pub(crate) fn new() -> Self {
        let data: [Arc<Mutex<Data>>; 3] = Default::default();
        Self {
            servers: [0, 1, 2].map(|index| server(index, Arc::clone(&data[index]))),
            data,
        }
    }

    pub(super) fn at(&self, index: usize) -> MutexGuard<'_, Data> {
        self.data[index].lock()
    }

    pub(super) fn set(&self, modes: [Mode; 3]) {
        (0..3).for_each(|index| self.at(index).mode = modes[index]);
    }

    pub(crate) fn addresses(&self) -> [SocketAddr; 3] {
        self.servers.each_ref().map(Upstream::address)
    }

    /// A configuration with these keys of the route, separated by `;`.
    pub(super) fn config(&self, route: &str, replicate: &str) -> String {
        let route: Vec<_> = route
            .split(';')
            .map(|line| format!("    {}\n", line.trim()))
            .collect();
        let cluster =
            format!("    replicate: {replicate}\n    load_balancing: round_robin\n    slow_start: off\n");
        with(&route.concat(), &cluster, &self.addresses())
    }

    /// Waits until every store has applied exactly these writes. A repetition of the last one is allowed.
    pub(super) async fn all_have(&self, expected: &[impl AsRef<str>]) {
        let expected: Vec<&str> = expected.iter().map(AsRef::as_ref).collect();
        for index in 0..3 {
            eventually("the last write arrives", || {
                self.at(index)
                    .appended
                    .iter()
                    .any(|body| Some(&&**body) == expected.last())
            })
            .await;
            let mut applied = self.at(index).appended.clone();
            applied.dedup();
            assert_eq!(applied, expected, "store {index}");
        }
    }
}

fn server(index: usize, data: Arc<Mutex<Data>>) -> Upstream {
    Upstream::each(move |mut peer| {
        let data = Arc::clone(&data);
        async move {
            while let Some(request) = peer.request().await? {
                while data.lock().mode == Mode::Hangs {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                let delay = data.lock().delay;
                if request.method == "PUT" && !request.fields.has("x-bellwether-copy") {
                    tokio::time::sleep(delay).await;
                }
                let Some((status, fields, body)) = data.lock().serve(index, &request) else {
                    break;
                };
                peer.answer(&request, status, &fields, &body).await?;
            }
            peer.reset();
            Ok(())
        }
    })
}

/// `ack` with enough time for a busy machine.
pub(super) const MAJORITY: &str = "ack: { copies: majority, within: 30s }";

pub(super) async fn post(proxy: &Proxy, body: &str) -> Answer {
    ask(proxy.web(), "POST", "/write", "", body.as_bytes()).await
}

/// The stores that serve twelve reads.
pub(super) async fn readers(proxy: &Proxy) -> String {
    let mut names = BTreeSet::new();
    for _ in 0..12 {
        names.insert(get(proxy.web(), "/").await.text());
    }
    names.into_iter().collect()
}

pub(super) const IN_MEMORY: &str = "{ late: memory }";

pub(super) fn in_folder(folder: &Path) -> String {
    format!("{{ late: \"{}\" }}", folder.display())
}

pub(super) fn outcome(answer: &Answer) -> (u16, &str) {
    (
        answer.status,
        answer.fields.get("x-bellwether-outcome").unwrap_or(""),
    )
}

pub(super) async fn late_writes_become(proxy: &Proxy, count: f64) {
    eventually_async("the number of late writes is right", || async {
        proxy.metrics().await.sum("bellwether_late_writes", &[]) == count
    })
    .await;
}

/// Runs `bellwether copies`, and returns what it prints.
pub(super) fn copies_command(proxy: &Proxy, arguments: &[&str]) -> String {
    command(proxy, "copies", arguments)
}

/// Runs a command of the program, and returns what it prints.
pub(super) fn command(proxy: &Proxy, name: &str, arguments: &[&str]) -> String {
    let mut command = std::process::Command::new(crate::support::binary());
    let output = command
        .arg(name)
        .args(arguments)
        .args(["--admin", &proxy.admin().to_string()])
        .output()
        .unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}
