//! Integration with systemd: notifications about the state of the proxy, and socket activation.
//!
//! Without systemd, nothing here has an effect: notifications need `NOTIFY_SOCKET` in the environment, sockets need
//! `LISTEN_FDS`. A failed notification does not affect the service, so it appears in the debug log at most.
//!
//! Sockets arrive as plain numbers, which safe code cannot turn into owned descriptors. Duplicating them by `pidfd_getfd`
//! on the own process fails under the usual filters of system calls (`@system-service`, the defaults of container
//! runtimes), because it counts as debugging. The `listenfd` crate adopts the descriptors themselves, and checks that
//! they are sockets.

use std::env;
use std::ffi::OsStr;
use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use listenfd::ListenFd;
use rustix::net::sockopt::socket_acceptconn;
use sd_notify::NotifyState;

use bellwether_net::SocketAddress;
use bellwether_net::tcp::BoundSocket;

/// Reports that every configured listener accepts connections.
///
/// # Errors
/// The notification could not be sent. This applies to all notifications of this module.
pub(crate) fn ready(status: &str) -> io::Result<()> {
    notify(&[NotifyState::Ready, NotifyState::Status(&one_line(status))])
}

/// Reports that a new configuration is being read. [`ready`] must follow, even if the configuration was refused.
///
/// # Errors
/// As [`ready`].
pub(crate) fn reloading() -> io::Result<()> {
    // systemd 253 and newer requires the time, to distinguish this reload from the previous one.
    notify(&[NotifyState::Reloading, NotifyState::monotonic_usec_now()?])
}

/// Reports that the process drains and will exit.
///
/// # Errors
/// As [`ready`].
pub(crate) fn stopping(status: &str) -> io::Result<()> {
    notify(&[NotifyState::Stopping, NotifyState::Status(&one_line(status))])
}

/// Sets the text that `systemctl status` shows.
///
/// # Errors
/// As [`ready`].
pub(crate) fn status(status: &str) -> io::Result<()> {
    notify(&[NotifyState::Status(&one_line(status))])
}

/// Reports that another process is the main process now. systemd accepts this only from the current main process.
///
/// # Errors
/// As [`ready`].
pub(crate) fn main_pid(pid: u32) -> io::Result<()> {
    notify(&[NotifyState::MainPid(pid)])
}

/// Reports that the process is alive. To be sent every [`watchdog_interval`], from a place that a hanging proxy would block.
///
/// # Errors
/// As [`ready`].
pub(crate) fn watchdog() -> io::Result<()> {
    notify(&[NotifyState::Watchdog])
}

/// Interval for [`watchdog`]: half of the time after which systemd takes action, as `sd_watchdog_enabled(3)` recommends.
/// None without a watchdog.
pub(crate) fn watchdog_interval() -> Option<Duration> {
    let limit = sd_notify::watchdog_enabled().filter(|limit| !limit.is_zero());
    limit.map(|limit| (limit / 2).max(Duration::from_millis(1)))
}

/// True if a service manager runs this process and expects its notifications.
pub(crate) fn is_service() -> bool {
    env::var_os("NOTIFY_SOCKET").is_some()
}

/// Time limit for a notification, so that a service manager that does not read cannot stop the supervisor.
const SEND_LIMIT: Duration = Duration::from_millis(500);

/// Sends a notification. The `sd_notify` crate would take the name of an abstract socket for a path.
fn notify(states: &[NotifyState<'_>]) -> io::Result<()> {
    let Some(name) = env::var_os("NOTIFY_SOCKET") else {
        return Ok(());
    };
    let message: String = states.iter().map(|state| format!("{state}\n")).collect();
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_LIMIT))?;
    socket.send_to_addr(message.as_bytes(), &manager_address(&name)?)?;
    Ok(())
}

/// Address for a value of `NOTIFY_SOCKET`: a path, or `@` and a name in the abstract namespace (sd_notify(3)).
fn manager_address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(name),
    }
}

/// Removes line breaks, which would start another assignment in the notification.
fn one_line(text: &str) -> String {
    text.replace(['\n', '\r'], " ")
}

