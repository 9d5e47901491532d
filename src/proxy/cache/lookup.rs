//! The key of a request, and whether it has credentials.
//!
//! Invariant: two requests have the same key only if the proxy would send the same to the service for both, apart from their
//! own headers, which `Vary` covers, and from the client's address and the request ID.

use std::borrow::Cow;
use std::sync::Arc;

use bellwether_cache::{
    Audience, CacheStatus, Entry, Key, KeyRules, RequestKind, Selecting, Settings, Store, Wishes,
    is_health_check,
};
use bellwether_cluster::Cluster;
use bellwether_consistency::group::{CapPreference, ConsistencyLevel, Operation};
use bellwether_headers::{HeaderFlags, HeaderLine, Headers};
use bellwether_message::forwarded::Trust;
use bellwether_message::session;
use bellwether_message::template::TemplateValues;
use bellwether_snapshot::ClusterId;
use bellwether_snapshot::cache::CacheRules;
use bellwether_telemetry::{CacheResult, NotStored};
use http::{Method, header};

use super::report;
use super::respond::CachedResponse;
use crate::edge::edge_request::EdgeRequest;
use crate::leader::CONSISTENCY;
use crate::request::Request;
use crate::request::cx::RequestCx;

/// A request that the cache may answer.
pub(super) struct Lookup<'a> {
    pub(super) request: &'a Request<'a>,
    rules: &'a CacheRules,
    pub(super) store: &'a Arc<Store>,
    pub(super) cluster_id: ClusterId,
    pub(super) cluster: &'a Cluster,
    pub(super) key: Key,
    pub(super) wishes: Wishes,
}

