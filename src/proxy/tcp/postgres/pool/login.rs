//! A login to a pool. The proxy checks the password first, so that no stranger gets a place. Then the primary decides, unless it has
//! already accepted the same key with the same startup packet, under rules that were still in force a second ago.

use std::collections::HashMap;
use std::future::poll_fn;
use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bellwether_core::status::PostgresTrouble;
use bellwether_core::{Moment, Reason};
use bellwether_postgres::frame::{self, Message};
use bellwether_postgres::password::SCRAM;
use bellwether_postgres::startup::Startup;
use bellwether_postgres::{Greeting, LoginValues};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::session::LONG;
use super::{FULL, Pools, SWEEP, Unopened};
use crate::leader::tie::while_tied;
use crate::tcp::ConnectionCx;
use crate::tcp::postgres::caller::SessionCaller;
use crate::tcp::postgres::credentials::{Credentials, md5_digits};
use crate::tcp::postgres::login::{self, Proof, Secret};
use crate::tcp::postgres::member::{Found, Server, Source};
use crate::tcp::postgres::server::{ACCEPTED, CLEARTEXT, Login, LoginError, MD5, nonce};
use crate::tcp::postgres::{BRIEF, LOGIN, LoggedIn, Refusal, TOO_MANY_CONNECTIONS};
use bellwether_cluster::Cluster;
use bellwether_cluster::postgres::{LoginKey, SharedRole};

/// Time for which the primary's consent holds.
const CONSENT: Duration = Duration::from_secs(1);
/// Time after which the primary is asked again for its method. Only this shows a new `pg_hba.conf` if `postgresql.conf` has an error.
const METHOD: Duration = Duration::from_secs(2);
/// Time for which logins share a verifier. It is short, because a client with a newer password fails meanwhile.
const VERIFIER: Duration = Duration::from_millis(20);
/// This bit is set in the process IDs that clients get, and in that of no real process.
const POOLED_PROCESS: u32 = 1 << 30;
/// Time after which a login goes beside a pool that is busy. Its client may have to log in before it ends those transactions.
const PATIENCE: Duration = Duration::from_millis(100);
/// Answers that are remembered.
const MOST: usize = 1024;

/// An answer of the primary, with the time at which it was asked for. One client at a time asks.
type Remembered<T> = Arc<tokio::sync::Mutex<Option<(Moment, T)>>>;

/// Answers by the hash of their role, and by that of whatever else they depend on.
type Answers<T> = Mutex<HashMap<(u64, u64), Remembered<T>>>;

/// A login that the primary has accepted.
struct Consent {
    /// The value of [`Logins::definitions`] when it was last confirmed.
    definitions: u64,
    /// What the server's decision depended on. None if only another login can confirm it.
    rules: Option<String>,
    said: Said,
}

/// The messages with which the server has ended a login, and the settings that this has got.
type Said = (Bytes, Option<Arc<LoginValues>>);

#[derive(Default)]
pub(super) struct Logins {
    /// The code of the request for a password, and the messages before it.
    methods: Answers<(u32, Bytes)>,
    /// Each with the value of `definitions` before it was read.
    verifiers: Answers<(u64, Option<String>)>,
    consents: Answers<Consent>,
    identities: Mutex<HashMap<u64, Arc<AtomicU64>>>,
    /// Counts commits with DDL.
    definitions: AtomicU64,
}

impl Logins {
    pub(super) fn outdate(&self) {
        self.definitions.fetch_add(1, Ordering::Release);
    }
}

impl Pools {
    /// A hash of what a login to this role and database has last been found to get: their OIDs and their default settings. Only
    /// connections that were opened under the same value are shared, so a new client never gets those of a dropped namesake.
    pub(super) fn identity(&self, role: &str, database: &str) -> Arc<AtomicU64> {
        let mut all = self.logins.identities.lock();
        if all.len() % MOST == MOST - 1 {
            all.retain(|_, identity| Arc::strong_count(identity) > 1);
        }
        Arc::clone(all.entry(self.hasher.hash_one((role, database))).or_default())
    }

    /// Lets the server decide the next logins of a role, because it has just refused one.
    pub(super) fn forget_logins(&self, role: &str) {
        let (role, logins) = (self.hasher.hash_one(role), &self.logins);
        logins.methods.lock().retain(|(other, _), _| *other != role);
        logins.consents.lock().retain(|(other, _), _| *other != role);
    }
}

pub(in super::super) const fn is_pooled_process(id: u32) -> bool {
    id & POOLED_PROCESS != 0
}

fn remembered<T>(all: &Answers<T>, key: (u64, u64)) -> Remembered<T> {
    let mut all = all.lock();
    if all.len() % MOST == MOST - 1 {
        all.retain(|_, answer| Arc::strong_count(answer) > 1);
    }
    Arc::clone(all.entry(key).or_default())
}

