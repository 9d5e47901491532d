//! Which hosts outside the cluster an application may call.
//!
//! A `deny` in any policy wins. If any policy has an `allow`, a call must also match one of those lists. The order of policies and
//! rules never matters, so teams can write theirs independently.
//!
//! An address has the names under which the pod has received it. A name that a call shows, by SNI or `Host`, is only the
//! application's claim: it must be allowed too, and it chooses among the names of a shared address, but it never opens an address.

use core::net::{IpAddr, SocketAddr};
use std::fmt;
use std::str::FromStr;

use ipnet::IpNet;

/// The longest name that DNS can have.
const MAX_NAME: usize = 253;
/// The port of name servers.
pub const DNS_PORT: u16 = 53;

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

/// A name under which the pod has received an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedName {
    /// A result of [`host_name`].
    pub name: Box<str>,
    /// The name through which the application has come to it.
    pub alias: Option<Alias>,
    /// The name server, if the application has chosen it instead of the pod's own. An attacker's server would give any address an
    /// allowed name, so such a name counts only for `deny`, unless a policy vouches for that server.
    pub foreign_server: Option<IpAddr>,
}

/// A name that leads to another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Alias {
    /// One that the search path completes, or that of a Service of the type `ExternalName`. A call that shows it shows the other name.
    Local(Box<str>),
    /// Any other. It shares only the denials of its target, because anyone can point a CNAME at an allowed CDN.
    Cname(Box<str>),
}

/// What is known about a call to an outside address.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// Where the application has sent it.
    pub address: SocketAddr,
    /// The names of that address.
    pub received: &'a [ReceivedName],
    /// The name in its TLS hello or `Host` header, as a result of [`host_name`].
    pub shown: Option<&'a str>,
}

/// Why a call is denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denial<'a> {
    /// It matches a rule in `deny`.
    Listed {
        /// The policy with that rule.
        policy: &'a str,
        /// The name of the address that matches, unless the address itself or the shown name does.
        alias: Option<&'a str>,
    },
    /// It matches no rule in any `allow`. This is the first policy that has one.
    Unlisted(&'a str),
    /// It shows an allowed name, but its address has none.
    Unresolved,
    /// Its address has an allowed name only from this name server, which is not trusted.
    ForeignServer(IpAddr),
}