impl<'a> Lookup<'a> {
    /// None for a request that bypasses the cache.
    #[inline]
    pub(super) fn new(
        request: &'a Request<'a>,
        cx: &RequestCx,
        rules: &'a CacheRules,
        cluster_id: ClusterId,
        headers: &Headers,
    ) -> Option<Self> {
        let Request {
            view, route, entered, ..
        } = *request;
        let is_read = matches!(cx.method, Method::GET | Method::HEAD)
            && cx.replay.is_empty()
            && route.operation.fixed != Some(Operation::Write);
        // The proxy's own requests, such as those to a login service, have no listener.
        if !is_read || !entered.is_ordinary() || view.listener().is_none() || is_health_check(entered.path())
        {
            return None;
        }
        let cluster = view.snapshot.cluster(cluster_id)?;
        if cluster.leadership.is_none() {
            // Another Bellwether further on is keeping a promise about which this one knows nothing.
            let is_for_next_proxy = |line: HeaderLine<'_>| {
                line.is(session::SESSION) || line.is(CONSISTENCY) || line.is("x-bellwether-op")
            };
            if headers.has(HeaderFlags::OURS) && headers.lines().any(is_for_next_proxy) {
                return None;
            }
        } else if route.consistency.level >= ConsistencyLevel::Leader
            && route.consistency.choice == CapPreference::Cp
        {
            report::not_stored(&cx.worker, route, NotStored::Consistency);
            return None;
        }
        let mut lookup = Self {
            wishes: Wishes::of(headers)?,
            store: &route.state.cache()?.store,
            key: Key::of_url(entered.host(), &entered.target()),
            request,
            rules,
            cluster_id,
            cluster,
        };
        lookup.complete_key(cx, cx.edge.as_deref()?, headers);
        Some(lookup)
    }

    fn complete_key(&mut self, cx: &RequestCx, edge: &EdgeRequest, headers: &Headers) {
        let Request {
            view, route, entered, ..
        } = *self.request;
        let (rules, request) = (self.key_rules(), self.request);
        let key = &mut self.key;
        key.add_route(&route.name, self.rules.version, &self.cluster.name);
        key.add(&[edge.scheme as u8]);
        key.add(entered.host().as_bytes());
        rules.add_to_key(|| request.key_source(cx, headers), key);
        let mut add = |name: &[u8], value: &[u8]| {
            key.add(name);
            key.add(value);
        };
        if self.cluster_id == ClusterId::CALLED {
            add(b":destination", cx.peer.local.to_string().as_bytes());
        }
        if let Some(caller) = &view.client_cert {
            add(b":caller", caller.as_bytes());
        }
        for (name, value) in &edge.identity {
            add(name.as_ref(), value.as_bytes());
        }
        // The forwarding headers of any other peer are replaced by values that follow from the host and the scheme.
        if view.hop.trust() != Trust::Untrusted && headers.has(HeaderFlags::FORWARDED) {
            for line in headers
                .lines()
                .filter(|line| line.kind.any(HeaderFlags::FORWARDED))
            {
                if line.is(header::FORWARDED) {
                    parts_without_addresses(line.value.as_bytes()).for_each(|part| add(line.name, part));
                } else if !line.is("x-forwarded-for") && !line.is("x-real-ip") {
                    add(line.name, line.value.as_bytes());
                }
            }
        }
        if self.wishes.has_path_override {
            for name in Wishes::PATH_OVERRIDES {
                headers
                    .get_all(name)
                    .for_each(|value| add(name.as_bytes(), value.as_bytes()));
            }
        }
        if self.rules.has_templates {
            let values = TemplateValues {
                request_id: "",
                ..self.request.template_values(cx)
            };
            let mut added = Headers::new();
            (route.request_edits(edge.share)).apply(&mut added, &values, cx.request_values());
            added
                .lines()
                .for_each(|line| add(line.name, line.value.as_bytes()));
            if let Some(host) =
                (route.rewrite.as_ref()).and_then(|rewrite| rewrite.host(&values, cx.request_values()))
            {
                add(b":host", host.as_bytes());
            }
        }
    }

    pub(super) const fn settings(&self) -> &Settings {
        &self.rules.settings
    }

    pub(super) fn key_rules(&self) -> KeyRules<'a> {
        KeyRules {
            ignored: &self.rules.ignored,
            keyed: &self.rules.keyed,
            selecting: [&self.rules.selecting, &self.cluster.settings.hash_on],
        }
    }

    /// True if the request has a range and the stored response is compressed. Only the service knows whether such a range counts
    /// the bytes before or after compression.
    #[inline]
    pub(super) fn wants_part_of_compressed(&self, headers: &Headers, entry: &Entry) -> bool {
        self.wishes.kind == RequestKind::Unchangeable
            && headers.contains_key(header::RANGE)
            && entry.headers.contains_key(header::CONTENT_ENCODING)
    }

    /// The response to the usual hit, which needs no waiting: a fresh entry from a cluster without a leader.
    #[inline]
    pub(super) fn plain_hit(&self, cx: &mut RequestCx, headers: &Headers) -> Option<CachedResponse> {
        if self.cluster.leadership.is_some() {
            return None;
        }
        let entry = self.store.find(&self.key, &selecting(cx, headers))?;
        let now = cx.worker.tools.wheel.recent();
        if !entry.terms.freshness.is_fresh(self.settings(), &self.wishes, now)
            || !(is_for(&entry, Audience::Credentialed) || is_for(&entry, self.audience(cx, headers)))
            || self.wants_part_of_compressed(headers, &entry)
        {
            return None;
        }
        cx.set_cache_result(CacheResult::Hit);
        Some(self.respond_with_entry(cx, headers, &entry, CacheStatus::default()))
    }

    /// The request's headers without the session token, which the service never sees.
    pub(super) fn without_token<'h>(&self, headers: &'h Headers) -> Cow<'h, Headers> {
        if self.cluster.leadership.is_none() || !headers.contains_key(header::COOKIE) {
            return Cow::Borrowed(headers);
        }
        let mut headers = headers.clone();
        session::take(&mut headers, false, &self.cluster.name);
        Cow::Owned(headers)
    }

    /// Whether the service, or an access rule, can tell who is asking.
    pub(super) fn audience(&self, cx: &RequestCx, headers: &Headers) -> Audience {
        let Some(edge) = cx.edge.as_deref().filter(|edge| !self.is_identified(cx, edge)) else {
            return Audience::Credentialed;
        };
        let telling = self.telling_lines(edge, headers).map(|(audience, _)| audience);
        telling.max().unwrap_or(Audience::Anonymous)
    }

    /// True if the client has logged in, or has a certificate of which the service learns.
    pub(super) fn is_identified(&self, cx: &RequestCx, edge: &EdgeRequest) -> bool {
        let view = self.request.view;
        edge.user.is_some()
            || !edge.identity.is_empty()
            || view.logins.endpoint(cx.client_ip, self.cluster).is_some()
            || view.client_cert.is_some()
            || (self.rules.passes_certificate && cx.peer.tls.as_ref().is_some_and(|tls| tls.chain.is_some()))
    }

    /// The lines by which the service may tell who is asking, each with the audience that it makes.
    #[inline]
    pub(super) fn telling_lines<'h>(
        &self,
        edge: &'h EdgeRequest,
        headers: &'h Headers,
    ) -> impl Iterator<Item = (Audience, HeaderLine<'h>)> {
        let (rules, edits) = (self.key_rules(), self.request.route.request_edits(edge.share));
        // A header that has been removed as forgeable may still choose the endpoint.
        let lines = headers
            .lines()
            .chain(edge.as_sent.iter().flat_map(Headers::lines));
        (lines.map(move |line| (rules.audience_of(&line), line))).filter(move |(audience, line)| {
            *audience > Audience::Anonymous && !edits.replaced().any(|name| line.is(name))
        })
    }
}

pub(super) fn selecting<'h>(cx: &RequestCx, headers: &'h Headers) -> Selecting<'h> {
    Selecting {
        headers,
        peer: cx.view.client,
    }
}

/// True if requests of this audience may get the entry.
pub(super) fn is_for(entry: &Entry, audience: Audience) -> bool {
    audience <= entry.terms.audience
}

/// The parameters of a `Forwarded` header that say what was asked for, rather than by whom.
fn parts_without_addresses(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_address = |part: &[u8]| {
        let name = part.split(|byte| *byte == b'=').next().unwrap_or_default();
        name.eq_ignore_ascii_case(b"for") || name.eq_ignore_ascii_case(b"by")
    };
    let parts = value
        .split(|byte| matches!(byte, b';' | b','))
        .map(<[u8]>::trim_ascii);
    parts.filter(move |part| !is_address(part))
}
