//! DNS queries with hickory, for one server and one name at a time.
//!
//! The order of servers and names is decided here and not by the library, because differences in it make resolvers disagree.
//! Servers are asked in their order, the next one only when one did not answer or could not; so an internal server is never
//! overtaken by an external one. A name of the search list whose lookup fails makes the whole answer a failure unless another
//! name is found: "no such name" is only reported when every query had that answer.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolveHosts, ResolverConfig};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RData, RecordType};

use super::resolver::{LookupResult, Resolver, ServiceRecord};
use super::system::{Conf, LookupName, in_hosts};

/// Context of one query: the system's files as they are now, and the servers that did not answer.
pub(super) struct Lookups {
    conf: Conf,
    /// True if the servers come from the system's own files.
    is_system: bool,
    hosts: Vec<u8>,
    servers: Vec<NameServer>,
    queries: Arc<AtomicU32>,
}

struct NameServer {
    address: SocketAddr,
    resolver: TokioResolver,
    /// True if a part of this query has timed out here: the other parts ask this server last.
    is_silent: AtomicBool,
}

/// Reason why there are no records.
enum Miss {
    /// A server reports that there are none.
    Nothing(Arc<str>),
    /// Servers answered with an error; they may be able to answer for another name.
    Trouble(Arc<str>),
    /// No server answered.
    Silence(Arc<str>),
}

type Records = Result<Lookup, Miss>;

/// Record types that are queried together.
#[derive(Clone, Copy)]
enum RecordTypes {
    Addresses,
    Services,
}

impl Lookups {
    /// Reads the system's files, outside the runtime's threads.
    pub(super) async fn prepare(settings: &Resolver) -> Result<Self, Arc<str>> {
        let settings = settings.clone();
        match tokio::task::spawn_blocking(move || Self::read(&settings)).await {
            Ok(read) => read.map_err(Arc::from),
            Err(error) => Err(format!("reading the resolver's files: {error}").into()),
        }
    }

    /// Adds each query that is sent to `queries`.
    pub(super) fn counted_in(self, queries: &Arc<AtomicU32>) -> Self {
        Self {
            queries: Arc::clone(queries),
            ..self
        }
    }

    fn read(settings: &Resolver) -> Result<Self, String> {
        let conf = match &settings.servers {
            Some(servers) => Conf::of(servers, settings.timeout),
            None => Conf::read()?,
        };
        let hosts = settings.hosts.as_ref().map(std::fs::read);
        let mut servers = Vec::with_capacity(conf.servers.len());
        for server in &conf.servers {
            servers.push(NameServer {
                address: *server,
                resolver: client(*server, &conf, conf.tcp_only)?,
                is_silent: AtomicBool::new(false),
            });
        }
        if conf.rotate {
            let turn = TURN.fetch_add(1, Ordering::Relaxed) % servers.len().max(1);
            servers.rotate_left(turn);
        }
        Ok(Self {
            conf,
            is_system: settings.servers.is_none(),
            // Without a hosts file, names are looked up all the same.
            hosts: hosts.and_then(Result::ok).unwrap_or_default(),
            servers,
            queries: Arc::default(),
        })
    }

    /// Time limit for a query: enough to ask every server as often as the system's settings say, twice, because a search without
    /// a result ends with the name as it was written.
    pub(super) fn wait_limit(&self) -> Duration {
        let rounds = self.conf.attempts * u32::try_from(self.servers.len()).unwrap_or(1);
        self.conf.timeout * rounds * 2
    }

    /// Resolves a host name from the configuration.
    pub(super) async fn addresses(&self, host: &str) -> (LookupResult<IpAddr>, LookupResult<IpAddr>) {
        if let Some(known) = self.known(host) {
            return known;
        }
        let (v4, v6) = self.search(host, RecordTypes::Addresses).await;
        let (v4, v6) = (heard(v4, RData::ip_addr), heard(v6, RData::ip_addr));
        match (&v4, &v6) {
            (LookupResult::Nothing(_), LookupResult::Nothing(_)) if self.is_system => {
                // The C library repeats the search, for both families.
                let names = self.conf.candidates(host).map_or(0, |names| names.len() as u32);
                self.queries.fetch_add(2 * names, Ordering::Relaxed);
                elsewhere(host).await.unwrap_or((v4, v6))
            }
            _ => (v4, v6),
        }
    }

    /// Resolves an SRV target, without the search list (RFC 2782).
    pub(super) async fn target(&self, host: &str) -> (LookupResult<IpAddr>, LookupResult<IpAddr>) {
        match self.known(host) {
            Some(known) => known,
            None => self.addresses(&format!("{host}.")).await,
        }
    }

