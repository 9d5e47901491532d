//! The exchange between real processes.

use std::env;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use super::giver::send_sockets;
use super::successor::{find, without_deleted};
use super::taker::adopt;
use super::*;
use crate::handover_state::HandoverState;
use bellwether_net::clock::Clock;
use bellwether_net::tcp::{BoundSocket, ListenOptions, bind_workers};
use bellwether_net::{Address, SocketAddress};
use bellwether_snapshot::StateStore;
use bellwether_telemetry::{Recorder, RecorderSettings};
use std::net::TcpStream;
use std::sync::mpsc;
use std::thread;

/// The test binary again, running only [`successor`]; what it does is written in the state.
fn successor_process() -> Successor {
    let this = env::current_exe().unwrap();
    let script = r#"exec "$0" "$@" >/dev/null"#;
    Successor {
        program: "/bin/sh".into(),
        arguments: ["-c".as_ref(), script.as_ref(), this.as_os_str()]
            .into_iter()
            .chain(["--exact", "upgrade::tests::successor"].map(OsStr::new))
            .map(OsStr::to_owned)
            .collect(),
    }
}

fn listen(workers: usize) -> (SocketAddress, Vec<BoundSocket>) {
    let any: Address = "127.0.0.1:0".parse().unwrap();
    let bound = bind_workers(&any.to_listen().unwrap(), workers, &ListenOptions::default()).unwrap();
    (bound[0].local_addr().unwrap(), bound)
}

fn handover(sockets: &[BoundSocket], state: impl Into<Vec<u8>>) -> Handover {
    let mut handover = Handover::new(state.into());
    for socket in sockets {
        handover.add("web", socket).unwrap();
    }
    handover
}

/// The successor process that the other tests start; not a test itself.
#[test]
fn successor() {
    if env::var_os(VARIABLE).is_none() {
        return;
    }
    let Some(mut inherited) = Inherited::receive_from_env().unwrap() else {
        assert_eq!(env::var(VARIABLE).as_deref(), Ok("leaked"));
        return;
    };
    let state = String::from_utf8(inherited.state().to_vec()).unwrap();
    let (task, expected) = state.trim_end().split_once(' ').unwrap();
    let expected: usize = expected.parse().unwrap();
    match task {
        "serve" => {
            // Three workers, whatever the old process had.
            let shares = distribute(inherited.take("web").unwrap(), 3).unwrap();
            assert!(shares.iter().all(|share| !share.is_empty()));
            let (answered, answers) = mpsc::channel();
            for socket in shares.into_iter().flatten() {
                let answered = answered.clone();
                thread::spawn(move || serve(socket, &answered));
            }
            inherited.report_ready().unwrap();
            for _ in 0..expected {
                answers.recv_timeout(Duration::from_secs(20)).unwrap();
            }
        }
        "count" => {
            assert_eq!(inherited.keys(), ["web"]);
            assert_eq!(inherited.take("web").unwrap().len(), expected);
            assert!(inherited.take("web").is_none());
            inherited.report_ready().unwrap();
        }
        "refuse" => inherited
            .report_failed("listener `web` has no certificate")
            .unwrap(),
        "leave" => {}
        "hang" => thread::park(),
        other => panic!("unknown task {other}"),
    }
}

fn serve(socket: BoundSocket, answered: &mpsc::Sender<()>) {
    let BoundSocket::Tcp(listener) = socket else {
        panic!("not TCP")
    };
    // All duplicates of a descriptor share this flag; the old process no longer accepts.
    listener.set_nonblocking(false).unwrap();
    while let Ok((mut client, _)) = listener.accept() {
        client.write_all(b"new").unwrap();
        answered.send(()).unwrap();
    }
}

#[tokio::test]
async fn connections_that_wait_during_the_exchange_are_answered_by_the_new_process() {
    const CLIENTS: usize = 40;
    let (address, sockets) = listen(2);
    let connect = || TcpStream::connect(address.ip().unwrap()).unwrap();
    let before: Vec<TcpStream> = (0..CLIENTS).map(|_| connect()).collect();
    let handover = handover(&sockets, format!("serve {}", 2 * CLIENTS));
    let pid = handover.spawn(&successor_process()).await.unwrap();
    assert_ne!(pid, std::process::id());
    drop(sockets);
    let after: Vec<TcpStream> = (0..CLIENTS).map(|_| connect()).collect();
    for mut client in before.into_iter().chain(after) {
        let mut answer = String::new();
        client.read_to_string(&mut answer).unwrap();
        assert_eq!(answer, "new");
    }
}

#[tokio::test]
async fn more_sockets_than_one_message_takes_and_a_large_state_arrive() {
    let (_, sockets) = listen(1);
    let mut handover = Handover::new(format!("count 450{}", " ".repeat(1 << 20)).into());
    for _ in 0..450 {
        handover.add("web", &sockets[0]).unwrap();
    }
    handover.spawn(&successor_process()).await.unwrap();
}

#[tokio::test]
async fn the_old_process_goes_on_when_the_new_one_refuses() {
    let (address, sockets) = listen(1);
    let outcome = handover(&sockets, "refuse 0").spawn(&successor_process()).await;
    assert_eq!(
        outcome.unwrap_err().to_string(),
        "the new process refused: listener `web` has no certificate"
    );
    let BoundSocket::Tcp(listener) = &sockets[0] else {
        panic!("not TCP")
    };
    listener.set_nonblocking(false).unwrap();
    let _client = TcpStream::connect(address.ip().unwrap()).unwrap();
    listener.accept().unwrap();
}

