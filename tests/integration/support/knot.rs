//! Knot DNS: a real name server for `shop.test` and `blog.test`, which takes updates with a TSIG key.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use super::daemon::{Daemon, ReservedPort};
use super::eventually;

/// Secret of the keys `acme-key` (hmac-sha256) and `long-key` (hmac-sha512).
pub(crate) const SECRET: &str = "c2VjcmV0IG9mIHRoZSB0ZXN0IG9mIHVwZGF0ZXMh+/8=";

const ZONES: [&str; 2] = ["shop.test", "blog.test"];

pub(crate) struct Knot {
    _daemon: Daemon,
    port: ReservedPort,
    folder: tempfile::TempDir,
}

impl Knot {
    /// Both zones have these lines beside SOA and NS. The name server has no address, so nobody looks for it on port 53.
    pub(crate) async fn start(records: &str) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let port = ReservedPort::new();
        let zone = format!("$TTL 60\n@ SOA ns ops 1 60 60 60 60\n@ NS ns\n@ A 127.0.0.1\n{records}\n");
        let mut config = format!(
            "server:\n  rundir: {0}\n  listen: 127.0.0.1@{1}\n  udp-workers: 1\n  tcp-workers: 1\n  background-workers: 1\n\
             log:\n  - target: stderr\n    any: info\n\
             database:\n  storage: {0}\n  journal-db-max-size: 16M\n\
             key:\n  - id: acme-key\n    algorithm: hmac-sha256\n    secret: {SECRET}\n  \
             - id: long-key\n    algorithm: hmac-sha512\n    secret: {SECRET}\n\
             acl:\n  - id: acme\n    key: [acme-key, long-key]\n    action: update\n    update-type: TXT\n\
             template:\n  - id: default\n    storage: {0}\n    acl: acme\nzone:\n",
            folder.path().display(),
            port.address().port()
        );
        for name in ZONES {
            std::fs::write(folder.path().join(format!("{name}.zone")), &zone).expect("a folder");
            config.extend(["  - domain: ", name, "\n"]);
        }
        let file = folder.path().join("knot.conf");
        std::fs::write(&file, config).expect("a folder");
        let daemon = Daemon::start(Command::new(program("knotd")).arg("-c").arg(file), &[&port]).await;
        let knot = Self {
            _daemon: daemon,
            port,
            folder,
        };
        eventually("the zones are loaded", || {
            knot.records("SOA").len() == ZONES.len()
        })
        .await;
        knot
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.port.address()
    }

    /// Beginning of a command line that controls the server.
    pub(crate) fn control(&self) -> String {
        format!(
            "{} -s {}/knot.sock",
            program("knotc").display(),
            self.folder.path().display()
        )
    }

    /// The records of a type in both zones, a line for each.
    pub(crate) fn records(&self, kind: &str) -> Vec<String> {
        let read = Command::new("sh")
            .args(["-c", &format!("{} zone-read --", self.control())])
            .output();
        let text = String::from_utf8(read.expect("a shell").stdout).expect("text");
        let lines = text.lines().filter(|line| line.split(' ').nth(3) == Some(kind));
        lines.map(str::to_owned).collect()
    }
}

/// Debian has them in a folder that is not in the `PATH` of ordinary users.
fn program(name: &str) -> PathBuf {
    Some(PathBuf::from("/usr/sbin").join(name))
        .filter(|path| path.exists())
        .unwrap_or_else(|| name.into())
}
