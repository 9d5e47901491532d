//! Token: what a session has written and read, carried by the client.
//!
//! A session's guarantees need memory, and the proxy keeps none: it hands the client a token and believes it when it
//! comes back, at any proxy of the fleet, after any restart. Tokens are signed, because an epoch from a token can depose
//! a leader; a forged position would only hurt its forger. The shell makes the signature: this file returns the bytes to
//! sign ([`Token::body`]) and the place of the signature ([`Signed`]).
//!
//! ```text
//! base64url( version 1 | key u8 | issued u32 | session 6 | groups varint |
//!            groups x ( group 4 | lineage 4 | epoch | what u8 | written? | read? ) | mac 16 )
//! epoch      kind u8, then term and tie as varints; kind 0 for none, and nothing behind it
//! what       the type of position in the lower 4 bits; 16: written follows, 32: read follows, 64: only the leader will do
//! ```
//!
//! `issued` counts seconds since 2024 and only serves to expire the token. The kind of an epoch is in the token because
//! epochs of different kinds do not compare, and another proxy may count by another one.
//!
//! Joining two tokens never loses anything on one history. Different histories cannot be joined: that of the later leader
//! is kept, and the other is evidence of a fork.
//!
//! Invariants: decoding never panics, whatever the input; a token is at most [`MAX_BYTES`] long, because the least
//! important parts are dropped (reads of other groups, then their positions, which are replaced by a mark that only the
//! leader may answer); decoding reverses encoding.

use bellwether_core::hash;

use super::bytes::{ByteReader, Malformed, from_base64url, put_varint, to_base64url};
use super::epoch::Epoch;
use super::lineage::{Coverage, Forks, Lineage};
use super::position::{Position, type_of};

/// Name of a group in a token: four bytes of the hash of its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId([u8; 4]);

impl GroupId {
    /// Name in tokens of the group `name`.
    #[must_use]
    pub const fn of(name: &str) -> Self {
        let hash = (hash::of_key(name.as_bytes()) >> 32) as u32;
        Self(hash.to_be_bytes())
    }
}

/// Part of a token about one group: what the session has written and read there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenEntry {
    /// Name of the group.
    pub group: GroupId,
    /// History that the positions belong to.
    pub lineage: Lineage,
    /// Epoch of the leader at the last response.
    pub epoch: Option<Epoch>,
    /// Position up to which the session has written.
    pub written: Option<Position>,
    /// Position up to which the session has read.
    pub read: Option<Position>,
    /// True if positions did not fit, so that only the leader may answer.
    pub pinned: bool,
}

/// Effect of a response on what a session had seen before ([`TokenEntry::after`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Past {
    /// Everything is still there, or will be.
    Kept,
    /// Something is lost, or may be: the response must say so.
    Lost,
    /// Every known position is still there, but the session was pinned on the history that it has left. That is no evidence of a
    /// loss, because it looks the same after a planned switchover. The response must say so, but is not refused.
    Unproven,
    /// The session has read another history, and nobody knows which of the two is the later one. The entry stays as it was, and
    /// the response must say so.
    Unknown,
}

/// Groups that a session has seen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// Number of the key that signs the token.
    pub key: u8,
    /// Time at which the token was made, in seconds since 2024.
    pub issued: u32,
    /// Random identity of the session.
    pub session: [u8; 6],
    /// Entries by ascending name of the group, at most one for each.
    groups: Vec<TokenEntry>,
}

/// A decoded token, with the signature that must be checked before it is believed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signed {
    /// Content of the token.
    pub token: Token,
    /// Signed bytes, without [`DOMAIN`].
    pub body: Vec<u8>,
    /// Signature, to be compared in constant time.
    pub mac: [u8; MAC],
}

/// Reason why a token is not accepted. The request is then treated like one without a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenError {
    /// Longer than a token can be; not decoded.
    TooLong,
    /// Not a token.
    Malformed(Malformed),
}

impl Token {
    /// A token without any groups.
    #[must_use]
    pub const fn new(key: u8, issued: u32, session: [u8; 6]) -> Self {
        Self {
            key,
            issued,
            session,
            groups: Vec::new(),
        }
    }

