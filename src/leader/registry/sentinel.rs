//! Redis Sentinels as a registry: a majority must answer, and the one with the highest `config-epoch` names the primary.
//!
//! In a failover the old primary accepts writes for ten more seconds, all of which are lost. So nobody leads from the moment
//! at which a Sentinel chooses a replica, until it has promoted it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::{Epoch, EpochKind};
use bellwether_core::Moment;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{NamedLeader, RegistryMessage, RegistryReports};
use bellwether_cluster::group::registry::RegistryTiming;
use bellwether_cluster::group::registry::names::By;
use bellwether_cluster::probe::{self, CheckTarget};
use bellwether_net::clock::Clock;
use bellwether_net::{Address, Io, SocketAddress};
use bellwether_remote::PAUSE;
use bellwether_remote::redis::{RedisAccess, RedisClient, SentinelView};

/// A Sentinel takes one step of a failover in this time.
const POLL: Duration = Duration::from_millis(100);
/// Time after which Sentinels that still have an old epoch must have lost the new one. They exchange it every 2 s.
const GOSSIP: Duration = Duration::from_secs(10);
const MAX_ANSWER: usize = 64 << 10;

#[derive(Debug)]
struct Answer {
    view: SentinelView,
    /// The primary as the Sentinel names it, and the addresses of that name.
    names: Vec<Arc<str>>,
    sent_at: Moment,
}

/// Follows the Sentinels until the task is dropped. They are these endpoints, if there are any.
pub(crate) async fn follow(
    mut access: RedisAccess,
    endpoints: Vec<CheckTarget>,
    pace: RegistryTiming,
    report: RegistryReports,
) {
    access.addresses.splice(..0, endpoints.iter().map(address));
    if access.addresses.is_empty() {
        // Discovery may not have answered yet.
        tokio::time::sleep(pace.max_age).await;
        report
            .say(RegistryMessage::Silent("their cluster has no endpoint".into()))
            .await;
    }
    let (sender, mut results) = mpsc::channel(1);
    let mut tasks = JoinSet::new();
    for index in 0..access.addresses.len() {
        let access = access.clone();
        let sender = sender.clone();
        let endpoint = endpoints.get(index).cloned();
        tasks.spawn(async move {
            loop {
                let Err(why) = poll(&access, index, endpoint.as_ref(), pace, report.clock, &sender).await;
                drop(
                    sender
                        .send((index, Err(format!("{}: {why}", access.addresses[index]))))
                        .await,
                );
                tokio::time::sleep(PAUSE).await;
            }
        });
    }
    let mut tally = Tally::default();
    tally.latest.resize_with(access.addresses.len(), || None);
    while let Some((index, result)) = results.recv().await {
        tally.latest[index] = Some(result);
        let known = report.group.snapshot().view.highest_like(epoch(0));
        if let Some(message) = tally.conclude(known, pace.max_age, report.clock.now()) {
            report.say(message).await;
        }
    }
}

fn address(endpoint: &CheckTarget) -> Address {
    match &endpoint.address {
        SocketAddress::Ip(address) => Address::Tcp {
            host: endpoint
                .host
                .as_deref()
                .map_or_else(|| address.ip().to_string(), str::to_owned),
            port: address.port(),
        },
        SocketAddress::Unix(path) => Address::Unix(path.to_path_buf()),
    }
}

async fn dial(endpoint: &CheckTarget) -> Result<Io, String> {
    probe::stream(endpoint)
        .await
        .map(|(io, _)| io)
        .map_err(|outcome| outcome.to_string())
}

