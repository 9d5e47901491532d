//! Lease in Redis that proxies write: a key that expires, and a counter beside it.
//!
//! Two scripts acquire and renew it, so that Redis compares and writes in one step. A renewal never shortens the lease. Only the
//! primary can write, so a replica is left for its primary, and Sentinels are asked again twice per lease.

use std::sync::Arc;

use bellwether_core::Moment;
use bellwether_core::group::election::{ElectedLease, LeaseTerm};
use bellwether_core::group::{Epoch, EpochKind};
use redis::{Cmd, Value};

use super::answers::{self, LeaseServer, SENTINEL, TRANSACTION, Trouble};
use super::settings::RedisSettings;
use super::{MOST, REDIRECTS};
use crate::group::registry::lease::grant::{Granted, LeaseTiming};
use crate::redis::{REPLICA, RedisClient, RedisConnection};

/// Key in Redis with a lease.
pub struct RedisLeases<'a> {
    settings: &'a RedisSettings,
    client: RedisClient<'a>,
    timing: LeaseTiming,
    /// Index of the address that is asked.
    address: usize,
    open: Option<(LeaseServer, RedisConnection)>,
    /// Time at which the server was found.
    found_at: Moment,
}

const ACQUIRE: &str = "\
if redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then
  if (tonumber(redis.call('GET', KEYS[2])) or 0) < tonumber(ARGV[3]) then
    redis.call('SET', KEYS[2], ARGV[3])
  end
  return redis.call('INCR', KEYS[2])
end
return 0";

const RENEW: &str = "\
if redis.call('GET', KEYS[1]) ~= ARGV[1] or redis.call('GET', KEYS[2]) ~= ARGV[3] then
  return 0
end
if redis.call('PTTL', KEYS[1]) < tonumber(ARGV[2]) then
  redis.call('PEXPIRE', KEYS[1], ARGV[2])
end
return 1";

impl<'a> RedisLeases<'a> {
    pub(in super::super) const fn new(settings: &'a RedisSettings, timing: LeaseTiming) -> Self {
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
        }
    }

    pub(in super::super) async fn read(&mut self) -> Result<(Moment, Option<ElectedLease>), String> {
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
        let mut question = settings.question(place, true);
        question.cmd("GET").arg(mark(settings));
        let asked_at = self.timing.clock.now();
        let asking = question.query_async::<Vec<Value>>(&mut connection.redis);
        let answers = self.client.answer(asking).await?;
        let lease = settings.read(&place.address, &answers);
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
        let moving = match answers.get(TRANSACTION + 1) {
            Some(Value::BulkString(count)) => std::str::from_utf8(count)
                .ok()
                .and_then(|count| count.parse().ok()),
            _ => None,
        };
        let lasts = self.timing.lasts;
        let held = lease?.map(|lease| ElectedLease {
            holder: lease.holder,
            epoch: Epoch::new(EpochKind::RedisLease, lease.count),
            lasts,
            term: LeaseTerm::Left(lease.left.unwrap_or(lasts)),
            is_moving: moving == Some(lease.count),
        });
        Ok((asked_at, held))
    }

    pub(in super::super) async fn acquire(&mut self, name: &Arc<str>, above: u64) -> Result<Granted, String> {
        let sent_at = self.timing.clock.now();
        let count = self.run(ACQUIRE, name, above).await?;
        let lasts = self.timing.lasts;
        let lease = ElectedLease {
            holder: Arc::clone(name),
            epoch: Epoch::new(EpochKind::RedisLease, count),
            lasts,
            term: LeaseTerm::Left(lasts),
            is_moving: false,
        };
        Ok((count > 0).then_some((sent_at, lease)))
    }

    pub(in super::super) async fn renew(&mut self, lease: &ElectedLease) -> Result<Granted, String> {
        let sent_at = self.timing.clock.now();
        let is_done = self.run(RENEW, &lease.holder, lease.epoch.term).await? > 0;
        let lasts = self.timing.lasts;
        let lease = ElectedLease {
            lasts,
            term: LeaseTerm::Left(lasts),
            ..lease.clone()
        };
        Ok(is_done.then_some((sent_at, lease)))
    }

    pub(in super::super) async fn hand_over(&mut self, lease: &ElectedLease) -> Result<(), String> {
        let mut order = redis::cmd("SET");
        order
            .arg(mark(self.settings))
            .arg(lease.epoch.term)
            .arg("PX")
            .arg(self.milliseconds() * 2);
        self.order(&order).await.map(drop)
    }

    async fn run(&mut self, script: &str, name: &str, count: u64) -> Result<u64, String> {
        let settings = self.settings;
        let mut order = redis::cmd("EVAL");
        order.arg(script).arg(2).arg(&*settings.key).arg(&*settings.fence);
        order.arg(name).arg(self.milliseconds()).arg(count);
        match self.order(&order).await? {
            Value::Int(result) => Ok(u64::try_from(result).unwrap_or(0)),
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
            Value::ServerError(refusal) if refusal.code() == "NOPERM" => Err(format!(
                "NOPERM: to elect a leader the user needs `~{0} ~{1} ~{2} +multi +exec +get +pttl +role +eval +set +incr +pexpire`",
                settings.key,
                settings.fence,
                mark(settings)
            )),
            Value::ServerError(refusal) => Err(settings.refused(refusal.code(), refusal.details())),
            answer => Ok(answer),
        }
    }

    fn milliseconds(&self) -> u64 {
        u64::try_from(self.timing.lasts.as_millis()).unwrap_or(u64::MAX)
    }
}

/// Key with the number of the holder that is to hand over.
fn mark(settings: &RedisSettings) -> String {
    format!("{}:move", settings.key)
}

const CLOSED: &str = "there is no connection";
