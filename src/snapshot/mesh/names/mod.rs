//! The names under which this pod has received each address: from its DNS answers, and from `/etc/hosts`.
//!
//! The sidecar asks no name server itself. The kernel puts a copy of each answer into its sockets, and answers over TCP pass
//! through it like any other connection. Every sidecar keeps this record, so that a new policy finds the addresses that the
//! application has resolved long before.
//!
//! Invariant: whoever asks for the names of an address first reads all copies that are waiting, under the same lock. A call
//! therefore never depends on when the background task has last run.

mod answer;
mod journal;
mod record;
mod system;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::egress::{Alias, DNS_PORT, ReceivedName};
use bellwether_net::capture::dns::{self, Answers};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::answer::Answer;
pub use self::answer::AnswerStream;
use self::journal::Journal;
use self::record::{Entry, Lookup, NameRecord, Usage};
use self::system::{FollowedFile, Hosts, Resolver};

/// Greatest number of copies that are read from a socket at a time. It is more than the socket holds, and ends the turn of a flood.
const MAX_BATCH: usize = 4096;
/// Time after a failed save in which no other is tried, because each would write the whole record.
const SAVE_PAUSE: Duration = Duration::from_secs(10);
/// A name that was received this recently still resolves, even if one of the pod's name servers fails.
const STILL_RESOLVES: Duration = Duration::from_secs(3);

/// The names that this pod has received. They belong to the process, so reloads keep them.
#[derive(Debug, Default)]
pub struct PodNames(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    record: NameRecord,
    journal: Option<Journal>,
    save_failed_at: Option<Instant>,
    answers: Vec<UdpSocket>,
    empty_answers: Vec<UdpSocket>,
    buffer: Vec<u8>,
    resolver: Resolver,
    resolver_file: FollowedFile,
    hosts: Hosts,
    hosts_file: FollowedFile,
}

/// What the pod knows about one address.
#[derive(Debug, Clone, Default)]
pub(super) struct AddressNames {
    /// All its names, including the targets of CNAMEs.
    pub(super) received: Vec<ReceivedName>,
    /// The one to show to an operator.
    pub(super) label: Option<Arc<str>>,
    /// `NAMESPACE/NAME`, if the cluster's DNS has last given it as the address of a Service or of one of its pods.
    pub(super) service: Option<String>,
}

impl PodNames {
    /// Reads the record from this file, and saves it there from now on. Only the first call has an effect.
    pub fn keep_in(&self, path: impl FnOnce() -> PathBuf) {
        let mut state = self.0.lock();
        state.journal.get_or_insert_with(|| Journal::new(path()));
        state.catch_up();
    }

    /// Opens the sockets for the copies, unless they are open. When one of those returned is readable, call [`Self::catch_up`].
    ///
    /// # Errors
    /// Another program has one of the ports, or the process has no descriptors left.
    pub fn listen(&self) -> io::Result<Vec<UdpSocket>> {
        let mut state = self.0.lock();
        if state.answers.is_empty() {
            state.empty_answers = Answers::Empty.listen()?;
            state.answers = Answers::WithRecords.listen()?;
            state.buffer = vec![0; u16::MAX.into()];
        }
        state.answers.iter().map(UdpSocket::try_clone).collect()
    }

    /// Reads the copies that are waiting.
    pub fn catch_up(&self) {
        self.0.lock().catch_up();
    }

    /// False if the answers of the pod's name servers do not reach this sidecar.
    pub fn sees_answers(&self) -> bool {
        let state = self.0.lock();
        // A pod without IPv6 has a single socket, and gets no answers from such a server either.
        let is_usable = |server: &&IpAddr| server.is_ipv4() || state.answers.len() > 1;
        let mut servers = state.resolver.servers.iter().filter(is_usable);
        !state.answers.is_empty() && servers.all(|server| dns::are_copied(*server))
    }

    /// Takes the next bytes that a name server has sent over TCP. Call this before the application gets them.
    pub fn read_stream(&self, server: IpAddr, stream: &mut AnswerStream, bytes: &[u8]) {
        stream.push(bytes, |message| {
            let mut state = self.0.lock();
            state.catch_up();
            let new = state.take_answers(server.to_canonical(), Answer::all_in(message));
            state.save(&new);
        });
    }

    /// How often each name has failed to resolve since the last call, among those that `is_wanted` selects and that used to resolve.
    pub fn take_failed_lookups(&self, is_wanted: impl Fn(&str) -> bool) -> BTreeMap<Box<str>, u32> {
        let state = &mut *self.0.lock();
        let mut failed = BTreeMap::new();
        for socket in &state.empty_answers {
            for _ in 0..MAX_BATCH {
                let Ok(length) = socket.recv(&mut state.buffer) else {
                    break;
                };
                if let Some(name) = answer::failed_name(&state.buffer[..length]) {
                    *failed.entry(name).or_default() += 1;
                }
            }
        }
        let has_stopped =
            |name: &str| (state.record.last_received(name)).is_some_and(|at| at.elapsed() >= STILL_RESOLVES);
        failed.retain(|name, _| is_wanted(name) && has_stopped(name));
        failed
    }

    /// The name servers in `/etc/resolv.conf`.
    pub(super) fn servers(&self) -> Vec<IpAddr> {
        self.0.lock().resolver.servers.clone()
    }

