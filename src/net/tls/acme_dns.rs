//! Settings of the DNS-01 challenge. Its records are published in `app/acme/dns`.

use std::path::PathBuf;
use std::time::Duration;

use super::acme::SharedKey;
use crate::Address;

/// The way to publish a TXT record, and to wait for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcmeDns {
    /// What adds and removes the record.
    pub method: DnsMethod,
    /// Servers that are asked for CNAMEs and zones; those of the system if there are none.
    pub resolvers: Vec<Address>,
    /// True if the name servers of the zone are asked until they have the record.
    pub waits_for_record: bool,
    /// Further wait before the validation.
    pub delay: Duration,
    /// Time limit for one run of a command, and for the wait for the record.
    pub timeout: Duration,
}

/// What adds and removes a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DnsMethod {
    /// Dynamic updates (RFC 2136).
    Updates(DnsUpdates),
    /// A program of the operator.
    Command(PathBuf),
}

/// A name server that accepts updates with a TSIG key (RFC 8945).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsUpdates {
    /// Primary server of the zone.
    pub server: Address,
    /// The key and its name.
    pub key: SharedKey,
    /// Algorithm of the key.
    pub algorithm: TsigAlgorithm,
}

/// Hash function of the HMAC of a TSIG key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TsigAlgorithm {
    /// `hmac-sha256`
    Sha256,
    /// `hmac-sha384`
    Sha384,
    /// `hmac-sha512`
    Sha512,
}