    /// Addresses from the hosts file, without a TTL because the file is read for every query.
    fn known(&self, host: &str) -> Option<(LookupResult<IpAddr>, LookupResult<IpAddr>)> {
        by_family(in_hosts(&self.hosts, host))
    }

    pub(super) async fn services(&self, name: &str) -> LookupResult<ServiceRecord> {
        let (services, _) = self.search(name, RecordTypes::Services).await;
        heard(services, |data| match data {
            RData::SRV(srv) => Some(ServiceRecord {
                target: Arc::from(srv.target.to_utf8().trim_end_matches('.')),
                port: srv.port,
                weight: srv.weight,
                priority: srv.priority,
            }),
            _ => None,
        })
    }

    /// Tries the names that `written` may stand for, until one has records of either type.
    async fn search(&self, written: &str, wanted: RecordTypes) -> (Records, Records) {
        let candidates = match self.conf.candidates(written) {
            Ok(candidates) => candidates,
            Err(why) => return (Err(Miss::Trouble(why.into())), Err(Miss::Nothing("".into()))),
        };
        let is_one = candidates.len() == 1;
        let (mut nothing, mut failed) = (None, None);
        let mut is_over = false;
        for LookupName { name, as_written } in candidates {
            if is_over && !as_written {
                continue;
            }
            let (first, second) = self.look_up(&name, wanted).await;
            if first.is_ok() || second.is_ok() {
                return (first, second);
            }
            let silences = [&first, &second].map(|records| matches!(records, Err(Miss::Silence(_))));
            // As in glibc: after a timeout only the name as written is tried.
            is_over |= silences == [true, true];
            for miss in [first, second].into_iter().filter_map(Result::err) {
                let about = |why: Arc<str>| match is_one {
                    true => why,
                    false => format!("{name}: {why}").into(),
                };
                match miss {
                    Miss::Nothing(why) => nothing = nothing.or_else(|| Some(about(why))),
                    Miss::Trouble(why) | Miss::Silence(why) => failed = failed.or_else(|| Some(about(why))),
                }
            }
        }
        let miss = || match (&failed, &nothing) {
            (Some(why), _) => Miss::Trouble(Arc::clone(why)),
            (None, Some(why)) => Miss::Nothing(Arc::clone(why)),
            (None, None) => Miss::Nothing("no such name".into()),
        };
        (Err(miss()), Err(miss()))
    }

    /// Queries the records of one complete name.
    async fn look_up(&self, name: &Name, wanted: RecordTypes) -> (Records, Records) {
        let v4 = match wanted {
            RecordTypes::Addresses => self.ask(name, RecordType::A),
            RecordTypes::Services => {
                let none = Err(Miss::Nothing("not asked for".into()));
                return (self.ask(name, RecordType::SRV).await, none);
            }
        };
        if self.conf.no_aaaa {
            return (v4.await, Err(Miss::Nothing("IPv6 is not asked for".into())));
        }
        let v6 = self.ask(name, RecordType::AAAA);
        tokio::pin!(v4, v6);
        let late = || Err(Miss::Silence("no answer in time".into()));
        tokio::select! {
            first = &mut v4 => (first, tokio::time::timeout(GRACE, v6).await.unwrap_or_else(|_| late())),
            first = &mut v6 => {
                // IPv4 may take as long as the whole query, unless IPv6 has found something.
                let second = if first.is_ok() {
                    tokio::time::timeout(GRACE, v4).await.unwrap_or_else(|_| late())
                } else {
                    v4.await
                };
                (second, first)
            }
        }
    }

    async fn query(&self, server: &NameServer, name: &Name, kind: RecordType) -> Result<Lookup, NetError> {
        // A datagram holds a dozen SRV records, and Consul leaves out the rest without the flag for truncation.
        if kind == RecordType::SRV
            && !self.is_system
            && let Ok(tcp) = client(server.address, &self.conf, true)
            && let Ok(Ok(found)) =
                tokio::time::timeout(self.conf.timeout / 4, Box::pin(tcp.lookup(name.clone(), kind))).await
        {
            return Ok(found);
        }
        server.resolver.lookup(name.clone(), kind).await
    }

