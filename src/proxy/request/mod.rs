//! A request before and after its action: its context, its route, its limits and its record.

pub(crate) mod admit;
pub(crate) mod authentication;
pub(crate) mod breaker;
pub(crate) mod caller;
mod control;
pub(crate) mod cx;
pub(crate) mod enter;
pub(crate) mod extras;
mod fields;
pub(crate) mod fleet;
mod forged;
pub(crate) mod further;
pub(crate) mod hold;
mod kubelet;
pub(crate) mod logged_headers;
pub(crate) mod lost;
pub(crate) mod operation;
pub(crate) mod overload;
mod passed;
pub(crate) mod permit;
pub(crate) mod record;
pub(crate) mod refusal;
pub(crate) mod release;
pub(crate) mod spans;
pub(crate) mod steps;
pub(crate) mod subrequest;
pub(crate) mod trace;
pub(crate) mod turn;
pub(crate) mod view;

use std::sync::Arc;

use self::cx::RequestCx;
use self::enter::Entered;
use self::view::ConnectionView;
use bellwether_headers::Headers;
use bellwether_message::template::TemplateValues;
use bellwether_route::KeySource;
use bellwether_snapshot::Route;
use bellwether_wire::Early;

/// What stays the same from the routing of a request to its response head. All that changes is in [`RequestCx`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) view: &'a ConnectionView,
    pub(crate) route: &'a Arc<Route>,
    pub(crate) entered: &'a Entered,
    /// Way to the client for interim responses.
    pub(crate) early: &'a Early,
}

impl<'a> Request<'a> {
    /// Values for templates before the response head, when the context need not have kept the host.
    pub(crate) fn template_values(&self, cx: &'a RequestCx) -> TemplateValues<'a> {
        TemplateValues {
            host: self.entered.host(),
            ..cx.template_values()
        }
    }

    /// Values for the keys of rate limits, which a client must not escape by another spelling of the host or the path.
    pub(crate) fn limit_source(&self, cx: &'a RequestCx, headers: &'a Headers) -> KeySource<'a> {
        let mut source = self.key_source(cx, headers).for_limit();
        if let Some(spelling) = &self.entered.other_spelling {
            source.path = spelling.path();
        }
        source
    }

    /// Values for keys of hashes and limits.
    pub(crate) fn key_source(&self, cx: &'a RequestCx, headers: &'a Headers) -> KeySource<'a> {
        KeySource {
            client_ip: cx.client_ip,
            host: self.entered.host(),
            path: self.entered.path(),
            query: self.entered.query(),
            route: &self.route.name,
            tls_peer: cx.tls_peer(),
            headers: (cx.edge.as_ref().and_then(|edge| edge.as_sent.as_ref())).unwrap_or(headers),
        }
    }
}
