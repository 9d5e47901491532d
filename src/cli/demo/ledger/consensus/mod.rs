//! Consensus: a node of a group that agrees on a log, by Raft (Ongaro and Ousterhout, "In Search of an Understandable
//! Consensus Algorithm", 2014; sections below are of that paper).
//!
//! A node receives messages and the current time, and returns the messages to send; it has no clock, socket or thread.
//! The persistent state (term, vote, log) is kept in the same struct as the volatile state, which [`RaftNode::restart`]
//! resets.
//!
//! Invariants: a term has at most one leader; a committed entry keeps its position in the log forever, on every node that
//! has read up to it.

use std::collections::BTreeSet;
use std::time::Duration;

use bellwether_core::{Moment, Prng};

use super::book::LedgerCommand;

/// Shortest time without a message from a leader after which a node starts an election; the longest is twice as much.
/// Both are much longer than a message takes, or than a thread waits on a busy machine.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between two messages of a leader.
const HEARTBEAT: Duration = Duration::from_millis(100);
/// Maximum number of entries per message. A node that is far behind gets several messages.
const PART: usize = 100;

/// Index of a node in its group.
pub(super) type Id = usize;

/// Position in a log. The log with the greater last position is more complete (5.4.1), where the term counts first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogPosition {
    pub(super) term: u64,
    /// Index in the log, from 1; 0 is the position before the first entry.
    pub(super) index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogEntry {
    term: u64,
    /// Command of the entry. None for the first entry of each leader: only entries of its own term show a leader what is
    /// committed (5.4.2).
    command: Option<LedgerCommand>,
}

#[derive(Clone, Debug)]
pub(super) struct RaftLetter {
    pub(super) from: Id,
    pub(super) to: Id,
    term: u64,
    message: RaftMessage,
}

#[derive(Clone, Debug)]
enum RaftMessage {
    /// Request for a vote, with the last position of the candidate's log.
    Elect(LogPosition),
    /// Vote for the candidate.
    Vote,
    /// Entries that follow a position, and the committed index. Without entries it is a heartbeat.
    Append(LogPosition, Vec<LogEntry>, u64),
    /// Confirmation that the log is equal to the leader's up to this index.
    Stored(u64),
    /// Refusal of entries because the position before them is missing; the leader should continue after this index at most.
    Missing(u64),
    /// Refusal because of an older term; the answer contains the current one.
    Refusal,
}

#[derive(Debug)]
enum RaftRole {
    Follower,
    /// Candidate, with the nodes that have voted for it.
    Candidate(BTreeSet<Id>),
    /// Leader, with its knowledge about each node; its own element is not used.
    Leader(Vec<FollowerProgress>),
}

#[derive(Clone, Copy, Debug)]
struct FollowerProgress {
    /// Index of the next entry to send.
    next: u64,
    /// Index up to which the node certainly has the leader's log.
    stored: u64,
}

/// State of an entry, as far as a node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// Not decided yet.
    Open,
    /// Permanently in the log.
    Committed,
    /// Replaced by an entry of another leader in the log of this node.
    Replaced,
}

#[derive(Debug)]
pub(super) struct RaftNode {
    id: Id,
    /// Number of all nodes, reachable or not, from which the majority follows.
    voters: usize,
    term: u64,
    vote: Option<Id>,
    log: Vec<LogEntry>,
    /// Committed index. It survives a restart, although the paper does not require that, so that a node never goes back.
    committed: u64,
    role: RaftRole,
    /// Time of the next heartbeat for a leader, or of the next election for other nodes.
    due: Moment,
    rng: Prng,
}

impl RaftNode {
    pub(super) fn new(id: Id, voters: usize, rng: Prng, now: Moment) -> Self {
        let mut node = Self {
            id,
            voters,
            term: 0,
            vote: None,
            log: Vec::new(),
            committed: 0,
            role: RaftRole::Follower,
            due: now,
            rng,
        };
        node.wait(now);
        node
    }

    /// Restarts the node with its persistent state.
    pub(super) fn restart(&mut self, now: Moment) {
        self.role = RaftRole::Follower;
        self.wait(now);
    }

