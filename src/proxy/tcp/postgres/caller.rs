//! A session for which a server is being found. A server counts as reached only when it takes logins.

use std::future::pending;
use std::io;
use std::time::Duration;

use bellwether_consistency::group::hold::HoldRefusal;
use bellwether_core::status::PostgresTrouble;
use bellwether_postgres::startup::Startup;
use bellwether_postgres::{Role, frame};
use bytes::Bytes;

use super::credentials::Credentials;
use super::server::{Login, LoginError};
use super::socket::{MAX_LOGIN_MESSAGE, Socket};
use super::{TOO_MANY_CONNECTIONS, report_refusal};
use crate::tcp::client::Caller;
use bellwether_cluster::Cluster;
use bellwether_cluster::connect::ConnectError;
use bellwether_cluster::group::queue::WaitingClient;
use bellwether_net::Io;
use bellwether_net::wheel::Wheel;
use bellwether_remote::Password;

pub(super) struct SessionCaller<'a> {
    pub(super) client: &'a mut Socket,
    pub(super) startup: &'a Startup,
    /// None for the first login, which only begins here.
    pub(super) credentials: Option<&'a Credentials>,
    /// The role's password in the configuration.
    pub(super) written: Option<Password>,
    pub(super) role: Role,
    /// True if it would rather fail than wait for a leader, or in a queue.
    pub(super) is_idle: bool,
}

impl Caller for SessionCaller<'_> {
    /// Or the server's refusal of this client.
    type Greeted = Result<Box<Login>, Bytes>;

    async fn greet(
        &mut self,
        io: Io,
        cluster: &Cluster,
        index: usize,
    ) -> Result<Self::Greeted, ConnectError> {
        let greeting = async {
            let mut login = Box::new(Login::begin(io, self.startup).await?);
            if let Some(credentials) = self.credentials {
                login
                    .repeat(credentials, (&self.startup.user(), self.written.as_ref()))
                    .await?;
            }
            match self.role == Role::Primary && login.greeting.is_standby() {
                true => Err(io::Error::other("it has become a replica").into()),
                false => Ok(login),
            }
        };
        // A read has the primary to fall back on.
        let limit = Duration::from_secs(if self.role == Role::Primary { 30 } else { 2 });
        match tokio::time::timeout(limit.max(cluster.settings.connect_timeout), greeting).await {
            Ok(Ok(login)) => Ok(Ok(login)),
            // Counted as a success, a quick refusal would attract sessions. Others are for a role or a database that is on its way.
            Ok(Err(LoginError::Refused(error)))
                if self.role == Role::Replica
                    && matches!(frame::field(&error, b'C'), b"28000" | TOO_MANY_CONNECTIONS) =>
            {
                report_refusal(PostgresTrouble::Replica, cluster, index, &error);
                Err(ConnectError::Failed(io::Error::other("it refuses the session")))
            }
            Ok(Err(LoginError::Refused(error))) => Ok(Err(error)),
            Ok(Err(LoginError::Unavailable(error))) => Err(ConnectError::Failed(error)),
            Ok(Err(LoginError::ClientGone)) | Err(_) => Err(ConnectError::Timeout),
        }
    }

    fn goes_out_of_turn(&self) -> bool {
        self.is_idle
    }

    async fn has_given_up(&mut self, _: &Cluster, _: &Wheel) -> bool {
        self.has_left()
    }
}

impl WaitingClient for SessionCaller<'_> {
    fn begins_to_wait(&mut self) {}

    fn size(&self) -> Option<u64> {
        None
    }

    /// A session has its buffers anyway.
    fn kept(&self) -> u64 {
        0
    }

    async fn read_ahead(&mut self, _most: u64) -> Result<u64, HoldRefusal> {
        while self.client.input.len() < MAX_LOGIN_MESSAGE {
            self.client
                .fill()
                .await
                .map_err(|_closed| HoldRefusal::ClientGone)?;
        }
        pending().await
    }

    fn has_left(&self) -> bool {
        self.client.io.has_peer_closed()
    }
}
