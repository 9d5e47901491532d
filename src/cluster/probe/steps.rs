//! Health checks that send and expect bytes, for protocols other than HTTP.
//!
//! Invariant: no result quotes what was sent or received. Steps send passwords, and servers repeat them in their errors.

use std::fmt;
use std::time::Duration;

use regex::bytes::Regex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::outcome::CheckOutcome;
use bellwether_net::Io;

/// Number of bytes of a response that are examined.
const MAX_RESPONSE: usize = 16 << 10;

/// Bytes to send, or a condition for what has arrived since the last were sent.
#[derive(Clone, PartialEq, Eq)]
pub struct Step {
    /// Position in the configuration, from 1.
    number: usize,
    action: Action,
}

#[derive(Clone, PartialEq, Eq)]
enum Action {
    Send(Vec<u8>),
    Expect(Vec<u8>),
    ExpectRegex(Search),
}

#[derive(Clone)]
struct Search(Regex);

impl PartialEq for Search {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl Eq for Search {}

impl Step {
    /// The kind of the step and its bytes, for the fingerprint of its check.
    pub(super) fn content(&self) -> (u8, &[u8]) {
        match &self.action {
            Action::Send(bytes) => (0, bytes),
            Action::Expect(bytes) => (1, bytes),
            Action::ExpectRegex(search) => (2, search.0.as_str().as_bytes()),
        }
    }

    /// Sends bytes. A failure is reported with `number`.
    #[must_use]
    pub const fn send(number: usize, bytes: Vec<u8>) -> Self {
        Self {
            number,
            action: Action::Send(bytes),
        }
    }

    /// Waits until the response contains these bytes.
    #[must_use]
    pub const fn expect(number: usize, bytes: Vec<u8>) -> Self {
        Self {
            number,
            action: Action::Expect(bytes),
        }
    }

    /// Waits until a part of the response matches.
    ///
    /// # Errors
    /// The regex does not compile.
    pub fn expect_regex(number: usize, regex: &str) -> Result<Self, String> {
        let regex = Regex::new(regex).map_err(|error| error.to_string())?;
        Ok(Self {
            number,
            action: Action::ExpectRegex(Search(regex)),
        })
    }

    async fn run(&self, io: &mut Io, response: &mut Vec<u8>) -> std::io::Result<()> {
        loop {
            match &self.action {
                Action::Send(bytes) => {
                    response.clear();
                    io.write_all(bytes).await?;
                    return io.flush().await;
                }
                Action::Expect(bytes) if memchr::memmem::find(response, bytes).is_some() => return Ok(()),
                Action::ExpectRegex(Search(regex)) if !response.is_empty() && regex.is_match(response) => {
                    return Ok(());
                }
                Action::Expect(_) | Action::ExpectRegex(_) => {}
            }
            let room = MAX_RESPONSE - response.len();
            response.reserve(room);
            if (&mut *io).take(room as u64).read_buf(response).await? == 0 {
                return Err(std::io::Error::other("closed without a response"));
            }
        }
    }
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "step {}", self.number)
    }
}

/// Connects and goes through the steps, all within `timeout`.
pub(super) async fn check(
    connecting: impl Future<Output = Result<(Io, String), CheckOutcome>>,
    steps: &[Step],
    timeout: Duration,
) -> CheckOutcome {
    let deadline = tokio::time::Instant::now() + timeout;
    let connected = tokio::time::timeout_at(deadline, connecting).await;
    let mut io = match connected.unwrap_or(Err(CheckOutcome::Timeout)) {
        Ok((io, _)) => io,
        Err(outcome) => return outcome,
    };
    let mut response = Vec::new();
    for step in steps {
        match tokio::time::timeout_at(deadline, step.run(&mut io, &mut response)).await {
            Ok(Ok(())) => {}
            // A response has no known end, so a wrong one shows only when the time is over. Its endpoint is alive all the same.
            _ if !response.is_empty() => {
                return CheckOutcome::Unexpected(format!("unexpected response in {step:?}").into());
            }
            Ok(Err(error)) => return CheckOutcome::Broken(format!("{step:?}: {error}").into()),
            Err(_elapsed) => return CheckOutcome::Timeout,
        }
    }
    drop(tokio::time::timeout_at(deadline, io.shutdown()).await);
    CheckOutcome::Pass
}