    /// Makes the next [`tick`](Self::tick) due now.
    pub(super) const fn skip_timeout(&mut self, now: Moment) {
        self.due = now;
    }

    /// Time of the next [`tick`](Self::tick).
    pub(super) const fn due(&self) -> Moment {
        self.due
    }

    pub(super) const fn term(&self) -> u64 {
        self.term
    }

    /// Index up to which the log is committed, as far as the node knows.
    pub(super) const fn committed(&self) -> u64 {
        self.committed
    }

    /// Command at an index of the log, from 1.
    pub(super) fn command(&self, index: u64) -> Option<&LedgerCommand> {
        self.entry(index)?.command.as_ref()
    }

    /// True if the node leads and knows all committed entries, which is certain as soon as an entry of its own term is
    /// committed.
    pub(super) fn leads(&self) -> bool {
        matches!(self.role, RaftRole::Leader(_)) && self.term_at(self.committed) == Some(self.term)
    }

    /// State of an entry that this node accepted as leader.
    pub(super) fn fate(&self, place: LogPosition) -> Fate {
        if self.term_at(place.index) != Some(place.term) {
            Fate::Replaced
        } else if self.committed >= place.index {
            Fate::Committed
        } else {
            Fate::Open
        }
    }

    /// Sends heartbeats or starts an election, if the time for it has come.
    pub(super) fn tick(&mut self, now: Moment) -> Vec<RaftLetter> {
        if now < self.due {
            return Vec::new();
        }
        if matches!(self.role, RaftRole::Leader(_)) {
            return self.speak(now);
        }
        self.term += 1;
        self.vote = Some(self.id);
        self.role = RaftRole::Candidate(BTreeSet::from([self.id]));
        self.wait(now);
        let last = self.last();
        self.others()
            .map(|to| self.letter(to, RaftMessage::Elect(last)))
            .collect()
    }

    /// Adds a command to the log; none if the node does not lead.
    pub(super) fn propose(
        &mut self,
        command: LedgerCommand,
        now: Moment,
    ) -> Option<(LogPosition, Vec<RaftLetter>)> {
        if !matches!(self.role, RaftRole::Leader(_)) {
            return None;
        }
        self.log.push(LogEntry {
            term: self.term,
            command: Some(command),
        });
        Some((self.last(), self.speak(now)))
    }

    /// Processes a message and returns the answers.
    pub(super) fn hear(&mut self, letter: RaftLetter, now: Moment) -> Vec<RaftLetter> {
        let RaftLetter {
            from, term, message, ..
        } = letter;
        if term > self.term {
            self.term = term;
            self.vote = None;
            if matches!(self.role, RaftRole::Leader(_)) {
                self.wait(now);
            }
            self.role = RaftRole::Follower;
        }
        if term < self.term {
            let is_question = matches!(message, RaftMessage::Elect(_) | RaftMessage::Append(..));
            return match is_question {
                true => vec![self.letter(from, RaftMessage::Refusal)],
                false => Vec::new(),
            };
        }
        match message {
            RaftMessage::Elect(last) => vec![self.vote_for(from, last, now)],
            RaftMessage::Vote => {
                let RaftRole::Candidate(votes) = &mut self.role else {
                    return Vec::new();
                };
                votes.insert(from);
                if votes.len() * 2 > self.voters {
                    return self.lead(now);
                }
                Vec::new()
            }
            RaftMessage::Append(after, entries, committed) => {
                // A candidate of the same term has lost the election.
                self.role = RaftRole::Follower;
                self.wait(now);
                let answer = self.store(after, entries, committed);
                vec![self.letter(from, answer)]
            }
            RaftMessage::Stored(index) => {
                if let RaftRole::Leader(nodes) = &mut self.role {
                    let stored = nodes[from].stored.max(index);
                    nodes[from] = FollowerProgress {
                        next: stored + 1,
                        stored,
                    };
                    self.commit();
                    if stored < self.last().index {
                        return self.append(from).into_iter().collect();
                    }
                }
                Vec::new()
            }
            RaftMessage::Missing(index) => {
                if let RaftRole::Leader(nodes) = &mut self.role {
                    nodes[from].next = (index + 1).max(nodes[from].stored + 1);
                    return self.append(from).into_iter().collect();
                }
                Vec::new()
            }
            RaftMessage::Refusal => Vec::new(),
        }
    }

