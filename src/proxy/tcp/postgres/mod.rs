//! A connection of a listener for PostgreSQL. It is placed, limited, counted and logged like any other TCP connection, but its
//! [`Session`](bellwether_postgres::Session) can change its server.
//!
//! This file leads up to the session, and [`driver`] runs it.

mod backlog;
mod caller;
mod credentials;
mod driver;
mod leaderless;
mod login;
mod member;
mod pool;
mod primary;
mod replica;
mod report;
mod server;
mod socket;

use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::shed::Priority;
use bellwether_core::status::PostgresTrouble;
use bellwether_core::{Phase, Reason};
use bellwether_postgres::password::Salt;
use bellwether_postgres::startup::{Opening, Startup, cancel_request};
use bellwether_postgres::{Greeting, Report, Role, frame};
use bytes::Bytes;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use self::caller::SessionCaller;
use self::credentials::Credentials;
use self::driver::Driver;
use self::login::{Proof, Secret};
use self::member::Server;
use self::server::{ACCEPTED, Login, LoginError, MD5, SASL};
pub(crate) use self::socket::Socket;
use super::{Connected, ConnectionCx};
use crate::Worker;
use crate::admission::check_overload;
use crate::leader::tie::while_tied;
use crate::permit::RouteRefusal;
use bellwether_cluster::Cluster;
use bellwether_cluster::postgres::{LoginKey, SharedCatalog, SharedRole};
use bellwether_net::PeerInfo;
use bellwether_remote::Password;
use bellwether_snapshot::{Listener, Snapshot, Tcp};
use bellwether_wire::{Drain, LocalFuture};

/// The default of the server's `authentication_timeout`.
const LOGIN: Duration = Duration::from_mins(1);
/// Time limit for a cancel, and for a last message.
const BRIEF: Duration = Duration::from_secs(5);

const AUTHENTICATION_OK: &[u8] = b"R\0\0\0\x08\0\0\0\0";
const TOO_MANY_CONNECTIONS: &[u8] = b"53300";
const NOT_ALLOWED: Report = Report::fixed(
    "28000",
    "the proxy does not admit this client",
    "See `postgres.allow`, `allow_roles`, `trust` and `tls` of its listener.",
);
const NO_PASSWORD: Report = Report::fixed(
    "28000",
    "the server trusts the proxy, and the proxy has no password to check for this role",
    "Give the role a password, or name the address of this client in `postgres.trust`. `bellwether status` says more.",
);
const NEEDS_TLS: Report = Report::fixed(
    "28000",
    "the proxy requires TLS",
    "Connect with sslmode=verify-full or sslmode=require.",
);
const STOPPING: Report = Report::fixed(
    "57P01",
    "terminating connection because the proxy stops serving it",
    "Connect again.",
);

/// A client that the primary has accepted.
struct LoggedIn {
    startup: Startup,
    /// None if the session stays at its server.
    credentials: Option<Credentials>,
    /// It has given no password.
    is_trusted: bool,
    /// The server has asked for one.
    needs_key: bool,
    role: Arc<SharedRole>,
    /// What the client is told.
    greeting: Greeting,
    primary: Server,
}

/// The end of a connection without a session: the reason for the log, and the error for the client.
type Refusal = (Reason, LoginError);

/// Serves a client from its first packet on.
pub(crate) fn serve(
    worker: Rc<Worker>,
    world: &Snapshot,
    (listener, tcp): (&Arc<Listener>, &Arc<Tcp>),
    (client, peer): (Socket, PeerInfo),
    opening: Result<Opening, Report>,
    drain: &Rc<Drain>,
) -> LocalFuture<Option<Box<RouteRefusal>>> {
    let cx = ConnectionCx::new(worker, Arc::clone(listener), Arc::clone(tcp), peer);
    let starting = Box::pin(start(
        cx,
        cluster_of(tcp, world).cloned(),
        client,
        opening,
        Rc::clone(drain),
    ));
    Box::pin(async move {
        starting.await?.run().await;
        None
    })
}

