//! The state of the client's current request, which is one Query or the messages up to a Sync.
//!
//! ```text
//! New ─┬─────────────────────────────────────────► ForPrimary ─► Admitted ─► New
//!      └► Offered ─► Chosen ─► Preparing ─► Tentative ─► Answering ─► New
//! ```
//!
//! A read can fall back to `ForPrimary` until it is `Answering`. A request that no server has seen can be refused, and is then
//! `Skipping`. Any state can lead to `Ended`, and nothing leads out of it.

use super::message::Command;
use super::reads::Read;
use crate::{Obstacle, Report};

#[derive(Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    New,
    ForPrimary,
    /// The shell has allowed it to go to the primary.
    Admitted,
    /// A replica could answer it, and the shell has to decide.
    Offered(Read),
    /// The replica gets it once the primary has answered what came before, and has reported the session's settings.
    Chosen,
    /// The replica is being given the session's state, for a read of so many bytes.
    Preparing(usize),
    /// The replica has the read, which stays in the input for as long as it can be repeated.
    Tentative(usize),
    /// The client is getting the replica's response.
    Answering {
        has_failed: bool,
    },
    /// Its messages are dropped. Once it has shown the extended protocol, only a Sync ends it.
    Skipping {
        is_extended: bool,
        refusal: Option<Box<Refusal>>,
    },
    /// The session is over. A read that it leaves on a replica still has to be cancelled.
    Ended {
        has_read_running: bool,
    },
}

/// The error for a request that arrived outside a transaction, and so may contain a `BEGIN`.
#[derive(PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) report: Report,
    pub(super) is_sent: bool,
}

#[derive(Default)]
pub(super) struct Request {
    stage: Stage,
    /// A cancel can arrive in any stage, and takes effect before a server gets the request.
    is_cancelled: bool,
    /// Why the shell or a replica has left the read to the primary.
    declined: Option<Obstacle>,
}

impl Request {
    pub(super) const fn stage(&self) -> &Stage {
        &self.stage
    }

    pub(super) fn enter(&mut self, stage: Stage) {
        debug_assert!(
            !matches!(self.stage, Stage::Answering { .. })
                || matches!(stage, Stage::Answering { .. } | Stage::New | Stage::Ended { .. }),
            "a read is repeated although its client has seen a part of the response"
        );
        if !self.has_ended() {
            self.stage = stage;
        }
    }

    pub(super) const fn is_at_replica(&self) -> bool {
        matches!(
            self.stage,
            Stage::Preparing(_)
                | Stage::Tentative(_)
                | Stage::Answering { .. }
                | Stage::Ended {
                    has_read_running: true
                }
        )
    }

    pub(super) const fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended { .. })
    }

    pub(super) fn end_session(&mut self) {
        self.enter(Stage::Ended {
            has_read_running: self.is_at_replica(),
        });
    }

    /// Ends a request that the primary has not seen.
    pub(super) fn finish(&mut self) {
        self.enter(Stage::New);
        self.is_cancelled = false;
    }

    pub(super) const fn is_cancelled(&self) -> bool {
        self.is_cancelled
    }

    pub(super) const fn set_cancelled(&mut self, is_cancelled: bool) {
        self.is_cancelled = is_cancelled;
    }

    pub(super) fn decline(&mut self, why: Obstacle) {
        self.enter(Stage::ForPrimary);
        self.declined = Some(why);
    }

    pub(super) fn is_declined(&self) -> bool {
        self.stage == Stage::ForPrimary && self.declined.is_some()
    }

    pub(super) const fn take_declined(&mut self) -> Option<Obstacle> {
        self.declined.take()
    }

    pub(super) fn begin_skipping(&mut self, refusal: Option<Box<Refusal>>) {
        self.enter(Stage::Skipping {
            is_extended: false,
            refusal,
        });
        (self.declined, self.is_cancelled) = (None, false);
    }

    pub(super) const fn is_skipping(&self) -> bool {
        matches!(self.stage, Stage::Skipping { .. })
    }

    pub(super) fn refusal(&mut self) -> Option<&mut Refusal> {
        match &mut self.stage {
            Stage::Skipping { refusal, .. } => refusal.as_deref_mut(),
            _ => None,
        }
    }

    /// Drops one message, and returns true if it is the last of the request.
    pub(super) fn skip(&mut self, command: Command) -> bool {
        let Stage::Skipping { is_extended, .. } = &mut self.stage else {
            return false;
        };
        *is_extended |= command.is_extended();
        command == Command::Sync
            || (matches!(command, Command::Query | Command::FunctionCall) && !*is_extended)
    }
}
