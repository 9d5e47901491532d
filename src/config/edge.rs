//! Settings for clients at the edge, as written: access rules, CORS, compression, sticky cookies and error pages.

use std::hash::Hash;
use std::time::Duration;

use http::{HeaderName, Method};

use super::diagnostic::Diagnostic;
use super::table::{Cx, FieldType, Lower, Many, Map, ShownValue, Sp, object};
use super::tls::ClusterTls;
use super::units::{AddressItem, FilePath, Size, StatusRange, Url};
use super::yaml::{Node, NodeKind};
use crate::advice;

/// Entries of `allow`; empty for `off`.
///
/// Other keys take `false` for `off`. Here that would open a route that was meant to be closed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AllowList<T>(pub Many<T>);

impl AllowList<AllowEntry> {
    /// Conditions on the identity of clients, of all entries.
    pub fn peers(&self) -> impl Iterator<Item = &Sp<Many<String>>> {
        self.0.iter().filter_map(|entry| entry.peers.as_ref())
    }

    /// Login services of all entries.
    pub(crate) fn logins(&self) -> impl Iterator<Item = &Sp<ForwardAuth>> {
        self.0.iter().filter_map(|entry| entry.forward_auth.as_ref())
    }
}

impl<T: Lower + Hash> Lower for AllowList<T> {
    fn ty() -> FieldType {
        Option::<Many<T>>::ty()
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        const UNCLEAR: [&str; 8] = ["false", "true", "no", "none", "never", "null", "all", "off"];
        let is_unclear = match &node.kind {
            NodeKind::Scalar(scalar) if &*scalar.text == "off" => return Some(Self(Many::default())),
            NodeKind::Scalar(scalar) => UNCLEAR.contains(&&*scalar.text.to_ascii_lowercase()),
            NodeKind::List(list) => list.is_empty(),
            _ => false,
        };
        if is_unclear {
            let label = match node.text() {
                Some("all") => advice!("write " Sample("off") ", or name their addresses"),
                _ => advice!("name their addresses, such as " Sample("10.0.0.0/8")),
            };
            cx.out.push(
                Diagnostic::error("E0630", "`allow` does not say which clients are allowed")
                    .at(node.span, label)
                    .note("`allow: off` admits every client"),
            );
            return None;
        }
        Many::lower(node, cx).map(Self)
    }
    fn show(&self) -> ShownValue {
        match self.0.is_empty() {
            true => ShownValue::Text("off".to_owned()),
            false => self.0.show(),
        }
    }
}

/// A status, or a word of the list `W`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StatusOr<W> {
    /// One status or a range.
    Status(StatusRange),
    /// A word.
    Word(W),
}

impl<W: Lower> Lower for StatusOr<W> {
    fn ty() -> FieldType {
        FieldType::Either(Box::new(W::ty()), Box::new(StatusRange::ty()))
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        if super::units::text(node, &Self::ty(), cx)?.starts_with(|c: char| c.is_ascii_digit()) {
            StatusRange::lower(node, cx).map(Self::Status)
        } else {
            W::lower(node, cx).map(Self::Word)
        }
    }
    fn show(&self) -> ShownValue {
        match self {
            Self::Status(range) => range.show(),
            Self::Word(word) => word.show(),
        }
    }
}

object! {
    /// An [access rule](edge.md#access-rules). A request must meet every condition of an entry, and in a list of entries, any one is enough. As a shorthand, you can give just the value of `client_ip`.
    AllowEntry = "allow", short client_ip {
        /// The client addresses to admit, while others get 403. Behind `trusted_proxies`, the address that they report is checked.
        client_ip: Option<Sp<Many<AddressItem>>> = none for tenants;
        /// The SPIFFE IDs to admit, such as `spiffe://prod/ns/shop/sa/*`. A client without a verified certificate that matches gets 403.
        peers: Option<Sp<Many<String>>> = none for tenants;
        /// Requires HTTP basic authentication against this `htpasswd` file, with bcrypt, SHA-512, SHA-256 or apr1 hashes. A missing or wrong password gets 401.
        users: Option<Sp<FilePath>> = none;
        /// Requires an external authentication service to approve each request.
        forward_auth: Option<Sp<ForwardAuth>> = none for tenants;
        /// Requires a valid JSON Web Token. A missing or invalid token gets 401.
        jwt: Option<Sp<Jwt>> = none for tenants;
    }
}

object! {
    /// [Forward authentication](edge.md#forward-authentication) checks each request with a service such as oauth2-proxy, and admits it if that service responds with 2xx.
    ForwardAuth = "allow.forward_auth" {
        /// The cluster of the authentication service.
        cluster: Sp<String> = req;
        /// The HTTP method of the authentication request, which never has a body.
        method: Sp<Method> = "GET";
        /// Extra headers for the authentication request. Values may contain templates such as `{uri}`, and an empty value removes the header.
        headers: Option<Sp<Map<String>>> = none;
        /// The path of the authentication request, which may include a query string.
        path: Sp<String> = "/" for tenants;
        /// Headers to copy from the authentication response to the forwarded request, such as the user's name. The client's own values for them are removed.
        copy: Sp<Many<HeaderName>> = "[]" for tenants;
        /// The `Host` header of the authentication request.
        host: Option<Sp<String>> = none as "the client's" for tenants;
        /// The path or URL to which browsers are redirected if the authentication service responds with 401. In its query, `{url}` stands for the requested URL, and `{uri}` for just the path and query.
        sign_in: Option<Sp<String>> = none as "the client gets the 401" for tenants;
    }
}