fn cluster_of<'a>(tcp: &Tcp, world: &'a Snapshot) -> Option<&'a Arc<Cluster>> {
    world.cluster(*tcp.target.clusters().first()?)
}

async fn start(
    mut cx: ConnectionCx,
    cluster: Option<Arc<Cluster>>,
    mut client: Socket,
    opening: Result<Opening, Report>,
    drain: Rc<Drain>,
) -> Option<Box<Driver>> {
    let (draining, cut) = (drain.join(), cx.worker.cut_off.join());
    if let Ok(Opening::Startup(startup)) = &opening {
        cx.login = Some(Box::new([startup.user(), startup.database()]));
    }
    let result = match (opening, cluster) {
        _ if !cx.tcp.allow.admit(cx.client_ip) || !cx.admits_role() => {
            Err((Reason::Denied, NOT_ALLOWED.into()))
        }
        (_, None) => Err(cx.unserved(Reason::NoUpstream)),
        // Older clients send it in plain text, whatever their session has.
        (Ok(Opening::Cancel(key)), Some(cluster)) => {
            _ = timeout(BRIEF, cancel(&cx.worker, &cluster, &key)).await;
            (cx.reason, cx.phase) = (None, Phase::Done);
            _ = timeout(BRIEF, client.io.shutdown()).await;
            return None;
        }
        (Ok(_), _) if cx.listener.tls.is_some() && cx.peer.tls.is_none() => {
            Err((Reason::Denied, NEEDS_TLS.into()))
        }
        (Ok(Opening::Startup(_)), Some(cluster)) if cx.is_for_console() => {
            let console = Box::pin(cx.run_console(&cluster, &mut client));
            tokio::select! {
                result = console => match result {
                    Ok(()) => return None,
                    Err(refusal) => Err(refusal),
                },
                () = poll_fn(|task| driver::ready_if(draining.poll_draining(task))) => Err((Reason::Draining, STOPPING.into())),
            }
        }
        (Ok(Opening::Startup(startup)), Some(cluster)) => tokio::select! {
            result = Box::pin(cx.log_in(Arc::clone(&cluster), &mut client, startup)) => result.inspect_err(|(reason, _)| {
                if bellwether_core::status::is_failure(*reason) {
                    cluster.metrics.count_unserved_connection();
                }
            }),
            () = poll_fn(|task| driver::ready_if(cut.poll_draining(task))) => Err((Reason::Draining, STOPPING.into())),
        },
        (other, _) => Err((
            Reason::ClientProtocol,
            other.err().unwrap_or(Report::MALFORMED).into(),
        )),
    };
    let (reason, error) = match result {
        Ok(logged_in) => return Some(Driver::new(cx, client, logged_in, (draining, cut))),
        Err(refusal) => refusal,
    };
    cx.reason = Some(reason);
    if let LoginError::Refused(error) = error {
        _ = timeout(BRIEF, async {
            client.say(b'E', &[&error]).await.and(client.io.shutdown().await)
        })
        .await;
    }
    None
}

impl ConnectionCx {
    /// Records whether the server has accepted the password from `users`, given the error of a login that has used it.
    fn note_written_password(&self, cluster: &Cluster, error: Option<&[u8]>) {
        if let Some([role, _]) = self.login.as_deref()
            && self.written_password().is_some()
            && error.is_none_or(|error| frame::field(error, b'C') == b"28P01")
        {
            let why = error
                .map(|_| "refuses the configured password, which has probably been changed or has expired");
            cluster.set_postgres_trouble(PostgresTrouble::WrittenPassword, role, why);
        }
    }