/// Sockets that systemd opened for this service.
#[derive(Debug, Default)]
pub struct Activated {
    sockets: Vec<Socket>,
}

#[derive(Debug)]
struct Socket {
    name: Option<String>,
    address: SocketAddress,
    bound: BoundSocket,
}

impl Activated {
    /// Takes the sockets that the environment announces, non-blocking and closed on exec; none without systemd.
    ///
    /// To be called once, at the start and before any thread exists, because it removes the announcement from the
    /// environment.
    ///
    /// # Errors
    /// `InvalidInput` if a descriptor is no listening stream socket, as with `ListenDatagram=` or `Accept=yes`.
    pub fn receive() -> io::Result<Self> {
        // sd_listen_fds(3): the names in the order of the descriptors, separated by colons.
        let names = env::var("LISTEN_FDNAMES").unwrap_or_default();
        let mut names = names.split(':');
        let mut given = ListenFd::from_env();
        let mut sockets = Vec::with_capacity(given.len());
        for index in 0..given.len() {
            let name = names.next().filter(|name| !name.is_empty()).map(str::to_owned);
            let bound = take(&mut given, index)?;
            sockets.push(Socket {
                name,
                address: bound.local_addr()?,
                bound,
            });
        }
        Ok(Self { sockets })
    }

    /// Sockets for the listener `name` at `address`: those whose `FileDescriptorName=` is the name of the listener,
    /// otherwise those with its address. `None` if there are none; the listener then opens its own.
    ///
    /// A matching name has priority over the address, because it was set for this purpose. Usually there is one socket
    /// and several workers; [`super::upgrade::distribute`] shares it.
    pub(crate) fn take(&mut self, name: &str, address: &SocketAddress) -> Option<Vec<BoundSocket>> {
        let by_name = |socket: &mut Socket| socket.name.as_deref() == Some(name);
        let by_address = |socket: &mut Socket| socket.address == *address;
        let mut taken: Vec<BoundSocket> = self.sockets.extract_if(.., by_name).map(|s| s.bound).collect();
        if taken.is_empty() {
            taken = self.sockets.extract_if(.., by_address).map(|s| s.bound).collect();
        }
        (!taken.is_empty()).then_some(taken)
    }

    /// Sockets that no listener uses, for a warning: connections to them are refused or hang.
    pub(crate) fn left(&self) -> impl Iterator<Item = &SocketAddress> {
        self.sockets.iter().map(|socket| &socket.address)
    }
}

fn take(given: &mut ListenFd, index: usize) -> io::Result<BoundSocket> {
    let bound = match given.take_tcp_listener(index) {
        Ok(Some(listener)) => {
            listener.set_nonblocking(true)?;
            BoundSocket::Tcp(listener)
        }
        // A descriptor of another kind stays in `given`.
        Err(_) => match given.take_unix_listener(index).unwrap_or(None) {
            Some(listener) => {
                listener.set_nonblocking(true)?;
                BoundSocket::Unix(listener)
            }
            None => return Err(not_listening()),
        },
        Ok(None) => return Err(not_listening()),
    };
    let listens = match &bound {
        BoundSocket::Tcp(listener) => socket_acceptconn(listener)?,
        BoundSocket::Unix(listener) => socket_acceptconn(listener)?,
    };
    if listens { Ok(bound) } else { Err(not_listening()) }
}