/// The messages of a login as this client is to get them. The server's key would cancel the statements of others.
pub(in super::super) fn welcome(mut said: &[u8], startup: &Startup) -> std::io::Result<(BytesMut, Greeting)> {
    let (mut out, mut told) = (BytesMut::new(), Greeting::default());
    let mut key = [nonce()?, nonce()?].concat();
    // A positive number that is the ID of no process.
    key[0] = key[0] & 0x3f | POOLED_PROCESS.to_be_bytes()[0];
    let printable = |byte| if (b' '..=b'~').contains(&byte) { byte } else { b'?' };
    let name: Vec<u8> = startup.application().bytes().map(printable).collect();
    while let Ok(Some(message)) = Message::first(said, said.len()) {
        let start = out.len();
        match (message.kind(), message.content()) {
            (b'v', _) => {}
            (b'K', real) => frame::write(&mut out, b'K', &[&key[..real.len().min(key.len())]]),
            (b'S', content) if content.starts_with(b"application_name\0") && !name.is_empty() => {
                frame::write(&mut out, b'S', &[b"application_name\0", &name, &[0]]);
            }
            _ => out.extend_from_slice(message.bytes()),
        }
        if let Ok(Some(written)) = Message::first(&out[start..], out.len()) {
            told.note(written);
        }
        said = &said[message.bytes().len()..];
    }
    Ok((out, told))
}

impl ConnectionCx {
    /// None if the proxy cannot check this client, which has then been told nothing.
    pub(in super::super) async fn log_in_to_pool(
        &mut self,
        cluster: &Arc<Cluster>,
        caller: &mut SessionCaller<'_>,
    ) -> Result<Option<(LoggedIn, Bytes)>, Refusal> {
        let (pools, startup) = (Pools::of(cluster), caller.startup);
        let mut found = self
            .find_primary(cluster, caller)
            .await
            .map_err(|reason| self.unserved(reason))?;
        let packet = (
            found.0.endpoints[found.1].state.id,
            startup.anonymous().packet().to_vec(),
        );
        let role = startup.user();
        let role_hash = pools.hasher.hash_one(&*role);
        let asking = Box::pin(self.ask_before_login(&pools, (&found.0, found.1), caller));
        let Ok(Some((code, before, secret))) = while_tied(found.2.as_deref_mut(), asking).await else {
            return Ok(None);
        };
        let exchange = async {
            caller
                .client
                .send(&before)
                .await
                .map_err(|_closed| LoginError::ClientGone)?;
            match &secret {
                Some(secret) => login::check(caller.client, &role, secret).await,
                None if code == CLEARTEXT => login::cleartext(caller.client).await,
                None => Ok(Proof::None),
            }
        };
        let key = match timeout(LOGIN, exchange).await {
            Ok(Ok(Proof::Key(key))) => Some(key),
            Ok(Ok(Proof::None)) => None,
            Ok(Ok(_)) => return Err(self.unserved(Reason::Unauthenticated)),
            Ok(Err(LoginError::Refused(own))) => {
                let real = timeout(BRIEF, Box::pin(self.fail_at_server(&found, startup))).await;
                _ = timeout(
                    BRIEF,
                    Box::pin(self.test_written_password(&found.0, found.1, startup)),
                )
                .await;
                return Err(self.refused(real.ok().flatten().unwrap_or(own)));
            }
            Ok(Err(gone)) => return Err((Reason::ClientClosed, gone)),
            Err(_elapsed) => return Err(self.unserved(Reason::ClientTimeout)),
        };
        let proved = match (&secret, &key) {
            (Some(Secret::Stored(stored)), _) => stored.as_deref().map(str::as_bytes),
            (Some(Secret::Password(password)), _) => Some(password.0.as_bytes()),
            (_, Some(LoginKey::Cleartext(password))) => Some(&**password),
            _ => None,
        };
        let is_named = !startup.application().is_empty();
        let consent = remembered(
            &pools.logins.consents,
            (
                role_hash,
                pools.hasher.hash_one((&packet, is_named, code, proved)),
            ),
        );
        let (asked, definitions) = (
            self.worker.tools.wheel.now(),
            pools.logins.definitions.load(Ordering::Acquire),
        );
        let mut consent = consent.lock().await;
        // What a login trigger has given one client must not reach another.
        let was_known = (consent
            .take_if(|(_, known)| known.said.1.as_ref().is_some_and(|login| login.has_trigger())))
        .is_some();
        let is_current = (consent.as_ref())
            .is_some_and(|(at, known)| asked.since(*at) < CONSENT && known.definitions >= definitions);
        let (began, definitions) = (
            self.worker.tools.wheel.now(),
            pools.logins.definitions.load(Ordering::Acquire),
        );
        let mut rules = None;
        if !is_current {
            let database = startup.database();
            let query = Box::pin(found.0.postgres_login_rules(found.1, &role, &database));
            rules = timeout(BRIEF, query).await.ok().flatten();
            if let Some((identity, _)) = rules.as_deref().and_then(|rules| rules.split_once(' ')) {
                (pools.identity(&role, &database)).store(pools.hasher.hash_one(identity), Ordering::Relaxed);
            }
        }
        // With any other secret, only a login shows that the server still has the same password.
        let rules = rules.filter(|_| caller.written.is_none() && matches!(secret, Some(Secret::Stored(_))));
        let (primary, (said, login)) = match &mut *consent {
            Some((_, known)) if is_current => (self.join_pool(found, startup), known.said.clone()),
            Some((at, known)) if rules.is_some() && known.rules == rules => {
                (*at, known.definitions) = (began, definitions);
                (self.join_pool(found, startup), known.said.clone())
            }
            _ => {
                // Until the server has accepted the key, it must not become the newest of its role.
                let credentials = Credentials::new(key.clone(), &SharedRole::default());
                let mut caller = SessionCaller {
                    client: caller.client,
                    credentials: Some(&credentials),
                    written: caller.written.clone(),
                    ..*caller
                };
                let is_known = consent.take().is_some() || was_known || code != CLEARTEXT;
                let (primary, said) =
                    Box::pin(self.ask_for_consent(found, &mut caller, asked, is_known)).await?;
                *consent = Some((
                    began,
                    Consent {
                        definitions,
                        rules,
                        said: said.clone(),
                    },
                ));
                (primary, said)
            }
        };
        let role = cluster.postgres_role(&role);
        let mut greeting = Greeting::default();
        greeting.login = login;
        let logged_in = LoggedIn {
            startup: startup.clone(),
            is_trusted: key.is_none(),
            credentials: Some(Credentials::new(key, &role)),
            needs_key: code != ACCEPTED,
            role,
            greeting,
            primary,
        };
        Ok(Some((logged_in, said)))
    }