    /// Entries of the groups that the session has seen.
    #[must_use]
    pub fn groups(&self) -> &[TokenEntry] {
        &self.groups
    }

    /// Entry of a group.
    #[must_use]
    pub fn of(&self, group: GroupId) -> Option<&TokenEntry> {
        self.groups.iter().find(|entry| entry.group == group)
    }

    /// Removes a group, because what the session had seen of it is lost, or the group no longer exists.
    pub fn forget(&mut self, group: GroupId) {
        self.groups.retain(|entry| entry.group != group);
    }

    /// Adds what was seen of a group. Returns the history that had to give way to another one, if any.
    ///
    /// A token with [`MAX_GROUPS`] groups drops none for a new one, because existing promises come first.
    pub fn see(&mut self, seen: TokenEntry) -> Option<Lineage> {
        match self.groups.iter().position(|entry| entry.group == seen.group) {
            Some(place) => {
                let (joined, gone) = self.groups[place].join(&seen);
                self.groups[place] = joined;
                gone
            }
            None => {
                if self.groups.len() < MAX_GROUPS {
                    let place = self.groups.partition_point(|entry| entry.group < seen.group);
                    self.groups.insert(place, seen);
                }
                None
            }
        }
    }

    /// Joins two tokens, with the session of this one. Also returns the histories that had to give way, by group.
    #[must_use]
    pub fn join(&self, other: &Self) -> (Self, Vec<(GroupId, Lineage)>) {
        let mut all = self.clone();
        all.issued = self.issued.max(other.issued);
        let mut gone = Vec::new();
        for entry in &other.groups {
            if let Some(lineage) = all.see(entry.clone()) {
                gone.push((entry.group, lineage));
            }
        }
        (all, gone)
    }

    /// True if the token is too old to be accepted. A token from the future is not, because clocks differ.
    #[must_use]
    pub const fn is_older_than(&self, seconds: u32, now: u32) -> bool {
        now.saturating_sub(self.issued) > seconds
    }

    /// Bytes to sign, after [`DOMAIN`]. Parts that do not fit are dropped, those of the group `own` last.
    #[must_use]
    pub fn body(&self, own: GroupId) -> Vec<u8> {
        let mut out = self.bytes();
        if out.len() <= MAX_BYTES - MAC {
            return out;
        }
        let mut smaller = self.clone();
        let others = |entry: &&mut TokenEntry| entry.group != own;
        for step in [Self::drop_reads, Self::pin] {
            smaller.groups.iter_mut().filter(others).for_each(step);
            out = smaller.bytes();
            if out.len() <= MAX_BYTES - MAC {
                return out;
            }
        }
        smaller
            .groups
            .iter_mut()
            .filter(|entry| entry.group == own)
            .for_each(Self::pin);
        smaller.bytes()
    }

    /// Drops the position of the last read, which matters less than that of the last write: at worst the session reads an
    /// older state again.
    fn drop_reads(entry: &mut TokenEntry) {
        if entry.written.is_some() {
            entry.read = None;
        }
    }

    fn pin(entry: &mut TokenEntry) {
        entry.written = None;
        entry.read = None;
        entry.pinned = true;
    }

    fn bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64);
        out.extend_from_slice(&[VERSION, self.key]);
        out.extend_from_slice(&self.issued.to_be_bytes());
        out.extend_from_slice(&self.session);
        put_varint(&mut out, self.groups.len() as u64);
        for entry in &self.groups {
            entry.encode(&mut out);
        }
        out
    }

    /// Decodes a token; **believe it only if the signature is right**.
    ///
    /// # Errors
    /// Returned for a text that is too long, or no token.
    pub fn decode(text: &[u8]) -> Result<Signed, TokenError> {
        if text.len() > MAX_TEXT {
            return Err(TokenError::TooLong);
        }
        let mut body = from_base64url(text).map_err(TokenError::Malformed)?;
        let truncated = TokenError::Malformed(Malformed::Truncated);
        let mac = *body.last_chunk::<MAC>().ok_or(truncated)?;
        body.truncate(body.len() - MAC);
        let token = Self::read(&body).map_err(TokenError::Malformed)?;
        Ok(Signed { token, body, mac })
    }

    fn read(body: &[u8]) -> Result<Self, Malformed> {
        let mut reader = ByteReader::new(body);
        if reader.byte()? != VERSION {
            return Err(Malformed::Unknown);
        }
        let mut token = Self::new(
            reader.byte()?,
            u32::from_be_bytes(reader.array()?),
            reader.array()?,
        );
        // Least size of an entry: a group, a lineage, no epoch and no position.
        let count = reader.count(10)?;
        if count > MAX_GROUPS {
            return Err(Malformed::Content);
        }
        for _ in 0..count {
            let entry = TokenEntry::decode(&mut reader)?;
            if token.groups.last().is_some_and(|last| last.group >= entry.group) {
                return Err(Malformed::Content);
            }
            token.groups.push(entry);
        }
        reader.end()?;
        Ok(token)
    }
}

