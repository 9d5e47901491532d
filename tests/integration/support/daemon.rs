//! Servers from the system's packages that need to be told their port.

use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};

use socket2::{Domain, Socket, Type};

use super::eventually;

/// A port that the kernel gives to no other test. A server that sets `SO_REUSEADDR` can listen on it.
pub(crate) struct ReservedPort(Socket);

impl ReservedPort {
    pub(crate) fn new() -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        socket
            .bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
            .expect("a free port");
        socket.set_reuse_address(true).expect("a socket");
        Self(socket)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.0.local_addr().expect("bound").as_socket().expect("IP")
    }
}

/// A process that ends with the test. Its output is shown if the test fails.
pub(crate) struct Daemon {
    child: Child,
    log: tempfile::NamedTempFile,
}

impl Daemon {
    /// Starts the command and waits until it listens.
    pub(crate) async fn start(command: &mut Command, ports: &[&ReservedPort]) -> Self {
        let log = tempfile::NamedTempFile::new().expect("a file");
        let output = || log.as_file().try_clone().expect("a file");
        let child = command
            .stdin(Stdio::null())
            .stdout(output())
            .stderr(output())
            .spawn();
        let program = command.get_program().display();
        let child =
            child.unwrap_or_else(|error| panic!("this test needs `apt-get install {program}`: {error}"));
        let daemon = Self { child, log };
        for port in ports {
            eventually("the server listens", || {
                TcpStream::connect(port.address()).is_ok()
            })
            .await;
        }
        daemon
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // Fails only on a process that has ended.
        drop(self.child.kill());
        drop(self.child.wait());
        if std::thread::panicking() {
            eprintln!("{}", std::fs::read_to_string(self.log.path()).unwrap_or_default());
        }
    }
}
