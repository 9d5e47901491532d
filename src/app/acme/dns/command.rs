//! The operator's program that changes TXT records. It gets the arguments of lego's `exec` provider, and no shell is involved.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::time::{sleep, timeout};

use super::Change;
use crate::acme::storage::TxtRecord;
use bellwether_core::status::words::one_line;

/// Bytes that are kept of standard error: the last ones, where programs say why they fail.
const KEPT: usize = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the program to its end. Errors quote its standard error.
pub(super) async fn run(
    program: &Path,
    change: Change,
    record: &TxtRecord,
    limit: Duration,
) -> Result<(), String> {
    let action = match change {
        Change::Add => "present",
        Change::Remove => "cleanup",
    };
    let mut command = Command::new(program);
    command.args([action, &record.name, &record.value]);
    let mut stderr = Vec::new();
    let outcome = match timeout(limit, finish(command, &mut stderr)).await {
        Ok(Ok(status)) if status.success() => return Ok(()),
        Ok(Ok(status)) => format!("ended with {status}"),
        Ok(Err(error)) => format!("cannot be run: {error}"),
        Err(_elapsed) => format!("was stopped after {limit:?} (`acme.dns.timeout`)"),
    };
    let said = one_line(&String::from_utf8_lossy(&stderr));
    let colon = if said.is_empty() { "" } else { ": " };
    Err(format!(
        "`{} {action} {}` {outcome}{colon}{said}",
        program.display(),
        record.name
    ))
}

async fn finish(mut command: Command, stderr: &mut Vec<u8>) -> io::Result<ExitStatus> {
    let (reader, writer) = io::pipe()?;
    let mut reader = Receiver::from_owned_fd(reader.into())?;
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(writer)
        .process_group(0);
    let mut running = Running(Some(tokio::task::block_in_place(|| command.spawn())?));
    // It holds our end of the pipe for writing.
    drop(command);
    let read = async {
        while reader.read_buf(stderr).await.is_ok_and(|length| length > 0) {
            stderr.drain(..stderr.len().saturating_sub(KEPT));
        }
    };
    tokio::pin!(read);
    tokio::select! {
        () = &mut read => running.ended().await,
        status = running.ended() => {
            // A process that the program has left in the background may keep the pipe open.
            drop(timeout(POLL_INTERVAL, read).await);
            status
        }
    }
}

/// A program that is killed with its children if it is dropped before its end.
struct Running(Option<Child>);

impl Running {
    async fn ended(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.0.as_mut().ok_or(io::ErrorKind::NotFound)?.try_wait()? {
                self.0 = None;
                return Ok(status);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let Some(mut child) = self.0.take() else { return };
        if let Err(error) = kill_process_group(Pid::from_child(&child), Signal::KILL) {
            tracing::warn!(%error, "the command of `acme.dns` cannot be stopped");
        }
        // Not on a thread of the runtime: a program that runs as another user may never end.
        drop(std::thread::Builder::new().spawn(move || child.wait()));
    }
}
