//! What keeps a listener for PostgreSQL from doing all that it could.

use super::finding::{Finding, Impact};

const POOL_REMEDY: &str = "Look for long-running or idle transactions with `bellwether sessions`. Raise \
    `pool.size` if the server has connections and CPU to spare.";

/// Kind of a problem, each with another subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PostgresTrouble {
    /// The server would admit a role without a password, and the proxy cannot check one.
    Trust,
    /// The proxy cannot repeat the login of a role.
    Login,
    /// The catalog of a database cannot be loaded.
    Catalog,
    /// The primary has no room for a session.
    Full,
    /// An endpoint refuses sessions for reads.
    Replica,
    /// An endpoint refuses the question for its position.
    Position,
    /// Sessions of a role have logged in with a password that has changed since.
    Password,
    /// Replicas cancel long reads.
    Feedback,
    /// A function only reads, but is declared volatile.
    Volatile,
    /// A role has a short `idle_in_transaction_session_timeout`.
    IdleTimeout,
    /// The reads of a listener seldom find a replica in time.
    Behind,
    /// Transactions have got no connection of a pool in time.
    PoolFull,
    /// They wait long for one.
    PoolWait,
    /// More sessions are bound than their pool has connections.
    PoolBound,
    /// The server is full, so further pinned sessions are refused.
    PoolPinned,
    /// A pool opens far more connections than its clients do.
    PoolLogins,
    /// The logins of a role are relayed, so its sessions bypass the pool.
    PoolUnused,
    /// The server refuses a password from `users`.
    WrittenPassword,
    /// A role may not run the statements by which the proxy inspects and resets its sessions.
    Privilege,
}