    /// `is_of_cluster` tells whether a name server that `/etc/resolv.conf` does not list belongs to the cluster's DNS.
    pub(super) fn of(&self, address: IpAddr, is_of_cluster: impl Fn(IpAddr) -> bool) -> AddressNames {
        let address = address.to_canonical();
        let mut state = self.0.lock();
        state.catch_up();
        let lookups = Vec::from_iter(state.record.lookups(address).cloned());
        // `is_of_cluster` takes other locks.
        drop(state);
        let foreign = Vec::from_iter(
            lookups
                .iter()
                .map(|lookup| lookup.other_server.filter(|server| !is_of_cluster(*server))),
        );

        let State { resolver, hosts, .. } = &*self.0.lock();
        let written = hosts.get(&address).map_or(&[][..], Vec::as_slice);
        let mut names = AddressNames {
            label: written.first().map(|name| Arc::from(&**name)),
            ..AddressNames::default()
        };
        written.iter().for_each(|name| names.add(name, None, None));
        let mut questions = BTreeSet::new();
        for (lookup, foreign_server) in lookups.iter().zip(foreign) {
            let chain = lookup.names.iter().map(|name| &**name);
            let short = || (chain.clone().take(1)).flat_map(|question| resolver.short_forms(question));
            (chain.clone().chain(short())).for_each(|name| names.add(name, None, foreign_server));
            // The latest answer says where a name leads, so correcting a CNAME lifts the denial of its former target.
            let is_latest = questions.insert((lookup.names.first(), foreign_server));
            for asked in chain.clone().take(1).chain(short()).filter(|_| is_latest) {
                for target in chain.clone().skip(1) {
                    names.add(target, Some(Alias::Cname(asked.into())), foreign_server);
                }
            }
            // From the question to the first name outside the cluster, all stand for the same host.
            let services = chain
                .clone()
                .take_while(|name| resolver.service_named(name).is_some());
            for meant in chain.clone().take(services.clone().count() + 1) {
                for alias in short().chain(services.clone()).filter(|alias| *alias != meant) {
                    names.add(meant, Some(Alias::Local(alias.into())), foreign_server);
                }
            }
            if names.label.is_none() && foreign_server.is_none() {
                // A Service of the type ExternalName is a CNAME, and policies name the host behind it.
                let outside = chain.clone().find(|name| resolver.service_named(name).is_none());
                names.label = outside.or(chain.clone().next()).map(Arc::from);
                names.service = lookup
                    .names
                    .last()
                    .and_then(|owner| resolver.service_named(owner));
            }
        }
        names
    }

    /// Protects the names of a called address from being pushed out: the shown one if it has that, and otherwise all.
    pub(super) fn note_call(&self, address: IpAddr, shown: Option<&str>) {
        let address = address.to_canonical();
        let has_shown = |lookup: &Lookup| lookup.names.iter().any(|name| Some(&**name) == shown);
        let mut state = self.0.lock();
        let has_chosen = state.record.lookups(address).any(|lookup| has_shown(lookup));
        let risen =
            state
                .record
                .note_call(address, |lookup| !has_chosen || has_shown(lookup), Instant::now());
        state.save(&risen);
    }
}

impl AddressNames {
    pub(super) fn add(&mut self, name: &str, alias: Option<Alias>, foreign_server: Option<IpAddr>) {
        let is_same = |known: &ReceivedName| {
            *known.name == *name && known.alias == alias && known.foreign_server == foreign_server
        };
        if !self.received.iter().any(is_same) {
            self.received.push(ReceivedName {
                name: name.into(),
                alias,
                foreign_server,
            });
        }
    }
}

impl State {
    fn catch_up(&mut self) {
        if let Some(text) = self.resolver_file.changed("/etc/resolv.conf") {
            self.resolver = Resolver::parse(&text);
        }
        if let Some(text) = self.hosts_file.changed("/etc/hosts") {
            self.hosts = system::parse_hosts(&text);
        }
        // A file that cannot be written anew would be read again at every call.
        if self.save_failed_at.is_none() {
            for entry in self.journal.as_mut().map(Journal::news).unwrap_or_default() {
                self.record.add(entry, Instant::now());
            }
        }
        let mut new = Vec::new();
        for index in 0..self.answers.len() {
            for _ in 0..MAX_BATCH {
                let Ok((length, from)) = self.answers[index].recv_from(&mut self.buffer) else {
                    break;
                };
                if from.port() == DNS_PORT {
                    let answers = Answer::all_in(&self.buffer[..length]);
                    new.extend(self.take_answers(from.ip(), answers));
                }
            }
        }
        self.save(&new);
    }

    /// Returns the entries that are new.
    fn take_answers(&mut self, server: IpAddr, answers: Vec<Answer>) -> Vec<Entry> {
        let other_server = (!self.resolver.servers.contains(&server)).then_some(server);
        let entries = answers.into_iter().flat_map(|Answer { names, addresses }| {
            let lookup = Arc::new(Lookup { names, other_server });
            addresses.into_iter().map(move |address| Entry {
                address,
                lookup: Arc::clone(&lookup),
                usage: Usage::Received,
            })
        });
        let now = Instant::now();
        entries
            .filter(|entry| self.record.add(entry.clone(), now))
            .collect()
    }

    fn save(&mut self, entries: &[Entry]) {
        let Some(journal) = &mut self.journal else { return };
        if entries.is_empty() || self.save_failed_at.is_some_and(|at| at.elapsed() < SAVE_PAUSE) {
            return;
        }
        match journal.save(entries, &self.record) {
            Ok(()) => self.save_failed_at = None,
            Err(error) => {
                if self.save_failed_at.replace(Instant::now()).is_none() {
                    tracing::warn!(%error, "the names that this pod has resolved cannot be saved, so a restart of the sidecar would forget them");
                }
            }
        }
    }
}