impl TokenEntry {
    /// An entry without positions.
    #[must_use]
    pub const fn new(group: GroupId, lineage: Lineage, epoch: Option<Epoch>) -> Self {
        Self {
            group,
            lineage,
            epoch,
            written: None,
            read: None,
            pinned: false,
        }
    }

    /// Position that a member must have reached so that the session sees its own writes and never goes back.
    #[must_use]
    pub fn needed(&self) -> Option<Position> {
        join(self.written.as_ref(), self.read.as_ref())
    }

    /// True if both restrict later reads in the same way, so that a client which has one gains nothing from the other. That is the
    /// case after a session has only read what it wrote.
    #[must_use]
    pub fn is_equivalent(&self, other: &Self) -> bool {
        self == other
            || ((self.lineage, self.epoch, self.pinned) == (other.lineage, other.epoch, other.pinned)
                && self.needed() == other.needed())
    }

    /// Joins two entries. Also returns the history that had to give way.
    ///
    /// Of different histories, that of the later leader counts; where epochs do not tell, that of `other`, which is
    /// newer.
    #[must_use]
    pub fn join(&self, other: &Self) -> (Self, Option<Lineage>) {
        if self.lineage != other.lineage {
            let ours_is_later = match (self.epoch, other.epoch) {
                (Some(ours), Some(theirs)) => ours > theirs,
                (Some(_), None) => true,
                (None, _) => false,
            };
            let (kept, gone) = if ours_is_later {
                (self, other)
            } else {
                (other, self)
            };
            return (kept.clone(), Some(gone.lineage));
        }
        let higher = match (self.epoch, other.epoch) {
            (Some(ours), Some(theirs)) if ours > theirs => self.epoch,
            (_, Some(_)) => other.epoch,
            (ours, None) => ours,
        };
        let joined = Self {
            group: self.group,
            lineage: self.lineage,
            epoch: higher,
            written: join(self.written.as_ref(), other.written.as_ref()),
            read: join(self.read.as_ref(), other.read.as_ref()),
            pinned: self.pinned || other.pinned,
        };
        (joined, None)
    }