impl PostgresTrouble {
    /// The problem for `status`. `user` is that of the proxy itself, if it has one.
    #[must_use]
    pub fn finding(self, cluster: &str, subject: &str, why: &str, user: Option<&str>) -> Finding {
        let (cause, title, does, you) = match self {
            Self::Trust => (
                "postgres_trust",
                format!("Logins as {subject} to {cluster} are refused because nothing checks their password"),
                "Accepts this role only from clients at the proxy's own address.",
                "Give the role a password that the proxy can read, or list the role in \
                 `postgres.users`. To let clients in without a password, list their addresses in \
                 `postgres.trust`.".to_owned(),
            ),
            Self::Login => (
                "postgres_login",
                format!("Sessions of {subject} are pinned to the primary of {cluster}"),
                "Passes these logins through to the primary and cannot repeat them elsewhere. The \
                 sessions cannot use replicas, and a failover disconnects them.",
                user.map_or_else(|| "Set `user` and `password` in the cluster's `leader` section.".to_owned(), verifier_remedy),
            ),
            Self::Catalog => (
                "postgres_catalog",
                format!("The catalog of database {subject} in {cluster} cannot be read"),
                "Sends every read that it cannot classify to the primary. The affected sessions \
                 cannot share pooled connections, and a failover may disconnect them.",
                "Allow `leader.user` to connect to this database, both with GRANT CONNECT and in \
                 pg_hba.conf. The server also needs a free connection for it.".to_owned(),
            ),
            Self::Full => (
                "postgres_full",
                format!("{subject} of {cluster} has no room for more sessions"),
                "Passes the server's errors on to the clients.",
                "Raise the server's connection limit, shrink the applications' connection pools, or \
                 cap the connections with `postgres.pool`.".to_owned(),
            ),
            Self::Replica => (
                "postgres_replica",
                format!("Replica {subject} of {cluster} refuses sessions"),
                "Sends the reads of those sessions to other members.",
                "Give the replica the same pg_hba.conf and max_connections as the primary.".to_owned(),
            ),
            Self::Position => (
                "postgres_position",
                format!("{subject} of {cluster} does not report its WAL position"),
                "Sends reads to the primary.",
                "Allow `leader.user` to open four connections from each proxy.".to_owned(),
            ),
            Self::Password => (
                "postgres_password",
                format!("Sessions of {subject} cannot log in to other members of {cluster}"),
                "Keeps these sessions on the primary. A failover will disconnect them, unless a \
                 client has logged in with the new password by then.",
                "Log in once as this role through each proxy, or put the new password in `postgres.users`.".to_owned(),
            ),
            Self::Feedback => (
                "postgres_feedback",
                format!("VACUUM can cancel long reads on the replicas of {cluster}"),
                "Retries a cancelled read on the primary, but only if it was cancelled within the \
                 first 64 KiB of its result.",
                format!("Run this on {subject}: ALTER SYSTEM SET hot_standby_feedback = on; SELECT pg_reload_conf();"),
            ),
            Self::Volatile => (
                "postgres_volatile",
                format!("Reads that call {subject} stay on the primary of {cluster}"),
                "Sends statements that call volatile functions to the primary.",
                "If the function is stable, declare it STABLE. Alternatively, add the comment /* \
                 bellwether: replica */ to the statement.".to_owned(),
            ),
            Self::IdleTimeout => (
                "postgres_idle_timeout",
                format!("Reads in transactions of {subject} stay on the primary of {cluster}"),
                "Keeps these reads on the primary, because the transaction would look idle there while a replica answers.",
                "Turn idle_in_transaction_session_timeout off for this role, or raise it to an hour.".to_owned(),
            ),
            Self::Behind => (
                "postgres_behind",
                format!("Most reads on listener {subject} stay on the primary of {cluster}"),
                "Sends a read to a replica only if the replica catches up in time.",
                "Find out why the replicas lag, or raise `wait_for_replica` or `max_staleness` in `consistency`. If they do \
                 not lag, they are waiting for WAL that the primary has not flushed, and a lower wal_writer_delay may help.".to_owned(),
            ),
            Self::PoolFull => (
                "postgres_pool_full",
                format!("Transactions of {subject} cannot get a connection to {cluster}"),
                "Refuses a transaction with error 53300 once it has waited for `pool.wait`. Its session stays connected.",
                POOL_REMEDY.to_owned(),
            ),
            Self::PoolWait => (
                "postgres_pool_wait",
                format!("Transactions of {subject} wait over a second for a connection to {cluster}"),
                "Serves the waiting transactions in order of arrival.",
                POOL_REMEDY.to_owned(),
            ),
            Self::PoolBound => (
                "postgres_pool_bound",
                format!("Many sessions of {subject} cannot share their connections to {cluster}"),
                "Gives each pinned session its own connection, in addition to `pool.size`, but leaves the server's last connections to administrators and probes.",
                "Run `bellwether sessions` to see what pins each session. Have the application \
                 release that after use, or leave room for these sessions in max_connections. If the \
                 proxy has just started or a migration has just run, this ends once the catalog has been read.".to_owned(),
            ),
            Self::PoolPinned => (
                "postgres_pool_pinned",
                format!("{cluster} has no connections left for more pinned sessions of {subject}"),
                "Keeps the pool's last connections for the other sessions, and so refuses to pin more with error 53300.",
                "Have the application release what pins its sessions, or raise the server's connection limit. \
                 `bellwether sessions` lists them. A larger `pool.size` does not help.".to_owned(),
            ),
            Self::PoolLogins => (
                "postgres_pool_logins",
                format!("The pool of {subject} keeps reconnecting to {cluster}"),
                "Replaces each connection that it cannot safely give to another session, which costs the server a login.",
                "Look for PL/pgSQL functions that declare variables of a type from the \
                 tenant's own schema, calls into `pinning_extensions`, changes to temp_buffers, and connection \
                 options that only a login can apply. The server's log shows any reset that fails.".to_owned(),
            ),
            Self::PoolUnused => (
                "postgres_pool_unused",
                format!("`pool` has no effect for sessions of {subject} on {cluster}"),
                "Relays these logins and cannot repeat them, so each client keeps a server connection of its own.",
                "Let the proxy read password verifiers, or put the role's password in `postgres.users`.".to_owned(),
            ),
            Self::WrittenPassword => (
                "postgres_users_password",
                format!("{cluster} rejects the password of {subject} in `postgres.users`"),
                "Checks clients against that password, so neither the old nor a new one can log in.",
                "Put the role's current password in `postgres.users`, and reload the configuration.".to_owned(),
            ),
            Self::Privilege => (
                "postgres_privilege",
                format!("A missing privilege keeps sessions of {subject} from sharing connections or using replicas of {cluster}"),
                "Keeps the affected sessions on the primary, and replaces connections that it cannot reset.",
                "Grant the role that privilege in this database. The proxy inspects and resets a session \
                 as the session's own role.".to_owned(),
            ),
        };
        let impact = match self {
            Self::Trust => Impact::Rejecting,
            Self::Login
            | Self::Password
            | Self::Feedback
            | Self::Volatile
            | Self::IdleTimeout
            | Self::PoolBound
            | Self::PoolUnused => Impact::Later,
            Self::Full | Self::PoolFull | Self::PoolPinned | Self::WrittenPassword => Impact::Refusing,
            Self::PoolWait => Impact::Waiting,
            Self::Catalog
            | Self::Replica
            | Self::Position
            | Self::Behind
            | Self::PoolLogins
            | Self::Privilege => Impact::Covered,
        };
        let mut finding = Finding::new(cause, &format!("{cluster}/{subject}"), impact, title);
        finding.cluster = Some(cluster.to_owned());
        finding
            .why(format!("The server {}.", why.trim_end_matches('.')))
            .does(does)
            .you(you)
    }
}

fn verifier_remedy(user: &str) -> String {
    let user = format!("\"{}\"", user.replace('"', "\"\""));
    format!(
        "Put the role's password in `postgres.users`. Alternatively, run this as a superuser in `leader.dbname`: \
         CREATE SCHEMA bellwether; \
         CREATE FUNCTION bellwether.verifier(name) RETURNS text LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp \
         AS 'SELECT rolpassword FROM pg_authid WHERE rolname = $1'; \
         REVOKE ALL ON FUNCTION bellwether.verifier FROM PUBLIC; \
         GRANT USAGE ON SCHEMA bellwether TO {user}; GRANT EXECUTE ON FUNCTION bellwether.verifier TO {user};"
    )
}
