//! DNS source: addresses (A and AAAA) or services (SRV) behind one name, queried again and again.
//!
//! Names resolve as they do for every other program of the machine: `system` reads its files as glibc does, `lookups` asks name
//! servers in the same order. There is no cache: the files may change at any time, the TTL is counted here, and at most one query
//! per second and name does not need one.
//!
//! Invariants: when one address family or one SRV target cannot be resolved, its previous addresses stay; a name in `/etc/hosts`
//! is never looked up elsewhere.

mod auto;
mod known;
#[cfg(feature = "dns")]
mod lookups;
#[cfg(not(feature = "dns"))]
mod plain;
mod resolver;
#[cfg(test)]
#[cfg(feature = "dns")]
mod same_as_glibc;
#[cfg(feature = "dns")]
mod system;
#[cfg(test)]
#[cfg(feature = "dns")]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bellwether_core::Prng;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use bellwether_net::SocketAddress;

pub use self::auto::AUTO_INTERVAL;
use self::auto::{QueryShare, RecentMembers};
use self::known::{KnownAddresses, PARTIAL, usable};
#[cfg(feature = "dns")]
use self::lookups::Lookups;
#[cfg(not(feature = "dns"))]
use self::plain::Lookups;
pub use self::resolver::Resolver;
use self::resolver::{LookupResult, ServiceRecord};
use super::event::{DiscoveredEndpoint, DiscoveryEvent, MAX_MEMBERS, SourceKind, Task};
use super::keep::{self, AnswerEffect, MemberKeeper, QueryInterval, SourceAnswer};

/// Query of a DNS source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DnsQuestion {
    /// Addresses of a host (A and AAAA), all with the same port.
    Addresses {
        /// Host name; one that ends in a dot is not completed with search domains.
        host: Arc<str>,
        /// Port of every member.
        port: u16,
    },
    /// Services behind a name (SRV, RFC 2782), which have their own ports, weights and priorities.
    Services {
        /// Service name, such as `_http._tcp.app.default.svc.cluster.local`.
        name: Arc<str>,
    },
}

/// Settings of a DNS source.
#[derive(Clone, Debug, PartialEq)]
pub struct DnsSettings {
    /// Name and record type.
    pub question: DnsQuestion,
    /// Interval, and handling of failures and removals.
    pub keep: keep::KeepSettings,
}