    /// Entry of the session after a response that shows `answer`, and the effect on what it had seen before.
    ///
    /// Unlike [`join`](Self::join) this uses the connections between histories, so a session follows its group through
    /// failovers without losing its position, and learns if something is lost. Where the connection is unknown, the new
    /// history counts for a write, or after a later leader than before.
    #[must_use]
    pub fn after(&self, answer: &Self, forks: &Forks) -> (Self, Past) {
        if self.lineage == answer.lineage {
            return (self.join(answer).0, Past::Kept);
        }
        // Whatever a session does on a new history, it has read that history up to this point.
        let at = answer.needed();
        let moved = Self {
            read: at.clone(),
            ..answer.clone()
        };
        // A pin stands for data at an unknown position, such as a write just before its leader crashed.
        let at_best = if self.pinned { Past::Unproven } else { Past::Kept };
        let (Some(needed), Some(at)) = (self.needed(), at) else {
            return (moved, at_best);
        };
        match forks.satisfies((answer.lineage, &at), (self.lineage, &needed)) {
            Coverage::Covered => (moved, at_best),
            Coverage::Lost => (moved, Past::Lost),
            // A write to a deposed leader will not be in the history that the session is on.
            Coverage::NotYet if answer.written.is_some() => (self.clone(), Past::Lost),
            Coverage::NotYet => (self.clone(), Past::Kept),
            Coverage::Unknown => {
                let is_later = match (self.epoch, answer.epoch) {
                    (Some(before), Some(now)) => now > before,
                    (None, now) => now.is_some(),
                    (Some(_), None) => false,
                };
                // Perhaps only the exact point of the fork is unknown.
                let back = forks.satisfies((self.lineage, &needed), (answer.lineage, &at));
                if is_later || back == Coverage::NotYet || answer.written.is_some() {
                    (moved, Past::Lost)
                } else {
                    (self.clone(), Past::Unknown)
                }
            }
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.group.0);
        out.extend_from_slice(&self.lineage.to_bytes());
        match self.epoch {
            Some(epoch) => epoch.encode(out),
            None => out.push(0),
        }
        let kind = self.written.as_ref().or(self.read.as_ref()).map(Position::kind);
        // Both are of one type: a position of another type is no longer part of the promise.
        let fits = |position: &&Position| Some(position.kind()) == kind;
        let (written, read) = (self.written.as_ref(), self.read.as_ref().filter(fits));
        let mut what = kind.map_or(0, |kind| kind as u8);
        what |= if written.is_some() { WRITTEN } else { 0 };
        what |= if read.is_some() { READ } else { 0 };
        what |= if self.pinned { PINNED } else { 0 };
        out.push(what);
        for position in [written, read].into_iter().flatten() {
            position.encode_content(out);
        }
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<Self, Malformed> {
        let group = GroupId(reader.array()?);
        let lineage = Lineage::from_bytes(reader.array()?);
        let mut ahead = *reader;
        let epoch = if ahead.byte()? == 0 {
            *reader = ahead;
            None
        } else {
            Some(Epoch::decode(reader)?)
        };
        let what = reader.byte()?;
        let mut entry = Self::new(group, lineage, epoch);
        entry.pinned = what & PINNED != 0;
        if what & !(WRITTEN | READ | PINNED | TYPE) != 0 {
            return Err(Malformed::Unknown);
        }
        // The type is present exactly if there is a position.
        if what & (WRITTEN | READ) == 0 {
            return if what & TYPE == 0 {
                Ok(entry)
            } else {
                Err(Malformed::Content)
            };
        }
        let kind = type_of(what & TYPE)?;
        if what & WRITTEN != 0 {
            entry.written = Some(Position::decode_content(kind, reader)?);
        }
        if what & READ != 0 {
            entry.read = Some(Position::decode_content(kind, reader)?);
        }
        Ok(entry)
    }
}

/// Text of a body and its signature, as the client carries it.
#[must_use]
pub fn seal(body: &[u8], mac: [u8; MAC]) -> String {
    to_base64url(&[body, &mac].concat())
}

/// Least position that covers both. Of two that have no join (another type, or only the upstream can order them) the
/// second, which is newer.
fn join(one: Option<&Position>, other: Option<&Position>) -> Option<Position> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.join(other).unwrap_or_else(|| other.clone())),
        (one, other) => one.or(other).cloned(),
    }
}

/// Prefix of all signed bytes, so that no other signature of the same key fits.
pub const DOMAIN: &[u8] = b"bellwether session token\0";

/// Length of a signature: the first half of HMAC-SHA256.
pub const MAC: usize = 16;

/// Largest size of a token, in bytes before base64.
pub const MAX_BYTES: usize = 1024;

/// Longest text of a token; longer ones are not decoded.
pub(crate) const MAX_TEXT: usize = MAX_BYTES.div_ceil(3) * 4;

/// Largest number of groups in one token: this many fit without positions.
pub(crate) const MAX_GROUPS: usize = 16;

const VERSION: u8 = 1;
const TYPE: u8 = 0x0f;
const WRITTEN: u8 = 0x10;
const READ: u8 = 0x20;
const PINNED: u8 = 0x40;

