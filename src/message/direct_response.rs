//! Direct responses: responses that are written in the configuration.
//!
//! A gRPC call gets a gRPC response: trailers-only, with the code of the route or the one that follows from the status, and the
//! body as the message. A text may have templates, whose values are encoded for its `Content-Type`; the
//! bytes of a file are sent unchanged.

use bellwether_headers::Headers;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};

use super::edits::{EditError, HeaderEdits};
use super::escape::Syntax;
use super::grpc::{self, GrpcCode};
use super::reply;
use super::request_field::{RequestField, RequestValues};
use super::template::{Template, TemplateValues, UnknownField};

/// Compiled direct response.
#[derive(Clone, Debug, PartialEq)]
pub struct DirectResponse {
    status: StatusCode,
    body: DirectBody,
    headers: HeaderEdits,
    grpc_status: GrpcCode,
    is_grpc_status_written: bool,
    /// True for a page that has no status of its own, and takes that of the error which it replaces.
    keeps_status: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum DirectBody {
    Fixed(Bytes),
    Filled(Template),
}

impl DirectBody {
    fn typed_by(self, edits: &HeaderEdits) -> Self {
        match (self, edits.content_type()) {
            (Self::Filled(template), Some(content_type)) => {
                Self::Filled(template.in_syntax(Syntax::of_content(content_type)))
            }
            (body, _) => body,
        }
    }
}

/// Body of a direct response, as written.
#[derive(Clone, Debug)]
pub enum DirectContent<'a> {
    /// `body`, which may have templates.
    Text(&'a str),
    /// The bytes of `body_file`.
    File(Bytes),
}

/// Reason why a direct response is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DirectResponseError {
    /// The status is not a final one.
    #[error("{0} is not a status that ends a request; write 200 to 599")]
    Status(u16),
    /// The status does not allow a body.
    #[error("a {0} has no body (RFC 9110 section 6.4.1)")]
    NoBody(u16),
    /// The gRPC status is unknown.
    #[error("{0:?} is not a gRPC status; write a name such as UNAVAILABLE, or 0 to 16")]
    GrpcStatus(String),
    /// A header is invalid.
    #[error(transparent)]
    Header(#[from] EditError),
    /// A template has an unknown field.
    #[error(transparent)]
    Field(#[from] UnknownField),
}

impl DirectResponse {
    /// Compiles a direct response.
    ///
    /// # Errors
    /// The reason why it is refused.
    pub fn compile<N: AsRef<str>, V: AsRef<str>>(
        status: u16,
        content: &DirectContent<'_>,
        headers: impl IntoIterator<Item = (N, V)>,
        grpc_status: Option<&str>,
    ) -> Result<Self, DirectResponseError> {
        let code = match StatusCode::from_u16(status) {
            Ok(code) if (200..600).contains(&status) => code,
            _ => return Err(DirectResponseError::Status(status)),
        };
        let body = match content {
            DirectContent::File(bytes) => DirectBody::Fixed(bytes.clone()),
            DirectContent::Text(text) => {
                let template = Template::for_route(text)?;
                match template.as_literal() {
                    Some(literal) => DirectBody::Fixed(Bytes::from(literal.to_owned())),
                    None => DirectBody::Filled(template),
                }
            }
        };
        let is_empty = matches!(&body, DirectBody::Fixed(bytes) if bytes.is_empty());
        if matches!(status, 204 | 205 | 304) && !is_empty {
            return Err(DirectResponseError::NoBody(status));
        }
        let is_grpc_status_written = grpc_status.is_some();
        let grpc_status = match grpc_status {
            Some(written) => {
                GrpcCode::parse(written).ok_or_else(|| DirectResponseError::GrpcStatus(written.to_owned()))?
            }
            None if code.is_success() => GrpcCode::OK,
            None => GrpcCode::from_http(code),
        };
        let headers = HeaderEdits::compile(headers, [], [])?;
        Ok(Self {
            status: code,
            body: body.typed_by(&headers),
            headers,
            grpc_status,
            is_grpc_status_written,
            keeps_status: false,
        })
    }

    /// Encodes the values of the body for the `Content-Type` that later edits give the response, if they do.
    #[must_use]
    pub fn edited_by(self, edits: &HeaderEdits) -> Self {
        Self {
            body: self.body.typed_by(edits),
            ..self
        }
    }

    /// Makes it a page without a status of its own, see [`Self::stand_in_for`].
    #[must_use]
    pub fn keeping_status(self) -> Self {
        Self {
            keeps_status: true,
            ..self
        }
    }

    /// True if clients get an error from this page when it replaces one.
    pub const fn is_error_page(&self) -> bool {
        self.keeps_status || self.status.as_u16() >= 400
    }

    /// Gives a `response` of this page the status of the error that it replaces, unless one is written. `code` is the
    /// error of a gRPC call.
    pub fn stand_in_for(&self, status: StatusCode, code: Option<GrpcCode>, response: &mut Response<Bytes>) {
        match code {
            None if self.keeps_status => *response.status_mut() = status,
            Some(code) if self.keeps_status && !self.is_grpc_status_written => {
                grpc::write_to(code, "", response.headers_mut());
            }
            None | Some(_) => {}
        }
    }

    /// HTTP status of the response to a request that is not gRPC.
    pub const fn status(&self) -> StatusCode {
        self.status
    }

    /// Fields that [`Self::response`] needs.
    pub fn request_fields(&self) -> impl Iterator<Item = &RequestField> {
        let body = match &self.body {
            DirectBody::Filled(template) => Some(template),
            DirectBody::Fixed(_) => None,
        };
        body.into_iter()
            .flat_map(Template::request_fields)
            .chain(self.headers.request_fields())
    }

    /// Creates the response to a request with these fields.
    #[must_use]
    pub fn response(
        &self,
        request: &Headers,
        values: &TemplateValues<'_>,
        more: &RequestValues,
    ) -> Response<Bytes> {
        let body = match &self.body {
            DirectBody::Fixed(bytes) => bytes.clone(),
            DirectBody::Filled(template) => Bytes::from(template.render_with(values, more, &[])),
        };
        let mut response = if grpc::is_grpc(request) {
            grpc::trailers_only(self.grpc_status, String::from_utf8_lossy(&body).trim_end())
        } else {
            let mut response = Response::new(body);
            *response.status_mut() = self.status;
            if !response.body().is_empty() {
                let plain = HeaderValue::from_static(reply::PLAIN_TEXT);
                response.headers_mut().insert(header::CONTENT_TYPE, plain);
            }
            response
        };
        let grpc_type = response
            .headers()
            .get(header::CONTENT_TYPE)
            .filter(|_| grpc::is_grpc(request))
            .cloned();
        self.headers.apply(response.headers_mut(), values, more);
        if let Some(grpc_type) = grpc_type {
            response.headers_mut().insert(header::CONTENT_TYPE, grpc_type);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::super::template::tests::values;
    use super::*;

    const NO_HEADERS: [(&str, &str); 0] = [];

    #[test]
    fn an_answer_is_what_the_file_says() {
        let content = DirectContent::Text("hello {client_ip}\n");
        let answer = DirectResponse::compile(503, &content, [("X-Route", "{route}")], None).unwrap();
        let response = answer.response(&Headers::new(), &values(), RequestValues::none());
        assert_eq!(response.status(), 503);
        assert_eq!(response.headers()["content-type"], "text/plain; charset=utf-8");
        assert_eq!(response.headers()["x-route"], "orders");
        assert_eq!(response.body(), "hello 192.0.2.7\n");
        let html = DirectResponse::compile(
            200,
            &DirectContent::File("{x}".into()),
            [("content-type", "text/html")],
            None,
        );
        let response = html
            .unwrap()
            .response(&Headers::new(), &values(), RequestValues::none());
        assert_eq!(response.headers()["content-type"], "text/html");
        assert_eq!(response.body(), "{x}");
    }

    #[test]
    fn a_grpc_call_is_answered_as_one() {
        let mut call = Headers::new();
        call.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        let of = |status, grpc_status| {
            let content = DirectContent::Text("back soon\n");
            let headers = [("content-type", "text/html")];
            DirectResponse::compile(status, &content, headers, grpc_status)
                .unwrap()
                .response(&call, &values(), RequestValues::none())
        };
        let response = of(503, None);
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], "application/grpc");
        assert_eq!(response.headers()["grpc-status"], "14");
        assert_eq!(response.headers()["grpc-message"], "back soon");
        assert!(response.body().is_empty());
        assert_eq!(of(200, None).headers()["grpc-status"], "0");
        assert_eq!(of(200, Some("not_found")).headers()["grpc-status"], "5");
    }

    #[test]
    fn what_is_no_answer_is_refused() {
        use DirectResponseError::*;
        let refused = |status, text, grpc| {
            DirectResponse::compile(status, &DirectContent::Text(text), NO_HEADERS, grpc).unwrap_err()
        };
        assert_eq!(refused(101, "", None), Status(101));
        assert_eq!(refused(99, "", None), Status(99));
        assert_eq!(refused(600, "", None), Status(600));
        assert_eq!(refused(204, "x", None), NoBody(204));
        assert_eq!(refused(200, "", Some("NOPE")), GrpcStatus("NOPE".into()));
        assert!(matches!(refused(200, "{nobody}", None), Field(_)));
        let framing = DirectResponse::compile(200, &DirectContent::Text(""), [("content-length", "3")], None);
        assert!(matches!(framing, Err(Header(_))));
    }
}
