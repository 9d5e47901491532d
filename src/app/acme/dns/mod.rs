//! The DNS-01 challenge (RFC 8555 §8.4): publishes a TXT record, waits until it is served, and removes it.
//!
//! `example.com` and `*.example.com` have their records at one name, so single values are added and removed, never the whole
//! set. Invariant: a record is noted in a file before it is added, and the note stays until the record is removed. So the next
//! order of the name removes what a stopped proxy has left.

mod command;
mod exchange;
mod lookup;
mod update;

use std::path::PathBuf;

use hickory_proto::rr::Name;

use super::storage::{self, TxtRecord};
use bellwether_net::tls::{AcmeAuthority, AcmeDns, DnsMethod};
use lookup::Resolvers;

/// The challenge for one name of a certificate.
pub(super) struct DnsChallenge<'a> {
    settings: &'a AcmeDns,
    /// The name without `*.`.
    domain: &'a str,
    note: PathBuf,
    command_lock: PathBuf,
}

#[derive(Clone, Copy)]
enum Change {
    Add,
    Remove,
}

/// Reason why a change has failed.
enum ChangeError {
    /// It was not sent, or was refused.
    NotMade(String),
    /// It may have been made all the same.
    Uncertain(String),
}

impl From<String> for ChangeError {
    fn from(text: String) -> Self {
        Self::NotMade(text)
    }
}

impl<'a> DnsChallenge<'a> {
    pub(super) fn new(settings: &'a AcmeDns, authority: &AcmeAuthority, name: &'a str) -> Self {
        let domain = name.trim_start_matches("*.");
        Self {
            settings,
            domain,
            note: authority.file(name, "record"),
            command_lock: authority.file(domain, "command"),
        }
    }

    /// Adds the record, and returns when the authority can find it. [`Self::withdraw`] must follow, also after an error.
    pub(super) async fn publish(&self, value: String) -> Result<(), String> {
        self.withdraw().await;
        let resolvers = Resolvers::new(self.settings)?;
        let name = resolvers.record_name(&parse(self.domain)?).await?;
        let record = TxtRecord {
            name: name.to_ascii(),
            value,
        };
        storage::save(&self.note, &record)?;
        match self.change(Change::Add, &record).await {
            Ok(()) => {}
            Err(ChangeError::Uncertain(text)) => return Err(text),
            Err(ChangeError::NotMade(text)) => {
                self.remove_note();
                return Err(text);
            }
        }
        if self.settings.waits_for_record {
            resolvers
                .wait_for(&name, &record.value, self.settings.timeout)
                .await?;
        }
        tokio::time::sleep(self.settings.delay).await;
        Ok(())
    }

    /// Removes the noted record, if there is one. A failure is no reason to go without the certificate.
    pub(super) async fn withdraw(&self) {
        let Ok(Some(record)) = storage::read::<TxtRecord>(&self.note) else {
            return;
        };
        match self.change(Change::Remove, &record).await {
            Ok(()) => self.remove_note(),
            Err(ChangeError::NotMade(error) | ChangeError::Uncertain(error)) => tracing::warn!(
                record = record.name,
                value = record.value,
                error,
                "a TXT record of ACME may be left in DNS"
            ),
        }
    }

    fn remove_note(&self) {
        // If it stays, the record is removed once more.
        drop(tokio::task::block_in_place(|| std::fs::remove_file(&self.note)));
    }

    async fn change(&self, change: Change, record: &TxtRecord) -> Result<(), ChangeError> {
        let timeout = self.settings.timeout;
        match &self.settings.method {
            DnsMethod::Updates(updates) => {
                let name = parse(&record.name)?;
                let zone = Resolvers::new(self.settings)?.zone(&name).await?;
                update::send(updates, change, zone, name, &record.value).await
            }
            DnsMethod::Command(program) => {
                // A script that reads the values of a name and writes them back would lose those of a second run.
                let _lock = storage::wait_for_lock(&self.command_lock, timeout * 2).await?;
                command::run(program, change, record, timeout)
                    .await
                    .map_err(ChangeError::Uncertain)
            }
        }
    }
}

/// Parses a complete name, with or without its final dot.
fn parse(text: &str) -> Result<Name, String> {
    let mut name = Name::from_ascii(text).map_err(|error| format!("`{text}` is not a DNS name: {error}"))?;
    name.set_fqdn(true);
    Ok(name)
}
