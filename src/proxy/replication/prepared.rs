//! A complete request with the headers that endpoints get, and the bytes in which it waits for them.

use std::time::Duration;

use bellwether_core::{Phase, Reason};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use tokio::time::Instant;

use crate::forward::request_head::time_limit;
use crate::request::Request;
use crate::request::cx::RequestCx;
use bellwether_headers::Headers;
use bellwether_message::deadline;

/// Time limit on a route with `timeout: off`. Without one, a lost response would block the queue of an endpoint for ever.
const LONGEST: Duration = Duration::from_secs(3600);

/// A request that does not depend on its client or route any more.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct PreparedRequest {
    pub(super) method: Method,
    pub(super) target: String,
    /// Without `host` if each endpoint gets its own.
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// Time limit of one try.
    pub(super) timeout: Duration,
}

impl PreparedRequest {
    /// Reads the body and applies the route. Also returns the time at which the client must have its response.
    pub(super) async fn read(
        request: &Request<'_>,
        cx: &mut RequestCx,
        headers: &Headers,
        max_body: usize,
    ) -> Result<(Self, Instant), Reason> {
        let Request { route, entered, .. } = *request;
        if cx.is_grpc || entered.upgrade.is_some() {
            cx.refusal.detail = Some("gRPC calls and upgrades cannot be replicated".into());
            return Err(Reason::MethodUnsupported);
        }
        let mut headers = headers.clone();
        let asked = deadline::take(&mut headers, cx.view.hop.trust());
        let limit = time_limit(cx, route, &asked)?.unwrap_or(LONGEST);
        let body = cx.gather(max_body).await?;
        let body = body.ok_or_else(|| {
            cx.replay
                .failure()
                .map_or(Reason::BodyTooLarge, |failure| failure.reason())
        })?;
        cx.phase.set(Phase::Headers);
        route.request_headers.remove_other_spellings(&mut headers);
        let mut added = Headers::new();
        cx.view
            .hop
            .write(&mut headers, &mut added, &entered.host, cx.client_ip);
        if let Some(caller) = &cx.view.client_cert {
            added.append(crate::request::extras::CLIENT_CERT, &**caller);
        }
        entered.announce_prefix(route, &mut headers);
        if let Some(edge) = &cx.edge {
            edge.write_identity(&mut headers);
        }
        cx.request_id.replace(&mut headers, &mut added);
        let mut headers = headers.to_map();
        headers.extend(added.to_map());
        let values = request.template_values(cx);
        route
            .request_headers
            .apply(&mut headers, &values, cx.request_values());
        match route
            .rewrite
            .as_ref()
            .and_then(|rewrite| rewrite.host(&values, cx.request_values()))
        {
            Some(host) if host.is_empty() => headers.remove(header::HOST),
            Some(host) => headers.insert(header::HOST, host.try_into().or(Err(Reason::ClientProtocol))?),
            None => None,
        };
        for name in [
            header::CONTENT_LENGTH,
            header::EXPECT,
            header::TRAILER,
            header::TE,
        ] {
            headers.remove(name);
        }
        let request = Self {
            method: cx.method.clone(),
            target: entered
                .rewritten(cx, route)?
                .unwrap_or_else(|| entered.target().into_owned()),
            headers,
            body,
            timeout: route.timeout.unwrap_or(LONGEST),
        };
        let left = route
            .max_duration
            .map_or(limit, |most| limit.min(most.saturating_sub(cx.age())));
        Ok((request, Instant::now() + left))
    }

    /// A line with method, target and timeout in milliseconds, a line for each header, an empty line, and the body. Files of
    /// late writes contain this.
    pub(super) fn encode(&self) -> Bytes {
        let mut head = format!("{} {} {}\n", self.method, self.target, self.timeout.as_millis()).into_bytes();
        for (name, value) in &self.headers {
            head.extend(
                [name.as_ref(), &b":"[..], value.as_bytes(), b"\n"]
                    .into_iter()
                    .flatten(),
            );
        }
        [&head[..], b"\n", &self.body].concat().into()
    }

    /// Reads the result of [`PreparedRequest::encode`].
    pub(super) fn decode(bytes: &Bytes) -> Option<Self> {
        let end = bytes.windows(2).position(|pair| pair == b"\n\n")?;
        let mut lines = bytes[..end].split(|byte| *byte == b'\n');
        let (method, rest) = std::str::from_utf8(lines.next()?).ok()?.split_once(' ')?;
        let (target, timeout) = rest.rsplit_once(' ')?;
        let field = |line: &[u8]| {
            let mut parts = line.splitn(2, |byte| *byte == b':');
            Some((
                HeaderName::from_bytes(parts.next()?).ok()?,
                HeaderValue::from_bytes(parts.next()?).ok()?,
            ))
        };
        Some(Self {
            method: method.parse().ok()?,
            target: target.to_owned(),
            headers: lines.map(field).collect::<Option<_>>()?,
            body: bytes.slice(end + 2..),
            timeout: Duration::from_millis(timeout.parse().ok()?),
        })
    }
}