    pub(in super::super) async fn begin_aside(
        &self,
        cluster: &Cluster,
        index: usize,
        startup: &Startup,
    ) -> Option<Login> {
        let io = cluster
            .connect_aside(index, &self.worker.tools.wheel, self.worker.id)
            .await
            .ok()?;
        Login::begin(io, startup).await.ok()
    }

    /// The server's method with the messages before it, and what the client has to know, if the proxy is to check that.
    async fn ask_before_login(
        &self,
        pools: &Pools,
        (cluster, index): (&Cluster, usize),
        caller: &SessionCaller<'_>,
    ) -> Option<(u32, Bytes, Option<Secret>)> {
        let (role, wheel) = (caller.startup.user(), &self.worker.tools.wheel);
        let (role_hash, endpoint) = (pools.hasher.hash_one(&*role), cluster.endpoints[index].state.id);
        let packet = pools
            .hasher
            .hash_one((endpoint, caller.startup.shared().packet()));
        let method = remembered(&pools.logins.methods, (role_hash, packet));
        let asking = async {
            let (mut method, now) = (method.lock().await, wheel.now());
            if method.as_ref().is_some_and(|(at, _)| now.since(*at) < METHOD) {
                return method.clone();
            }
            let begun = match cluster.connect_aside(index, wheel, self.worker.id).await {
                Ok(io) => Login::begin(io, caller.startup).await,
                Err(_) => return method.clone(),
            };
            if matches!(&begun, Err(LoginError::Refused(error)) if frame::field(error, b'C') != TOO_MANY_CONNECTIONS)
            {
                pools.forget_logins(&role);
                *method = None;
            }
            if let Ok(mut login) = begun {
                let can_repeat = matches!(login.request.0, ACCEPTED | CLEARTEXT | MD5) || login.offers(SCRAM);
                *method = can_repeat.then(|| (now, (login.request.0, login.said.split().freeze())));
                // A server that waits for a password expects a client without one to leave silently.
                if login.finish().await.is_ok() {
                    login.socket.terminate();
                }
            }
            method.clone()
        };
        let (_, (code, before)) = timeout(BRIEF, asking).await.ok()??;
        let secret = match (code, &caller.written) {
            (CLEARTEXT, _) => None,
            (ACCEPTED, _) if self.trusts_client(cluster) => None,
            (MD5, Some(password)) if let Some(digits) = md5_digits(password, &role) => {
                Some(Secret::Stored(Some(format!("md5{digits}"))))
            }
            (_, Some(password)) if let Some(secret) = Secret::written(password, code) => Some(secret),
            _ => {
                let (asked, definitions) = (wheel.recent(), pools.logins.definitions.load(Ordering::Acquire));
                let known = remembered(&pools.logins.verifiers, (role_hash, endpoint));
                let mut known = known.lock().await;
                known.take_if(|(at, (then, _))| asked.since(*at) >= VERIFIER || *then < definitions);
                if known.is_none() {
                    let began = wheel.now();
                    *known = Some((
                        began,
                        (definitions, cluster.postgres_verifier(index, &role).await.ok()?),
                    ));
                }
                let (_, (_, verifier)) = known.as_ref()?;
                Some(Secret::Stored(Some(verifier.clone()?)))
            }
        };
        Some((code, before, secret))
    }

