//! Resolver settings of the system: `resolv.conf(5)` and `hosts(5)`, parsed as glibc does.
//!
//! Every other program of the machine resolves names by these files. A different interpretation would send requests to other
//! addresses than `curl` on the same machine, which is hard to diagnose.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use hickory_resolver::proto::rr::Name;
use resolv_conf::Config;

/// Servers, search list and options from `resolv.conf`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the options of the file, each by itself"
)]
pub(super) struct Conf {
    /// Name servers in the order in which they are asked.
    pub(super) servers: Vec<SocketAddr>,
    search: Vec<Name>,
    /// Number of dots from which on a name is tried as written before the search list, not after it.
    ndots: usize,
    /// True if a name without a dot is never tried as written.
    no_tld_query: bool,
    /// Time limit for one query to one server.
    pub(super) timeout: Duration,
    /// Number of rounds through the list of servers.
    pub(super) attempts: u32,
    /// True if every query begins with another server.
    pub(super) rotate: bool,
    pub(super) tcp_only: bool,
    pub(super) edns0: bool,
    /// True if IPv6 addresses are left out.
    pub(super) no_aaaa: bool,
}

/// Complete name to look up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LookupName {
    pub(super) name: Name,
    /// True if this is the name as written, without a domain of the search list.
    pub(super) as_written: bool,
}

impl Conf {
    /// Reads the system's file. Environment variables override it, as for other programs.
    pub(super) fn read() -> Result<Self, String> {
        let mut text = match std::fs::read(RESOLV_CONF) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(format!("{RESOLV_CONF}: {error}")),
        };
        for (variable, key) in [("LOCALDOMAIN", "search"), ("RES_OPTIONS", "options")] {
            if let Ok(value) = std::env::var(variable) {
                text.extend_from_slice(format!("\n{key} {value}\n").as_bytes());
            }
        }
        Ok(Self::parse(&text, |conf| conf.get_system_domain()))
    }

    /// Parses the file. `own_domain` is called only where the file has no `search` or `domain`, which replace the domain of the
    /// host's name.
    fn parse(text: &[u8], own_domain: impl FnOnce(&Config) -> Option<String>) -> Self {
        // Invalid lines are skipped, as glibc does.
        let (conf, _skipped) = Config::parse_with_errors(text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text));
        let mut search: Vec<String> = conf.get_last_search_or_domain().cloned().collect();
        if search.is_empty() {
            search.extend(own_domain(&conf));
        }
        let mut servers: Vec<SocketAddr> = conf
            .nameservers
            .iter()
            .take(MOST_SERVERS)
            .map(|server| SocketAddr::new(server.into(), PORT))
            .collect();
        if servers.is_empty() {
            servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        Self {
            servers,
            search: search
                .iter()
                .filter_map(|domain| Name::from_str_relaxed(domain).ok())
                .collect(),
            ndots: conf.ndots.min(15) as usize,
            no_tld_query: conf.no_tld_query,
            timeout: Duration::from_secs(conf.timeout.clamp(1, 30).into()),
            attempts: conf.attempts.clamp(1, 5),
            rotate: conf.rotate,
            tcp_only: conf.use_vc,
            edns0: conf.edns0,
            no_aaaa: conf.no_aaaa,
        }
    }

    /// Settings for explicit servers, without a search list.
    pub(super) fn of(servers: &[SocketAddr], timeout: Duration) -> Self {
        let attempts = 2;
        Self {
            servers: servers.to_vec(),
            timeout: timeout / attempts,
            // Without it Consul names three addresses, and does not say that there are more.
            edns0: true,
            attempts,
            ..Self::parse(b"", |_| None)
        }
    }

    /// Complete names that a written one may stand for, in the order in which they are tried.
    pub(super) fn candidates(&self, written: &str) -> Result<Vec<LookupName>, String> {
        let mut name = Name::from_str_relaxed(written).map_err(|error| format!("not a DNS name: {error}"))?;
        let is_complete = name.is_fqdn();
        let dots = written.matches('.').count();
        let searched = |domain: &Name| {
            let name = name.clone().append_domain(domain).ok()?;
            Some(LookupName {
                as_written: domain.is_root(),
                name,
            })
        };
        let mut candidates: Vec<LookupName> = if is_complete {
            Vec::new()
        } else {
            self.search.iter().filter_map(searched).collect()
        };
        name.set_fqdn(true);
        let as_written = LookupName {
            name,
            as_written: true,
        };
        // RFC 6761 §6.3: `localhost` is this machine, whatever a search list makes of it.
        if is_complete || dots >= self.ndots || as_written.name.is_localhost() {
            candidates.retain(|candidate| !candidate.as_written);
            candidates.insert(0, as_written);
        } else if candidates.is_empty()
            || (dots > 0 || !self.no_tld_query) && !candidates.contains(&as_written)
        {
            candidates.push(as_written);
        }
        Ok(candidates)
    }
}