    /// Tries the password from `users` at the server after a client's was refused, because that client may have the newer one.
    async fn test_written_password(&self, cluster: &Cluster, index: usize, startup: &Startup) -> Option<()> {
        let (password, role) = (self.written_password()?, startup.user());
        if !cluster
            .postgres_role(&role)
            .take_password_test(self.worker.tools.wheel.now())
        {
            return None;
        }
        let mut login = self.begin_aside(cluster, index, startup).await?;
        if !matches!(login.request.0, MD5 | SASL) {
            return None;
        }
        // A verifier logs in nowhere, but another salt shows that it is outdated.
        if let Secret::Stored(Some(verifier)) = Secret::written(&password, login.request.0)?
            && login.request.0 == SASL
        {
            if Salt::of_verifier(&verifier).as_ref() != Some(login.challenge(None).await.ok()?.salt()) {
                let why = "has another verifier than the configured one, so the password has been set again";
                cluster.set_postgres_trouble(PostgresTrouble::WrittenPassword, &role, Some(why));
            }
            return Some(());
        }
        // With any key of this kind, both methods use the configured password.
        let credentials = Credentials::new(Some(LoginKey::Md5(String::new())), &SharedRole::default());
        match login.repeat(&credentials, (&role, Some(&password))).await {
            Err(LoginError::Refused(error)) => self.note_written_password(cluster, Some(&error)),
            _ => login.socket.terminate(),
        }
        Some(())
    }

    fn admits_role(&self) -> bool {
        let rules = self.listener.postgres_of(&self.tcp).zip(self.login.as_deref());
        rules.is_none_or(|(postgres, [role, _])| postgres.admits(role, self.client_ip))
    }

    /// True if the client needs no password where the server asks for none: the file says so, or it is on the proxy's host, and so
    /// could go there itself. It could not with the proxy's certificate or user ID.
    fn trusts_client(&self, cluster: &Cluster) -> bool {
        let client = self.client_ip.to_canonical();
        let is_own = self.peer.proxied.is_none()
            && ([IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()].contains(&client)
                || self
                    .peer
                    .destination()
                    .is_some_and(|own| own.ip().to_canonical() == client)
                || (self.listener.capture.as_ref()).is_some_and(|capture| !capture.is_inbound));
        let written = (self.listener.postgres_of(&self.tcp)).and_then(|postgres| postgres.trust.as_ref());
        (is_own && !cluster.shows_own_identity()) || written.is_some_and(|networks| networks.admit(client))
    }

    /// The catalog of the client's database, as this listener judges it.
    fn catalog(&self, cluster: &Cluster) -> Arc<SharedCatalog> {
        let database = self.login.as_deref().map_or("", |[_, database]| database);
        let pinning = (self.listener.postgres_of(&self.tcp)).map(|postgres| &postgres.pinning_extensions);
        cluster.catalog(database, pinning, self.worker.tools.wheel.recent())
    }

    fn written_password(&self) -> Option<Password> {
        let [role, _] = self.login.as_deref()?;
        self.listener.postgres_of(&self.tcp)?.users.get(role).cloned()
    }

    async fn log_in(
        &mut self,
        cluster: Arc<Cluster>,
        client: &mut Socket,
        startup: Startup,
    ) -> Result<LoggedIn, Refusal> {
        check_overload(&self.worker, Priority::Normal).map_err(|reason| self.unserved(reason))?;
        let mut caller = SessionCaller {
            client,
            startup: &startup,
            credentials: None,
            written: self.written_password(),
            role: Role::Primary,
            is_idle: false,
        };
        let pooled = match self.pool_settings() {
            Some(_) if !startup.is_replication() => {
                Box::pin(self.log_in_to_pool(&cluster, &mut caller)).await?
            }
            _ => None,
        };
        let (mut logged_in, mut said) = match pooled {
            Some(pooled) => pooled,
            None => self.log_in_at_server(cluster, caller).await?,
        };
        if logged_in.primary.place().is_some() {
            let (welcome, mut told) =
                pool::welcome(&said, &startup).map_err(|_no_chance| self.unserved(Reason::Overload))?;
            told.login = logged_in.greeting.login.take();
            (said, logged_in.greeting) = (welcome.freeze(), told);
        }
        if let Some(credentials) = &logged_in.credentials {
            let cluster = &logged_in.primary.cluster;
            cluster.set_postgres_trouble(PostgresTrouble::Login, &startup.user(), None);
            if credentials.has_proof() {
                self.note_written_password(cluster, None);
                cluster.set_postgres_trouble(PostgresTrouble::Password, &startup.user(), None);
            }
            // A session without a pool is inspected only rarely, so a statement that no catalog has judged would tie it to its server.
            if self.pool_settings().is_none() {
                let (catalog, wheel) = (self.catalog(cluster), &self.worker.tools.wheel);
                catalog.refresh(cluster, wheel);
                _ = timeout(Duration::from_secs(1), catalog.settled(wheel.now())).await;
            }
        }
        // The session finds out if the client has left.
        _ = client.send(&[AUTHENTICATION_OK, &said].concat()).await;
        Ok(logged_in)
    }

