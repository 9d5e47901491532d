//! What one session has seen of a group, and what its next read needs therefore. The protocol carries it between requests.
//!
//! A session only saves a question. One that is not known may have written anything, so its reads need a
//! [barrier](super::placement::Barrier). So do those of a session that something of unknown position has *pinned*: nobody can
//! tell another proxy when a write has ended.
//!
//! Where members report no positions, a pin lasts for `pin_to_leader`, and all unknown sessions are remembered as one.

use std::time::Duration;

use bellwether_consistency::group::consistency::StalenessBound;
use bellwether_consistency::group::epoch::EpochKind;
use bellwether_consistency::group::token::{GroupId, Past, TokenEntry};
use bellwether_consistency::group::{ConsistencyLevel, Epoch, GroupEvent, Leader, Lineage, Need, Position};
use bellwether_core::Moment;

use super::Leadership;
use super::placement::Barrier;

/// Number under which the writes of all unknown sessions are remembered.
const UNKNOWN: u64 = 0;
/// Time for which a pin lasts where members report positions: that of a token.
const PINNED_FOR: Duration = Duration::from_secs(bellwether_message::session::MAX_AGE as u64);

/// Part of a session about one group.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Seen {
    group: GroupId,
    /// Number under which this proxy remembers the session.
    number: u64,
    entry: Option<TokenEntry>,
    need: Needed,
    has_news: bool,
    /// Nothing was known of it when the request came.
    is_unknown: bool,
    /// This request has pinned it.
    is_newly_pinned: bool,
    /// Its need is the position of a barrier.
    has_passed: bool,
}

/// Data that a read of the session has to see.
#[derive(Debug, Clone, PartialEq)]
enum Needed {
    Nothing,
    Position(Lineage, Position),
    /// Unknown data that only the leader is certain to have.
    Leader,
    /// The same, until the leader has told its position.
    Barrier,
    /// The same, until `pin_to_leader` is over.
    LeaderForNow,
    /// The same, after that time; it was pinned at this moment.
    Unprovable(Moment),
}

impl Needed {
    fn of(
        entry: &TokenEntry,
        pin_ends: Moment,
        pinned_at: Moment,
        leadership: &Leadership,
        now: Moment,
    ) -> Self {
        match entry.needed() {
            _ if entry.pinned && leadership.reports_positions() => Self::Barrier,
            _ if entry.pinned && now < pin_ends => Self::LeaderForNow,
            Some(position) => Self::Position(entry.lineage, position),
            None if entry.pinned => Self::Unprovable(pinned_at),
            None => Self::Nothing,
        }
    }
}

impl Seen {
    /// A session that has seen nothing.
    pub const fn new(group: GroupId, number: u64) -> Self {
        Self {
            group,
            number,
            entry: None,
            need: Needed::Nothing,
            has_news: false,
            is_unknown: false,
            is_newly_pinned: false,
            has_passed: false,
        }
    }

    /// Continues a session with what this proxy remembers, and with the entry that its client has `brought`, which was issued
    /// at that moment.
    pub fn resume(
        &mut self,
        leadership: &Leadership,
        brought: Option<(TokenEntry, Moment)>,
        pin: Duration,
        now: Moment,
    ) {
        let remembered = leadership.group.sessions.recall(self.number, now);
        let mut is_unordered = false;
        let joined = (brought.into_iter().chain(remembered)).reduce(|(one, at), (other, other_at)| {
            // Without epochs only the leader knows which of two histories is the later one.
            is_unordered = one.lineage != other.lineage && (one.epoch.is_none() || other.epoch.is_none());
            let entry = match is_unordered {
                true => other.after(&one, &leadership.group.snapshot().view.forks).0,
                false => one.join(&other).0,
            };
            (entry, at.max(other_at))
        });
        let Some((entry, pinned_at)) = joined else {
            return;
        };
        if entry.pinned && now.since(pinned_at) > PINNED_FOR.max(pin) {
            return leadership.group.sessions.forget(self.number);
        }
        // The epoch of an authenticated token counts, also for a proxy that has seen less.
        if let Some(epoch) = entry.epoch.filter(is_shared)
            && (leadership.group.snapshot().view.highest_like(epoch)).is_none_or(|known| known < epoch)
        {
            leadership.apply(GroupEvent::TokenEpoch(epoch), now);
        }
        self.need = match is_unordered && leadership.reports_positions() {
            true => Needed::Barrier,
            false => Needed::of(&entry, pinned_at.plus(pin), pinned_at, leadership, now),
        };
        self.entry = Some(entry);
    }

