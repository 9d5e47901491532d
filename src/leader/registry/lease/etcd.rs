//! Lease in etcd: a key that is attached to a lease of etcd, and so ends with it.
//!
//! The key is created if there is none, so the revision of its creation is the epoch. No client can set a revision, so where
//! epochs must continue those of another registry or of lost data, `KEY:fence` has a number that is added to it.
//!
//! Renewals go to the member that leads etcd, and are not written to its log: a member that was cut off, and does not know that
//! another one leads, accepts them too. So a renewal counts only if a read with a quorum confirms it *in the same term of etcd*.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::election::{ElectedLease, LeaseTerm};
use bellwether_consistency::group::{Epoch, EpochKind};
use bellwether_core::Moment;
use serde_json::{Value, json};

use super::super::etcd::{EtcdClient, KeyState, base64, entry, number};
use super::grant::{Granted, LeaseTiming};
use bellwether_cluster::group::registry::EtcdSettings;
use bellwether_remote::Client;

/// Key with a lease in etcd.
pub(crate) struct EtcdLeases<'a> {
    settings: &'a EtcdSettings,
    timing: LeaseTiming,
    /// Index of the member that is asked.
    server: usize,
    open: Option<(EtcdClient<'a>, Client)>,
    /// Lease that the key was last attached to.
    lease: Option<u64>,
    /// As of the last read.
    fence: EpochOffset,
    /// Revision of the store at the last read.
    revision: u64,
    /// Time until which `KEY:fence` is not asked for, because the user may not read it.
    denied_until: Moment,
}

/// Content of `KEY:fence`; zeros if there is none.
#[derive(Clone, Copy)]
struct EpochOffset {
    offset: u64,
    modified: u64,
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
            fence: EpochOffset {
                offset: 0,
                modified: 0,
            },
            revision: 0,
            denied_until: Moment::ZERO,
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
            let epoch = self.epoch(key.since());
            let holds = |left, lasts| ElectedLease {
                holder: String::from_utf8_lossy(&key.value).trim().into(),
                epoch,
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

    /// True if the `other` has the same key, and knows a lease that was just granted here.
    pub(super) async fn is_also_behind(&mut self, other: &mut EtcdLeases<'_>) -> Result<bool, String> {
        if self.settings.key != other.settings.key {
            return Ok(false);
        }
        // The read finds a member that responds.
        self.read().await?;
        let given = self.ask("/v3/lease/grant", &json!({ "TTL": 5 })).await?;
        Ok(!other.time(number(&given["ID"])).await?.granted.is_zero())
    }

    pub(super) async fn acquire(&mut self, name: &Arc<str>, above: u64) -> Result<Granted, String> {
        // The key will have a later revision than the last read.
        let offset = above.saturating_sub(self.revision);
        if offset > self.fence.offset && !self.set_offset(offset).await? {
            return Ok(None);
        }
        let sent_at = self.timing.clock.now();
        let seconds = self.timing.lasts.as_millis().div_ceil(1000);
        let given = self.ask("/v3/lease/grant", &json!({ "TTL": seconds })).await?;
        let (lease, lasts) = (number(&given["ID"]), Duration::from_secs(number(&given["TTL"])));
        let key = base64(self.settings.key.as_bytes());
        let mut compare =
            vec![json!({ "key": key, "target": "CREATE", "result": "EQUAL", "create_revision": "0" })];
        if self.may_read_fence() {
            compare.push(self.fence_is_unchanged());
        }
        let order = json!({
            "compare": compare,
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
            epoch: self.epoch(number(&said["header"]["revision"])),
            lasts,
            term: LeaseTerm::Left(lasts),
            is_moving: false,
        };
        Ok(Some((sent_at, lease)))
    }

    pub(super) async fn raise(&mut self, lease: &ElectedLease, above: u64) -> Result<(), String> {
        let more = above.saturating_sub(lease.epoch.term).saturating_add(1);
        self.set_offset(self.fence.offset.saturating_add(more))
            .await
            .map(drop)
    }

    /// Writes `KEY:fence`; false if another proxy was faster.
    async fn set_offset(&mut self, offset: u64) -> Result<bool, String> {
        if !self.may_read_fence() {
            return Err(format!(
                "the revisions of etcd are below an earlier epoch: let the user read and write `{}:fence`",
                self.settings.key
            ));
        }
        let value = base64(offset.to_string().as_bytes());
        let order = json!({
            "compare": [self.fence_is_unchanged()],
            "success": [{ "request_put": { "key": self.fence_key(), "value": value } }],
        });
        let said = self.ask("/v3/kv/txn", &order).await;
        let said = said.map_err(|why| format!("`{}:fence` cannot be written: {why}", self.settings.key))?;
        let is_done = said["succeeded"] == true;
        if is_done {
            let modified = number(&said["header"]["revision"]);
            self.fence = EpochOffset { offset, modified };
        }
        Ok(is_done)
    }

    const fn epoch(&self, revision: u64) -> Epoch {
        Epoch::new(EpochKind::EtcdKey, revision.saturating_add(self.fence.offset))
    }

    fn fence_key(&self) -> String {
        base64(format!("{}:fence", self.settings.key).as_bytes())
    }

    fn fence_is_unchanged(&self) -> Value {
        json!({ "key": self.fence_key(), "target": "MOD", "result": "EQUAL", "mod_revision": self.fence.modified.to_string() })
    }

    fn may_read_fence(&self) -> bool {
        self.denied_until <= self.timing.clock.now()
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
        let keys = [
            base64(self.settings.key.as_bytes()),
            self.mark(),
            self.fence_key(),
        ];
        let ranges = keys.map(|key| json!({ "request_range": { "key": key } }));
        // A user without the right to `KEY:fence` can elect for as long as no offset is needed.
        let question = |keys: usize| json!({ "success": ranges[..keys] });
        let keys = 2 + usize::from(self.may_read_fence());
        let said = match self.ask("/v3/kv/txn", &question(keys)).await {
            Err(why) if keys == 3 && why.contains("permission denied") => {
                let said = self.ask("/v3/kv/txn", &question(2)).await?;
                self.denied_until = self.timing.clock.now().plus(DENIED_FOR);
                said
            }
            said => said?,
        };
        let found = |place: usize| said["responses"][place]["response_range"]["kvs"].get(0);
        let offset = match found(2).map(entry) {
            Some(fence) => String::from_utf8_lossy(&fence.value).trim().parse(),
            None => Ok(0),
        };
        self.fence = EpochOffset {
            offset: offset.map_err(|_invalid| format!("`{}:fence` is not a number", self.settings.key))?,
            modified: found(2).map_or(0, |fence| number(&fence["mod_revision"])),
        };
        self.revision = number(&said["header"]["revision"]);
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
/// Time after which a refused right is tried again.
const DENIED_FOR: Duration = Duration::from_secs(10);
const UNSETTLED: &str = "etcd has just changed its own leader";
