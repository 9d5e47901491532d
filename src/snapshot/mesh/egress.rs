//! The egress policies of a sidecar, and the lookups that their decisions need.
//!
//! Invariant: a call that only its name admits goes to an address that the sidecar has found for this name. If the application has
//! called another one, the call is sent to the sidecar's instead. Refusing it would be wrong, because two queries for one name
//! often get different answers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bellwether_core::egress::{Policies, Verdict};

use super::host_addresses::HostAddresses;

/// The value of `mesh.egress`.
#[derive(Debug)]
pub struct Egress {
    /// The policies that are not in audit mode.
    pub enforced: Policies,
    /// Those together with the others.
    pub all: Policies,
    addresses: HostAddresses,
}

/// The address to which a call may go, or the reason why it is denied.
pub type Clearance = Result<SocketAddr, Arc<str>>;

impl Egress {
    /// `all` must include `enforced`.
    pub(crate) fn new(enforced: Policies, all: Policies) -> Self {
        Self {
            enforced,
            all,
            addresses: HostAddresses::default(),
        }
    }

    /// True if some policy is in audit mode.
    pub const fn is_audited(&self) -> bool {
        self.all.0.len() > self.enforced.0.len()
    }

    /// Decides by `policies` about a call to this address that shows this name.
    pub async fn clear(&self, policies: &Policies, called: SocketAddr, name: Option<&str>) -> Clearance {
        let name = match name {
            Some(name) => Some(name),
            None => self.name_at(policies, called).await,
        };
        let subject = || name.map_or_else(|| called.to_string(), |name| format!("{name}:{}", called.port()));
        match (policies.judge(called, name), name) {
            (Verdict::Denied(denial), _) => Err(format!("{} {denial}", subject()).into()),
            (Verdict::Allowed, _) | (Verdict::AllowedByName, None) => Ok(called),
            (Verdict::AllowedByName, Some(name)) => {
                let found = self.addresses.of(name, called.ip()).await;
                choose(policies, called, name, &found).ok_or_else(|| {
                    format!(
                        "{} is allowed, but the sidecar finds no permitted address for this name",
                        subject()
                    )
                    .into()
                })
            }
        }
    }

    /// The name in a rule that has this address. Protocols such as those of databases show no name of their own.
    pub async fn name_at<'a>(&self, policies: &'a Policies, called: SocketAddr) -> Option<&'a str> {
        for name in policies.candidates(called) {
            if self.addresses.of(name, called.ip()).await.contains(&called.ip()) {
                return Some(name);
            }
        }
        None
    }
}

fn choose(policies: &Policies, called: SocketAddr, name: &str, found: &[IpAddr]) -> Option<SocketAddr> {
    if found.contains(&called.ip()) {
        return Some(called);
    }
    // The pod may have no route in the other family, and loopback would lead to the sidecar's own ports.
    let is_usable =
        |ip: &&IpAddr| ip.is_ipv4() == called.is_ipv4() && !ip.is_loopback() && !ip.is_unspecified();
    let mut usable = found
        .iter()
        .filter(is_usable)
        .map(|ip| SocketAddr::new(*ip, called.port()));
    usable.find(|address| !matches!(policies.judge(*address, Some(name)), Verdict::Denied(_)))
}

#[cfg(test)]
mod tests {
    use bellwether_core::egress::{Policy, Rule};

    use super::*;

    #[test]
    fn an_allowed_name_leads_only_to_its_own_permitted_addresses() {
        let rule = |host: &str| Rule {
            hosts: vec![host.parse().unwrap()],
            ..Rule::default()
        };
        let policies = Policies(vec![Policy {
            name: "shop".into(),
            allow: Some(vec![rule("a.example")]),
            deny: vec![rule("203.0.113.0/24")],
        }]);
        let chosen = |found: &[&str]| {
            let found = Vec::from_iter(found.iter().map(|ip| ip.parse().unwrap()));
            choose(&policies, "192.0.2.1:443".parse().unwrap(), "a.example", &found)
                .map(|address| address.to_string())
        };
        assert_eq!(chosen(&["192.0.2.2", "192.0.2.1"]).unwrap(), "192.0.2.1:443");
        assert_eq!(chosen(&["203.0.113.1", "192.0.2.2"]).unwrap(), "192.0.2.2:443");
        assert_eq!(
            chosen(&["203.0.113.1", "127.0.0.1", "0.0.0.0", "2001:db8::1"]),
            None
        );
    }
}