    /// Continues a session of which nothing is known. It may have written until `forgotten`, without this proxy's memory.
    pub fn resume_unknown(
        &mut self,
        leadership: &Leadership,
        pin: Duration,
        forgotten: Option<Moment>,
        now: Moment,
    ) {
        self.is_unknown = true;
        if leadership.reports_positions() {
            self.need = Needed::Barrier;
            return;
        }
        let sessions = &leadership.group.sessions;
        self.need = match (sessions.recall(UNKNOWN, now), forgotten) {
            (_, Some(then)) if now < then.plus(pin) => Needed::LeaderForNow,
            (Some((entry, at)), _) => Needed::of(&entry, at.plus(pin), at, leadership, now),
            (None, _) => Needed::Unprovable(sessions.complete_since()),
        };
    }

    /// Notes that the session may have seen more than is known.
    pub fn doubt(&mut self) {
        if self.need != Needed::Barrier {
            self.need = Needed::Leader;
        }
    }

    /// Notes that the session may have written through another cluster of the same members, whose token is a different one.
    pub fn doubt_token(&mut self, leadership: &Leadership) {
        self.need = match leadership.reports_positions() && self.need != Needed::Leader {
            true => Needed::Barrier,
            false => Needed::Leader,
        };
    }

    /// True if nothing was known of the session when the request came.
    pub const fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    /// True if its next read needs a barrier; without one it goes to the leader.
    pub fn needs_barrier(&self) -> bool {
        self.need == Needed::Barrier
    }

    /// Takes the barrier for this read.
    pub fn pass(&mut self, barrier: Barrier) {
        if let Barrier::Position(lineage, position) = barrier {
            self.has_passed |= self.needs_barrier();
            self.need = Needed::Position(lineage, position);
        }
    }

    /// True if it is unknown, and nothing suggests that it has written.
    pub fn is_stranger(&self) -> bool {
        self.is_unknown && (self.needs_barrier() || self.has_passed)
    }

    /// True if it was pinned before this request. A new token must then expire with the old one, or the pin would never end.
    pub fn has_old_pin(&self) -> bool {
        !self.is_newly_pinned && self.entry.as_ref().is_some_and(|entry| entry.pinned)
    }

    /// All that is known of the session.
    pub const fn entry(&self) -> Option<&TokenEntry> {
        self.entry.as_ref()
    }

    /// True if a token with this entry tells all that matters about the session.
    pub fn is_known_from(&self, entry: Option<&TokenEntry>) -> bool {
        match (&self.entry, entry) {
            (Some(own), Some(entry)) => own.is_equivalent(entry),
            (own, entry) => own.is_none() && entry.is_none(),
        }
    }

    /// True if the client needs a new token.
    pub const fn has_news(&self) -> bool {
        self.has_news
    }

