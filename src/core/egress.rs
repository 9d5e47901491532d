//! Which hosts outside the cluster an application may call.
//!
//! A `deny` in any policy wins. If any policy has an `allow`, a call must also match one of those lists. The order of policies and
//! rules never matters, so teams can write theirs independently.
//!
//! Invariant: a name is only the application's claim. Where a name alone admits a call, the verdict says so, and the caller must
//! then connect to an address that it has found for this name itself.

use core::net::{IpAddr, SocketAddr};
use std::fmt;
use std::str::FromStr;

use ipnet::IpNet;

/// The longest name that DNS can have.
const MAX_NAME: usize = 253;

/// One entry of `hosts`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostPattern {
    /// `*`, which also matches calls without a name.
    Any,
    /// One name, in lower case.
    Name(Box<str>),
    /// The names that end with this text, which begins with a dot.
    Below(Box<str>),
    /// A block of addresses, or a single one.
    Block(IpNet),
}

impl FromStr for HostPattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (first, length) = text
            .split_once('/')
            .map_or((text, None), |(first, rest)| (first, Some(rest)));
        if let Ok(address) = first.parse::<IpAddr>() {
            return block(address, length);
        }
        if text == "*" {
            return Ok(Self::Any);
        }
        let domain = text.strip_prefix("*.");
        match (host_name(domain.unwrap_or(text)), domain) {
            (Some(name), Some(_)) => Ok(Self::Below(format!(".{name}").into())),
            (Some(name), None) => Ok(Self::Name(name)),
            (None, _) if text.contains('/') => Err("write only the host, without a scheme or a path"),
            (None, _) if text.contains(':') => Err("write only the host, and put the port in `ports`"),
            (None, _) if text.contains('*') => Err("`*` can only be the first label, as in `*.example.com`"),
            (None, _) => Err("write a name such as `api.example.com`, or addresses such as `192.0.2.0/24`"),
        }
    }
}

fn block(address: IpAddr, length: Option<&str>) -> Result<HostPattern, &'static str> {
    if address != address.to_canonical() {
        return Err("write an IPv4 address without `::ffff:`");
    }
    let block = match length {
        Some(length) => length
            .parse()
            .ok()
            .and_then(|length| IpNet::new(address, length).ok()),
        None => Some(address.into()),
    };
    match block {
        Some(block) if block == block.trunc() => Ok(HostPattern::Block(block)),
        Some(_) => Err("write the first address of the block, as in `192.0.2.0/24`"),
        None => Err("the number after `/` can be at most 32 for IPv4, and 128 for IPv6"),
    }
}

/// A host name in lower case and without a final dot. None for any other text, and for what a resolver would read as an address.
#[must_use]
pub fn host_name(text: &str) -> Option<Box<str>> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_plain);
    let is_number = name
        .rsplit('.')
        .next()?
        .starts_with(|first: char| first.is_ascii_digit());
    (name.len() <= MAX_NAME && name.split('.').all(is_label) && !is_number)
        .then(|| name.to_ascii_lowercase().into())
}

impl HostPattern {
    fn has_address(&self, address: IpAddr) -> bool {
        match self {
            Self::Any => true,
            Self::Name(_) | Self::Below(_) => false,
            Self::Block(block) => block.contains(&address.to_canonical()),
        }
    }

    fn has_name(&self, name: &str) -> bool {
        match self {
            Self::Name(own) => **own == *name,
            Self::Below(end) => name.ends_with(&**end),
            Self::Any | Self::Block(..) => false,
        }
    }

    const fn is_of_names(&self) -> bool {
        matches!(self, Self::Name(_) | Self::Below(_))
    }
}

/// An entry of `allow` or `deny`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rule {
    /// It matches a call to any of these.
    pub hosts: Vec<HostPattern>,
    /// Empty for all ports.
    pub ports: Vec<u16>,
    /// True if plain HTTP to these hosts is parsed, whatever the port.
    pub parses_http: bool,
}

/// One policy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy {
    /// For messages.
    pub name: String,
    /// None if it restricts nothing but what it denies.
    pub allow: Option<Vec<Rule>>,
    /// These win over every `allow`.
    pub deny: Vec<Rule>,
}