    /// Lets the client log in at a connection of its own. Also returns the messages with which the server has ended that.
    async fn log_in_at_server(
        &mut self,
        cluster: Arc<Cluster>,
        caller: SessionCaller<'_>,
    ) -> Result<(LoggedIn, Bytes), Refusal> {
        let (startup, mut caller) = (caller.startup, caller);
        let (mut login, mut connected) = self.reach(cluster, &mut caller).await?;
        let (cluster, role) = (Arc::clone(&connected.cluster), startup.user());
        let needs_key = login.request.0 != ACCEPTED;
        let exchange = async {
            let stored = cluster.postgres_verifier(connected.index, &role);
            let client = (&mut *caller.client, self.trusts_client(&cluster));
            let proof =
                login::authenticate(client, &mut login, (&role, caller.written.as_ref()), stored).await?;
            match (login.finish().await, proof) {
                // What the server says of roles and databases is not for a stranger.
                (Err(_), Proof::Missing(_)) => Err(NO_PASSWORD.into()),
                (finished, proof) => finished.map(|()| proof),
            }
        };
        let proof = match timeout(
            LOGIN,
            while_tied(connected.tie.as_deref_mut(), Box::pin(exchange)),
        )
        .await
        {
            Ok(Ok(Ok(proof))) => proof,
            Ok(Ok(Err(LoginError::Refused(error)))) => {
                _ = timeout(
                    BRIEF,
                    Box::pin(self.test_written_password(&cluster, connected.index, startup)),
                )
                .await;
                return Err(self.refused(error));
            }
            Ok(Ok(Err(LoginError::Unavailable(_)))) => return Err(self.unserved(Reason::UpstreamReset)),
            Ok(Ok(Err(gone))) => return Err((Reason::ClientClosed, gone)),
            Ok(Err(reason)) => return Err(self.unserved(reason)),
            Err(_elapsed) => return Err(self.unserved(Reason::ClientTimeout)),
        };
        let may_move = cluster.leadership.is_some() && !startup.is_replication();
        let (shared, is_trusted) = (cluster.postgres_role(&role), matches!(proof, Proof::None));
        let (credentials, relayed) = match proof {
            Proof::Key(key) => (Some(Credentials::new(Some(key), &shared)), None),
            Proof::None => (Some(Credentials::new(None, &shared)), None),
            Proof::Relayed(why) => (None, Some(why)),
            Proof::Missing(why) => {
                let why = format!("does not ask the proxy for a password, and {why}");
                cluster.set_postgres_trouble(PostgresTrouble::Trust, &role, Some(&why));
                self.cause = Some(NO_PASSWORD.message().into());
                return Err((Reason::Unauthenticated, NO_PASSWORD.into()));
            }
        };
        if let Some(why) = relayed.filter(|_| may_move) {
            cluster.set_postgres_trouble(PostgresTrouble::Login, &role, Some(&why));
        }
        let credentials = credentials.filter(|_| may_move);
        if credentials.is_some() && login.greeting.is_standby() {
            drop((login, connected));
            caller.credentials = credentials.as_ref();
            (login, connected) = self.reach(Arc::clone(&cluster), &mut caller).await?;
        }
        let is_pooled = credentials.is_some() && self.pool_settings().is_some();
        if is_pooled && !matches!(timeout(LOGIN, login.read_values()).await, Ok(Ok(()))) {
            return Err(self.unserved(Reason::UpstreamReset));
        }
        let (said, greeting) = (login.said.split().freeze(), login.greeting.clone());
        let primary = match is_pooled {
            true => self.bring_to_pool(*login, connected, startup),
            false => Server::own(*login, connected).0,
        };
        let logged_in = LoggedIn {
            startup: startup.clone(),
            credentials,
            is_trusted,
            needs_key,
            role: shared,
            greeting,
            primary,
        };
        Ok((logged_in, said))
    }