fn not_listening() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidInput,
        "a socket from systemd does not listen for streams: use ListenStream= and Accept=no",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixListener;
    use std::process::Command;

    /// A command that runs one of the functions below in a process of its own, where the environment may be set.
    fn child(name: &str, script: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", script])
            .arg(env::current_exe().unwrap())
            .args(["--exact", &format!("systemd::tests::{name}")])
            .env("BELLWETHER_TEST_CHILD", name);
        command
    }

    fn is_child(name: &str) -> bool {
        env::var("BELLWETHER_TEST_CHILD").is_ok_and(|child| child == name)
    }

    #[test]
    fn sockets_from_systemd_go_to_the_listener_of_their_name_or_address() {
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("named.sock");
        let unix = UnixListener::bind(&path).unwrap();
        let script = r#"exec 3<&0 4<&1 0</dev/null 1>/dev/null; export LISTEN_PID=$$; exec "$0" "$@""#;
        let status = child("takes_sockets", script)
            .env("LISTEN_FDS", "2")
            .env("LISTEN_FDNAMES", "bellwether.socket:internal")
            .env("BELLWETHER_TEST_ADDRESS", tcp.local_addr().unwrap().to_string())
            .stdin(OwnedFd::from(tcp))
            .stdout(OwnedFd::from(unix))
            .status()
            .unwrap();
        assert!(status.success());
    }

    /// Child process of the test above; not a test itself.
    #[test]
    fn takes_sockets() {
        if !is_child("takes_sockets") {
            return;
        }
        let address: std::net::SocketAddr = env::var("BELLWETHER_TEST_ADDRESS").unwrap().parse().unwrap();
        let mut activated = Activated::receive().unwrap();
        assert_eq!(activated.left().count(), 2);
        let elsewhere = SocketAddress::Ip(([127, 0, 0, 1], 1).into());
        assert!(activated.take("web", &elsewhere).is_none());
        let named = activated.take("internal", &elsewhere).unwrap();
        assert!(matches!(named[..], [BoundSocket::Unix(_)]));
        let web = activated.take("web", &SocketAddress::Ip(address)).unwrap();
        assert!(matches!(web[..], [BoundSocket::Tcp(_)]));
        assert_eq!(activated.left().count(), 0);
        assert!(env::var_os("LISTEN_FDS").is_none());
    }

    #[test]
    fn a_socket_that_does_not_listen_is_refused() {
        let (one, _other) = std::os::unix::net::UnixStream::pair().unwrap();
        let script = r#"exec 3<&0 0</dev/null 1>/dev/null; export LISTEN_PID=$$; exec "$0" "$@""#;
        let status = child("refuses_socket", script)
            .env("LISTEN_FDS", "1")
            .stdin(OwnedFd::from(one))
            .status()
            .unwrap();
        assert!(status.success());
    }

    /// Child process of the test above; not a test itself.
    #[test]
    fn refuses_socket() {
        if is_child("refuses_socket") {
            assert_eq!(
                Activated::receive().unwrap_err().kind(),
                io::ErrorKind::InvalidInput
            );
        }
    }

    #[test]
    fn notices_reach_the_service_manager() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        receives_notices(&UnixDatagram::bind(&path).unwrap(), path.as_os_str());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn notices_reach_an_abstract_socket() {
        let name = format!("bellwether-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        receives_notices(
            &UnixDatagram::bind_addr(&address).unwrap(),
            format!("@{name}").as_ref(),
        );
    }

    fn receives_notices(manager: &UnixDatagram, name: &OsStr) {
        let status = child("sends_notices", r#"exec "$0" "$@" >/dev/null"#)
            .env("NOTIFY_SOCKET", name)
            .env("WATCHDOG_USEC", "10000000")
            .status()
            .unwrap();
        assert!(status.success());
        let mut buffer = [0; 512];
        let mut next = || {
            let length = manager.recv(&mut buffer).unwrap();
            String::from_utf8(buffer[..length].to_vec()).unwrap()
        };
        assert_eq!(next(), "READY=1\nSTATUS=2 listeners MAINPID=1\n");
        assert!(next().starts_with("RELOADING=1\nMONOTONIC_USEC="));
        assert_eq!(next(), "STATUS=idle\n");
        assert_eq!(next(), "WATCHDOG=1\n");
        assert_eq!(next(), "MAINPID=7\n");
        assert_eq!(next(), "STOPPING=1\nSTATUS=draining\n");
    }

    /// Child process of the test above; not a test itself.
    #[test]
    fn sends_notices() {
        if !is_child("sends_notices") {
            return;
        }
        assert_eq!(watchdog_interval(), Some(Duration::from_secs(5)));
        ready("2 listeners\nMAINPID=1").unwrap();
        reloading().unwrap();
        status("idle").unwrap();
        watchdog().unwrap();
        main_pid(7).unwrap();
        stopping("draining").unwrap();
    }
}
