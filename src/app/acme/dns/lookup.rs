//! Questions to DNS for a challenge: where its record belongs, and whether the name servers have it.
//!
//! The record is looked for at the name servers of its zone, because a resolver would remember that it was missing.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::time::{Instant, sleep};

use super::exchange::exchange;
use bellwether_net::Address;
use bellwether_net::tls::{AcmeDns, DnsMethod};

const MAX_CNAMES: usize = 8;
/// A zone that lists more name servers is checked at the first ones.
const MAX_NAME_SERVERS: usize = 13;
const LONGEST_INTERVAL: Duration = Duration::from_secs(4);

/// The servers that are asked.
pub(super) struct Resolvers {
    /// The server that takes updates. It is asked first, because it also knows zones that are not public.
    primary: Option<Address>,
    resolvers: Vec<Address>,
    /// True if the operator has named the resolvers.
    are_configured: bool,
}

impl Resolvers {
    pub(super) fn new(settings: &AcmeDns) -> Result<Self, String> {
        let are_configured = !settings.resolvers.is_empty();
        let resolvers = if are_configured {
            settings.resolvers.clone()
        } else {
            let system = tokio::task::block_in_place(bellwether_remote::discovery::dns::system_servers);
            let system = system.map_err(|error| format!("{error}; set `acme.dns.resolvers`"))?;
            system.into_iter().map(address).collect()
        };
        let primary = match &settings.method {
            DnsMethod::Updates(updates) => Some(updates.server.clone()),
            DnsMethod::Command(_) => None,
        };
        Ok(Self {
            primary,
            resolvers,
            are_configured,
        })
    }

    /// Name of the TXT record for a domain, at the end of its CNAMEs.
    pub(super) async fn record_name(&self, domain: &Name) -> Result<Name, String> {
        let below = |label| {
            domain
                .prepend_label(label)
                .map_err(|error| format!("{domain}: {error}"))
        };
        let own = below("_acme-challenge")?;
        let Some(mut name) = self.alias(&own).await else {
            return Ok(own);
        };
        // `*.example.com CNAME …` also answers for this name, but only until the name has a record.
        if self.alias(&below("*")?).await.as_ref() == Some(&name) {
            return Ok(own);
        }
        for _ in 0..MAX_CNAMES {
            match self.alias(&name).await {
                Some(next) => name = next,
                None if is_plain(&name) => return Ok(name),
                None => {
                    return Err(format!(
                        "the CNAME of {own} leads to a name with special characters"
                    ));
                }
            }
        }
        Err(format!("{own} has a loop of CNAMEs, or more than {MAX_CNAMES}"))
    }

    /// Target of a CNAME. A failed lookup counts as none: a command may need no resolver, and later steps report it.
    async fn alias(&self, name: &Name) -> Option<Name> {
        let response = self.ask(name, RecordType::CNAME).await.ok()?;
        response.answers.into_iter().find_map(|record| match record.data {
            RData::CNAME(target) if record.name == *name => Some(target.0.to_lowercase()),
            _ => None,
        })
    }

    /// The zone that has a name, by its SOA record.
    pub(super) async fn zone(&self, name: &Name) -> Result<Name, String> {
        let mut candidate = name.clone();
        while !candidate.is_root() {
            let response = self.ask(&candidate, RecordType::SOA).await;
            let response = response.map_err(|error| format!("the zone of {name} was not found: {error}"))?;
            // After a CNAME, the SOA is that of its target.
            let is_alias = response
                .answers
                .iter()
                .any(|record| record.record_type() == RecordType::CNAME);
            let mut records = response.answers.iter().chain(&response.authorities);
            let soa =
                records.find(|record| record.record_type() == RecordType::SOA && record.name.zone_of(name));
            match soa {
                Some(soa) if !is_alias => return Ok(soa.name.clone()),
                _ => candidate = candidate.base_name(),
            }
        }
        Err(format!("no zone has {name}"))
    }