    async fn reach(
        &mut self,
        cluster: Arc<Cluster>,
        caller: &mut SessionCaller<'_>,
    ) -> Result<(Box<Login>, Connected), Refusal> {
        let (login, connected) = Box::pin(self.connect(cluster, caller))
            .await
            .map_err(|reason| self.unserved(reason))?;
        Ok((login.map_err(|error| self.refused(error))?, connected))
    }

    /// The error for a client that has got no server.
    fn no_server(&self, reason: Reason) -> Report {
        let cause = self
            .cause
            .as_ref()
            .map_or_else(String::new, |cause| format!(" ({cause})"));
        let message = format!(
            "the proxy has no server for this session: {}{cause}",
            reason.name()
        );
        match is_limit(reason) {
            true => Report::new(
                "53300",
                &message,
                "Try again. Idle sessions count for the `limits` of the cluster too.",
            ),
            false => Report::new(
                "57P03",
                &message,
                "Nothing has been executed, so try again. `bellwether status` shows the cause.",
            ),
        }
    }

    fn unserved(&self, reason: Reason) -> Refusal {
        (reason, self.no_server(reason).into())
    }

    /// The log gets only the code, because the message may quote a setting of the client.
    fn refused(&mut self, error: Bytes) -> Refusal {
        let code = frame::field(&error, b'C');
        self.cause = Some(format!("login refused with SQLSTATE {}", code.escape_ascii()).into());
        let reason = match code {
            [b'2', b'8', ..] => Reason::Unauthenticated,
            TOO_MANY_CONNECTIONS => {
                if let Some((cluster, index)) = &self.asked {
                    report_refusal(PostgresTrouble::Full, cluster, *index, &error);
                }
                Reason::UpstreamClosed
            }
            _ => Reason::Denied,
        };
        (reason, LoginError::Refused(error))
    }
}

const fn is_limit(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::Overflow | Reason::QueueFull | Reason::QueueTimeout | Reason::Overload
    )
}

fn report_refusal(kind: PostgresTrouble, cluster: &Cluster, index: usize, error: &[u8]) {
    let why = format!("says: {}", String::from_utf8_lossy(frame::field(error, b'M')));
    cluster.set_postgres_trouble(kind, &cluster.endpoints[index].label, Some(&why));
}

async fn cancel(worker: &Rc<Worker>, cluster: &Arc<Cluster>, key: &Bytes) {
    // The session may be that of another proxy, or of the process before this one.
    if !cluster.cancel_session(key).await && !cluster.cancel_in_predecessor(key).await {
        let mut all = tokio::task::JoinSet::new();
        for index in 0..cluster.endpoints.len() {
            let (worker, cluster, key) = (Rc::clone(worker), Arc::clone(cluster), key.clone());
            all.spawn_local(async move { _ = cancel_at(&worker, &cluster, index, &key).await });
        }
        all.join_all().await;
    }
}

/// Returns true when the server has acted, which it shows by closing the connection.
async fn cancel_at(worker: &Worker, cluster: &Cluster, index: usize, key: &[u8]) -> bool {
    let Ok(io) = cluster.connect_aside(index, &worker.tools.wheel, worker.id).await else {
        return false;
    };
    let mut server = Socket::new(io);
    server.send(&cancel_request(key)).await.is_ok()
        && (server.fill().await).is_err_and(|end| end.kind() == std::io::ErrorKind::UnexpectedEof)
}
