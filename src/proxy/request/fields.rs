//! Values of the fields of templates that only some routes use.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::Request;
use super::cx::RequestCx;
use bellwether_headers::Headers;
use bellwether_message::request_field::{RequestField, RequestValues};

impl RequestCx {
    /// Works the values out: after `allow`, which replaces headers about the client, and before the edits.
    pub(crate) fn fill_fields(&mut self, request: &Request<'_>, fields: &[RequestField], headers: &Headers) {
        let values = RequestValues::of(fields, |field| self.field(request, field, headers));
        if let Some(edge) = &mut self.edge {
            edge.values = values;
        }
    }

    pub(crate) fn field(
        &self,
        request: &Request<'_>,
        field: &RequestField,
        headers: &Headers,
    ) -> Option<String> {
        let edge = self.edge.as_ref()?;
        let asked = request.entered.asked(edge.scheme, request.route);
        let tls = self.peer.tls.as_ref();
        let chain = tls.and_then(|tls| tls.chain.as_deref());
        match field {
            RequestField::Port => Some(self.view.facts.port?.to_string()),
            RequestField::Protocol => Some(format!("{:?}", self.version)),
            RequestField::User => edge.user.clone(),
            RequestField::TlsVersion => Some(tls?.version.to_owned()),
            RequestField::TlsCipher => Some(tls?.cipher.to_owned()),
            RequestField::ClientCert => Some(BASE64_STANDARD.encode(chain?.encoded().next()?)),
            RequestField::ClientCertPem => Some(escaped_pem(chain?.encoded().next()?)),
            RequestField::ClientChain => {
                Some(BASE64_STANDARD.encode(chain?.encoded().skip(1).collect::<Vec<_>>().concat()))
            }
            RequestField::ClientSubject => Some(chain?.subject_and_issuer()?.0),
            RequestField::ClientVerify => Some(chain.map_or("NONE", |_| "SUCCESS").to_owned()),
            RequestField::ClientIssuer => Some(chain?.subject_and_issuer()?.1),
            // RFC 8441 §5: the bootstrapped request is a GET.
            RequestField::Method if request.entered.extended => Some("GET".to_owned()),
            _ => field.in_head(&self.method, &asked, headers),
        }
    }

    pub(crate) fn request_values(&self) -> &RequestValues {
        self.edge
            .as_ref()
            .map_or(RequestValues::none(), |edge| &edge.values)
    }
}

/// A certificate as in nginx's `$ssl_client_escaped_cert`.
fn escaped_pem(der: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');
    let lines: String = der
        .chunks(48)
        .map(|line| BASE64_STANDARD.encode(line) + "\n")
        .collect();
    utf8_percent_encode(
        &format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n"),
        ESCAPED,
    )
    .to_string()
}