    /// Gives the server a wrong password, so that its log and its error are the same as without the proxy.
    async fn fail_at_server(&self, (cluster, index, _): &Found, startup: &Startup) -> Option<Bytes> {
        match self.begin_aside(cluster, *index, startup).await?.fail().await {
            Err(LoginError::Refused(error)) => Some(error),
            _ => None,
        }
    }

    /// True if the server accepts the password, which it does before it counts its connections.
    async fn check_at_server(&self, (cluster, index, _): &Found, caller: &SessionCaller<'_>) -> Option<bool> {
        let mut login = self.begin_aside(cluster, *index, caller.startup).await?;
        if login
            .repeat(caller.credentials?, (&caller.startup.user(), None))
            .await
            .is_ok()
        {
            login.socket.terminate();
        }
        Some(login.request.0 == ACCEPTED)
    }

    /// Logs in at the primary. The pool makes room only for a client that `is_known` to have the password.
    async fn ask_for_consent(
        &mut self,
        mut found: Found,
        caller: &mut SessionCaller<'_>,
        since: Moment,
        mut is_known: bool,
    ) -> Result<(Server, Said), Refusal> {
        let (wheel, wait) = (
            self.worker.tools.wheel.clone(),
            self.pool_settings().map_or(Duration::ZERO, |pool| pool.wait),
        );
        let mut place = self.place_at(&found, caller.startup);
        // A full pool keeps its connections, whose caches and plans are warm. The login closes one only if the server has no other room.
        if is_known
            && let Some(_turn) = place.turn_for_trial_login().await
            && let Ok((mut login, connected)) = self.open_for(&mut place, &found.0, caller).await
        {
            let said = (login.said.split().freeze(), login.greeting.login.clone());
            Box::pin(self.pooled(*login, connected, caller.startup).close()).await;
            return Ok((Server::new(found, Source::Pool(place)), said));
        }
        loop {
            let granted = poll_fn(|task| place.poll_grant((None, None), since, self.worker.id, task));
            if is_known && timeout(PATIENCE, granted).await.is_err() {
                place.leave();
            }
            let opened = self.open_for(&mut place, &found.0, caller).await;
            if !is_known && matches!(opened, Err(Unopened::Full(_))) {
                is_known =
                    timeout(BRIEF, Box::pin(self.check_at_server(&found, caller))).await == Ok(Some(true));
            }
            match opened {
                Ok((mut login, connected)) => {
                    let said = (login.said.split().freeze(), login.greeting.login.clone());
                    place.opened(self.pooled(*login, connected, caller.startup));
                    return Ok((Server::new(found, Source::Pool(place)), said));
                }
                Err(Unopened::Full(error)) if is_known && wheel.now().since(since) < wait => {
                    if !place.make_room(&error, wheel.now()).await && !place.has_others() {
                        wheel.sleep_until(wheel.now().plus(SWEEP)).await;
                    }
                    if wheel.now().since(since) >= LONG {
                        let (subject, why) = place.describe();
                        (found.0).set_postgres_trouble(PostgresTrouble::PoolWait, &subject, Some(&why));
                    }
                }
                Err(Unopened::Full(error)) if error.is_empty() => {
                    return Err((Reason::Overflow, FULL.into()));
                }
                Err(Unopened::Full(error) | Unopened::Refused(error)) => {
                    _ = timeout(
                        BRIEF,
                        Box::pin(self.test_written_password(&found.0, found.1, caller.startup)),
                    )
                    .await;
                    return Err(self.refused(error));
                }
                Err(Unopened::Unreachable(reason)) => {
                    place.leave();
                    if !self.may_reconnect(&found.0, since).await {
                        return Err(self.unserved(reason));
                    }
                    found = self
                        .find_primary(&found.0, caller)
                        .await
                        .map_err(|reason| self.unserved(reason))?;
                    place = self.place_at(&found, caller.startup);
                }
            }
        }
    }
}