impl fmt::Display for Denial<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listed { policy, alias: None } => write!(f, "is in `deny` of the egress policy {policy}"),
            Self::Listed {
                policy,
                alias: Some(alias),
            } => write!(
                f,
                "has an address of {alias}, which is in `deny` of the egress policy {policy}"
            ),
            Self::Unlisted(policy) => write!(f, "is not in `allow` of the egress policy {policy}"),
            Self::Unresolved => f.write_str(
                "is allowed, but the application has called an address that this pod has not received for any allowed name",
            ),
            Self::ForeignServer(server) => write!(
                f,
                "is allowed, but its address came from the name server {server}, which is not the pod's own; \
                 to trust that server, allow its address with port {DNS_PORT}"
            ),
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
    /// Decides about a call.
    ///
    /// # Errors
    /// Why it may not be made.
    pub fn judge<'a>(&'a self, call: Call<'a>) -> Result<(), Denial<'a>> {
        let port = call.address.port();
        let has_address = |host: &HostPattern| host.has_address(call.address.ip());
        let is_shown = |received: &ReceivedName| {
            call.shown == Some(&received.name)
                || matches!(&received.alias, Some(Alias::Local(alias)) if call.shown == Some(alias))
        };
        let is_behind_shown = |received: &&ReceivedName| matches!(&received.alias, Some(Alias::Cname(alias)) if call.shown == Some(alias));
        let has_shown = |host: &HostPattern| {
            let mut meant = call
                .received
                .iter()
                .filter(|each| is_shown(each) && self.trusts(each));
            call.shown.is_some_and(|shown| host.has_name(shown))
                || meant.any(|each| host.has_name(&each.name))
        };
        let has_chosen = call
            .received
            .iter()
            .any(|each| is_shown(each) && self.trusts(each));
        let names = || call.received.iter().filter(|each| !has_chosen || is_shown(each));

        for Policy {
            name: policy, deny, ..
        } in &self.0
        {
            if on_port(deny, port).any(|host| has_address(host) || has_shown(host)) {
                return Err(Denial::Listed { policy, alias: None });
            }
            let mut reached = names().chain(call.received.iter().filter(is_behind_shown));
            if let Some(denied) =
                reached.find(|each| on_port(deny, port).any(|host| host.has_name(&each.name)))
            {
                let alias = Some(&*denied.name);
                return Err(Denial::Listed { policy, alias });
            }
        }
        let Some(closing) = self.0.iter().find(|policy| policy.allow.is_some()) else {
            return Ok(());
        };
        let allowed = || on_port(self.allowing(), port);
        if allowed().any(has_address) {
            return Ok(());
        }
        if call.shown.is_some() && !allowed().any(has_shown) {
            return Err(Denial::Unlisted(&closing.name));
        }
        let allowed_names = || names().filter(|each| allowed().any(|host| host.has_name(&each.name)));
        if allowed_names().any(|each| self.trusts(each)) {
            return Ok(());
        }
        Err(
            match (allowed_names().find_map(|each| each.foreign_server), call.shown) {
                (Some(server), _) => Denial::ForeignServer(server),
                (None, Some(_)) => Denial::Unresolved,
                (None, None) => Denial::Unlisted(&closing.name),
            },
        )
    }

    /// A policy vouches for a name server by listing both its address and the port. A rule for all ports or all hosts was not
    /// written with that in mind.
    fn trusts(&self, received: &ReceivedName) -> bool {
        received.foreign_server.is_none_or(|server| {
            let for_dns = self.allowing().filter(|rule| rule.ports.contains(&DNS_PORT));
            let mut hosts = for_dns.flat_map(|rule| &rule.hosts);
            hosts.any(|host| matches!(host, HostPattern::Block(block) if block.contains(&server)))
        })
    }

    /// True if a call to this address is allowed under any name.
    #[must_use]
    pub fn allows_any_name(&self, address: SocketAddr) -> bool {
        let nameless = Call {
            address,
            received: &[],
            shown: None,
        };
        self.judge(nameless).is_ok() && !on_port(self.denying(), address.port()).any(HostPattern::is_of_names)
    }

    /// True if some rule has a name, and so depends on the pod's DNS answers.
    #[must_use]
    pub fn has_names(&self) -> bool {
        let rules = self.allowing().chain(self.denying());
        rules.flat_map(|rule| &rule.hosts).any(HostPattern::is_of_names)
    }

    /// True if some name is allowed on this port.
    #[must_use]
    pub fn allows_names(&self, port: u16) -> bool {
        on_port(self.allowing(), port).any(HostPattern::is_of_names)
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

    /// An address, its names, the shown name and the verdict. `NAME@SERVER` is a name from a foreign server, `NAME=ALIAS` has a local
    /// alias, and `NAME<ALIAS` is the target of a CNAME.
    type Row<'a> = (&'a str, &'a str, Option<&'a str>, Result<(), Denial<'a>>);

    fn check(policies: &Policies, rows: &[Row<'_>]) {
        for &(address, names, shown, expected) in rows {
            let received = Vec::from_iter(names.split_whitespace().map(|word| {
                let (name, server) = word.split_once('@').unwrap_or((word, ""));
                let (name, alias) = match (name.split_once('='), name.split_once('<')) {
                    (Some((name, alias)), _) => (name, Some(Alias::Local(alias.into()))),
                    (_, Some((name, alias))) => (name, Some(Alias::Cname(alias.into()))),
                    _ => (name, None),
                };
                ReceivedName {
                    name: name.into(),
                    alias,
                    foreign_server: server.parse().ok(),
                }
            }));
            let call = Call {
                address: address.parse().unwrap(),
                received: &received,
                shown,
            };
            assert_eq!(policies.judge(call), expected, "{call:?}");
        }
    }

    const HTTPS: &str = "203.0.113.1:443";
    const UNLISTED: Result<(), Denial<'_>> = Err(Denial::Unlisted("a"));

    const fn listed(alias: Option<&str>) -> Result<(), Denial<'_>> {
        Err(Denial::Listed { policy: "c", alias })
    }

    fn shop() -> Policies {
        let servers = rule("198.51.100.53", &[DNS_PORT]);
        let blocks = rule("192.0.2.0/24 2001:db8::/32", &[]);
        Policies(vec![
            policy("a", Some(vec![rule("*.Ok.test", &[443])]), Vec::new()),
            policy("b", Some(vec![blocks, servers]), Vec::new()),
            policy("c", None, vec![rule("bad.ok.test *.prod.test 192.0.2.9", &[])]),
        ])
    }

    #[test]
    fn a_call_that_shows_a_local_alias_is_judged_by_the_name_behind_it() {
        let rows = [
            (HTTPS, "pay pay.ok.test=pay", Some("pay"), Ok(())),
            (HTTPS, "pay pay.ok.test", Some("pay"), UNLISTED),
            (HTTPS, "pay pay.ok.test=pay@203.0.113.53", Some("pay"), UNLISTED),
            ("192.0.2.1:443", "db db.prod.test=db", Some("db"), listed(None)),
            (
                "192.0.2.1:443",
                "db.prod.test=db a.ok.test",
                Some("a.ok.test"),
                Ok(()),
            ),
        ];
        check(&shop(), &rows);
    }

    #[test]
    fn a_cname_is_denied_with_its_target_but_not_allowed_with_it() {
        let names = "db.ok.test x.prod.test<db.ok.test a.ok.test";
        let rows = [
            (HTTPS, names, Some("db.ok.test"), listed(Some("x.prod.test"))),
            (HTTPS, names, Some("a.ok.test"), Ok(())),
            (
                HTTPS,
                "evil.test cdn.ok.test<evil.test",
                Some("evil.test"),
                UNLISTED,
            ),
        ];
        check(&shop(), &rows);
    }

    #[test]
    fn a_denial_wins_and_lists_of_allowed_hosts_add_up() {
        let rows = [
            (HTTPS, "a.b.ok.test", Some("a.b.ok.test"), Ok(())),
            ("203.0.113.1:80", "a.ok.test", Some("a.ok.test"), UNLISTED),
            (HTTPS, "ok.test", Some("ok.test"), UNLISTED),
            (HTTPS, "notok.test", Some("notok.test"), UNLISTED),
            (HTTPS, "", None, UNLISTED),
            ("192.0.2.1:25", "", None, Ok(())),
            ("192.0.2.1:25", "", Some("any.test"), Ok(())),
            ("[::ffff:192.0.2.1]:25", "", None, Ok(())),
            ("[2001:db8::1]:25", "", None, Ok(())),
            ("32.1.13.184:25", "", None, UNLISTED),
            ("192.0.2.1:443", "", Some("bad.ok.test"), listed(None)),
            ("192.0.2.9:443", "a.ok.test", Some("a.ok.test"), listed(None)),
        ];
        check(&shop(), &rows);
    }

    #[test]
    fn a_call_without_a_name_has_those_of_its_address() {
        let rows = [
            (HTTPS, "alias.test db.ok.test", None, Ok(())),
            (HTTPS, "alias.test", None, UNLISTED),
            (
                "192.0.2.1:3306",
                "db.prod.test",
                None,
                listed(Some("db.prod.test")),
            ),
            (HTTPS, "a.ok.test bad.ok.test", None, listed(Some("bad.ok.test"))),
        ];
        check(&shop(), &rows);
    }

    #[test]
    fn a_shown_name_chooses_among_those_of_its_address_and_opens_no_other() {
        let shared = "a.ok.test bad.ok.test other.test";
        let rows = [
            (HTTPS, shared, Some("a.ok.test"), Ok(())),
            (HTTPS, shared, Some("bad.ok.test"), listed(None)),
            (HTTPS, shared, Some("other.test"), UNLISTED),
            (HTTPS, shared, Some("b.ok.test"), listed(Some("bad.ok.test"))),
            // A reverse proxy that keeps its client's `Host`.
            (HTTPS, "legacy.ok.test", Some("www.ok.test"), Ok(())),
            (HTTPS, "legacy.ok.test", Some("www.test"), UNLISTED),
            (HTTPS, "other.test", Some("a.ok.test"), Err(Denial::Unresolved)),
            (HTTPS, "", Some("a.ok.test"), Err(Denial::Unresolved)),
        ];
        check(&shop(), &rows);
    }

    #[test]
    fn a_foreign_name_server_opens_nothing_unless_a_policy_lists_it_with_its_port() {
        let foreign = Err(Denial::ForeignServer([192, 0, 2, 53].into()));
        let rows = [
            (HTTPS, "a.ok.test@198.51.100.53", None, Ok(())),
            (HTTPS, "a.ok.test@192.0.2.53", None, foreign),
            (HTTPS, "a.ok.test@192.0.2.53", Some("a.ok.test"), foreign),
            (HTTPS, "a.ok.test@192.0.2.53 a.ok.test", Some("a.ok.test"), Ok(())),
            (
                "192.0.2.1:1",
                "a.prod.test@192.0.2.53",
                None,
                listed(Some("a.prod.test")),
            ),
            (
                "192.0.2.1:1",
                "a.prod.test x@192.0.2.53",
                Some("x"),
                listed(Some("a.prod.test")),
            ),
        ];
        check(&shop(), &rows);
    }

    #[test]
    fn only_a_list_of_allowed_hosts_closes_the_others() {
        let address = "192.0.2.1:443".parse().unwrap();
        let open = Policies(vec![policy("a", None, vec![rule("a.example", &[80])])]);
        assert!(open.allows_any_name(address) && Policies::default().allows_any_name(address));
        assert!(!open.allows_any_name("192.0.2.1:80".parse().unwrap()));
        let closed = Policies(vec![policy("a", Some(Vec::new()), Vec::new())]);
        check(&closed, &[(HTTPS, "a.example", Some("a.example"), UNLISTED)]);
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
