//! The parts of a configuration that must not be shown. This folder alone decides it; every output asks here.
//!
//! Secret are the values of keys for credentials, the user info and the query values of URLs, and all that `${…}` fills
//! in. The exception are values that operators and scripts need to tell things apart: numbers, words of a closed list,
//! addresses and names. A type opts out (`Secrets::publish`), so a new key is secret unless it says otherwise.
//!
//! Outputs that know where a value is written use its position ([`Secrets`]). Logs and the admin API do not, so they
//! search their text ([`Mask`]).

mod credentials;
mod diagnostics;
mod mask;
pub(crate) mod other_files;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

pub(crate) use diagnostics::masked;
pub use mask::Mask;

use crate::{Config, Span};

/// Text in place of a secret that has no name.
pub(crate) const STARS: &str = "***";

/// The secrets of one configuration, collected while it is read.
#[derive(Clone, Default)]
pub struct Secrets {
    values: BTreeMap<Span, Arc<SecretValue>>,
    /// Secrets of other configurations that diagnostics may quote.
    foreign: Vec<Arc<SecretValue>>,
    /// Names, and public values that were filled in.
    public: BTreeSet<String>,
}

/// A value that is secret, or has secret parts.
struct SecretValue {
    text: String,
    /// The value as it is shown, in the syntax of the file; none for a credential, of which nothing is shown.
    shown: Option<String>,
    parts: Vec<SecretPart>,
}

/// A secret text, and the text that is shown in its place.
pub(crate) struct SecretPart {
    pub(crate) text: String,
    pub(crate) stand_in: String,
}

impl Secrets {
    /// Records a value: as it is `written`, its `text` after `parts` were filled in, and whether URLs in it count.
    pub(crate) fn record(
        &mut self,
        span: Span,
        (written, text): (&str, &str),
        mut parts: Vec<SecretPart>,
        may_have_urls: bool,
    ) {
        if may_have_urls {
            parts.extend(credentials::of_urls(text));
        }
        if parts.is_empty() || !span.is_written() {
            return;
        }
        let shown = match may_have_urls {
            true => credentials::without_those_of_urls(written),
            false => written.to_owned(),
        };
        let value = SecretValue {
            text: text.to_owned(),
            shown: Some(shown),
            parts,
        };
        self.values.entry(span).or_insert_with(|| Arc::new(value));
    }

    /// Records the value of a key for credentials.
    pub(crate) fn record_credential(&mut self, span: Span, text: &str) {
        let part = SecretPart {
            text: text.to_owned(),
            stand_in: STARS.to_owned(),
        };
        let value = SecretValue {
            text: text.to_owned(),
            shown: None,
            parts: vec![part],
        };
        self.values.insert(span, Arc::new(value));
    }

    /// Marks the value at this position as public.
    pub(crate) fn publish(&mut self, span: Span) {
        if let Some(value) = self.values.remove(&span) {
            self.public.insert(value.text.clone());
        }
    }

    /// Marks the names that the admin API and the metrics use as public, and the values that refer to them.
    pub(crate) fn publish_names(&mut self, config: &Config) {
        if self.values.is_empty() {
            return;
        }
        let mut names = Vec::new();
        for route in config.routes.iter() {
            let steps = route.transaction.iter().flat_map(|all| all.steps.iter());
            names.extend(route.name.iter().chain(steps.map(|step| &step.name)));
        }
        for (name, cluster) in config.clusters.iter() {
            let endpoints = cluster.endpoints.iter().flat_map(|list| list.iter());
            names.extend(endpoints.filter_map(|endpoint| endpoint.zone.as_ref()));
            let dns = cluster.discovery.as_ref().and_then(|source| source.dns.as_ref());
            names.extend(dns.map(|dns| &dns.name).into_iter().chain([name]));
        }
        names.extend(config.listeners.iter().map(|(name, _)| name));
        names.extend(config.policies.iter().map(|(name, _)| name));
        names.extend(&config.runtime.zone);
        let raft = config.fleet.iter().filter_map(|fleet| fleet.raft.as_ref());
        names.extend(raft.flat_map(|raft| raft.peers.iter().map(|(name, _)| name)));
        let names: BTreeSet<String> = names.into_iter().map(|name| name.value.clone()).collect();
        self.values
            .retain(|_, value| value.shown.is_none() || !names.contains(&value.text));
        self.public.extend(names);
    }

    /// Marks names as public that a partial reading has left out.
    pub fn publish_kept(&mut self, names: impl Iterator<Item = impl Into<String>>) {
        if self.values.values().any(|value| value.shown.is_some()) {
            self.public.extend(names.map(Into::into));
        }
    }

    /// Positions of the secret values.
    pub(crate) fn places(&self) -> impl Iterator<Item = Span> {
        self.values.keys().copied()
    }

    /// Adds the secrets of another configuration, before this one is compared with it.
    pub fn include(&mut self, other: &Self) {
        self.foreign.extend(other.values.values().cloned());
    }

    /// Text for `config show` in place of the value at this position, in the syntax of the file; none if it is public.
    pub(crate) fn shown(&self, span: Span) -> Option<&str> {
        Some(self.values.get(&span)?.shown.as_deref().unwrap_or(STARS))
    }

    /// Mask for texts that may quote this configuration. Events and problems outlive a reload, so it also has secrets of
    /// the mask that was in force before.
    ///
    /// Values of keys for credentials are left out. No output has them, and masking a text of a client would confirm a guess.
    #[must_use]
    pub fn mask(&self, earlier: Option<&Mask>) -> Mask {
        let mut mask = earlier.map(Mask::retired).unwrap_or_default();
        for value in self.values.values().chain(&self.foreign) {
            if let Some(shown) = &value.shown {
                mask.add_value(&value.text, shown, &value.parts);
            }
        }
        for text in self.public.iter().map(String::as_str).chain(["bellwether"]) {
            mask.remove_those_in(text);
        }
        mask
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}