    /// Waits until a server has the value, and none responds without it. Servers that cannot be reached are not waited for:
    /// this machine may have no IPv6, or no way to them at all.
    pub(super) async fn wait_for(&self, name: &Name, value: &str, limit: Duration) -> Result<(), String> {
        let give_up = Instant::now() + limit;
        let servers = self.name_servers(name).await;
        let request = question(name, RecordType::TXT);
        let mut interval = Duration::from_millis(250);
        let mut lacking = vec![None; servers.len()];
        loop {
            let responses = join_all(servers.iter().map(|server| exchange(server, &request))).await;
            let mut is_served = false;
            let mut errors = Vec::new();
            for ((server, lacks), response) in servers.iter().zip(&mut lacking).zip(responses) {
                match response.and_then(|response| usable(server, response.message)) {
                    Ok(response) if has_value(&response, value) => {
                        is_served = true;
                        *lacks = None;
                    }
                    Ok(_) => *lacks = Some(format!("{server} does not have it")),
                    // A server that has responded without the value is still waited for.
                    Err(error) => errors.push(error),
                }
            }
            if is_served && lacking.iter().all(Option::is_none) {
                return Ok(());
            }
            if Instant::now() >= give_up {
                let causes: Vec<_> = lacking.into_iter().flatten().chain(errors).collect();
                return Err(format!(
                    "the TXT record {name} is not served after {limit:?} ({}); in `acme.dns`, raise `timeout`, \
                     name other `resolvers`, or set `wait_for_record: false` and a `delay`",
                    causes.join("; ")
                ));
            }
            sleep(interval).await;
            interval = LONGEST_INTERVAL.min(interval * 2);
        }
    }

    /// Servers at which the authority may look for a record.
    async fn name_servers(&self, name: &Name) -> Vec<Address> {
        let mut servers = Vec::from_iter(self.primary.clone());
        if let Ok(zone) = self.zone(name).await
            && !self.are_name_servers_of(&zone).await
        {
            servers.extend(self.listed_by(&zone).await);
        } else {
            servers.extend(self.resolvers.iter().cloned());
        }
        if servers.is_empty() {
            servers.clone_from(&self.resolvers);
        }
        servers
    }

    /// True if the operator has named servers of the zone itself, whose addresses or ports may not be the public ones.
    async fn are_name_servers_of(&self, zone: &Name) -> bool {
        let Some(first) = self.resolvers.first().filter(|_| self.are_configured) else {
            return false;
        };
        let response = exchange(first, &question(zone, RecordType::SOA)).await;
        response.is_ok_and(|response| response.message.authoritative)
    }

    /// Addresses of the NS records of a zone.
    async fn listed_by(&self, zone: &Name) -> Vec<Address> {
        let listed = self.ask(zone, RecordType::NS).await;
        let mut lookups = Vec::new();
        for record in listed
            .iter()
            .flat_map(|listed| &listed.answers)
            .take(MAX_NAME_SERVERS)
        {
            if let RData::NS(host) = &record.data {
                lookups.extend([RecordType::A, RecordType::AAAA].map(|kind| self.ask(&host.0, kind)));
            }
        }
        let responses = join_all(lookups).await.into_iter().flatten();
        let ips =
            responses.filter_map(|response| response.answers.iter().find_map(|record| record.data.ip_addr()));
        ips.map(|ip| address(SocketAddr::new(ip, 53))).collect()
    }

    /// The response of the first server that knows.
    async fn ask(&self, name: &Name, kind: RecordType) -> Result<Message, String> {
        let request = question(name, kind);
        let mut errors = Vec::new();
        for server in self.primary.iter().chain(&self.resolvers) {
            let response = exchange(server, &request).await;
            match response.and_then(|response| usable(server, response.message)) {
                Ok(response) => return Ok(response),
                Err(error) => errors.push(error),
            }
        }
        errors.dedup();
        Err(errors.join("; "))
    }
}

fn question(name: &Name, kind: RecordType) -> Message {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    request.add_query(Query::query(name.clone(), kind));
    request
}

/// Refuses errors, and referrals to other servers.
fn usable(server: &Address, response: Message) -> Result<Message, String> {
    let has = |kind| {
        response
            .authorities
            .iter()
            .any(|record| record.record_type() == kind)
    };
    let is_referral = response.answers.is_empty()
        && !response.authoritative
        && has(RecordType::NS)
        && !has(RecordType::SOA);
    match response.response_code {
        ResponseCode::NoError if is_referral => Err(format!("{server} does not have the zone")),
        ResponseCode::NoError | ResponseCode::NXDomain => Ok(response),
        code => Err(format!("{server}: {code}")),
    }
}

fn has_value(response: &Message, value: &str) -> bool {
    let mut records = response.answers.iter();
    records
        .any(|record| matches!(&record.data, RData::TXT(text) if text.txt_data.concat() == value.as_bytes()))
}

/// True for a name that a script cannot take for an option or for syntax.
fn is_plain(name: &Name) -> bool {
    let text = name.to_ascii();
    !text.starts_with(['-', '.'])
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn address(server: SocketAddr) -> Address {
    Address::Tcp {
        host: server.ip().to_string(),
        port: server.port(),
    }
}
