//! Sessions: the state that a client has seen in a cluster with a leader, and that its next read must include.
//!
//! The client brings its token ([`bellwether_message::session`]), this proxy adds what it remembers, and reads go only where
//! all of it is known to be, or is proved by the answer ([`crate::leader`]). What an answer has shown is added, and the
//! client gets a new token if that is more than it had.
//!
//! Invariant: a rejected token is never treated as an empty session. A client that sends one has seen something, so its
//! read goes to the leader.

use std::sync::Arc;

use bellwether_core::group::token::{GroupId, Past, Token, TokenEntry};
use bellwether_core::group::{Epoch, GroupEvent, Lineage, Need, Position};
use http::HeaderValue;

use crate::request::cx::RequestCx;
use crate::request::fleet::StoredSession;
use bellwether_cluster::Cluster;
use bellwether_cluster::group::Leadership;
use bellwether_cluster::group::sessions::{SessionTerms, Store};
use bellwether_headers::Headers;
use bellwether_message::session::{self, Unbelieved};
use bellwether_telemetry::SessionToken;

/// The session of one request.
#[derive(Debug)]
pub(crate) struct RequestSession {
    terms: Arc<SessionTerms>,
    group: GroupId,
    /// Token with everything that is known of the session.
    token: Token,
    /// Number under which this proxy remembers the session.
    number: u64,
    need: Needed,
    /// The session has seen more than the client's token says.
    has_news: bool,
    /// The client keeps no token, and the store of the fleet does.
    stored: Option<StoredSession>,
    /// The store may lack what the session has seen.
    is_unstored: bool,
}

/// Data that a read of the session has to see.
#[derive(Debug, Clone, PartialEq)]
enum Needed {
    Nothing,
    Position(Lineage, Position),
    /// Unknown data that only the leader is certain to have.
    Leader,
    /// The session has written, no positions are known, and the time for which reads then go to the leader is over.
    Unprovable,
}

impl RequestSession {
    /// Opens the session of a request. `hash` identifies a client that keeps no token; `stored` is the session in the
    /// store that all proxies share.
    pub(crate) fn open(
        cx: &RequestCx,
        terms: &Arc<SessionTerms>,
        leadership: &Leadership,
        cluster: &Cluster,
        tokens: &[HeaderValue],
        hash: Option<u64>,
        stored: Option<StoredSession>,
    ) -> Self {
        let worker = &cx.worker;
        let now = session::seconds(worker.since_epoch(worker.tools.wheel.recent()));
        let (token, is_doubtful) = join_tokens(cx, cluster, tokens, now);
        let group = GroupId::of(&cluster.name);
        let is_new = token.is_none();
        let mut token = token.unwrap_or_else(|| {
            let session = worker.rng.borrow_mut().next_u64().to_be_bytes();
            let mut own = [0; 6];
            own.copy_from_slice(&session[..6]);
            Token::new(0, now, own)
        });
        let number = hash.unwrap_or_else(|| {
            let mut bytes = [0; 8];
            bytes[..6].copy_from_slice(&token.session);
            u64::from_be_bytes(bytes)
        });
        let known = stored.as_ref().map(|_| token.of(group).cloned());
        if (hash.is_some() || !is_new)
            && let Some(seen) = leadership.group.sessions.restore(number)
        {
            token.see(seen);
        }
        let entry = token.of(group);
        // The store did not get it, or was emptied.
        let has_news = known.is_some_and(|known| known.as_ref() != entry);
        // The epoch of an authenticated token counts, also for a proxy that has seen less.
        if let Some(epoch) = entry.and_then(|entry| entry.epoch) {
            learn(leadership, epoch, cx);
        }
        let pin = u32::try_from(terms.pin.as_secs()).unwrap_or(u32::MAX);
        let need = match entry {
            _ if stored.as_ref().is_some_and(|stored| stored.is_unknown) => Needed::Leader,
            None if is_doubtful => Needed::Leader,
            None => Needed::Nothing,
            Some(entry)
                if entry.pinned && (leadership.reports_positions() || !token.is_older_than(pin, now)) =>
            {
                Needed::Leader
            }
            Some(entry) if entry.pinned => Needed::Unprovable,
            Some(entry) => match entry.needed() {
                Some(position) => Needed::Position(entry.lineage, position),
                None => Needed::Nothing,
            },
        };
        token.issued = now;
        Self {
            terms: Arc::clone(terms),
            group,
            token,
            number,
            need,
            has_news,
            stored,
            is_unstored: false,
        }
    }