/// Runs until the receiver of the events is closed.
pub(crate) async fn run(settings: DnsSettings, resolver: Arc<Resolver>, task: Task) {
    let (steps, mut heard) = mpsc::channel(1);
    let follow = follow((), settings, resolver, task.seed, steps);
    let forward = async {
        while let Some(((), at, step)) = heard.recv().await {
            let event = DiscoveryEvent {
                cluster: task.cluster.clone(),
                source: SourceKind::Dns,
                at,
                asked: step.asked,
                detail: step.detail,
                stale: step.stale,
                members: step.members,
            };
            if task.events.send(event).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = follow => {}
        () = forward => {}
    }
}

/// Repeats one query, and sends the consequences of each answer with `key`.
pub(super) async fn follow<K: Clone>(
    key: K,
    settings: DnsSettings,
    resolver: Arc<Resolver>,
    seed: u64,
    steps: mpsc::Sender<(K, Instant, AnswerEffect)>,
) {
    let mut rng = Prng::new(seed);
    let mut keeper = MemberKeeper::default();
    let mut memory = KnownHosts::default();
    let mut recent = RecentMembers::default();
    let mut share = QueryShare::default();
    loop {
        let mut answer = resolver.ask(&settings.question, &mut memory).await;
        let mut longest_pause = Duration::MAX;
        if settings.keep.pace == QueryInterval::AUTO {
            let mut queries = memory.take_queries();
            if let SourceAnswer::Members(members, _) = &mut answer {
                let now = Instant::now();
                let mut rotates = false;
                for _ in 0..recent.begin(members, queries, now) {
                    let again = resolver.ask(&settings.question, &mut memory).await;
                    rotates = !recent.agrees(members, again, now);
                    if rotates {
                        break;
                    }
                }
                let repeated = memory.take_queries();
                // Only a name that rotates needs the repeats every time.
                if rotates {
                    queries += repeated;
                }
                let hold = if rotates {
                    settings.keep.hold
                } else {
                    Duration::ZERO
                };
                *members = recent.within(hold, now);
            }
            longest_pause = keep::jittered(share.interval(queries), 10, rng.next_u64());
        }
        let now = Instant::now();
        let step = keeper.take(&settings.keep, answer, now, rng.next_u64());
        let next = step.next.min(longest_pause);
        if steps.send((key.clone(), now, step)).await.is_err() {
            return;
        }
        tokio::time::sleep(next).await;
    }
}

/// Addresses from earlier answers, kept for hosts whose lookup fails.
#[derive(Debug, Default)]
pub struct KnownHosts {
    hosts: BTreeMap<Arc<str>, KnownAddresses>,
    queries: Arc<AtomicU32>,
}

impl KnownHosts {
    /// Queries since the previous call. A lookup that sends none, as in the hosts file, counts as one.
    fn take_queries(&self) -> u32 {
        // Ordering: Relaxed; a lone count.
        self.queries.swap(0, Ordering::Relaxed).max(1)
    }
}

impl Resolver {
    /// Makes one query.
    pub async fn ask(&self, question: &DnsQuestion, memory: &mut KnownHosts) -> SourceAnswer {
        let lookups = match Lookups::prepare(self).await {
            Ok(lookups) => lookups.counted_in(&memory.queries),
            Err(why) => return SourceAnswer::Failed(why),
        };
        let wait_limit = self.timeout.max(lookups.wait_limit());
        let asking = async {
            match question {
                DnsQuestion::Addresses { host, port } => ask_addresses(&lookups, host, *port, memory).await,
                DnsQuestion::Services { name } => ask_services(lookups, name, wait_limit / 2, memory).await,
            }
        };
        match tokio::time::timeout(wait_limit, asking).await {
            Ok(answer) => answer,
            Err(_elapsed) => SourceAnswer::Failed("no answer in time".into()),
        }
    }
}

async fn ask_addresses(
    lookups: &Lookups,
    host: &Arc<str>,
    port: u16,
    memory: &mut KnownHosts,
) -> SourceAnswer {
    let heard = match host.parse::<IpAddr>() {
        Ok(ip) => LookupResult::Found(vec![ip], None),
        Err(_name) => {
            let (v4, v6) = lookups.addresses(host).await;
            memory.hosts.entry(host.clone()).or_default().merge(host, v4, v6)
        }
    };
    match heard {
        LookupResult::Found(addresses, _) if addresses.len() > MAX_MEMBERS => too_many(addresses.len()),
        LookupResult::Found(addresses, ttl) => {
            let host: Arc<str> = host.trim_end_matches('.').into();
            let member = |ip| DiscoveredEndpoint {
                host: Some(host.clone()),
                ..DiscoveredEndpoint::new(SocketAddress::Ip(SocketAddr::new(ip, port)))
            };
            SourceAnswer::Members(addresses.into_iter().map(member).collect(), ttl)
        }
        LookupResult::Nothing(why) => SourceAnswer::Empty(why),
        LookupResult::Failed(why) => SourceAnswer::Failed(why),
    }
}

async fn ask_services(
    lookups: Lookups,
    name: &Arc<str>,
    wait_limit: Duration,
    memory: &mut KnownHosts,
) -> SourceAnswer {
    let (services, mut ttl) = match lookups.services(name).await {
        LookupResult::Found(services, ttl) => (services, ttl),
        LookupResult::Nothing(why) => return SourceAnswer::Empty(why),
        LookupResult::Failed(why) => return SourceAnswer::Failed(why),
    };
    // RFC 2782: the root as the target means that the service is not available at this domain.
    let services: Vec<ServiceRecord> = services
        .into_iter()
        .filter(|service| !service.target.is_empty())
        .collect();
    if services.is_empty() {
        return SourceAnswer::Empty("the service is declared unavailable (SRV target `.`)".into());
    }
    if services.len() > MAX_MEMBERS {
        return too_many(services.len());
    }
    let targets: BTreeSet<Arc<str>> = services.iter().map(|service| service.target.clone()).collect();
    memory.hosts.retain(|host, _| targets.contains(host));
    let mut found = BTreeMap::new();
    let mut trouble = None;
    for (target, (v4, v6)) in look_up_all(lookups, targets, wait_limit).await {
        let known = memory.hosts.entry(target.clone()).or_default();
        let addresses = match known.merge(&target, v4, v6) {
            LookupResult::Found(addresses, address_ttl) => {
                ttl = ttl.into_iter().chain(address_ttl).min();
                addresses
            }
            // A target that was removed from DNS before its SRV record is simply gone.
            LookupResult::Nothing(_) => Vec::new(),
            LookupResult::Failed(why) => {
                trouble = Some(Arc::from(format!("{target}: {why}")));
                ttl = ttl.into_iter().chain([PARTIAL]).min();
                usable(&target, known.all())
            }
        };
        found.insert(target, addresses);
    }
    let mut ranks: Vec<u16> = services.iter().map(|service| service.priority).collect();
    ranks.sort_unstable();
    ranks.dedup();
    let mut members = Vec::new();
    for service in &services {
        let rank = ranks.binary_search(&service.priority).unwrap_or(0);
        let addresses = found.get(&service.target).into_iter().flatten();
        members.extend(addresses.map(|ip| DiscoveredEndpoint {
            host: Some(service.target.clone()),
            // RFC 2782: weight 0 is a small chance, not none; here 0 would drain the member.
            weight: u32::from(service.weight.max(1)),
            priority: u8::try_from(rank).unwrap_or(u8::MAX),
            ..DiscoveredEndpoint::new(SocketAddress::Ip(SocketAddr::new(*ip, service.port)))
        }));
        if members.len() > MAX_MEMBERS {
            return too_many(members.len());
        }
    }
    match (members.is_empty(), trouble) {
        (true, Some(why)) => SourceAnswer::Failed(why),
        (true, None) => SourceAnswer::Empty("no SRV target has an address".into()),
        (false, _) => SourceAnswer::Members(members, ttl),
    }
}

/// Looks up all targets, several at a time, each within `wait_limit`: a slow target must not cost the others their answer.
async fn look_up_all(
    lookups: Lookups,
    targets: BTreeSet<Arc<str>>,
    wait_limit: Duration,
) -> Vec<(Arc<str>, (LookupResult<IpAddr>, LookupResult<IpAddr>))> {
    let lookups = Arc::new(lookups);
    let mut waiting = targets.into_iter();
    let mut running = JoinSet::new();
    let mut done = Vec::new();
    loop {
        while running.len() < TARGETS_AT_ONCE
            && let Some(target) = waiting.next()
        {
            let lookups = lookups.clone();
            running.spawn(async move {
                let heard = tokio::time::timeout(wait_limit, lookups.target(&target)).await;
                let late = LookupResult::Failed(Arc::from("no answer in time"));
                (target, heard.unwrap_or_else(|_elapsed| (late.clone(), late)))
            });
        }
        match running.join_next().await {
            Some(Ok(heard)) => done.push(heard),
            // The runtime is shutting down.
            Some(Err(_)) => {}
            None => return done,
        }
    }
}

fn too_many(found: usize) -> SourceAnswer {
    SourceAnswer::Failed(format!("{found} members, at most {MAX_MEMBERS} are accepted").into())
}

/// Number of SRV targets that are looked up concurrently.
const TARGETS_AT_ONCE: usize = 16;

/// True if this build supports TTLs and SRV; without, `record: srv` should be refused when the configuration is checked.
pub const KNOWS_SERVICES: bool = cfg!(feature = "dns");

/// Name servers of the system, in their order. **Blocks** on the file system.
pub fn system_servers() -> Result<Vec<SocketAddr>, String> {
    #[cfg(feature = "dns")]
    return system::Conf::read().map(|conf| conf.servers);
    #[cfg(not(feature = "dns"))]
    Err("this build does not know the name servers of the system".to_owned())
}

/// Defaults of a name that is asked at this pace.
pub fn keep_settings(pace: QueryInterval) -> keep::KeepSettings {
    let mut settings = keep::KeepSettings::new(pace);
    if pace == QueryInterval::AUTO {
        settings.confirm = Duration::from_secs(1);
    } else if pace.fixed().is_some() {
        // A written interval is the time within which a change is followed.
        settings.confirm = Duration::ZERO;
        settings.empty_answers = 1;
    }
    settings
}

/// Converts the setting `refresh`: a fixed interval, or the TTL of the answers.
pub const fn pace(refresh: Option<Duration>) -> QueryInterval {
    match refresh {
        Some(interval) => QueryInterval::Every(interval),
        None => QueryInterval::Ttl,
    }
}
