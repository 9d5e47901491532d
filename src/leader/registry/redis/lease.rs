//! Lease in Redis that proxies write: the keys of a `LeaseRecord`.
//!
//! One script writes them if they are as they were read, so candidates end a lease by their own clocks, as in Kubernetes. Only the
//! primary can write, so a replica is left for its primary, and Sentinels are asked again twice per lease.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::election::ElectedLease;
use bellwether_core::Moment;
use bellwether_net::Address;
use redis::{Cmd, Value};

use super::answers::{self, LeaseServer, SENTINEL, TRANSACTION, Trouble};
use super::record::LeaseRecord;
use super::{MOST, REDIRECTS};
use crate::registry::lease::grant::{Granted, LeaseTiming};
use bellwether_cluster::group::registry::RedisSettings;
use bellwether_remote::redis::{REPLICA, RedisClient, RedisConnection, text};

/// Key in Redis with a lease.
pub(crate) struct RedisLeases<'a> {
    settings: &'a RedisSettings,
    client: RedisClient<'a>,
    timing: LeaseTiming,
    /// Index of the address that is asked.
    address: usize,
    open: Option<(LeaseServer, RedisConnection)>,
    /// Time at which the server was found.
    found_at: Moment,
    /// Keys as last read or written, and the time at which their mark was first seen.
    record: (LeaseRecord, Moment),
    /// Lease of the record.
    lease: Option<ElectedLease>,
    /// Time that `KEY` had left at the last read, by the clock of Redis.
    left: Option<Duration>,
}

/// ARGV: the three values as they were read, the three new ones, and the duration. `KEY` may have expired since.
const WRITE: &str = "\
local holder = redis.call('GET', KEYS[1])
if holder and holder ~= ARGV[1] or (redis.call('GET', KEYS[2]) or '') ~= ARGV[2] or (redis.call('GET', KEYS[3]) or '') ~= ARGV[3] then
  return 0
end
redis.call('SET', KEYS[1], ARGV[4], 'PX', ARGV[7])
redis.call('SET', KEYS[2], ARGV[5])
redis.call('SET', KEYS[3], ARGV[6])
return 1";

impl<'a> RedisLeases<'a> {
    pub(in super::super) fn new(settings: &'a RedisSettings, timing: LeaseTiming) -> Self {
        Self {
            settings,
            client: RedisClient {
                access: &settings.access,
                timeout: timing.pace.timeout,
                interval: timing.pace.interval,
                most: MOST,
            },
            timing,
            address: 0,
            open: None,
            found_at: Moment::ZERO,
            record: (LeaseRecord::default(), Moment::ZERO),
            lease: None,
            left: None,
        }
    }

    pub(in super::super) async fn read(&mut self) -> Result<(Moment, Option<ElectedLease>), String> {
        // Redis may have closed the connection while it was idle, which is no failure.
        self.open.take_if(|(_, connection)| connection.has_ended());
        let addresses = &self.settings.access.addresses;
        let mut troubles = Vec::new();
        for _ in addresses {
            match self.try_read().await {
                Ok(found) => return Ok(found),
                Err(why) => {
                    troubles.push(format!("{}: {why}", addresses[self.address]));
                    self.open = None;
                    self.address = (self.address + 1) % addresses.len();
                }
            }
        }
        Err(troubles.join("; "))
    }

    /// True if the `other` has the same key, and an address that resolves to the same socket.
    pub(in super::super) async fn is_also_behind(&self, other: &RedisLeases<'_>) -> bool {
        let (a, b) = (self.settings, other.settings);
        if (&a.key, a.access.database, &a.access.sentinel) != (&b.key, b.access.database, &b.access.sentinel)
        {
            return false;
        }
        let (own, others) = (self.sockets().await, other.sockets().await);
        own.iter().any(|socket| others.contains(socket))
    }

    async fn sockets(&self) -> Vec<std::net::SocketAddr> {
        let mut sockets = Vec::new();
        for address in &self.settings.access.addresses {
            if let Address::Tcp { host, port } = address {
                let lookup = tokio::net::lookup_host((host.as_str(), *port));
                let found = tokio::time::timeout(self.timing.pace.timeout, lookup).await;
                sockets.extend(found.into_iter().flatten().flatten());
            }
        }
        sockets
    }