    /// Asks one server after the other until one has an answer.
    async fn ask(&self, name: &Name, kind: RecordType) -> Records {
        let mut miss = Miss::Silence("no name server".into());
        for _ in 0..self.conf.attempts {
            let (silent, speaking): (Vec<&NameServer>, Vec<&NameServer>) =
                self.servers.iter().partition(|server| server.is_silent());
            for server in speaking.into_iter().chain(silent) {
                self.queries.fetch_add(1, Ordering::Relaxed);
                let asked = self.query(server, name, kind);
                let answer = match tokio::time::timeout(self.conf.timeout, asked).await {
                    Ok(answer) => judge(answer, kind),
                    Err(_elapsed) => Err(Miss::Silence("no answer in time".into())),
                };
                match answer {
                    Ok(_) | Err(Miss::Nothing(_)) => return answer,
                    Err(other) => {
                        let is_silent = matches!(other, Miss::Silence(_));
                        server.is_silent.store(is_silent, Ordering::Relaxed);
                        // An error from one server says more than the silence of another.
                        if !is_silent || matches!(miss, Miss::Silence(_)) {
                            miss = other;
                        }
                    }
                }
            }
            if matches!(miss, Miss::Trouble(_)) {
                break;
            }
        }
        Err(miss)
    }
}

impl NameServer {
    fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }
}

fn client(server: SocketAddr, conf: &Conf, tcp_only: bool) -> Result<TokioResolver, String> {
    let (mut udp, mut tcp) = (ConnectionConfig::udp(), ConnectionConfig::tcp());
    (udp.port, tcp.port) = (server.port(), server.port());
    let connections = if tcp_only { vec![tcp] } else { vec![udp, tcp] };
    let server = NameServerConfig::new(server.ip(), true, connections);
    let config = ResolverConfig::from_name_servers(vec![server]);
    let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
    let options = builder.options_mut();
    options.timeout = conf.timeout;
    options.attempts = 0;
    options.edns0 = conf.edns0;
    options.cache_size = 0;
    options.use_hosts_file = ResolveHosts::Never;
    // The TTLs of CNAMEs on the way count too.
    options.preserve_intermediates = true;
    builder.build().map_err(|error| error.to_string())
}

/// Asks the C library for names from other sources than hosts file and DNS (`nsswitch.conf`): the machine's own name, mDNS, a
/// directory.
async fn elsewhere(host: &str) -> Option<(LookupResult<IpAddr>, LookupResult<IpAddr>)> {
    let found = tokio::net::lookup_host((host, 0)).await.ok()?;
    by_family(found.map(|address| address.ip()).collect())
}

/// Splits addresses from a source without TTLs by family; `None` if there are none.
fn by_family(found: Vec<IpAddr>) -> Option<(LookupResult<IpAddr>, LookupResult<IpAddr>)> {
    if found.is_empty() {
        return None;
    }
    let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = found.into_iter().partition(IpAddr::is_ipv4);
    let heard = |found: Vec<IpAddr>| match &*found {
        [] => LookupResult::Nothing("not of this family".into()),
        _ => LookupResult::Found(found, None),
    };
    Some((heard(v4), heard(v6)))
}

fn judge(answer: Result<Lookup, NetError>, kind: RecordType) -> Records {
    let code = match answer {
        Ok(found) => {
            let has_any = found.answers().iter().any(|record| record.record_type() == kind);
            return if has_any {
                Ok(found)
            } else {
                Err(Miss::Nothing("no such records".into()))
            };
        }
        Err(NetError::Dns(DnsError::NoRecordsFound(none))) => none.response_code,
        Err(NetError::Dns(DnsError::ResponseCode(code))) => code,
        Err(NetError::NoConnections) => return Err(Miss::Silence("no name server could be reached".into())),
        Err(error) => return Err(Miss::Silence(error.to_string().into())),
    };
    Err(match code {
        ResponseCode::NXDomain => Miss::Nothing("no such name (NXDOMAIN)".into()),
        ResponseCode::NoError => Miss::Nothing("the name has no such records".into()),
        code => Miss::Trouble(code.to_str().into()),
    })
}

fn heard<T>(records: Records, pick: impl Fn(&RData) -> Option<T>) -> LookupResult<T> {
    match records {
        Ok(lookup) => {
            let records = lookup.answers();
            let ttl = records.iter().map(|record| record.ttl).min();
            LookupResult::Found(
                records.iter().filter_map(|record| pick(&record.data)).collect(),
                ttl.map(|seconds| Duration::from_secs(seconds.into())),
            )
        }
        Err(Miss::Nothing(why)) => LookupResult::Nothing(why),
        Err(Miss::Trouble(why) | Miss::Silence(why)) => LookupResult::Failed(why),
    }
}

/// Time limit for the second address family after the first has answered: on networks that drop AAAA it never does.
const GRACE: Duration = Duration::from_secs(2);
/// Counter for `rotate`, with which every query begins with the next server.
static TURN: AtomicUsize = AtomicUsize::new(0);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_server_that_cannot_be_reached_is_named_as_the_cause() {
        let result = judge(Err(NetError::NoConnections), RecordType::A);
        assert!(matches!(result, Err(Miss::Silence(why)) if &*why == "no name server could be reached"));
    }
}
