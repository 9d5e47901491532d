//! Response to the HTTP-01 challenge of an ACME authority.

use bytes::Bytes;
use http::{Response, StatusCode};

use crate::request::enter::Entered;
use bellwether_net::tls::AcmeChallenges;

pub(crate) async fn respond(challenges: &AcmeChallenges, entered: &Entered) -> Response<Bytes> {
    if let Some(body) = challenges.http_response(entered.host(), entered.path()).await {
        return Response::new(body.into());
    }
    let mut response = Response::new(Bytes::from_static(b"no such ACME challenge is open\n"));
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}
