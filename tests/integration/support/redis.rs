//! Redis as Debian ships it.

use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};

use super::eventually;
use super::upstream::Refusing;

/// A running server, on a socket file: nobody has to find a free port for it.
pub(crate) struct Redis {
    child: Child,
    options: Vec<String>,
    socket: PathBuf,
    folder: tempfile::TempDir,
}

impl Redis {
    pub(crate) async fn start() -> Self {
        Self::with(&[]).await
    }

    /// With more than the usual options; the last word wins.
    pub(crate) async fn with(options: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let socket = folder.path().join("redis.sock");
        // Sentinels want a file that they may write.
        std::fs::write(folder.path().join("redis.conf"), "").expect("a writable folder");
        let options: Vec<String> = options.iter().map(ToString::to_string).collect();
        let redis = Self {
            child: spawn(&folder, &options),
            options,
            socket,
            folder,
        };
        redis.listens().await;
        redis
    }

    async fn listens(&self) {
        eventually("redis listens", || UnixStream::connect(&self.socket).is_ok()).await;
    }

    /// Ends the process with everything that it knows.
    pub(crate) fn kill(&mut self) {
        self.child.kill().expect("our child");
        self.child.wait().expect("our child");
    }

    /// Starts again where it was, after [`Redis::kill`].
    pub(crate) async fn start_again(&mut self) {
        self.child = spawn(&self.folder, &self.options);
        self.listens().await;
    }

    /// Stops the process in the middle of whatever it does, or lets it go on.
    pub(crate) fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).expect("our child");
    }

    /// One that has a port too.
    pub(crate) async fn at(address: SocketAddr) -> Self {
        Self::with(&["--port", &address.port().to_string()]).await
    }

    /// Where it listens.
    pub(crate) fn socket(&self) -> &Path {
        &self.socket
    }

    /// What its own client prints after a command.
    pub(crate) fn ask(&self, command: &[&str]) -> String {
        let output = Command::new("redis-cli")
            .arg("-s")
            .arg(&self.socket)
            .args(command)
            .stdin(Stdio::null())
            .output()
            .expect("this test needs redis-cli");
        let text = String::from_utf8(output.stdout).expect("text");
        assert!(output.status.success(), "{command:?}: {text}");
        text.trim_end().to_owned()
    }
}

fn spawn(folder: &tempfile::TempDir, options: &[String]) -> Child {
    Command::new("redis-server")
        .arg(folder.path().join("redis.conf"))
        .args(["--port", "0", "--bind", "127.0.0.1", "--save", "", "--unixsocket"])
        .arg(folder.path().join("redis.sock"))
        .args(options)
        .current_dir(folder.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .expect("this test needs redis: apt-get install redis-server")
}

/// An address for a server that is told its port. It stays reserved until the tests end.
pub(crate) fn free() -> SocketAddr {
    static RESERVED: Mutex<Vec<Refusing>> = Mutex::new(Vec::new());
    let reserved = Refusing::reserve();
    let address = reserved.address();
    RESERVED.lock().push(reserved);
    address
}

impl Drop for Redis {
    fn drop(&mut self) {
        // Fails only on a process that has ended.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
