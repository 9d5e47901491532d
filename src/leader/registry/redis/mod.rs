//! Redis as a registry: a lease, which is a key that expires, and a counter of its holders.
//!
//! The key, its remaining time and the counter are read in one transaction, so that they are consistent. The remaining time
//! counts from the sending of the query, so the lease ends here no later than in Redis.
//!
//! Finds the server with the lease: Sentinels name the primary, members of a cluster the one that has the key, and a
//! replica its primary. A primary is left when it becomes a replica, and when a Sentinel names another one, because the
//! old primary may not know that.
//!
//! **A lease in Redis is no guarantee.** A primary that fails loses its last writes, and with them a lease whose holder still
//! relies on it. Then the counter goes back, which fences the group. Strong reads are not possible with such a lease, and the
//! configuration refuses them.

mod answers;
pub(crate) mod lease;
mod record;

use std::convert::Infallible;
use std::time::Duration;

use bellwether_consistency::group::{Epoch, EpochKind};
use redis::Value;

use self::answers::{LeaseServer, SENTINEL, TRANSACTION, Trouble};
use super::report::{NamedLeader, RegistryMessage, RegistryReports};
use bellwether_cluster::group::registry::{FAST_POLL, RedisSettings, RegistryTiming};
use bellwether_net::Address;
use bellwether_remote::PAUSE;
use bellwether_remote::redis::{HUNG_UP, REPLICA, RedisClient};

/// Follows the lease for ever, at one address after the other.
pub(super) async fn follow(settings: &RedisSettings, pace: RegistryTiming, report: &RegistryReports) {
    let mut session = RedisSession {
        settings,
        pace,
        client: RedisClient {
            access: &settings.access,
            timeout: pace.timeout,
            interval: pace.interval,
            most: MOST,
        },
        report,
        has_answered: false,
        has_warned: false,
        redirects: 0,
    };
    let mut troubles = Vec::new();
    for address in settings.access.addresses.iter().cycle() {
        let Err(trouble) = session.run(address).await;
        if std::mem::take(&mut session.has_answered) {
            troubles.clear();
        }
        troubles.push(trouble);
        if troubles.len() >= settings.access.addresses.len() {
            report.silent(troubles.join("; ")).await;
            troubles.clear();
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// State of the communication with Redis.
struct RedisSession<'a> {
    settings: &'a RedisSettings,
    pace: RegistryTiming,
    client: RedisClient<'a>,
    report: &'a RegistryReports,
    /// True if the present address has answered.
    has_answered: bool,
    /// True if the warning about a lease on a replica has been logged.
    has_warned: bool,
    /// Number of redirects since the last answer.
    redirects: usize,
}

impl RedisSession<'_> {
    /// Follows the lease at this address, and at those to which it redirects.
    async fn run(&mut self, address: &Address) -> Result<Infallible, String> {
        let client = self.client;
        let mut named = match &client.access.sentinel {
            Some(_) => client
                .primary(address)
                .await
                .map_err(|why| self.describe(address, &why))?,
            None => address.clone(),
        };
        let mut place = LeaseServer::at(named.clone());
        self.redirects = 0;
        loop {
            let trouble = tokio::select! {
                ended = self.talk(&place) => match ended { Err(trouble) => trouble },
                primary = client.another_primary(address, &named) => {
                    named = primary;
                    Trouble::Elsewhere(LeaseServer::at(named.clone()))
                }
            };
            let why = match trouble {
                Trouble::Elsewhere(next) if self.redirects < REDIRECTS => {
                    self.redirects += 1;
                    place = next;
                    continue;
                }
                Trouble::Elsewhere(next) => format!("we are sent round, now to {}", next.address),
                Trouble::Failed(why) => why,
            };
            return Err(self.describe(&place.address, &why));
        }
    }

    /// Adds the address to an error, and a hint where one helps.
    fn describe(&self, address: &Address, why: &str) -> String {
        if why != HUNG_UP || self.has_answered {
            return format!("{address}: {why}");
        }
        let hint = match self.client.access.tls {
            Some(_) => "",
            None => "; if it speaks TLS there, add `tls: true`",
        };
        format!("{address}: {why}, says too much, or is not Redis{hint}")
    }

    /// Queries over one connection until it fails.
    async fn talk(&mut self, place: &LeaseServer) -> Result<Infallible, Trouble> {
        let (settings, pace, access) = (self.settings, self.pace, self.client.access);
        let mut connection = self.client.open(&place.address, &access.who()).await?;
        let has_choice = access.sentinel.is_some() || access.addresses.len() > 1;
        let (mut asks_role, mut was_primary) = (true, false);
        loop {
            let question = question(settings, place, asks_role);
            let sent_at = self.report.clock.now();
            let asking = question.query_async::<Vec<Value>>(&mut connection.redis);
            let answers = self.client.answer(asking).await?;
            let lease = match answers::read(settings, &place.address, &answers) {
                Err(Trouble::Elsewhere(next)) => return Err(Trouble::Elsewhere(next)),
                lease => lease,
            };
            let role = answers.get(TRANSACTION);
            match role.and_then(answers::role) {
                Some("master") => was_primary = true,
                Some("slave") if has_choice || was_primary => {
                    return Err(match role.and_then(answers::primary) {
                        // Sentinels may need half a minute to notice the change.
                        Some(primary) => Trouble::Elsewhere(LeaseServer::at(primary)),
                        None => REPLICA.to_owned().into(),
                    });
                }
                Some("slave") if !self.has_warned => {
                    self.has_warned = true;
                    tracing::warn!(address = %place.address, "a lease in Redis may be read late: {REPLICA}");
                }
                Some("slave") => {}
                Some("sentinel") => return Err(SENTINEL.to_owned().into()),
                // The user is not allowed to query the role, so it is not queried again.
                _ => asks_role = false,
            }
            let lease = lease?;
            (self.has_answered, self.redirects) = (true, 0);
            let next = match lease {
                Some(lease) => {
                    let ttl = lease.left.map_or(pace.max_age, |left| left.min(pace.max_age));
                    let named = NamedLeader {
                        names: vec![lease.holder],
                        by: settings.by,
                        epoch: Some(Epoch::new(EpochKind::RedisLease, lease.count)),
                        sent_at,
                        ttl,
                    };
                    self.report.say(RegistryMessage::Leads(named)).await;
                    // More often than the lease expires, because otherwise a lease that is renewed in time would seem to end each
                    // time.
                    pace.interval.min(ttl / 3)
                }
                None => {
                    self.report.say(RegistryMessage::Nobody(sent_at)).await;
                    pace.interval.min(FAST_POLL)
                }
            };
            tokio::time::sleep(next.max(LEAST)).await;
        }
    }
}

/// Builds the query: the lease, its remaining time and the counter in one transaction, then the role of the server.
fn question(settings: &RedisSettings, place: &LeaseServer, asks_role: bool) -> redis::Pipeline {
    let (key, fence) = (&*settings.key, &*settings.fence);
    let mut question = redis::pipe();
    if place.is_moving {
        question.cmd("ASKING").ignore();
    }
    // Written out, because the crate's own transactions hide why `EXEC` was refused.
    question.cmd("MULTI").cmd("GET").arg(key).cmd("PTTL").arg(key);
    question.cmd("GET").arg(fence).cmd("EXEC").ignore_errors();
    if asks_role {
        question.cmd("ROLE");
    }
    question
}

/// Greatest number of redirects before an answer.
const REDIRECTS: usize = 5;
/// Greatest length of an answer in bytes.
const MOST: usize = 64 << 10;
/// Shortest interval between queries, however short a lease is.
const LEAST: Duration = Duration::from_millis(20);