    async fn try_read(&mut self) -> Result<(Moment, Option<ElectedLease>), String> {
        let client = self.client;
        let now = self.timing.clock.now();
        let is_settled = client.access.sentinel.is_none() || now < self.found_at.plus(self.timing.lasts / 2);
        if self.open.is_none() || !is_settled {
            let address = &client.access.addresses[self.address];
            let place = match &client.access.sentinel {
                Some(_) => client.primary(address).await?,
                None => address.clone(),
            };
            if self.open.as_ref().is_none_or(|(open, _)| open.address != place) {
                self.connect(LeaseServer::at(place)).await?;
            }
            self.found_at = now;
        }
        for _ in 0..REDIRECTS {
            match self.look().await {
                Ok(found) => return Ok(found),
                Err(Trouble::Elsewhere(place)) => self.connect(place).await?,
                Err(Trouble::Failed(why)) => return Err(why),
            }
        }
        Err("we are sent round".to_owned())
    }

    async fn connect(&mut self, place: LeaseServer) -> Result<(), String> {
        self.open = None;
        let who = self.client.access.who();
        let connection = self.client.open(&place.address, &who).await?;
        self.open = Some((place, connection));
        Ok(())
    }

    async fn look(&mut self) -> Result<(Moment, Option<ElectedLease>), Trouble> {
        let settings = self.settings;
        let Some((place, connection)) = &mut self.open else {
            return Err(CLOSED.to_owned().into());
        };
        let mut question = super::question(settings, place, true);
        question.cmd("GET").arg(mark(settings));
        let asked_at = self.timing.clock.now();
        let asking = question.query_async::<Vec<Value>>(&mut connection.redis);
        let answers = self.client.answer(asking).await?;
        let lease = answers::read(settings, &place.address, &answers);
        let role = answers.get(TRANSACTION);
        match role.and_then(answers::role) {
            Some("slave") => {
                let primary = role.and_then(answers::primary).map(LeaseServer::at);
                return Err(primary.map_or_else(|| REPLICA.to_owned().into(), Trouble::Elsewhere));
            }
            Some("sentinel") => return Err(SENTINEL.to_owned().into()),
            // The user may not be allowed to ask for the role. Then a replica refuses the orders.
            _ => {}
        }
        self.left = lease?.and_then(|lease| lease.left);
        if let Some(Value::ServerError(refusal)) = answers.get(TRANSACTION + 1) {
            return Err(refused(settings, refusal.code(), refusal.details()).into());
        }
        let found = match answers.get(TRANSACTION - 1) {
            Some(Value::Array(found)) => &found[..],
            _ => &[],
        };
        let value = |value: Option<&Value>| value.and_then(text).unwrap_or_default().to_owned();
        let record = LeaseRecord {
            holder: value(found.first()),
            fence: value(found.get(2)),
            mark: value(answers.get(TRANSACTION + 1)),
        };
        Ok((asked_at, self.note(record)))
    }

    /// Remembers what Redis has, and returns its lease.
    fn note(&mut self, record: LeaseRecord) -> Option<ElectedLease> {
        let (before, since) = &self.record;
        let since = match before.mark == record.mark {
            true => *since,
            false => self.timing.clock.now(),
        };
        self.lease = record.lease(self.lease.as_ref(), self.timing.lasts);
        self.record = (record, since);
        self.lease.clone()
    }

    pub(in super::super) async fn acquire(&mut self, name: &Arc<str>, above: u64) -> Result<Granted, String> {
        // Writers that leave no stamp, such as an earlier version, rely on the key. More time than a lease is a clock that was set.
        if let (Some(left), Some(lease)) = (self.left, self.lease.clone())
            && left <= lease.lasts
        {
            if left > lease.lasts / 2 && !lease.is_moving {
                // One of them has just renewed it. With a stamp all proxies see that.
                self.renew(&lease).await?;
            }
            return Ok(None);
        }
        let epoch = self.record.0.epoch().max(above).saturating_add(1);
        self.write(name, epoch, self.timing.lasts).await
    }