    /// Data that the next read has to see.
    pub const fn need(&self) -> Need<'_> {
        match &self.need {
            Needed::Nothing | Needed::Unprovable(_) => Need::Nothing,
            Needed::Position(lineage, position) => Need::Position(*lineage, position),
            Needed::Leader | Needed::Barrier | Needed::LeaderForNow => Need::Leader,
        }
    }

    /// True while `pin_to_leader` runs.
    pub fn is_pinned_for_now(&self) -> bool {
        self.need == Needed::LeaderForNow
    }

    /// True if reads are best effort, because their freshness cannot be proven.
    pub fn is_unprovable(&self) -> bool {
        matches!(self.need, Needed::Unprovable(_))
    }

    /// For such a session, the last time at which it may have written.
    pub const fn last_pinned(&self) -> Option<Moment> {
        match self.need {
            Needed::Unprovable(pinned_at) => Some(pinned_at),
            _ => None,
        }
    }

    /// Level that keeps such reads from replicas that report more lag than the session's last write is old. None where no lag
    /// is known.
    pub fn level_by_lag(&self, leadership: &Leadership, now: Moment) -> Option<ConsistencyLevel> {
        let Needed::Unprovable(pinned_at) = self.need else {
            return None;
        };
        let view = &leadership.group.snapshot().view;
        let is_known = view.leader_at(now).is_some() && view.all().any(|(_, member)| member.lag.is_some());
        is_known.then(|| ConsistencyLevel::BoundedStaleness(StalenessBound::Age(now.since(pinned_at))))
    }

    /// Begins the session anew, because what it had seen is lost.
    pub fn reset(&mut self, leadership: &Leadership) {
        leadership.group.sessions.forget(self.number);
        self.entry = None;
        self.need = Needed::Nothing;
        self.has_news = true;
    }

    /// Notes a write of `leader` at a position. Returns whether something that the session had seen before is lost.
    pub fn see_write(
        &mut self,
        leadership: &Leadership,
        leader: Leader,
        (lineage, position): (Lineage, Position),
    ) -> Past {
        let mut seen = TokenEntry::new(self.group, lineage, Some(leader.epoch).filter(is_shared));
        seen.written = Some(position);
        self.share(leadership, &seen, Moment::ZERO);
        self.add(leadership, &seen, Moment::ZERO)
    }

    /// Notes a read at a position; `leader` is set if that has responded. `is_strict` says that the client is refused unless all
    /// that it had seen is kept.
    pub fn see_read(
        &mut self,
        leadership: &Leadership,
        leader: Option<Leader>,
        (lineage, position): (Lineage, Position),
        is_strict: bool,
        now: Moment,
    ) -> Past {
        let epoch = leader.map(|leader| leader.epoch).filter(is_shared);
        let seen = TokenEntry {
            read: Some(position),
            ..TokenEntry::new(self.group, lineage, epoch)
        };
        let (all, past) = self.after(leadership, &seen);
        if past != Past::Unknown {
            self.keep(leadership, &all, Moment::ZERO);
            return past;
        }
        let view = &leadership.group.snapshot().view;
        match view.leader_at(now).filter(|_| view.lineage == Some(lineage)) {
            // The session moves as it does after a write: an epoch shows that this history is the later one, and a client that
            // is refused could never continue otherwise.
            Some(leader) if is_strict || is_shared(&leader.epoch) => {
                let written = TokenEntry {
                    epoch: Some(leader.epoch).filter(is_shared),
                    written: seen.read.clone(),
                    ..seen
                };
                self.add(leadership, &written, Moment::ZERO);
                Past::Lost
            }
            // No position stands for both histories, so the next proxy has to ask its leader.
            _ => {
                if !self.has_old_pin() {
                    self.pin(leadership, None, now);
                }
                // Another request may have moved the session in the meantime.
                self.add(leadership, &seen, Moment::ZERO);
                Past::Unknown
            }
        }
    }

    /// Notes a write or a read of unknown position. Each one begins `pin_to_leader` again.
    pub fn pin(&mut self, leadership: &Leadership, epoch: Option<Epoch>, now: Moment) {
        // The session stays on its history, so that the next position shows whether that was lost.
        let mut seen = self.entry.clone().unwrap_or_else(|| {
            let lineage = leadership.group.snapshot().view.lineage;
            TokenEntry::new(
                self.group,
                lineage.unwrap_or(Lineage::of("", "")),
                epoch.filter(is_shared),
            )
        });
        seen.pinned = true;
        (self.has_news, self.is_newly_pinned) = (true, true);
        self.add(leadership, &seen, now);
    }

    /// Notes a write of unknown position, or one that may not have ended.
    pub fn pin_write(&mut self, leadership: &Leadership, epoch: Epoch, now: Moment) {
        self.pin(leadership, Some(epoch), now);
        if let Some(entry) = &self.entry {
            self.share(leadership, entry, now);
        }
    }

    /// The client of an unknown session may come back without its token.
    fn share(&self, leadership: &Leadership, written: &TokenEntry, pinned_at: Moment) {
        if self.is_unknown && !leadership.reports_positions() {
            let group = &leadership.group;
            (group.sessions).add(UNKNOWN, written, pinned_at, &group.snapshot().view.forks);
        }
    }

    fn add(&mut self, leadership: &Leadership, seen: &TokenEntry, pinned_at: Moment) -> Past {
        let (all, past) = self.after(leadership, seen);
        self.keep(leadership, &all, pinned_at);
        past
    }

    fn after(&self, leadership: &Leadership, seen: &TokenEntry) -> (TokenEntry, Past) {
        match &self.entry {
            Some(before) => before.after(seen, &leadership.group.snapshot().view.forks),
            None => (seen.clone(), Past::Kept),
        }
    }

    /// Joins an entry with what this proxy remembers of the session, which other requests may have changed.
    fn keep(&mut self, leadership: &Leadership, entry: &TokenEntry, pinned_at: Moment) {
        let group = &leadership.group;
        let all = (group.sessions).add(self.number, entry, pinned_at, &group.snapshot().view.forks);
        self.has_news |= !self.is_known_from(Some(&all));
        self.entry = Some(all);
    }
}

/// False for this proxy's own count of leaders, which means nothing to another one.
fn is_shared(epoch: &Epoch) -> bool {
    epoch.kind != EpochKind::Proxy
}
