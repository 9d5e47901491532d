//! Health checks of clusters.

use std::sync::Arc;

use bellwether_core::health;
use http::Uri;

use super::{CompileContext, tls};
use crate::route::policy;
use bellwether_cluster::probe::{self, CheckKind, HttpCheck, Step};
use bellwether_config::{Sp, Span, cluster as written, units};
use bellwether_net::tls::{Alpn, ClientTls};
use data_encoding::HEXLOWER_PERMISSIVE;

pub(crate) fn settings(
    written: &written::HealthCheck,
    cluster: &written::Cluster,
    cluster_tls: Option<&Arc<ClientTls>>,
    owner: &str,
    cx: &mut CompileContext<'_>,
) -> Option<probe::CheckSettings> {
    let kind = if let Some(path) = &written.path {
        http_check(written, path, cx)?
    } else if let Some(service) = &written.grpc_service {
        CheckKind::Grpc(service.value.as_str().into())
    } else if written.steps.is_some() || written.tcp.as_ref().is_some_and(|tcp| tcp.value) {
        CheckKind::Tcp
    } else {
        return None;
    };
    // Separate TLS settings, because a health check can need another protocol than the cluster.
    let written_tls = written.tls.as_ref().unwrap_or(&cluster.tls);
    let alpn = if written.steps.is_some() { &[] } else { kind.alpn() };
    // PostgreSQL takes a handshake only after a request for it, and its certificate is not for another port.
    let is_postgres = owner
        .strip_prefix("cluster ")
        .is_some_and(|name| cx.document.config.speaks_postgres_to(name));
    let tls = match &written_tls.value {
        _ if is_postgres && written.tls.is_none() => None,
        Some(_) => Some(tls::client(
            &format!("{owner} (health check)"),
            written_tls,
            alpn,
            cx,
        )?),
        None => None,
    };
    let may_need_http2 = match cluster.protocol.value {
        written::UpstreamProtocol::Http1 => false,
        written::UpstreamProtocol::Auto => tls.is_some(),
        written::UpstreamProtocol::Http2 => true,
    };
    let http2 = (may_need_http2 && alpn == [Alpn::Http1]).then(|| probe::Http2Fallback {
        tls: match &written.tls {
            Some(own) => tls::client(
                &format!("{owner} (health check, HTTP/2)"),
                own,
                &[Alpn::Http2],
                cx,
            ),
            None => cluster_tls.cloned(),
        },
    });
    Some(probe::CheckSettings {
        http2,
        kind,
        port: written
            .port
            .as_ref()
            .and_then(|port| u16::try_from(port.value).ok()),
        tls,
        pace: health::HealthSettings {
            interval: written.interval.value,
            timeout: written.timeout.value,
            healthy_threshold: written.healthy_threshold.value,
            unhealthy_threshold: written.unhealthy_threshold.value,
        },
    })
}

fn http_check(
    written: &written::HealthCheck,
    path: &Sp<units::UrlPath>,
    cx: &mut CompileContext<'_>,
) -> Option<CheckKind> {
    let uri: Uri = match path.0.parse() {
        Ok(uri) => uri,
        Err(error) => {
            cx.error(
                "E0316",
                format!("`{}` is not a path", path.0),
                path.span,
                format!("{error}"),
            );
            return None;
        }
    };
    let headers = policy::header_map(written.headers.as_ref(), cx);
    let expect_body = match &written.expect_body {
        None => None,
        Some(pattern) => Some(crate::route::pattern_of(
            pattern,
            bellwether_route::PatternInput::Text,
            cx,
        )?),
    };
    Some(CheckKind::Http(Box::new(HttpCheck {
        method: written.method.value.clone(),
        path: uri,
        headers,
        expect_status: written
            .expect_status
            .iter()
            .map(|statuses| statuses.from..=statuses.to)
            .collect(),
        expect_body,
    })))
}

pub(crate) fn steps(written: &written::HealthCheck, cx: &mut CompileContext<'_>) -> Option<Arc<[Step]>> {
    let mut steps = Vec::new();
    for (number, step) in (1..).zip(written.steps.as_ref()?.iter()) {
        if let Some(send) = &step.send {
            steps.push(Step::send(number, text(send.reveal(), send.key, cx)));
        }
        if let Some(send) = &step.send_hex {
            steps.push(Step::send(number, hex(send.reveal(), send.key, cx)));
        }
        if let Some(expected) = &step.expect {
            steps.push(Step::expect(number, text(expected, expected.span, cx)));
        }
        if let Some(expected) = &step.expect_hex {
            steps.push(Step::expect(number, hex(expected, expected.span, cx)));
        }
        if let Some(regex) = &step.expect_regex {
            match Step::expect_regex(number, &regex.0) {
                Ok(step) => steps.push(step),
                Err(why) => cx.error("E0307", "the regex does not compile", regex.span, why),
            }
        }
    }
    Some(steps.into())
}

fn text(written: &str, at: Span, cx: &mut CompileContext<'_>) -> Vec<u8> {
    if written.is_empty() {
        cx.error(
            "E0202",
            "a step of `health_check` has an empty text",
            at,
            "fill it in",
        );
    }
    written.into()
}

fn hex(written: &str, at: Span, cx: &mut CompileContext<'_>) -> Vec<u8> {
    let digits: String = written.split_whitespace().collect();
    let bytes = HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).unwrap_or_default();
    if bytes.is_empty() {
        cx.error(
            "E0203",
            "these are not bytes in hexadecimal",
            at,
            "each byte takes two digits, as in \"0d 0a\"",
        );
    }
    bytes
}
