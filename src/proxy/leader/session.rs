//! Sessions: the state that a client has seen in a cluster with a leader, and that its next read must include.
//!
//! The client brings its token ([`bellwether_message::session`]), this proxy adds what it remembers, and reads go only where
//! all of it is known to be, or is proved by the answer ([`crate::leader`]). What an answer has shown is added, and the
//! client gets a new token if that is more than it had.
//!
//! Invariant: no client is taken to have written nothing, whether it sends no token or one that is rejected.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::token::{GroupId, Past, Token};
use bellwether_consistency::group::{ConsistencyLevel, Leader, Lineage, Need, Position};
use http::HeaderValue;

use crate::request::cx::RequestCx;
use crate::request::fleet::StoredSession;
use bellwether_cluster::Cluster;
use bellwether_cluster::group::Leadership;
use bellwether_cluster::group::seen::Seen;
use bellwether_cluster::group::sessions::{SessionTerms, Store};
use bellwether_headers::Headers;
use bellwether_message::session::{self, Carrier, Unbelieved};
use bellwether_telemetry::SessionToken;

/// The session of one request.
#[derive(Debug)]
pub(crate) struct RequestSession {
    terms: Arc<SessionTerms>,
    group: GroupId,
    /// Token as it came, with the entries of other groups.
    token: Token,
    /// The client has brought no token.
    is_new: bool,
    pub(crate) seen: Seen,
    /// The client keeps no token, and the store of the fleet does.
    stored: Option<StoredSession>,
    /// The store may lack what the session has seen.
    is_unstored: bool,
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
        let now = worker.tools.wheel.recent();
        let wall = worker.since_epoch(now);
        let seconds = session::seconds(wall);
        let (token, is_doubtful) = join_tokens(cx, cluster, tokens, seconds);
        let group = GroupId::of(&cluster.name);
        let is_new = token.is_none();
        let token = token.unwrap_or_else(|| {
            let session = worker.rng.borrow_mut().next_u64().to_be_bytes();
            let mut own = [0; 6];
            own.copy_from_slice(&session[..6]);
            Token::new(0, seconds, own)
        });
        let number = hash.unwrap_or_else(|| {
            let mut bytes = [0; 8];
            bytes[..6].copy_from_slice(&token.session);
            u64::from_be_bytes(bytes)
        });
        let mut seen = Seen::new(group, number);
        if hash.is_some() || !is_new {
            // A token tells only the second in which it was issued, so the end of that counts.
            let age = Duration::new(seconds.saturating_sub(token.issued).into(), wall.subsec_nanos());
            let issued = now.minus(age.saturating_sub(Duration::from_secs(1)));
            let brought = token.of(group).map(|entry| (entry.clone(), issued));
            seen.resume(leadership, brought, terms.pin, now);
        }
        if seen.entry().is_none() {
            let is_only_here = hash.is_some() && stored.is_none();
            let forgotten = is_only_here.then(|| leadership.group.sessions.complete_since());
            seen.resume_unknown(leadership, terms.pin, forgotten, now);
        }
        if stored.as_ref().is_some_and(|stored| stored.is_unknown) || (is_doubtful && seen.is_unknown()) {
            seen.doubt();
        }
        Self {
            terms: Arc::clone(terms),
            group,
            token,
            is_new,
            seen,
            stored,
            is_unstored: false,
        }
    }

    /// True if a read with this response is noted. A cookie would keep shared caches from storing the response, and under
    /// `read_your_writes` the barrier spares a client that has written nothing its cookie.
    pub(crate) fn notes_read(
        &self,
        level: ConsistencyLevel,
        leadership: &Leadership,
        response: &Headers,
    ) -> bool {
        let has_barrier = level != ConsistencyLevel::Monotonic && leadership.reports_positions();
        !(self.is_cookie() && self.seen.is_unknown() && (has_barrier || session::may_be_shared(response)))
    }

    /// Notes a read at a position; `leader` is set if that has responded.
    pub(crate) fn see_read(
        &mut self,
        cx: &RequestCx,
        leadership: &Leadership,
        leader: Option<Leader>,
        at: (Lineage, Position),
    ) -> Past {
        let now = cx.worker.tools.wheel.recent();
        self.seen
            .see_read(leadership, leader, at, self.terms.is_strict, now)
    }

    /// True if the client gets no token with this response to a read, because a cookie would keep shared caches from storing it. A
    /// client that has a session always gets one, or the next proxy would not know what it has seen.
    pub(crate) fn spares_cookie(&self, response: &Headers) -> bool {
        self.is_new && self.is_cookie() && session::may_be_shared(response)
    }

    /// True if the client keeps the token in a cookie.
    pub(crate) fn is_cookie(&self) -> bool {
        self.terms.store == Store::Client(Carrier::Cookie)
    }

    /// The time for which reads go to the leader after a write of unknown position.
    pub(crate) fn pin(&self) -> Duration {
        self.terms.pin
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
        match self.seen.need() {
            Need::Position(_, position) => {
                if let Ok(value) = HeaderValue::try_from(position.to_string()) {
                    headers.insert(name.clone(), value);
                }
            }
            // Clients may not set this header themselves.
            Need::Nothing | Need::Leader => headers.remove(name),
        }
    }

    /// Gives the client what it has seen, if that is more than it had; for a client that keeps nothing, the store gets it.
    pub(crate) async fn give(&mut self, cx: &RequestCx, cluster: &Cluster, headers: &mut Headers) {
        // The store or the client may have missed an earlier token, such as that of a refresh in the background.
        let is_behind = || !self.seen.is_known_from(self.token.of(self.group));
        let is_needed = match (&self.stored, &self.terms.store) {
            (Some(_), _) => self.seen.has_news() || is_behind(),
            (None, Store::Client(_)) => {
                self.seen.has_news() || (!self.is_new && self.seen.entry().is_some() && is_behind())
            }
            (None, Store::Memory(_)) => false,
        };
        if !is_needed {
            return;
        }
        let mut token = self.token.clone();
        if !self.seen.has_old_pin() || token.of(self.group).is_none_or(|brought| !brought.pinned) {
            token.issued = session::seconds(cx.worker.since_epoch(cx.worker.tools.wheel.recent()));
        }
        token.forget(self.group);
        if let Some(entry) = self.seen.entry() {
            token.see(entry.clone());
        }
        let Some(text) = cx.view.snapshot.session_keys.seal(token, self.group) else {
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