#[cfg(test)]
mod tests {
    use super::super::epoch::EpochKind;
    use super::super::epoch::tests::any_epoch;
    use super::super::lineage::Fork;
    use super::super::position::PositionType;
    use super::super::position::tests::{any_of, any_type};
    use super::*;
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    fn entry(name: &str, lineage: &str, term: u64, written: u64, read: u64) -> TokenEntry {
        let epoch = Some(Epoch::new(EpochKind::RaftTerm, term));
        TokenEntry {
            written: Some(Position::U64(written)),
            read: Some(Position::U64(read)),
            ..TokenEntry::new(GroupId::of(name), Lineage::of(lineage, ""), epoch)
        }
    }

    fn token(entries: Vec<TokenEntry>) -> Token {
        let mut token = Token::new(1, 60_000_000, *b"abcdef");
        for entry in entries {
            token.see(entry);
        }
        token
    }

    fn text(token: &Token) -> String {
        seal(&token.body(GroupId::of("own")), [7; MAC])
    }

    #[test]
    fn a_session_follows_its_group_through_a_failover() {
        let (old, new) = (Lineage::of("1", ""), Lineage::of("2", ""));
        let mut forks = Forks::new();
        forks.record(Fork::exact(old, new, Position::U64(50)));
        let before = entry("db", "1", 1, 40, 45);
        let wrote = TokenEntry {
            written: Some(Position::U64(60)),
            ..TokenEntry::new(before.group, new, Some(Epoch::new(EpochKind::RaftTerm, 2)))
        };
        let (now, past) = before.after(&wrote, &forks);
        assert_eq!((now.lineage, past), (new, Past::Kept));
        assert_eq!(
            now.read,
            Some(Position::U64(60)),
            "it does not go back behind its write"
        );

        // A response of a replica that does not know the new leader, through a proxy that does, or does not.
        for epoch in [None, wrote.epoch] {
            let stale = TokenEntry {
                epoch,
                written: None,
                ..entry("db", "1", 1, 0, 48)
            };
            assert_eq!(now.after(&stale, &forks), (now.clone(), Past::Kept));
        }

        let ahead = entry("db", "1", 1, 51, 0);
        assert_eq!(ahead.after(&wrote, &forks).1, Past::Lost);
    }

    #[test]
    fn where_nobody_knows_how_histories_are_connected_the_later_leader_counts_and_it_is_said() {
        let before = entry("db", "1", 1, 40, 45);
        let later = entry("db", "2", 2, 60, 60);
        let forks = Forks::new();
        assert_eq!(before.after(&later, &forks), (later.clone(), Past::Lost));
        let read = TokenEntry {
            written: None,
            ..before.clone()
        };
        assert_eq!(later.after(&read, &forks), (later.clone(), Past::Unknown));
        let wrote = later.after(&before, &forks);
        assert_eq!(
            (wrote.0.written, wrote.1),
            (before.written, Past::Lost),
            "a write is not forgotten"
        );
    }

    #[test]
    fn a_history_that_follows_is_followed_even_if_nobody_knows_exactly_where_it_began() {
        let (old, new) = (Lineage::of("1", ""), Lineage::of("2", ""));
        let mut forks = Forks::new();
        forks.record(Fork {
            parent: old,
            child: new,
            sure: Some(Position::U64(50)),
            most: Position::U64(90),
        });
        // A response through a proxy that does not know the leader.
        let seen = TokenEntry {
            read: Some(Position::U64(100)),
            ..TokenEntry::new(GroupId::of("db"), new, None)
        };
        let (now, past) = entry("db", "1", 1, 60, 20).after(&seen, &forks);
        assert_eq!((now.lineage, past), (new, Past::Lost), "60 may be gone");
    }

    #[test]
    fn a_token_of_one_group_takes_about_seventy_characters() {
        let text = text(&token(vec![entry(
            "ledger",
            "1",
            41,
            1_000_000_000,
            1_000_000_000,
        )]));
        assert!(text.len() <= 72, "{}", text.len());
    }

    #[test]
    fn the_format_never_changes() {
        let text = text(&token(vec![entry("ledger", "1", 41, 184_467, 184_460)]));
        assert_eq!(text, FIXED);
        let signed = Token::decode(text.as_bytes()).expect("our own");
        assert_eq!(signed.mac, [7; MAC]);
    }