    /// Data that the next read has to see.
    pub(crate) fn need(&self) -> Need<'_> {
        match &self.need {
            Needed::Nothing | Needed::Unprovable => Need::Nothing,
            Needed::Position(lineage, position) => Need::Position(*lineage, position),
            Needed::Leader => Need::Leader,
        }
    }

    /// True if reads are best effort, because their freshness cannot be proven.
    pub(crate) fn is_unprovable(&self) -> bool {
        self.need == Needed::Unprovable
    }

    /// True if another proxy may not know what the session has seen.
    pub(crate) const fn is_unstored(&self) -> bool {
        self.is_unstored
    }

    /// True if the client is refused once when data that it has seen is lost.
    pub(crate) fn is_strict(&self) -> bool {
        self.terms.is_strict
    }

    /// Tells endpoints what the session must see, where they understand that.
    pub(crate) fn write_to(&self, headers: &mut Headers) {
        let Some(name) = &self.terms.told else { return };
        headers.remove_other_spellings(name);
        match &self.need {
            Needed::Position(_, position) => {
                if let Ok(value) = HeaderValue::try_from(position.to_string()) {
                    headers.insert(name.clone(), value);
                }
            }
            // Clients may not set this header themselves.
            Needed::Nothing | Needed::Leader | Needed::Unprovable => headers.remove(name),
        }
    }

    /// Begins the session anew, because what it had seen is lost.
    pub(crate) fn reset(&mut self, leadership: &Leadership) {
        leadership.group.sessions.forget(self.number);
        self.token.forget(self.group);
        self.need = Needed::Nothing;
        self.has_news = true;
    }

    /// Notes a write, with its position if known.
    pub(crate) fn wrote(
        &mut self,
        leadership: &Leadership,
        epoch: Option<Epoch>,
        at: Option<(Lineage, Position)>,
    ) -> Past {
        self.see(leadership, epoch, at, |entry, position| {
            entry.written = Some(position);
        })
    }

    /// Notes a read.
    pub(crate) fn read(
        &mut self,
        leadership: &Leadership,
        epoch: Option<Epoch>,
        at: (Lineage, Position),
    ) -> Past {
        self.see(leadership, epoch, Some(at), |entry, position| {
            entry.read = Some(position);
        })
    }

    /// Adds an entry. Returns whether something that the session had seen before is lost.
    fn see(
        &mut self,
        leadership: &Leadership,
        epoch: Option<Epoch>,
        at: Option<(Lineage, Position)>,
        set: impl FnOnce(&mut TokenEntry, Position),
    ) -> Past {
        let group = leadership.group.snapshot();
        let before = self.token.of(self.group).cloned();
        let lineage = at.as_ref().map(|(lineage, _)| *lineage);
        let lineage = lineage.or(group.view.lineage).unwrap_or(Lineage::of("", ""));
        let mut seen = TokenEntry::new(self.group, lineage, epoch);
        match at {
            Some((_, position)) => set(&mut seen, position),
            None => seen.pinned = true,
        }
        // If only the leader could answer, its position covers the session's data of unknown position.
        let is_settled = !seen.pinned && self.need == Needed::Leader;
        if is_settled {
            leadership.group.sessions.forget(self.number);
        }
        let past = before.as_ref().filter(|_| !is_settled);
        let (all, past) = match past {
            Some(past) => past.after(&seen, &group.view.forks),
            None => (seen, Past::Kept),
        };
        let all = leadership
            .group
            .sessions
            .note(self.number, &all, &group.view.forks);
        self.has_news |= before.as_ref() != Some(&all);
        self.token.forget(self.group);
        self.token.see(all);
        past
    }

    /// Gives the client what it has seen, if that is more than it had; for a client that keeps nothing, the store gets it.
    pub(crate) async fn give(&mut self, cx: &RequestCx, cluster: &Cluster, headers: &mut Headers) {
        let is_kept = matches!(self.terms.store, Store::Client(_)) || self.stored.is_some();
        if !self.has_news || !is_kept {
            return;
        }
        let keys = &cx.view.snapshot.session_keys;
        let Some(text) = keys.seal(self.token.clone(), self.group) else {
            return;
        };
        match (&self.terms.store, &self.stored) {
            (Store::Client(carrier), _) => {
                session::give(
                    headers,
                    &cluster.name,
                    &text,
                    *carrier,
                    cx.cookie_scope(cx.scheme),
                );
            }
            (Store::Memory(_), Some(stored)) => self.is_unstored = !Box::pin(stored.replace(cx, &text)).await,
            (Store::Memory(_), None) => {}
        }
        cluster.metrics.session_token(cx.worker.id, SessionToken::Issued);
    }
}

/// Joins the tokens that a client has sent. Also tells whether one of them was not believed.
fn join_tokens(cx: &RequestCx, cluster: &Cluster, tokens: &[HeaderValue], now: u32) -> (Option<Token>, bool) {
    let count = |result| cluster.metrics.session_token(cx.worker.id, result);
    let mut token: Option<Token> = None;
    let mut is_doubtful = false;
    let mut last = cx.view.last_token.borrow_mut();
    for text in tokens {
        match last.open(&cx.view.snapshot.session_keys, text, now) {
            Ok(known) => {
                count(SessionToken::Accepted);
                token = Some(match token {
                    Some(token) => token.join(&known).0,
                    None => known,
                });
            }
            // The token is so old that every replica has its data or is out of rotation.
            Err(Unbelieved::Expired) => count(SessionToken::Expired),
            Err(Unbelieved::Foreign) => {
                count(SessionToken::Foreign);
                is_doubtful = true;
            }
            Err(Unbelieved::Refused(_)) => {
                count(SessionToken::Malformed);
                is_doubtful = true;
            }
        }
    }
    (token, is_doubtful)
}

/// Lets the group know of an epoch that is higher than what it knows.
fn learn(leadership: &Leadership, epoch: Epoch, cx: &RequestCx) {
    let known = leadership.group.snapshot().view.highest_like(epoch);
    if known.is_none_or(|known| known < epoch) {
        leadership.apply(GroupEvent::TokenEpoch(epoch), cx.worker.tools.wheel.now());
    }
}