    pub(in super::super) async fn renew(&mut self, lease: &ElectedLease) -> Result<Granted, String> {
        self.write(&lease.holder, lease.epoch.term, self.renewal(lease))
            .await
    }

    pub(in super::super) async fn raise(
        &mut self,
        lease: &ElectedLease,
        above: u64,
    ) -> Result<Granted, String> {
        self.write(&lease.holder, above.saturating_add(1), self.renewal(lease))
            .await
    }

    /// Duration of a renewal, which never shortens a lease that was given with a longer `elect`.
    fn renewal(&self, lease: &ElectedLease) -> Duration {
        let passed = self.timing.clock.now().since(self.record.1);
        self.timing.lasts.max(lease.lasts.saturating_sub(passed))
    }

    pub(in super::super) async fn hand_over(&mut self, lease: &ElectedLease) -> Result<(), String> {
        let mut marked = self.record.0.next(&lease.holder, lease.epoch.term, lease.lasts);
        marked.mark.clone_from(&marked.fence);
        // A renewal may come between the read and this write.
        for _ in 0..MOVE_ATTEMPTS {
            if self.replace(&marked, lease.lasts).await? {
                return Ok(());
            }
            let (_, found) = self.read().await?;
            if found.is_none_or(|found| found.epoch != lease.epoch) {
                break;
            }
        }
        Err("the lease has just changed".to_owned())
    }

    async fn write(&mut self, holder: &str, epoch: u64, lasts: Duration) -> Result<Granted, String> {
        let sent_at = self.timing.clock.now();
        let next = self.record.0.next(holder, epoch, lasts);
        if !self.replace(&next, lasts).await? {
            return Ok(None);
        }
        Ok(self.note(next).map(|lease| (sent_at, lease)))
    }

    /// Writes a record whose `KEY` expires after `lasts`; false if Redis has not the one that was read.
    async fn replace(&mut self, next: &LeaseRecord, lasts: Duration) -> Result<bool, String> {
        let settings = self.settings;
        let mut order = redis::cmd("EVAL");
        order.arg(WRITE).arg(3).arg(&*settings.key).arg(&*settings.fence);
        order.arg(mark(settings));
        for record in [&self.record.0, next] {
            order.arg(&record.holder).arg(&record.fence).arg(&record.mark);
        }
        order.arg(lasts.as_millis().max(1).to_string());
        match self.order(&order).await? {
            Value::Int(result) => Ok(result == 1),
            other => Err(format!("an answer that makes no sense: {other:?}")),
        }
    }

    async fn order(&mut self, order: &Cmd) -> Result<Value, String> {
        let settings = self.settings;
        let Some((_, connection)) = &mut self.open else {
            return Err(CLOSED.to_owned());
        };
        match self
            .client
            .answer(connection.redis.send_packed_command(order))
            .await?
        {
            Value::ServerError(refusal) => Err(refused(settings, refusal.code(), refusal.details())),
            answer => Ok(answer),
        }
    }
}

/// Text for an error of Redis, with advice.
fn refused(settings: &RedisSettings, code: &str, detail: Option<&str>) -> String {
    if code != "NOPERM" {
        return answers::refused(settings, code, detail);
    }
    format!(
        "NOPERM: to elect a leader the user needs `~{0} ~{1} ~{2} +multi +exec +get +pttl +role +eval +set`",
        settings.key,
        settings.fence,
        mark(settings)
    )
}

/// Key with the stamp of the last write, or the number of the holder that is to hand over.
fn mark(settings: &RedisSettings) -> String {
    // In a Redis Cluster it must be in the slot of the others, which `db:move` is not for `db` and `{db}:fence`.
    match settings.fence.contains(&format!("{{{}}}", settings.key)) {
        true => format!("{{{}}}:move", settings.key),
        false => format!("{}:move", settings.key),
    }
}

const MOVE_ATTEMPTS: usize = 3;
const CLOSED: &str = "there is no connection";
