//! Discovery from the catalogue of Consul.

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};

use super::CompileContext;
use bellwether_config::cluster::DiscoveryConsul;
use bellwether_remote::Server;
use bellwether_remote::discovery::DiscoverySource;
use bellwether_remote::discovery::consul::ConsulSettings;
use bellwether_remote::discovery::http::HttpSourceSettings;

pub(crate) fn source(
    server: Server,
    written: &DiscoveryConsul,
    cx: &mut CompileContext<'_>,
) -> Option<DiscoverySource> {
    let mut headers = HeaderMap::new();
    if let Some(token) = written
        .token
        .as_ref()
        .filter(|token| !token.reveal().trim().is_empty())
    {
        let Ok(mut value) = HeaderValue::try_from(format!("Bearer {}", token.reveal().trim())) else {
            cx.error(
                "E0314",
                "this token cannot be sent",
                token.key,
                "it has a line break or another control character",
            );
            return None;
        };
        value.set_sensitive(true);
        headers.insert(AUTHORIZATION, value);
    }
    Some(DiscoverySource::Http(HttpSourceSettings::of_consul(
        server,
        headers,
        ConsulSettings::from(written),
    )))
}