    /// Votes for a candidate whose log is complete, unless another one has the vote of this term.
    fn vote_for(&mut self, candidate: Id, last: LogPosition, now: Moment) -> RaftLetter {
        let is_free = self.vote.is_none_or(|vote| vote == candidate);
        if !is_free || last < self.last() {
            return self.letter(candidate, RaftMessage::Refusal);
        }
        self.vote = Some(candidate);
        self.wait(now);
        self.letter(candidate, RaftMessage::Vote)
    }

    /// Becomes the leader after a majority of votes.
    fn lead(&mut self, now: Moment) -> Vec<RaftLetter> {
        let next = self.last().index + 1;
        self.role = RaftRole::Leader(vec![FollowerProgress { next, stored: 0 }; self.voters]);
        self.log.push(LogEntry {
            term: self.term,
            command: None,
        });
        self.speak(now)
    }

    /// Sends missing entries or a heartbeat to all other nodes.
    fn speak(&mut self, now: Moment) -> Vec<RaftLetter> {
        self.due = now.plus(HEARTBEAT);
        self.others().filter_map(|to| self.append(to)).collect()
    }

    fn append(&self, to: Id) -> Option<RaftLetter> {
        let RaftRole::Leader(nodes) = &self.role else {
            return None;
        };
        let index = nodes[to].next - 1;
        let term = self.term_at(index)?;
        let lacking = self.log.iter().skip(place(index)).take(PART).cloned().collect();
        let message = RaftMessage::Append(LogPosition { term, index }, lacking, self.committed);
        Some(self.letter(to, message))
    }

    /// Stores entries of a leader, if the position before them matches (5.3).
    fn store(&mut self, after: LogPosition, entries: Vec<LogEntry>, committed: u64) -> RaftMessage {
        if self.term_at(after.index) != Some(after.term) {
            return RaftMessage::Missing(self.last().index.min(after.index.saturating_sub(1)));
        }
        let mut index = after.index;
        for entry in entries {
            index += 1;
            match self.term_at(index) {
                // The message may be an old one, so later entries are kept.
                Some(term) if term == entry.term => {}
                Some(_) | None => {
                    self.log.truncate(place(index - 1));
                    self.log.push(entry);
                }
            }
        }
        self.committed = self.committed.max(committed.min(index));
        RaftMessage::Stored(index)
    }

    /// Commits the entries that a majority has, and all before them. Entries of earlier terms can still be replaced
    /// although a majority has them (5.4.2), so they are never counted.
    fn commit(&mut self) {
        let RaftRole::Leader(nodes) = &self.role else {
            return;
        };
        let own = self.last().index;
        let each = nodes.iter().enumerate();
        let mut stored: Vec<u64> = each
            .map(|(id, node)| if id == self.id { own } else { node.stored })
            .collect();
        stored.sort_unstable_by(|one, other| other.cmp(one));
        let by_majority = stored[self.voters / 2];
        if self.term_at(by_majority) == Some(self.term) {
            self.committed = self.committed.max(by_majority);
        }
    }

    /// Sets the time of the next election. It is random, so that not all nodes become candidates at once (5.2).
    fn wait(&mut self, now: Moment) {
        self.due = now.plus(ELECTION_TIMEOUT + ELECTION_TIMEOUT.mul_f64(self.rng.unit()));
    }

    fn last(&self) -> LogPosition {
        LogPosition {
            term: self.log.last().map_or(0, |entry| entry.term),
            index: self.log.len() as u64,
        }
    }

    fn entry(&self, index: u64) -> Option<&LogEntry> {
        self.log.get(place(index.checked_sub(1)?))
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        if index == 0 {
            return Some(0);
        }
        Some(self.entry(index)?.term)
    }

    fn others(&self) -> impl Iterator<Item = Id> + use<> {
        let id = self.id;
        (0..self.voters).filter(move |other| *other != id)
    }

    fn letter(&self, to: Id, message: RaftMessage) -> RaftLetter {
        RaftLetter {
            from: self.id,
            to,
            term: self.term,
            message,
        }
    }
}

fn place(index: u64) -> usize {
    usize::try_from(index).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests;
