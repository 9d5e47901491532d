//! A PostgreSQL server in a folder of its own. Its programs are those in `POSTGRES_BIN`, or Debian's.

use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, geteuid, kill_process};

use super::eventually;
use super::pki::Issued;

/// A running server. Over TCP it wants a password.
pub(crate) struct Postgres {
    child: Option<Child>,
    pooler: Option<Child>,
    options: Vec<String>,
    pub(crate) port: u16,
    folder: tempfile::TempDir,
}

/// User `nobody`, if the tests run as root, which PostgreSQL refuses.
fn user() -> Option<u32> {
    geteuid().is_root().then_some(65_534)
}

fn program(name: &str) -> PathBuf {
    if let Some(folder) = std::env::var_os("POSTGRES_BIN").filter(|_| !name.starts_with('/')) {
        return Path::new(&folder).join(name);
    }
    let versions = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten();
    let found = versions
        .map(|version| version.path().join("bin").join(name))
        .filter(|path| path.exists());
    found.max().unwrap_or_else(|| name.into())
}

impl Postgres {
    fn without_data() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        chown(folder.path(), user(), user()).expect("our folder");
        Self {
            child: None,
            pooler: None,
            options: Vec::new(),
            port: 0,
            folder,
        }
    }

    pub(crate) async fn start(tls: Option<&Issued>) -> Self {
        let mut this = Self::without_data();
        this.run(
            "initdb",
            &[
                "-D",
                "data",
                "-U",
                "test",
                "-E",
                "UTF8",
                "--no-locale",
                "--no-sync",
                "--auth-local=trust",
                "--auth-host=scram-sha-256",
            ],
        );
        if let Some(issued) = tls {
            this.install(&issued.cert, "server.crt");
            this.install(&issued.key, "server.key");
            this.options.push("--ssl=on".to_owned());
        }
        // A checkpoint, such as that of the next backup, would remove the WAL of a replica that has not connected yet.
        let kept = match this.version() {
            13.. => "--wal_keep_size=128MB",
            _ => "--wal_keep_segments=8",
        };
        this.options.push(kept.to_owned());
        this.port = super::redis::free().port();
        this.start_again().await;
        this.sql("alter user test password 'p@ss'");
        this
    }

    /// Starts a streaming replica.
    pub(crate) async fn replica(&self) -> Self {
        let mut replica = Self::without_data();
        replica.run(
            "pg_basebackup",
            &["-D", "data", "-RN", "-c", "fast", "-d", &self.url()],
        );
        replica.options.clone_from(&self.options);
        replica.port = super::redis::free().port();
        replica.start_again().await;
        replica
    }

    /// The major version.
    pub(crate) fn version(&self) -> u32 {
        let text = std::fs::read_to_string(self.folder.path().join("data/PG_VERSION"));
        text.expect("our file")
            .trim()
            .parse()
            .expect("version 10 or later")
    }

    /// Waits until the replica has become a primary. `pg_promote()` exists only from version 12 on.
    pub(crate) fn promote(&self) {
        self.run("pg_ctl", &["promote", "-D", "data"]);
    }

    pub(crate) async fn follow(&mut self, primary: &Self) {
        self.stream_from(&primary.url()).await;
    }

    /// Leaves the replica without a primary.
    pub(crate) async fn detach(&mut self) {
        self.stream_from("").await;
    }

    /// Before version 13, this needs a restart.
    async fn stream_from(&mut self, url: &str) {
        let setting = format!("primary_conninfo = '{url}'");
        if self.version() >= 12 {
            self.sql(&format!("alter system set {setting}"));
        } else {
            // Here an empty value would mean libpq's defaults.
            self.write_recovery_conf(if url.is_empty() { "" } else { &setting });
        }
        if self.version() >= 13 {
            self.sql("select pg_reload_conf()");
        } else {
            self.stop();
            self.start_again().await;
        }
    }

    /// Makes the server a replica at its next start.
    pub(crate) fn demote(&self) {
        if self.version() >= 12 {
            std::fs::write(self.folder.path().join("data/standby.signal"), "").expect("our folder");
        } else {
            self.write_recovery_conf("");
        }
    }

    /// Before version 12, this file has the settings of a replica.
    fn write_recovery_conf(&self, setting: &str) {
        let path = self.folder.path().join("data/recovery.conf");
        let settings = format!("standby_mode = on\nrecovery_target_timeline = latest\n{setting}\n");
        std::fs::write(&path, settings).expect("our folder");
        chown(&path, user(), user()).expect("our file");
    }

    /// Stops another server, and restarts this one at its address.
    pub(crate) async fn take_place_of(&mut self, other: &mut Self) {
        other.stop();
        self.stop();
        self.port = other.port;
        self.start_again().await;
    }

    pub(crate) fn address(&self) -> std::net::SocketAddr {
        ([127, 0, 0, 1], self.port).into()
    }

    pub(crate) fn url(&self) -> String {
        format!("postgres://test:p%40ss@127.0.0.1:{}/postgres", self.port)
    }

    pub(crate) async fn start_again(&mut self) {
        let mut command = self.command("postgres");
        command
            .args(["-D", "data", "-h", "127.0.0.1", "-F", "-k"])
            .arg(self.folder.path())
            .args(&self.options);
        self.child = Some(command.stderr(Stdio::null()).spawn().expect("postgres"));
        eventually("PostgreSQL is ready", || {
            self.command("pg_isready")
                .output()
                .expect("pg_isready")
                .status
                .success()
        })
        .await;
    }

    /// Starts PgBouncer in transaction mode with two sessions, which it uses in turn. Returns its URL.
    pub(crate) async fn start_pooler(&mut self) -> String {
        let port = super::redis::free().port();
        let settings = format!(
            "[databases]\npostgres = host={} port={} user=test\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}
unix_socket_dir =\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 2\nserver_round_robin = 1\n",
            self.folder.path().display(),
            self.port
        );
        std::fs::write(self.folder.path().join("pooler.ini"), settings).expect("our folder");
        let mut command = self.command("/usr/sbin/pgbouncer");
        let pooler = command.arg("pooler.ini").stderr(Stdio::null()).spawn();
        self.pooler = Some(pooler.expect("this test needs PgBouncer: apt-get install pgbouncer"));
        eventually("PgBouncer listens", || {
            std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
        })
        .await;
        format!("postgres://test@127.0.0.1:{port}/postgres")
    }

    /// Ends the server and its sessions without a checkpoint.
    pub(crate) fn crash(&mut self) {
        self.end(Signal::QUIT);
    }

    /// Ends the server when its replicas have all its WAL.
    pub(crate) fn stop(&mut self) {
        self.end(Signal::INT);
    }

    /// Refuses logins, and ends the server when its last session has ended.
    pub(crate) fn begin_smart_shutdown(&self) {
        kill_process(
            Pid::from_child(self.child.as_ref().expect("a server")),
            Signal::TERM,
        )
        .expect("our child");
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.child
            .take_if(|child| child.try_wait().expect("our child").is_some());
        self.child.is_none()
    }

    fn end(&mut self, signal: Signal) {
        if let Some(mut child) = self.child.take() {
            kill_process(Pid::from_child(&child), signal).expect("our child");
            child.wait().expect("our child");
        }
    }

    pub(crate) fn sql(&self, statements: &str) -> String {
        self.run("psql", &["-XAtc", statements])
    }

    pub(crate) fn run(&self, name: &str, arguments: &[&str]) -> String {
        let output = self.command(name).args(arguments).output();
        let output = output.expect("this test needs PostgreSQL: apt-get install postgresql");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn install(&self, file: &Path, name: &str) {
        let path = self.folder.path().join("data").join(name);
        std::fs::copy(file, &path).expect("a writable folder");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).expect("our file");
        chown(&path, user(), user()).expect("our file");
    }

    fn command(&self, name: &str) -> Command {
        let mut command = Command::new(program(name));
        command.current_dir(self.folder.path()).stdin(Stdio::null());
        command
            .env("PGHOST", self.folder.path())
            .env("PGPORT", self.port.max(1).to_string());
        command.envs([("PGUSER", "test"), ("PGDATABASE", "postgres")]);
        if let Some(user) = user() {
            command.uid(user).gid(user);
        }
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if let Some(mut pooler) = self.pooler.take() {
            drop(pooler.kill());
            drop(pooler.wait());
        }
        self.crash();
    }
}
