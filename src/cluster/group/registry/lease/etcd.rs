//! Lease in etcd: a key that is attached to a lease of etcd, and so ends with it.
//!
//! The key is created if there is none, so the revision of its creation is the epoch. Renewals go to the member that leads etcd,
//! and are not written to its log: a member that was cut off, and does not know that another one leads, accepts them too. So a
//! renewal counts only if a read with a quorum confirms it *in the same term of etcd*.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::group::election::{ElectedLease, LeaseTerm};
use bellwether_core::group::{Epoch, EpochKind};
use serde_json::{Value, json};

use super::super::etcd::{EtcdClient, EtcdSettings, KeyState, base64, entry, number};
use super::super::http::RegistryConnection;
use super::grant::{Granted, LeaseTiming};

/// Key with a lease in etcd.
pub struct EtcdLeases<'a> {
    settings: &'a EtcdSettings,
    timing: LeaseTiming,
    /// Index of the member that is asked.
    server: usize,
    open: Option<(EtcdClient<'a>, RegistryConnection)>,
    /// Lease that the key was last attached to.
    lease: Option<u64>,
}

/// Time of a lease, as etcd counts it.
struct LeaseTime {
    left: Duration,
    /// Duration after a renewal.
    granted: Duration,
    /// Term of etcd in which the member answered.
    term: u64,
}

/// State of the key, read with a quorum.
struct KeyFound {
    key: Option<KeyState>,
    is_moving: bool,
    term: u64,
}

impl<'a> EtcdLeases<'a> {
    pub(super) const fn new(settings: &'a EtcdSettings, timing: LeaseTiming) -> Self {
        Self {
            settings,
            timing,
            server: 0,
            open: None,
            lease: None,
        }
    }

    pub(super) async fn read(&mut self) -> Result<(Moment, Option<ElectedLease>), String> {
        let mut troubles = Vec::new();
        for _ in &self.settings.servers {
            match self.try_read().await {
                Ok(found) => return Ok(found),
                Err(why) => {
                    troubles.push(format!("{}: {why}", self.settings.servers[self.server]));
                    self.open = None;
                    self.server = (self.server + 1) % self.settings.servers.len();
                }
            }
        }
        Err(troubles.join("; "))
    }

    async fn try_read(&mut self) -> Result<(Moment, Option<ElectedLease>), String> {
        // The lease may change between the two questions, or was not known before.
        for _ in 0..ATTEMPTS {
            let asked_at = self.timing.clock.now();
            let time = match self.lease {
                Some(lease) => Some(self.time(lease).await?),
                None => None,
            };
            let found = self.look().await?;
            let Some(key) = found.key else {
                self.lease = None;
                return Ok((asked_at, None));
            };
            let holds = |left, lasts| ElectedLease {
                holder: String::from_utf8_lossy(&key.value).trim().into(),
                epoch: Epoch::new(EpochKind::EtcdKey, key.since()),
                lasts,
                term: LeaseTerm::Left(left),
                is_moving: found.is_moving,
            };
            if key.lease == 0 {
                // Written by somebody else, without an end.
                let lasts = self.timing.lasts;
                return Ok((asked_at, Some(holds(lasts, lasts))));
            }
            let before = self.lease.replace(key.lease);
            if let Some(time) = time
                && before == self.lease
                && time.term == found.term
            {
                return Ok((asked_at, Some(holds(time.left, time.granted))));
            }
        }
        Err(UNSETTLED.to_owned())
    }

    pub(super) async fn acquire(&mut self, name: &Arc<str>) -> Result<Granted, String> {
        let sent_at = self.timing.clock.now();
        let seconds = self.timing.lasts.as_millis().div_ceil(1000);
        let given = self.ask("/v3/lease/grant", &json!({ "TTL": seconds })).await?;
        let (lease, lasts) = (number(&given["ID"]), Duration::from_secs(number(&given["TTL"])));
        let key = base64(self.settings.key.as_bytes());
        let order = json!({
            "compare": [{ "key": key, "target": "CREATE", "result": "EQUAL", "create_revision": "0" }],
            "success": [{ "request_put":
                { "key": key, "value": base64(name.as_bytes()), "lease": lease.to_string() } }],
        });
        let said = self.ask("/v3/kv/txn", &order).await?;
        if said["succeeded"] != true {
            return Ok(None);
        }
        self.lease = Some(lease);
        let lease = ElectedLease {
            holder: Arc::clone(name),
            epoch: Epoch::new(EpochKind::EtcdKey, number(&said["header"]["revision"])),
            lasts,
            term: LeaseTerm::Left(lasts),
            is_moving: false,
        };
        Ok(Some((sent_at, lease)))
    }