object! {
    /// Requires a valid [JSON Web Token](edge.md#jwt-bearer-tokens) in the header `Authorization: Bearer`.
    Jwt = "allow.jwt" {
        /// The URL of the issuer's public keys (JSON Web Key Set). Either this or `jwks_file` is required.
        jwks: Option<Sp<Url>> = none for tenants;
        /// A file with the issuer's public keys, as a JSON Web Key Set. It is reloaded when it changes.
        jwks_file: Option<Sp<FilePath>> = none;
        /// A file with a bearer token to send when fetching `jwks`. It is read again for each fetch.
        jwks_token_file: Option<Sp<FilePath>> = none;
        /// The value that the token's `iss` claim must have.
        issuer: Sp<String> = req for tenants;
        /// The token's `aud` claim must contain one of these values. This is required unless you set `audience_optional`.
        audience: Option<Sp<Many<String>>> = none for tenants;
        /// Accepts tokens without an `aud` claim. Tokens that have one must still match `audience`.
        audience_optional: Sp<bool> = "false" for tenants;
        /// The values that other claims must have, by claim name or JSON pointer. A valid token without them gets 403.
        require: Option<Sp<Map<ClaimCondition>>> = none for tenants;
        /// Passes claims on to the service. Each entry maps a request header to a claim name or JSON pointer, and replaces any value that the client sent.
        headers: Option<Sp<Map<String>>> = none for tenants;
        /// The accepted values of the token's `typ` header.
        types: Option<Sp<Many<String>>> = none as "`JWT`, `at+jwt`, `JOSE`, `JWS`, or no `typ`" for tenants;
        /// TLS settings for fetching `jwks` over HTTPS.
        tls: Sp<ClusterTls> = "{}" as "system roots";
    }
}

object! {
    /// The values that a JWT claim must have. If the claim is a list or `scope`, it has to contain them. As a shorthand, you can give just the value of `any_of`.
    ClaimValues = "allow.jwt.require", short any_of {
        /// The claim must have at least one of these values.
        any_of: Option<Sp<Many<String>>> = none for tenants;
        /// The claim must contain all of these values.
        all_of: Option<Sp<Many<String>>> = none for tenants;
    }
}

/// An entry of `require`. A bare list is refused: read as "one of these", it would admit more than someone meant by "all".
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClaimCondition(pub ClaimValues);

impl Lower for ClaimCondition {
    fn ty() -> FieldType {
        ClaimValues::ty()
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        if !matches!(node.kind, NodeKind::List(_)) {
            return ClaimValues::lower(node, cx).map(Self);
        }
        let message = format!(
            "the list for `{}` does not say whether one value is enough",
            cx.field()
        );
        let list = cx.out.sources.slice(node.span);
        let label = match list.starts_with('[') && !list.contains('\n') {
            true => advice!("write " Sample("{{ all_of: {list} }}") ", or the same with `any_of`"),
            false => advice!("put it under `all_of` or `any_of`"),
        };
        let at = super::table::clip(cx.out, node.span);
        cx.out.push(Diagnostic::error("E0630", message).at(at, label));
        None
    }
    fn show(&self) -> ShownValue {
        self.0.show()
    }
}

object! {
    /// [Cross-origin resource sharing](edge.md#cors) lets web pages on other origins call a route. The proxy answers preflight requests itself. As a shorthand, you can give just the value of `origins`.
    Cors = "cors", short origins {
        /// The origins to allow, such as `https://app.example` or `https://*.example.com`, or `"*"` for all.
        origins: Sp<Many<String>> = req for tenants;
        /// The methods that a preflight request may ask for.
        methods: Sp<Many<Method>> = "[GET, HEAD, POST, PUT, PATCH, DELETE]" for tenants;
        /// The request headers that a preflight request may ask for.
        headers: Option<Sp<Many<HeaderName>>> = none as "any" for tenants;
        /// The response headers that scripts may read. If this is empty, the service's own list is kept.
        expose: Sp<Many<HeaderName>> = "[]" for tenants;
        /// Allows cross-origin requests with credentials such as cookies. Combining it with `origins: "*"` requires `insecure_any_origin`.
        credentials: Sp<bool> = "false" for tenants;
        /// Permits `credentials` together with `origins: "*"`, which lets any website act as your signed-in users.
        insecure_any_origin: Sp<bool> = "false" for tenants;
        /// How long browsers may cache the result of a preflight request.
        max_age: Sp<Duration> = "10m" for tenants;
    }
}

object! {
    /// [Compresses responses](edge.md#compression) with gzip or zstd, whichever the client prefers. Set it to `true` to use the defaults.
    Compression = "compression", short_true true {
        /// The media types to compress, such as `text/html`, `text/*` or `application/*+json`.
        types: Option<Sp<Many<String>>> = none as "text, JSON, JavaScript, XML, SVG, WebAssembly" for tenants;
        /// Smaller responses are not compressed. This does not apply to responses of unknown length.
        min_size: Sp<Size> = "1KiB" for tenants;
    }
}

object! {
    /// [Sticky sessions](edge.md#sticky-sessions) use a cookie to keep sending each client to the same endpoint. Set it to `true` to use the defaults.
    Sticky = "sticky", short_true true {
        /// The name of the cookie that identifies the endpoint.
        cookie: Option<Sp<String>> = none as "`__bellwether_e_CLUSTER`" for tenants;
        /// The lifetime of the cookie, which is renewed while the client is active. A drained endpoint keeps its existing clients for at most this long.
        ttl: Sp<Duration> = "1d" in (1000, u32::MAX) for tenants;
    }
}