    #[test]
    fn joining_never_loses_anything_on_one_history() {
        let one = token(vec![entry("a", "1", 3, 10, 50), entry("b", "1", 1, 1, 1)]);
        let other = token(vec![entry("a", "1", 4, 30, 20), entry("c", "1", 1, 1, 1)]);
        let (all, gone) = one.join(&other);
        assert_eq!(gone, []);
        assert_eq!(all.of(GroupId::of("a")), Some(&entry("a", "1", 4, 30, 50)));
        assert_eq!(all.groups().len(), 3);
    }

    #[test]
    fn of_two_histories_that_of_the_later_leader_is_kept_and_the_other_is_evidence() {
        let (early, late) = (entry("a", "1", 3, 99, 99), entry("a", "2", 4, 5, 5));
        let gone = Some(Lineage::of("1", ""));
        assert_eq!(early.join(&late), (late.clone(), gone));
        assert_eq!(late.join(&early), (late, gone));
    }

    #[test]
    fn a_session_needs_what_it_has_written_and_what_it_has_read() {
        assert_eq!(entry("a", "1", 3, 10, 50).needed(), Some(Position::U64(50)));
        assert_eq!(entry("a", "1", 3, 60, 50).needed(), Some(Position::U64(60)));
    }

    #[test]
    fn what_is_too_long_is_not_looked_at() {
        assert_eq!(Token::decode(&[b'A'; 4096]), Err(TokenError::TooLong));
        assert_eq!(Token::decode(&[b'A'; MAX_TEXT + 1]), Err(TokenError::TooLong));
    }

    #[test]
    fn what_is_no_token_is_refused() {
        let whole = text(&token(vec![entry("a", "1", 3, 10, 50)]));
        for length in 0..whole.len() {
            assert!(Token::decode(&whole.as_bytes()[..length]).is_err(), "{length}");
        }
        let malformed = |bytes: &[u8]| Token::decode(to_base64url(bytes).as_bytes());
        assert_eq!(
            malformed(&[9; 40]),
            Err(TokenError::Malformed(Malformed::Unknown))
        );
        assert_eq!(
            Token::decode(b"not a token"),
            Err(TokenError::Malformed(Malformed::Alphabet))
        );
    }

    #[test]
    fn a_token_gives_up_reads_of_other_groups_first_and_its_own_group_last() {
        let vector = |nodes: usize| {
            let nodes: Vec<String> = (0..nodes).map(|n| format!("a-long-name-of-node-{n}=7")).collect();
            PositionType::Vector.parse(&nodes.join(",")).ok()
        };
        let large = |name: &str, nodes: usize| TokenEntry {
            written: vector(nodes),
            read: vector(nodes),
            ..TokenEntry::new(GroupId::of(name), Lineage::of("1", ""), None)
        };
        let again = |entries: Vec<TokenEntry>| {
            let text = text(&token(entries));
            assert!(text.len() <= MAX_TEXT);
            Token::decode(text.as_bytes()).expect("our own").token
        };
        let (own, other) = (GroupId::of("own"), GroupId::of("other"));

        let kept = again(vec![large("own", 12), large("other", 12)]);
        let of_other = kept.of(other).expect("it is in it");
        assert_eq!((&of_other.read, &of_other.written), (&None, &vector(12)));
        assert_eq!(kept.of(own), Some(&large("own", 12)));

        let kept = again(vec![large("own", 18), large("other", 18)]);
        let of_other = kept.of(other).expect("it is in it");
        assert!(of_other.pinned && of_other.written.is_none());
        assert_eq!(kept.of(own), Some(&large("own", 18)));

        let kept = again(vec![large("own", 100)]);
        assert!(kept.of(own).is_some_and(|own| own.pinned));
    }

    #[test]
    fn a_full_token_keeps_what_it_promised() {
        let entries = (0..100).map(|n| entry(&format!("g{n}"), "1", 1, 1, 1)).collect();
        let full = token(entries);
        assert_eq!(full.groups().len(), MAX_GROUPS);
        assert!(full.of(GroupId::of("g0")).is_some());
        assert!(Token::decode(text(&full).as_bytes()).is_ok());
    }

