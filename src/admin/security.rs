//! Access rules of the admin listener: tokens, and the rights that they give.
//!
//! Tokens are accepted only in the `Authorization` header, because URLs appear in logs. They are compared in constant
//! time, and never shown.

use std::fmt;
use std::hint::black_box;
use std::sync::Arc;

use http::{HeaderMap, header};

use bellwether_net::tls::ServerTls;
use bellwether_net::{PeerInfo, SocketAddress};
use bellwether_snapshot::compile::AdminSettings;

/// Access rules of the admin listener.
#[derive(Debug, Clone, Default)]
pub struct Security {
    /// True if nothing may be changed, even with a token.
    pub(crate) read_only: bool,
    /// True if the web page is served.
    pub(crate) dashboard: bool,
    /// Token that allows all requests.
    pub(crate) bearer_token: Option<AdminToken>,
    /// Token that allows reading.
    pub(crate) viewer_token: Option<AdminToken>,
    /// Token that allows sending heartbeats, and nothing else.
    pub(crate) heartbeat_token: Option<AdminToken>,
    /// Accepted host names in addition to `localhost` and the address itself: the host of `admin.address`, if it is a name.
    pub(crate) hosts: Vec<String>,
    /// TLS with its rules for clients; none for plain text.
    pub(crate) tls: Option<Arc<ServerTls>>,
    /// True if the proxy is the sidecar of a pod, whose other containers run as other users and may stop it.
    pub(crate) is_in_pod: bool,
}

/// A secret token, which is never shown.
#[derive(Clone)]
pub(crate) struct AdminToken(Box<[u8]>);

impl AdminToken {
    /// Creates a token; none if the text is blank.
    pub(crate) fn new(secret: &str) -> Option<Self> {
        Some(Self::written(secret)).filter(|token| !token.0.is_empty())
    }

    /// Token of the configuration. A blank one is still required, and no request has it.
    fn written(secret: &str) -> Self {
        Self(secret.trim().as_bytes().into())
    }

    /// True if this is the secret. The time does not depend on the position of the first difference, so it reveals only
    /// the length of the secret.
    pub(super) fn is(&self, given: &[u8]) -> bool {
        if self.0.is_empty() || self.0.len() != given.len() {
            return false;
        }
        let mut difference = 0;
        for (a, b) in self.0.iter().zip(given) {
            // Without `black_box`, the compiler could notice that a set bit stays set, and stop early.
            difference = black_box(difference | (a ^ b));
        }
        difference == 0
    }
}

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(***)")
    }
}

/// Rights of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rights {
    Nothing,
    Look,
    Everything,
}

impl Security {
    /// Access rules of the configuration.
    pub fn of(settings: &AdminSettings, is_in_pod: bool) -> Self {
        let token = |secret: &Option<Arc<str>>| secret.as_deref().map(AdminToken::written);
        Self {
            read_only: settings.read_only,
            dashboard: settings.dashboard,
            bearer_token: token(&settings.bearer_token),
            viewer_token: token(&settings.viewer_token),
            heartbeat_token: token(&settings.heartbeat_token),
            hosts: settings.address.host().map(str::to_owned).into_iter().collect(),
            tls: settings.tls.clone(),
            is_in_pod,
        }
    }

    pub(super) fn rights(&self, headers: &HeaderMap) -> Rights {
        if self.bearer_token.is_none() && self.viewer_token.is_none() {
            return Rights::Everything;
        }
        let Some(given) = bearer(headers) else {
            return Rights::Nothing;
        };
        // Both tokens are compared in any case, so that the time reveals nothing.
        let is = |token: &Option<AdminToken>| token.as_ref().is_some_and(|token| token.is(given));
        match (is(&self.bearer_token), is(&self.viewer_token)) {
            (true, _) => Rights::Everything,
            (false, true) => Rights::Look,
            (false, false) => Rights::Nothing,
        }
    }

    /// True if the request has the token that allows all requests.
    pub(super) fn is_operator(&self, headers: &HeaderMap) -> bool {
        let token = self.bearer_token.as_ref();
        token.is_some_and(|token| bearer(headers).is_some_and(|given| token.is(given)))
    }

    /// True if the request has any valid token.
    pub(super) fn knows(&self, headers: &HeaderMap) -> bool {
        let Some(given) = bearer(headers) else {
            return false;
        };
        let tokens = [&self.bearer_token, &self.viewer_token, &self.heartbeat_token];
        tokens.into_iter().flatten().any(|token| token.is(given))
    }

    /// True if the sender may send heartbeats at all. A separate check decides for which endpoints.
    pub(super) fn may_beat(&self, headers: &HeaderMap, peer: Option<&PeerInfo>) -> bool {
        let bears = |token: &Option<AdminToken>| {
            let token = token.as_ref();
            token.is_some_and(|token| bearer(headers).is_some_and(|given| token.is(given)))
        };
        let is_known = peer
            .and_then(|peer| peer.tls.as_ref())
            .is_some_and(|tls| !tls.peer_names.is_empty());
        let is_free = self.heartbeat_token.is_none() && !self.needs_token() && is_local(peer);
        bears(&self.bearer_token) || bears(&self.heartbeat_token) || is_known || is_free
    }

    pub(super) const fn needs_token(&self) -> bool {
        self.bearer_token.is_some() || self.viewer_token.is_some()
    }
}

/// Token of `Authorization: Bearer …` (RFC 6750 section 2.1). The scheme is case-insensitive.
fn bearer(headers: &HeaderMap) -> Option<&[u8]> {
    let mut values = headers.get_all(header::AUTHORIZATION).iter();
    let value = values.next()?.as_bytes();
    if values.next().is_some() {
        return None;
    }
    let (scheme, token) = value.split_at_checked(7)?;
    scheme
        .eq_ignore_ascii_case(b"bearer ")
        .then(|| token.trim_ascii())
}

/// True if the client is on this machine; false if it is unknown.
pub(super) fn is_local(peer: Option<&PeerInfo>) -> bool {
    peer.is_some_and(|peer| match &peer.peer {
        SocketAddress::Ip(address) => address.ip().is_loopback(),
        SocketAddress::Unix(_) => true,
    })
}
