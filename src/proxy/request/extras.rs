//! Steps before routing that only some listeners need. All others pay one branch for them.

use bellwether_core::Reason;
use http::{HeaderName, HeaderValue, header};

use crate::request::cx::RequestCx;
use crate::request::logged_headers;
use crate::request::view::{ConnectionView, RequestSource};
use bellwether_headers::{HeaderFlags, Headers, TextValue, ValueRef};
use bellwether_message::log_field::{LogTemplate, LoggedHeaders};
use bellwether_message::{etag, list};
use bellwether_route::ConnectionFacts;
use bellwether_snapshot::{Listener, Snapshot};

/// Header in which a sidecar names the caller, in the format of Envoy.
pub(crate) const CLIENT_CERT: HeaderName = HeaderName::from_static("x-forwarded-client-cert");

/// Value of [`CLIENT_CERT`] for the requests of a connection. A SPIFFE ID has no character that would need quotes.
pub(crate) fn client_cert(listener: &Listener, facts: &ConnectionFacts) -> Option<Box<HeaderValue>> {
    let id = facts.peer.as_ref().filter(|_| listener.names_peer)?;
    HeaderValue::try_from(format!("URI={id}")).ok().map(Box::new)
}

/// True if requests of this listener, or those of the proxy itself, need [`prepare`].
pub(crate) fn are_needed(snapshot: &Snapshot, listener: Option<&Listener>) -> bool {
    !snapshot.access_fields.is_empty()
        || listener.is_some_and(|listener| {
            listener.table.reads_scheme()
                || listener.trusted.has_own_header()
                || listener.compresses
                || listener.names_peer
                || listener.sni.is_some()
                || listener.http3.is_some()
        })
}

/// Keeps what the log and the routes will ask for, and brings the headers into the form that services know.
///
/// # Errors
/// The host belongs to another entry of `sni` than the connection.
#[cold]
#[inline(never)]
pub(crate) fn prepare(
    view: &ConnectionView,
    cx: &mut RequestCx,
    host: &TextValue,
    headers: &mut Headers,
) -> Result<(), Reason> {
    let is_logged = !view.snapshot.access_fields.is_empty();
    logged_headers::keep_sent(&view.snapshot, cx, headers);
    let Some(listener) = view.listener() else {
        return Ok(());
    };
    // Also from trusted proxies: the application takes it for what this proxy has verified.
    if listener.names_peer && headers.has(HeaderFlags::FORWARDED) {
        headers.remove_every_spelling(&CLIENT_CERT);
    }
    if listener.names_peer {
        logged_headers::keep_client_cert(cx);
    }
    listener
        .trusted
        .settle_own_header(&view.hop, cx.client_ip, headers);
    if is_logged || listener.table.reads_scheme() {
        cx.scheme = view.hop.verified_scheme(headers, cx.client_ip);
    }
    // A write may take another route than the read that was compressed.
    if listener.compresses && !cx.method.is_safe() {
        etag::restore(headers);
    }
    let server_name = || cx.peer.tls.as_ref()?.server_name.as_deref();
    let is_verified = || {
        listener
            .tls
            .as_ref()
            .is_none_or(|tls| tls.client_rules().has_verified_for(host, server_name()))
    };
    match &listener.sni {
        Some(table) if table.is_misdirected(host, server_name()) || !is_verified() => {
            Err(Reason::Misdirected)
        }
        Some(_) | None => Ok(()),
    }
}

/// Tells the client of a listener with HTTP/3 where to find it (RFC 7838), in place of what a service says about itself.
#[inline]
pub(crate) fn advertise_http3(cx: &RequestCx, headers: &mut Headers) {
    if cx.view.has_extras {
        write_alt_svc(cx, headers);
    }
}

/// The port is the one that the client has used, because the bound one differs behind a Service or a port mapping.
#[inline(never)]
fn write_alt_svc(cx: &RequestCx, headers: &mut Headers) {
    let (RequestSource::Listener(listener, _), Some(host)) = (&cx.view.source, &cx.record.host) else {
        return;
    };
    if listener.http3.is_none() {
        return;
    }
    // Firefox shows no certificate over QUIC, so it would lose its identity.
    if (listener.tls.as_ref()).is_some_and(|tls| tls.settings().client_auth.is_some()) {
        return headers.remove(header::ALT_SVC);
    }
    let has_own_rule = listener
        .tls
        .as_ref()
        .is_some_and(|tls| tls.client_rules().has_own_rule(Some(host)));
    if has_own_rule || (listener.sni.as_ref()).is_some_and(|table| !table.suits_http3(host)) {
        // Clients may remember an advertisement from before a reload.
        if let Some(value) = ValueRef::new(b"clear") {
            headers.insert(header::ALT_SVC, value);
        }
        return;
    }
    let port = host.rsplit_once(':').map(|(_, port)| port);
    let port = port.filter(|port| port.parse::<u16>().is_ok()).unwrap_or("443");
    if let Some(value) = ValueRef::new(["h3=\":", port, "\"; ma=3600"].concat().as_bytes()) {
        headers.insert(header::ALT_SVC, value);
    }
}

/// Keeps the headers of the response that the log shows, and notes if they advertise HTTP/3.
#[inline(never)]
pub(crate) fn record_response(view: &ConnectionView, headers: &Headers, kept: Option<&mut LoggedHeaders>) {
    if let Some(kept) = kept {
        for template in templates(view) {
            template.keep_response(headers, kept);
        }
    }
    if let RequestSource::Listener(listener, counts) = &view.source
        && listener.http3.is_some()
        && !counts.has_advertised()
        && list::elements(headers, header::ALT_SVC).any(|service| service.starts_with("h3="))
    {
        counts.record_advertisement();
    }
}

fn templates(view: &ConnectionView) -> impl Iterator<Item = &LogTemplate> {
    view.snapshot.access_fields.iter().map(|(_, template)| template)
}