/// The decision about one call.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// It may go to the address that the application has called.
    Allowed,
    /// It may go to an address of its name.
    AllowedByName,
    /// It may not be made.
    Denied(Denial<'a>),
}

/// Why a call is denied, with the name of the policy.
#[derive(Debug, PartialEq, Eq)]
pub enum Denial<'a> {
    /// It matches a rule in `deny`.
    Listed(&'a str),
    /// It matches no rule in any `allow`.
    Unlisted(&'a str),
}

impl fmt::Display for Denial<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listed(policy) => write!(f, "is in `deny` of the egress policy {policy}"),
            Self::Unlisted(policy) => write!(f, "is not in `allow` of the egress policy {policy}"),
        }
    }
}

/// The policies that apply together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policies(pub Vec<Policy>);

fn on_port<'a>(
    rules: impl IntoIterator<Item = &'a Rule>,
    port: u16,
) -> impl Iterator<Item = &'a HostPattern> {
    let rules = rules.into_iter();
    let rules = rules.filter(move |rule| rule.ports.is_empty() || rule.ports.contains(&port));
    rules.flat_map(|rule| &rule.hosts)
}

impl Policies {
    /// Decides about a call to this address. `name` must be a result of [`host_name`].
    #[must_use]
    pub fn judge(&self, address: SocketAddr, name: Option<&str>) -> Verdict<'_> {
        let has_address = |host: &HostPattern| host.has_address(address.ip());
        let has_name = |host: &HostPattern| name.is_some_and(|name| host.has_name(name));
        for policy in &self.0 {
            if on_port(&policy.deny, address.port()).any(|host| has_address(host) || has_name(host)) {
                return Verdict::Denied(Denial::Listed(&policy.name));
            }
        }
        let allowed = || on_port(self.allowing(), address.port());
        match self.0.iter().find(|policy| policy.allow.is_some()) {
            Some(_) if allowed().any(has_address) => Verdict::Allowed,
            Some(_) if allowed().any(has_name) => Verdict::AllowedByName,
            Some(policy) => Verdict::Denied(Denial::Unlisted(&policy.name)),
            None => Verdict::Allowed,
        }
    }

    /// True if a call to this address is allowed under any name.
    #[must_use]
    pub fn allows_any_name(&self, address: SocketAddr) -> bool {
        self.judge(address, None) == Verdict::Allowed
            && !on_port(self.denying(), address.port()).any(HostPattern::is_of_names)
    }

    /// True if some name is allowed on this port.
    #[must_use]
    pub fn allows_names(&self, port: u16) -> bool {
        on_port(self.allowing(), port).any(HostPattern::is_of_names)
    }

    /// The names that a call to this address may stand for if its protocol shows none, the denied ones first.
    #[must_use]
    pub fn candidates(&self, address: SocketAddr) -> Vec<&str> {
        let mut hosts = Vec::from_iter(on_port(self.denying(), address.port()));
        if self.judge(address, None) != Verdict::Allowed {
            hosts.extend(on_port(self.allowing(), address.port()));
        }
        let names = hosts.into_iter().filter_map(|host| match host {
            HostPattern::Name(name) => Some(&**name),
            HostPattern::Any | HostPattern::Below(_) | HostPattern::Block(..) => None,
        });
        names.collect()
    }

    /// True if plain HTTP to some host on this port is parsed.
    #[must_use]
    pub fn parses_port(&self, port: u16) -> bool {
        self.parsed(port).next().is_some()
    }

    /// True if plain HTTP to this host is parsed.
    #[must_use]
    pub fn parses(&self, address: SocketAddr, name: Option<&str>) -> bool {
        self.parsed(address.port())
            .any(|host| host.has_address(address.ip()) || name.is_some_and(|name| host.has_name(name)))
    }

    fn parsed(&self, port: u16) -> impl Iterator<Item = &HostPattern> {
        on_port(self.allowing().filter(|rule| rule.parses_http), port)
    }

    fn allowing(&self) -> impl Iterator<Item = &Rule> {
        self.0.iter().flat_map(|policy| policy.allow.iter().flatten())
    }

    fn denying(&self) -> impl Iterator<Item = &Rule> {
        self.0.iter().flat_map(|policy| &policy.deny)
    }
}