#[tokio::test]
async fn a_new_process_that_ends_early_is_noticed_with_its_status() {
    let outcome = handover(&listen(1).1, "leave 0")
        .spawn(&successor_process())
        .await;
    let Err(NotReplaced::Ended(status)) = outcome else {
        panic!("{outcome:?}")
    };
    assert!(status.success());
}

#[tokio::test]
async fn a_new_process_that_never_becomes_ready_is_stopped() {
    let mut handover = handover(&listen(1).1, "hang 0");
    handover.wait_limit = Duration::from_millis(300);
    let outcome = handover.spawn(&successor_process()).await;
    assert!(matches!(outcome, Err(NotReplaced::TooSlow(_))), "{outcome:?}");
}

#[tokio::test]
async fn a_program_that_is_not_there_is_named() {
    let successor = Successor {
        program: "/nowhere/bellwether".into(),
        arguments: Vec::new(),
    };
    let error = Handover::new(Vec::new()).spawn(&successor).await.unwrap_err();
    assert!(
        error
            .to_string()
            .starts_with("/nowhere/bellwether cannot be started: ")
    );
}

#[tokio::test]
async fn a_program_that_knows_nothing_of_the_exchange_has_not_taken_over() {
    let successor = Successor {
        program: "/bin/true".into(),
        arguments: Vec::new(),
    };
    let outcome = handover(&listen(1).1, "x").spawn(&successor).await;
    assert!(matches!(outcome, Err(NotReplaced::Ended(_))), "{outcome:?}");
}

#[test]
fn an_environment_variable_alone_is_no_exchange() {
    let successor = successor_process();
    let status = Command::new(successor.program)
        .args(successor.arguments)
        .env(VARIABLE, "leaked")
        .stdin(Stdio::null())
        .status()
        .unwrap();
    assert!(status.success());
}

/// Sent by the released 0.1.0, with an open breaker, an ejected and a drained endpoint, and a leader.
#[test]
fn an_exchange_of_version_1_is_taken_over() {
    let sent = include_bytes!("../../../tests/stored/handover-1.bin");
    // The descriptors travel with the byte between manifest and state.
    let at = sent.iter().rposition(|byte| *byte == 0).unwrap();
    let (address, sockets) = listen(2);
    let (mut old, new) = StdUnixStream::pair().unwrap();
    old.write_all(&sent[..at]).unwrap();
    send_sockets(old.as_fd(), 0, &[sockets[0].as_fd(), sockets[1].as_fd()]).unwrap();
    old.write_all(&sent[at + 1..]).unwrap();

    let mut inherited = Inherited::receive(new).unwrap();
    for key in ["127.0.0.1:57769", "admin 127.0.0.1:40135"] {
        assert_eq!(inherited.take(key).unwrap()[0].local_addr().unwrap(), address);
    }
    let recorder = Recorder::new(RecorderSettings::default());
    let store = StateStore::new(recorder.into(), Clock::start());
    let counts = HandoverState::read(inherited.state())
        .unwrap()
        .restore(&store, store.now());
    assert_eq!((counts.endpoints, counts.ejected, counts.breakers), (4, 1, 1));
}

#[test]
fn another_version_is_refused_with_the_reason() {
    let (mut old, new) = StdUnixStream::pair().unwrap();
    old.write_all(b"BWHO\0\0\0\x07").unwrap();
    let error = Inherited::receive(new).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::Unsupported);
    let mut answer = Vec::new();
    old.read_to_end(&mut answer).unwrap();
    assert_eq!(answer[0], FAILED);
    assert!(String::from_utf8_lossy(&answer[5..]).contains("version 7 of the socket exchange"));
}

#[test]
fn what_is_no_listening_socket_is_not_adopted() {
    let (connected, _peer) = StdUnixStream::pair().unwrap();
    assert!(adopt(connected.into()).is_err());
    assert!(adopt(File::open("/dev/null").unwrap().into()).is_err());
}

#[test]
fn every_worker_gets_a_socket_and_every_socket_a_worker() {
    for (sockets, workers) in [(1, 4), (4, 1), (3, 2), (2, 5), (2, 2)] {
        let shares = distribute(listen(sockets).1, workers).unwrap();
        assert_eq!(shares.len(), workers);
        assert!(shares.iter().all(|share| !share.is_empty()));
        let total: usize = shares.iter().map(Vec::len).sum();
        assert_eq!(total, sockets.max(workers));
    }
    assert!(distribute(Vec::new(), 2).unwrap().iter().all(Vec::is_empty));
}

#[test]
fn a_replaced_binary_is_found_under_its_old_name() {
    assert_eq!(
        without_deleted("/usr/bin/bellwether (deleted)".into()),
        Path::new("/usr/bin/bellwether")
    );
    assert_eq!(
        find(OsStr::new("sh")).unwrap().file_name(),
        Some(OsStr::new("sh"))
    );
    assert_eq!(find(OsStr::new("/bin/sh")), Some("/bin/sh".into()));
    assert_eq!(find(OsStr::new("/nowhere/sh")), None);
    assert!(Successor::capture().unwrap().program.is_absolute());
}