/// Asks one Sentinel over one connection, until that fails.
async fn poll(
    access: &RedisAccess,
    index: usize,
    endpoint: Option<&CheckTarget>,
    pace: RegistryTiming,
    clock: Clock,
    results: &mpsc::Sender<(usize, Result<Answer, String>)>,
) -> Result<Infallible, String> {
    let client = RedisClient {
        access,
        timeout: pace.timeout,
        interval: pace.interval,
        most: MAX_ANSWER,
    };
    let mut connection = match endpoint {
        Some(endpoint) => {
            client
                .open_sentinel_over(|| dial(endpoint), &access.addresses[index])
                .await?
        }
        None => client.open_sentinel(&access.addresses[index]).await?,
    };
    let mut names: Vec<Arc<str>> = Vec::new();
    let mut resolved_at = Moment::ZERO;
    loop {
        let sent_at = clock.now();
        let view = client.sentinel_view(&mut connection).await?;
        let name = Arc::from(view.primary.to_string());
        if names.first() != Some(&name) {
            names = vec![name];
            resolved_at = Moment::ZERO;
        }
        if resolved_at == Moment::ZERO || sent_at.since(resolved_at) >= pace.interval {
            resolved_at = sent_at;
            if let Some(addresses) = resolve(&view.primary, pace.timeout).await {
                names.splice(1.., addresses);
            }
        }
        drop(
            results
                .send((
                    index,
                    Ok(Answer {
                        view,
                        names: names.clone(),
                        sent_at,
                    }),
                ))
                .await,
        );
        tokio::time::sleep(pace.interval.min(POLL)).await;
    }
}

/// Addresses of a host name, which Sentinels with `announce-hostnames` give.
async fn resolve(address: &Address, limit: Duration) -> Option<Vec<Arc<str>>> {
    let host = address.host().filter(|_| address.socket_addr().is_none())?;
    let found = tokio::time::timeout(limit, tokio::net::lookup_host((host, address.port()?))).await;
    Some(
        found
            .ok()?
            .ok()?
            .map(|address| address.to_string().into())
            .collect(),
    )
}

const fn epoch(config_epoch: u64) -> Epoch {
    Epoch::new(EpochKind::Application, config_epoch)
}

#[derive(Debug, Default)]
struct Tally {
    /// Last result of each Sentinel.
    latest: Vec<Option<Result<Answer, String>>>,
    promoting_since: Option<Moment>,
    behind_since: Option<Moment>,
}

impl Tally {
    /// None while too few have been asked.
    fn conclude(&mut self, known: Option<Epoch>, ttl: Duration, now: Moment) -> Option<RegistryMessage> {
        let results = || self.latest.iter().flatten();
        let answers = || results().flatten();
        if answers().count() <= self.latest.len() / 2 {
            let failures: Vec<&str> = results()
                .filter_map(|result| Some(&**result.as_ref().err()?))
                .collect();
            return (results().count() == self.latest.len())
                .then(|| RegistryMessage::Silent(failures.join("; ").into()));
        }
        let best = answers().max_by_key(|answer| (answer.view.epoch, answer.sent_at))?;
        let current = || answers().filter(|answer| answer.view.epoch == best.view.epoch);

        // An older epoch fences the group, which must not happen because the first Sentinel to know has missed a question.
        let is_behind = known.is_some_and(|known| epoch(best.view.epoch) < known);
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or(now));
        if self.behind_since.is_some_and(|since| now.since(since) < GOSSIP) {
            return Some(RegistryMessage::Silent(
                "those that answer have not heard of the last failover".into(),
            ));
        }
        if current().any(|answer| !answer.names.iter().any(|name| best.names.contains(name))) {
            return Some(RegistryMessage::Silent(
                "they name different primaries in one epoch".into(),
            ));
        }
        // A promotion that is stuck is given up only after minutes.
        let is_promoting = current().any(|answer| answer.view.is_promoting);
        self.promoting_since = is_promoting.then(|| self.promoting_since.unwrap_or(now));
        if self.promoting_since.is_some_and(|since| now.since(since) < ttl) {
            return Some(RegistryMessage::Nobody(best.sent_at));
        }
        Some(RegistryMessage::Leads(NamedLeader {
            names: best.names.clone(),
            by: By::Address,
            epoch: Some(epoch(best.view.epoch)),
            sent_at: best.sent_at,
            ttl,
        }))
    }
}
