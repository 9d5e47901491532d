//! Logins that belong to a connection (NTLM, Negotiate; RFC 4559).
//!
//! An endpoint serves all later requests on such a connection as the user who has logged in. So from its first such request
//! on, a client connection has connections of its own to that cluster, and stays at one endpoint, because the login takes
//! several requests.
//!
//! Invariant: no request with these credentials is sent on a connection that another client can get.

use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use bellwether_cluster::Cluster;
use bellwether_cluster::pool::{ClientConnection, Pools, PrivatePools};
use bellwether_headers::{HeaderFlags, Headers};

/// Beginnings of `Authorization` for these schemes. `Nego` also covers the `Nego2` of Windows.
const SCHEMES: [&[u8]; 3] = [b"ntlm", b"nego", b"kerberos"];

/// A login service and a forward proxy get `Proxy-Authorization` too.
const CREDENTIALS: HeaderFlags = HeaderFlags::AUTHORIZATION.or(HeaderFlags::FOR_PROXY);

/// True if a request logs its connection in.
#[inline]
pub(crate) fn logs_in(headers: &Headers) -> bool {
    headers.has(CREDENTIALS)
        && headers.of_kind(CREDENTIALS).any(|value| {
            let begins = |scheme: &[u8]| {
                value
                    .as_bytes()
                    .get(..scheme.len())
                    .is_some_and(|start| start.eq_ignore_ascii_case(scheme))
            };
            SCHEMES.into_iter().any(begins)
        })
}

/// What ends with one client connection: its logins, at most one for each cluster, and its claim on the pools that show its address.
#[derive(Debug, Default)]
pub(crate) struct ConnectionLogins {
    logins: RefCell<Vec<ClusterLogin>>,
    pub(crate) client: ClientConnection,
}

#[derive(Debug)]
struct ClusterLogin {
    cluster: Arc<str>,
    /// A trusted proxy can send requests of several clients on one connection.
    client: IpAddr,
    /// [`EndpointState::id`](bellwether_cluster::EndpointState) of the endpoint that was used last.
    endpoint: u64,
    pools: Rc<PrivatePools>,
}

impl ClusterLogin {
    fn is_for(&self, client: IpAddr, cluster: &Cluster) -> bool {
        self.client == client && self.cluster == cluster.name
    }
}

impl ConnectionLogins {
    /// Index of the endpoint at which the client has logged in.
    #[inline]
    pub(crate) fn endpoint(&self, client: IpAddr, cluster: &Cluster) -> Option<usize> {
        let id = self
            .logins
            .borrow()
            .iter()
            .find(|login| login.is_for(client, cluster))?
            .endpoint;
        cluster
            .endpoints
            .iter()
            .position(|endpoint| endpoint.state.id == id)
    }

    /// Pools for a request to an endpoint; none if it may use the `shared` ones.
    #[inline]
    pub(crate) fn pools(
        &self,
        shared: &Pools,
        client: IpAddr,
        cluster: &Cluster,
        index: usize,
        headers: &Headers,
    ) -> Option<Rc<PrivatePools>> {
        if !headers.has(CREDENTIALS) && self.logins.borrow().is_empty() {
            return None;
        }
        self.find_or_begin(shared, client, cluster, index, headers)
    }

    #[inline(never)]
    fn find_or_begin(
        &self,
        shared: &Pools,
        client: IpAddr,
        cluster: &Cluster,
        index: usize,
        headers: &Headers,
    ) -> Option<Rc<PrivatePools>> {
        let mut logins = self.logins.borrow_mut();
        let endpoint = cluster.endpoints[index].state.id;
        if let Some(login) = logins.iter_mut().find(|login| login.is_for(client, cluster)) {
            login.endpoint = endpoint;
            return Some(Rc::clone(&login.pools));
        }
        if !logs_in(headers) {
            return None;
        }
        let pools = Rc::new(shared.private());
        logins.retain(|login| login.cluster != cluster.name);
        logins.push(ClusterLogin {
            cluster: Arc::clone(&cluster.name),
            client,
            endpoint,
            pools: Rc::clone(&pools),
        });
        Some(pools)
    }
}
