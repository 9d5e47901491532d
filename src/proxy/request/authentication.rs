//! What the access log, the tap and the metrics say about the authentication of a request: how long it took, and whom it has verified.
//!
//! Invariant: nothing here affects how a request is handled.

use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::blame::was_patient;
use http::{HeaderMap, HeaderName, HeaderValue};

use super::cx::RequestCx;
use bellwether_snapshot::allow::AccessRule;
use bellwether_telemetry::WaitKind;

/// Endings of the names under which authentication services return a user, as in `remote-user` or `x-authentik-username`.
///
/// No standard names that header. Simply taking the first one in `copy` could write an access token to the log.
const USER_ENDINGS: [&str; 3] = ["-user", "-username", "-user-id"];

/// The checks of one request's credentials.
#[derive(Debug, Default)]
pub(crate) struct Authentication {
    /// Sum of the checks that have ended; none before the first.
    took: Option<Duration>,
    /// Start of the check that is running.
    since: Option<Moment>,
    /// Index of the route to the authentication service whose response is awaited.
    awaited: Option<u32>,
    /// Value of the verified header that names the user.
    user: Option<HeaderValue>,
}

impl Authentication {
    /// Adds the checks of a further route that the request has had to pass.
    pub(super) fn add(&mut self, further: Self) {
        if let Some(took) = further.took {
            *self.took.get_or_insert_default() += took;
        }
        self.user = self.user.take().or(further.user);
    }

    /// Keeps the name of the user, if `rule` has verified a header that holds it and that the log may show.
    pub(crate) fn note_user(&mut self, rule: &AccessRule, verified: &HeaderMap, redacted: &[HeaderName]) {
        self.user = (rule.identity_headers())
            .filter(|name| names_user(name) && !redacted.contains(name))
            .find_map(|name| verified.get(name).filter(|value| !value.is_empty()))
            .cloned();
    }
}

impl RequestCx {
    /// Starts the time of an entry of `allow` that needs credentials.
    pub(crate) fn begin_authentication(&mut self) {
        if let Some(edge) = &mut self.edge {
            edge.authentication.since = Some(self.worker.tools.wheel.now());
            self.timeline.begin_wait(&self.worker, WaitKind::Authentication);
        }
    }

    /// Stops that time, if it runs.
    pub(crate) fn end_authentication(&mut self) {
        if let Some(edge) = &mut self.edge
            && let Some(since) = edge.authentication.since.take()
        {
            *edge.authentication.took.get_or_insert_default() += self.worker.tools.wheel.now().since(since);
            self.timeline.end_wait(&self.worker);
        }
    }

    /// Notes the route of the authentication service that the request waits for, or the end of that wait.
    pub(crate) fn set_awaited_login(&mut self, route: Option<u32>) {
        if let Some(edge) = &mut self.edge {
            edge.authentication.awaited = route;
        }
    }

    /// True if the client has left while an authentication service was taking far longer than usual. The metrics leave out the
    /// request to that service, so its failure has to show in the client's.
    pub(super) fn gave_up_on_login(&self) -> bool {
        let awaited = (self.edge.as_ref()).and_then(|edge| self.view.route(edge.authentication.awaited?));
        (awaited.zip(self.authentication_time()))
            .is_some_and(|(route, waited)| was_patient(waited, route.metrics.usual_response_time()))
    }

    /// The name that came with a password, or the subject of a token.
    pub(super) fn user_of_credentials(&self) -> Option<&[u8]> {
        Some(self.edge.as_ref()?.user.as_ref()?.as_bytes())
    }

    /// The name in a header that an authentication service or a claim has filled.
    pub(super) fn user_of_header(&self) -> Option<&[u8]> {
        Some(self.edge.as_ref()?.authentication.user.as_ref()?.as_bytes())
    }

    /// Time spent on checking credentials; none if there was no such check.
    pub(super) fn authentication_time(&self) -> Option<Duration> {
        self.edge.as_ref()?.authentication.took
    }

    /// True if this is the proxy's own request to an authentication service.
    pub(super) fn is_to_login_service(&self) -> bool {
        let rules = self.route().and_then(|route| route.edge.as_ref());
        rules.is_some_and(|rules| rules.is_to_login_service)
    }
}

fn names_user(name: &HeaderName) -> bool {
    USER_ENDINGS.iter().any(|ending| name.as_str().ends_with(ending))
}