#[cfg(test)]
#[cfg(not(loom))]
mod tests {
    use super::*;
    use crate::rng::Prng;

    fn rule(hosts: &str, ports: &[u16]) -> Rule {
        Rule {
            hosts: hosts.split(' ').map(|host| host.parse().unwrap()).collect(),
            ports: ports.into(),
            parses_http: false,
        }
    }

    fn policy(name: &str, allow: Option<Vec<Rule>>, deny: Vec<Rule>) -> Policy {
        Policy {
            name: name.into(),
            allow,
            deny,
        }
    }

    #[test]
    fn a_denial_wins_and_lists_of_allowed_hosts_add_up() {
        let policies = Policies(vec![
            policy("a", Some(vec![rule("*.Example.com", &[443])]), Vec::new()),
            policy(
                "b",
                Some(vec![rule("192.0.2.0/24 2001:db8::/32", &[])]),
                Vec::new(),
            ),
            policy("c", None, vec![rule("bad.example.com 192.0.2.9", &[])]),
        ]);
        let unlisted = || Verdict::Denied(Denial::Unlisted("a"));
        let listed = || Verdict::Denied(Denial::Listed("c"));
        for (address, name, expected) in [
            ("203.0.113.1:443", Some("a.b.example.com"), Verdict::AllowedByName),
            ("203.0.113.1:80", Some("a.example.com"), unlisted()),
            ("203.0.113.1:443", Some("example.com"), unlisted()),
            ("203.0.113.1:443", Some("badexample.com"), unlisted()),
            ("203.0.113.1:443", None, unlisted()),
            ("192.0.2.1:25", None, Verdict::Allowed),
            ("[::ffff:192.0.2.1]:25", None, Verdict::Allowed),
            ("[2001:db8::1]:25", None, Verdict::Allowed),
            ("32.1.13.184:25", None, unlisted()),
            ("192.0.2.1:443", Some("bad.example.com"), listed()),
            ("192.0.2.9:443", Some("a.example.com"), listed()),
        ] {
            assert_eq!(
                policies.judge(address.parse().unwrap(), name),
                expected,
                "{address} {name:?}"
            );
        }
    }

    #[test]
    fn only_a_list_of_allowed_hosts_closes_the_others() {
        let address = "192.0.2.1:443".parse().unwrap();
        let open = Policies(vec![policy("a", None, vec![rule("a.example", &[80])])]);
        assert!(open.allows_any_name(address) && Policies::default().allows_any_name(address));
        assert!(!open.allows_any_name("192.0.2.1:80".parse().unwrap()));
        let closed = Policies(vec![policy("a", Some(Vec::new()), Vec::new())]);
        assert_eq!(
            closed.judge(address, Some("a.example")),
            Verdict::Denied(Denial::Unlisted("a"))
        );
    }

    #[test]
    fn a_mistaken_pattern_gets_the_advice_that_fits() {
        for (text, advice) in [
            ("https://a.example", "scheme"),
            ("a.example:443", "`ports`"),
            ("api*.example", "first label"),
            ("192.0.2.1/24", "first address"),
            ("192.0.2.0/33", "at most 32"),
            ("192.0.2", "write a name"),
            ("", "write a name"),
        ] {
            assert!(
                text.parse::<HostPattern>().unwrap_err().contains(advice),
                "{text}"
            );
        }
    }

    #[test]
    fn any_text_is_refused_or_becomes_a_plain_name() {
        const PARTS: [&str; 12] = ["a", "B", "1", "0x", ".", ".", "*", "/", ":", "ü", "<", "\n"];
        let mut rng = Prng::new(7);
        let mut names = 0;
        for _ in 0..20_000 {
            let length = rng.next_u64() % 8;
            let text: String = (0..length)
                .map(|_| PARTS[(rng.next_u64() % 12) as usize])
                .collect();
            let pattern = text.parse::<HostPattern>();
            if let Some(name) = host_name(&text) {
                names += 1;
                assert!(name.bytes().all(|byte| b"ab10x.".contains(&byte)), "{text:?}");
                assert!(
                    name.parse::<IpAddr>().is_err() && pattern.unwrap().has_name(&name),
                    "{text:?}"
                );
            }
        }
        assert!(names > 100);
    }
}
