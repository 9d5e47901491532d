//! The `cache` of a route.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::CompileContext;
use bellwether_cache::{Settings, StaleIfError};
use bellwether_config::policy::Policy;
use bellwether_config::route as written;
use bellwether_config::units::WordOr;
use bellwether_message::edits::HeaderEdits;
use bellwether_message::request_field::RequestField;
use bellwether_message::template::TemplateField;
use bellwether_snapshot::cache::CacheRules;
use bellwether_snapshot::shares::Share;
use bellwether_snapshot::{Action, Route, Target};

/// None for a route without a cache. One that does not forward ignores an inherited `cache`.
pub(super) fn rules(
    route: &Route,
    written: &written::Route,
    policy: &Policy,
    cx: &mut CompileContext<'_>,
) -> Option<CacheRules> {
    let cache = policy.cache.value.as_ref()?;
    if !matches!(&route.action, Action::Forward(target) if !matches!(target, Target::Replicated(_))) {
        let own = &written.policy.cache;
        if own.is_written() {
            let label = "only responses from a `cluster` without `replicate` can be cached; remove `cache`";
            cx.error("E0205", "this route has nothing to cache", own.key, label);
        }
        return None;
    }
    let edits = request_edits(route);
    let of_host = route.rewrite.iter().flat_map(|rewrite| rewrite.request_fields());
    let fields: Vec<&RequestField> = edits
        .iter()
        .flat_map(|edits| edits.request_fields())
        .chain(of_host)
        .collect();
    let host = written.rewrite.as_ref().and_then(|rewrite| rewrite.host.as_ref());
    let uses = |field: TemplateField| {
        edits.iter().any(|edits| edits.uses(field))
            || host.is_some_and(|host| host.contains(&format!("{{{}}}", field.name())))
    };
    Some(CacheRules {
        settings: Settings {
            ttl: cache.ttl.value,
            stale_if_error: match cache.stale_if_error.value {
                None => StaleIfError::Off,
                Some(WordOr::Word(_)) => StaleIfError::Auto,
                Some(WordOr::Value(window)) => StaleIfError::For(window),
            },
            stale_while_revalidate: cache.stale_while_revalidate.value,
            max_response_size: cache.max_response_size.0,
            max_size: cx.document.effective.runtime.cache.max_size.0,
        },
        version: version(route, written, policy, cx),
        // The other fields are a part of every key anyway, or are not the client's data.
        has_templates: !fields.is_empty() || uses(TemplateField::ClientIp) || uses(TemplateField::TlsPeer),
        passes_certificate: uses(TemplateField::TlsPeer) || fields.iter().any(|field| names_client(field)),
    })
}

fn request_edits(route: &Route) -> Vec<&HeaderEdits> {
    let mut all = vec![&route.request_headers];
    if let Action::Forward(Target::Shares(shares)) = &route.action {
        for share in &shares.entries {
            if let Share::Cluster { request_headers, .. } = share {
                all.push(request_headers);
            }
        }
    }
    all
}

const fn names_client(field: &RequestField) -> bool {
    matches!(
        field,
        RequestField::ClientCert
            | RequestField::ClientCertPem
            | RequestField::ClientChain
            | RequestField::ClientSubject
            | RequestField::ClientIssuer
            | RequestField::ClientVerify
    )
}

/// Hashes what the route sends, and where. The addresses of endpoints are left to `snapshot::cache::follow_reload`.
fn version(route: &Route, written: &written::Route, policy: &Policy, cx: &CompileContext<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    policy.request_headers.hash(&mut hasher);
    // A rewrite replaces the prefix that has matched.
    if let Some(rewrite) = &written.rewrite {
        (rewrite, &written.matches.path_prefix).hash(&mut hasher);
    }
    // Weights are left out, because they do not change what any one cluster is asked.
    for (name, share) in written.weighted_clusters.iter().flat_map(|shares| shares.iter()) {
        if share.request_headers.is_some() {
            (name, &share.request_headers).hash(&mut hasher);
        }
    }
    for (_, cluster) in route
        .action
        .clusters()
        .iter()
        .filter_map(|id| cx.written_cluster(*id))
    {
        let has_leader = cluster.leader.value.is_some();
        (&cluster.discovery, cluster.tls.value.is_some(), has_leader).hash(&mut hasher);
    }
    hasher.finish()
}
