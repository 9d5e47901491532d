//! What `/etc/resolv.conf` and `/etc/hosts` say. All containers of a pod share these files, and an init container may change them
//! after the sidecar has started.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::MetadataExt as _;

use bellwether_core::egress::host_name;

/// Number of bytes that are read of each file.
const MAX_FILE: u64 = 1 << 20;

/// The settings of the pod's resolver.
#[derive(Debug, Default)]
pub(super) struct Resolver {
    pub(super) servers: Vec<IpAddr>,
    search: Vec<Box<str>>,
}

impl Resolver {
    pub(super) fn parse(text: &str) -> Self {
        let mut this = Self::default();
        for mut words in lines(text) {
            match words.next() {
                Some("nameserver") => this.servers.extend(words.next().and_then(address)),
                Some("search" | "domain") => this.search = words.filter_map(host_name).collect(),
                _ => {}
            }
        }
        if this.servers.is_empty() {
            this.servers.push(Ipv4Addr::LOCALHOST.into());
        }
        this
    }

    /// The shorter names that an application may have written for a question, and which the search path has completed.
    pub(super) fn short_forms<'a>(&'a self, question: &'a str) -> impl Iterator<Item = &'a str> {
        self.search.iter().filter_map(|domain| below(question, domain))
    }

    /// `NAMESPACE/NAME` of the Service, if this is its name in the cluster's DNS or that of one of its pods.
    pub(super) fn service_named(&self, name: &str) -> Option<String> {
        let of_services = self.search.iter().find(|domain| domain.starts_with("svc."))?;
        let mut labels = below(name, of_services)?.rsplit('.');
        Some(format!("{}/{}", labels.next()?, labels.next()?))
    }
}

fn below<'a>(name: &'a str, domain: &str) -> Option<&'a str> {
    name.strip_suffix(domain)?.strip_suffix('.')
}

/// The names of each address in `/etc/hosts`.
pub(super) type Hosts = BTreeMap<IpAddr, Vec<Box<str>>>;

pub(super) fn parse_hosts(text: &str) -> Hosts {
    let mut hosts = Hosts::new();
    for mut words in lines(text) {
        if let Some(address) = words.next().and_then(address) {
            hosts
                .entry(address)
                .or_default()
                .extend(words.filter_map(host_name));
        }
    }
    hosts
}

fn lines(text: &str) -> impl Iterator<Item = impl Iterator<Item = &str>> {
    let without_comments = text.lines().filter_map(|line| line.split(['#', ';']).next());
    without_comments.map(str::split_whitespace)
}

/// Leaves out the interface of a link-local address.
fn address(word: &str) -> Option<IpAddr> {
    Some(word.split('%').next()?.parse::<IpAddr>().ok()?.to_canonical())
}

/// A file that is read again when it has changed.
#[derive(Debug, Default)]
pub(super) struct FollowedFile {
    /// Inode, length and time of the last change. None until it has been looked at, and zeros if it is missing.
    stamp: Option<(u64, u64, i64, i64)>,
}

impl FollowedFile {
    /// Its text, unless that is the same as at the last call.
    pub(super) fn changed(&mut self, path: &str) -> Option<String> {
        let found =
            fs::metadata(path).map(|found| (found.ino(), found.len(), found.mtime(), found.mtime_nsec()));
        let stamp = found.unwrap_or_default();
        if self.stamp == Some(stamp) {
            return None;
        }
        let mut bytes = Vec::new();
        if stamp != (0, 0, 0, 0) {
            // If this fails for lack of descriptors, the next call tries again.
            File::open(path)
                .ok()?
                .take(MAX_FILE)
                .read_to_end(&mut bytes)
                .ok()?;
        }
        self.stamp = Some(stamp);
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_path_gives_short_names_and_tells_services() {
        let resolver = Resolver::parse(
            "nameserver 10.96.0.10 # a\n;nameserver 192.0.2.1\nnameserver fe80::1%eth0\n\
             search shop.svc.k8s.test svc.k8s.test k8s.test corp.test.\n",
        );
        assert_eq!(format!("{:?}", resolver.servers), "[10.96.0.10, fe80::1]");
        assert_eq!(Vec::from_iter(resolver.short_forms("db.corp.test")), ["db"]);
        assert_eq!(resolver.short_forms("db.notcorp.test").count(), 0);
        for (name, service) in [
            ("db.shop.svc.k8s.test", Some("shop/db")),
            ("db-0.db.data.svc.k8s.test", Some("data/db")),
            // The cluster's DNS makes up such a name for any address.
            ("192-0-2-1.shop.pod.k8s.test", None),
            ("db.shop.svc.corp.test", None),
        ] {
            assert_eq!(resolver.service_named(name).as_deref(), service, "{name}");
        }
    }

    #[test]
    fn an_address_has_the_names_of_all_its_lines() {
        let hosts = parse_hosts("192.0.2.1\tA.test b # c\n# 192.0.2.1 d\nnonsense e\n192.0.2.1 f\n");
        assert_eq!(format!("{hosts:?}"), r#"{192.0.2.1: ["a.test", "b", "f"]}"#);
    }
}