/// Addresses of a name in a hosts file, in the order of the file.
pub(super) fn in_hosts(text: &[u8], name: &str) -> Vec<IpAddr> {
    let text = bellwether_core::text::lossy(text);
    let mut found = Vec::new();
    for line in text.lines() {
        let line = line.split('#').next().unwrap_or("");
        let mut words = line.split_whitespace();
        let Some(Ok(address)) = words.next().map(str::parse) else {
            continue;
        };
        if words.any(|known| known.eq_ignore_ascii_case(name)) && !found.contains(&address) {
            found.push(address);
        }
    }
    found
}

pub(super) const RESOLV_CONF: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
/// Greatest number of name servers; further ones are ignored (`MAXNS`).
const MOST_SERVERS: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    fn tried(conf: &str, written: &str) -> Vec<String> {
        let conf = Conf::parse(conf.as_bytes(), |_| Some("own.example".to_owned()));
        let candidates = conf.candidates(written).unwrap();
        candidates
            .iter()
            .map(|candidate| candidate.name.to_string())
            .collect()
    }

    #[test]
    fn names_are_tried_in_the_order_of_the_manual() {
        let cluster = "search a.local b.local\noptions ndots:3\n";
        assert_eq!(tried(cluster, "app"), ["app.a.local.", "app.b.local.", "app."]);
        assert_eq!(
            tried(cluster, "x.app"),
            ["x.app.a.local.", "x.app.b.local.", "x.app."]
        );
        assert_eq!(
            tried(cluster, "w.x.y.z"),
            ["w.x.y.z.", "w.x.y.z.a.local.", "w.x.y.z.b.local."]
        );
        assert_eq!(tried(cluster, "app."), ["app."]);
        assert_eq!(
            tried("search a.local\noptions no-tld-query", "app"),
            ["app.a.local."]
        );
        assert_eq!(tried("search . a.local", "app"), ["app.", "app.a.local."]);
        assert_eq!(tried("search -- lan", "my_app"), ["my_app.lan.", "my_app."]);
    }

    #[test]
    fn search_and_domain_replace_each_other_and_the_host_s_own() {
        assert_eq!(tried("", "app"), ["app.own.example.", "app."]);
        assert_eq!(tried("search a", "app"), ["app.a.", "app."]);
        assert_eq!(tried("search", "app"), ["app.own.example.", "app."]);
        assert_eq!(tried("search a b\ndomain c", "app"), ["app.c.", "app."]);
        assert_eq!(tried("domain c\nsearch a b", "app"), ["app.a.", "app.b.", "app."]);
    }

    #[test]
    fn options_are_read_and_kept_within_bounds() {
        let parse = |text: &str| Conf::parse(text.as_bytes(), |_| None);
        let conf = parse(
            "\u{feff}nameserver 10.0.0.1\r\nnameserver nonsense\r\nnameserver ::1\r\noptions rotate use-vc timeout:1 attempts:9 what:ever\r\n",
        );
        let servers: [SocketAddr; 2] = [([10, 0, 0, 1], 53).into(), "[::1]:53".parse().unwrap()];
        assert_eq!(conf.servers, servers);
        assert_eq!((conf.timeout, conf.attempts), (Duration::from_secs(1), 5));
        assert!(conf.rotate && conf.tcp_only && !conf.no_aaaa);
        assert_eq!(
            parse("# nothing").servers,
            [SocketAddr::from(([127, 0, 0, 1], 53))]
        );
    }

    #[test]
    fn a_hosts_file_has_comments_aliases_and_more_than_one_line_for_a_name() {
        let text = "\u{feff}10.0.0.1\tapp.test App # 10.0.0.9 app\r\n#10.0.0.2 app\n10.0.0.3 other app\n::1 app\nnonsense app\n10.0.0.1 app";
        let mut bytes = text.as_bytes().to_vec();
        bytes.extend(b"\n10.0.0.4 caf\xe9 # in another encoding");
        let found: Vec<String> = in_hosts(&bytes, "APP").iter().map(ToString::to_string).collect();
        assert_eq!(found, ["10.0.0.1", "10.0.0.3", "::1"]);
        assert!(in_hosts(text.as_bytes(), "app.").is_empty());
    }
}