    #[test]
    fn age_is_all_that_its_time_is_for() {
        let token = token(vec![]);
        assert!(!token.is_older_than(3600, 60_003_600));
        assert!(token.is_older_than(3600, 60_003_601));
        assert!(!token.is_older_than(3600, 0), "clocks differ");
    }

    fn any_entry() -> impl Strategy<Value = TokenEntry> {
        let name = (
            any::<[u8; 4]>(),
            any::<[u8; 4]>(),
            option::of(any_epoch()),
            any::<bool>(),
        );
        let positions = any_type().prop_flat_map(|kind| (option::of(any_of(kind)), option::of(any_of(kind))));
        (name, positions).prop_map(|((group, lineage, epoch, pinned), (written, read))| TokenEntry {
            group: GroupId(group),
            lineage: Lineage::from_bytes(lineage),
            epoch,
            written,
            read,
            pinned,
        })
    }

    proptest! {
        #[test]
        fn what_was_encoded_is_decoded(
            key: u8, issued: u32, session: [u8; 6], entries in vec(any_entry(), 0..4), mac: [u8; MAC],
        ) {
            let mut token = Token::new(key, issued, session);
            for entry in entries {
                token.see(entry);
            }
            let body = token.body(GroupId([0; 4]));
            // Tokens that had to be shortened have their own test.
            prop_assume!(body == token.bytes());
            let signed = Token::decode(seal(&body, mac).as_bytes());
            prop_assert_eq!(signed, Ok(Signed { token, body, mac }));
        }

        #[test]
        fn any_text_is_decoded_or_refused(text: Vec<u8>) {
            if let Ok(signed) = Token::decode(&text) {
                prop_assert_eq!(seal(&signed.body, signed.mac).into_bytes(), text);
            }
        }

        #[test]
        fn any_bytes_are_decoded_or_refused_and_one_token_has_one_spelling(
            rest in vec(any::<u8>(), 0..80), groups in 0u8..4,
        ) {
            let bytes = [&[VERSION, 1, 0, 0, 0, 1, 1, 2, 3, 4, 5, 6, groups][..], &rest].concat();
            if let Ok(token) = Token::read(&bytes) {
                prop_assert_eq!(token.bytes(), bytes);
            }
        }

        #[test]
        fn any_change_of_a_token_changes_what_was_signed(
            entries in vec(any_entry(), 1..3), place in any::<proptest::sample::Index>(), bit in 0u32..8,
        ) {
            let mut token = Token::new(0, 0, [0; 6]);
            for entry in entries {
                token.see(entry);
            }
            let body = token.body(GroupId([0; 4]));
            let mut bytes = [&body[..], &[7; MAC]].concat();
            let place = place.index(bytes.len());
            bytes[place] ^= 1 << bit;
            if let Ok(signed) = Token::decode(to_base64url(&bytes).as_bytes()) {
                prop_assert!(signed.body != body || signed.mac != [7; MAC]);
            }
        }

        #[test]
        fn a_join_needs_at_least_what_each_needed((a, b) in two_positions(), terms: [u8; 2], seed in any_entry()) {
            let epoch = |term| Some(Epoch::new(EpochKind::RaftTerm, u64::from(term)));
            let of = |position: &Position, term| TokenEntry {
                written: Some(position.clone()),
                read: None,
                epoch: epoch(term),
                ..seed.clone()
            };
            let (joined, gone) = of(&a, terms[0]).join(&of(&b, terms[1]));
            prop_assert_eq!(gone, None);
            let needed = joined.needed().expect("both need something");
            prop_assert!(needed.covers(&a) && needed.covers(&b));
            prop_assert_eq!(joined.epoch, epoch(terms[0].max(terms[1])));
        }
    }

    /// Positions of one type that has a join.
    fn two_positions() -> impl Strategy<Value = (Position, Position)> {
        any_type().prop_flat_map(|kind| (any_of(kind), any_of(kind)))
    }

    const FIXED: &str = "AQEDk4cAYWJjZGVmAcK6qHObbmgIBikAMZOhC4yhCwcHBwcHBwcHBwcHBwcHBwc";
}
