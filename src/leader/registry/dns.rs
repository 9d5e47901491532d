//! DNS as a registry: a name that resolves to the leader.
//!
//! The name is resolved again every few seconds. The answer stays valid a little beyond its TTL, so that a failing resolver does
//! not depose the leader. DNS is a copy of a decision made elsewhere, as old as the caches on the way: it has the same weight as
//! an endpoint's own claim, and less than an epoch.

use std::sync::Arc;
use std::time::Duration;

use super::report::{NamedLeader, RegistryMessage, RegistryReports};
use bellwether_cluster::group::registry::names::By;
use bellwether_cluster::group::registry::{DnsRegistrySettings, RegistryTiming};
use bellwether_remote::PAUSE;
use bellwether_remote::discovery::dns::{AUTO_INTERVAL, DnsQuestion, KnownHosts, Resolver};
use bellwether_remote::discovery::keep::{SourceAnswer, TTL_BOUNDS};

/// Follows the name for ever.
pub(super) async fn follow(settings: &DnsRegistrySettings, pace: RegistryTiming, report: &RegistryReports) {
    let mut resolver = Resolver::default();
    let question = DnsQuestion::Addresses {
        host: Arc::clone(&settings.host),
        port: settings.port.unwrap_or(0),
    };
    let mut memory = KnownHosts::default();
    loop {
        resolver.servers = report.group.name_servers();
        let sent_at = report.clock.now();
        let next = match resolver.ask(&question, &mut memory).await {
            SourceAnswer::Members(members, ttl) => {
                let ttl = ttl.unwrap_or(pace.interval).clamp(TTL_BOUNDS.0, TTL_BOUNDS.1);
                let addresses = members.iter().filter_map(|member| member.address.ip());
                let named = NamedLeader {
                    names: addresses
                        .map(|address| match settings.port {
                            Some(_) => address.to_string().into(),
                            None => address.ip().to_string().into(),
                        })
                        .collect(),
                    by: By::Address,
                    epoch: None,
                    sent_at,
                    ttl: ttl.saturating_add(pace.max_age),
                };
                report.say(RegistryMessage::Leads(named)).await;
                ttl.min(AUTO_INTERVAL)
            }
            SourceAnswer::Empty(_) => {
                report.say(RegistryMessage::Nobody(sent_at)).await;
                LEAST
            }
            SourceAnswer::Failed(why) => {
                report.silent(format!("{}: {why}", settings.host)).await;
                PAUSE
            }
        };
        tokio::time::sleep(next).await;
    }
}

/// Pause after an answer without records, which may appear at any moment.
const LEAST: Duration = Duration::from_secs(1);