    pub(super) async fn renew(&mut self, lease: &ElectedLease) -> Result<Granted, String> {
        let Some(id) = self.lease else {
            return Ok(None);
        };
        let sent_at = self.timing.clock.now();
        let said = self
            .ask("/v3/lease/keepalive", &json!({ "ID": id.to_string() }))
            .await?;
        let lasts = Duration::from_secs(number(&said["TTL"]));
        let found = self.look().await?;
        let is_same = found.key.is_some_and(|key| key.lease == id);
        if lasts.is_zero() || !is_same {
            return Ok(None);
        }
        if number(&said["header"]["raft_term"]) != found.term {
            return Err(UNSETTLED.to_owned());
        }
        let lease = ElectedLease {
            lasts,
            term: LeaseTerm::Left(lasts),
            is_moving: found.is_moving,
            ..lease.clone()
        };
        Ok(Some((sent_at, lease)))
    }

    pub(super) async fn hand_over(&mut self) -> Result<(), String> {
        let lease = self.lease.unwrap_or(0).to_string();
        let key = base64(self.settings.key.as_bytes());
        let order = json!({
            "compare": [{ "key": key, "target": "LEASE", "result": "EQUAL", "lease": lease }],
            "success": [{ "request_put": { "key": self.mark(), "value": "", "lease": lease } }],
        });
        let said = self.ask("/v3/kv/txn", &order).await?;
        match said["succeeded"] == true {
            true => Ok(()),
            false => Err("the leader has changed".to_owned()),
        }
    }

    /// Key that exists while the holder is to hand over. It ends with the lease.
    fn mark(&self) -> String {
        base64(format!("{}:move", self.settings.key).as_bytes())
    }

    async fn time(&mut self, lease: u64) -> Result<LeaseTime, String> {
        let question = json!({ "ID": lease.to_string() });
        let said = self.ask("/v3/lease/timetolive", &question).await?;
        // A lease that has ended has -1 seconds left, which is no number here.
        let seconds = |name: &str| Duration::from_secs(number(&said[name]));
        Ok(LeaseTime {
            // A new leader of etcd extends all leases, but the next renewal takes the extension back.
            left: seconds("TTL").min(seconds("grantedTTL")),
            granted: seconds("grantedTTL"),
            term: number(&said["header"]["raft_term"]),
        })
    }

    async fn look(&mut self) -> Result<KeyFound, String> {
        let key = base64(self.settings.key.as_bytes());
        let question = json!({ "success": [
            { "request_range": { "key": key } },
            { "request_range": { "key": self.mark() } },
        ] });
        let said = self.ask("/v3/kv/txn", &question).await?;
        let found = |place: usize| said["responses"][place]["response_range"]["kvs"].get(0);
        Ok(KeyFound {
            key: found(0).map(entry),
            is_moving: found(1).is_some(),
            term: number(&said["header"]["raft_term"]),
        })
    }

    async fn ask(&mut self, path: &'static str, content: &Value) -> Result<Value, String> {
        if self.open.is_none() {
            let server = &self.settings.servers[self.server];
            let mut client = EtcdClient::new(self.settings, server, self.timing.pace.timeout);
            let connection = client.open().await?;
            self.open = Some((client, connection));
        }
        let Some((client, connection)) = &mut self.open else {
            return Err("there is no connection".to_owned());
        };
        let answer = client.question(connection, path, content).await;
        if answer.is_err() {
            self.open = None;
        }
        answer
    }
}

/// Number of attempts to read the key and its lease in one state.
const ATTEMPTS: usize = 3;
const UNSETTLED: &str = "etcd has just changed its own leader";
