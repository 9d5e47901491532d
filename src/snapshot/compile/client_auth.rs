//! `client_auth` of a listener and of the entries of its `sni`.

use super::CompileContext;
use crate::route;
use bellwether_config::Sp;
use bellwether_config::listener::SniEntry;
use bellwether_config::tls::{self as written, ClientAuthMode};
use bellwether_config::units::FilePath;
use bellwether_net::tls::{ChainLimits, ClientAuth, ClientRules, NamePattern};
use bellwether_route::{HostMap, HostPattern, PatternInput};

fn revocation_lists(auth: &written::ClientAuth) -> impl Iterator<Item = &Sp<FilePath>> {
    auth.crl.iter().flat_map(|files| files.iter())
}

pub(crate) fn files(auth: &written::ClientAuth) -> impl Iterator<Item = &Sp<FilePath>> {
    std::iter::once(&auth.ca).chain(revocation_lists(auth))
}

pub(crate) fn settings(auth: &written::ClientAuth) -> ClientAuth {
    ClientAuth {
        required: auth.mode.value == ClientAuthMode::Require,
        is_lenient: auth.mode.value == ClientAuthMode::Lenient,
        ca: auth.ca.path.clone(),
        crl: revocation_lists(auth).map(|file| file.path.clone()).collect(),
        allowed_names: auth.allowed_names.as_ref().map(|names| {
            let usable = names.iter().filter(|name| !name.trim().is_empty());
            usable.map(|name| NamePattern::new(name)).collect()
        }),
    }
}

fn limits(auth: &written::ClientAuth, cx: &mut CompileContext<'_>) -> Option<ChainLimits> {
    let limits = ChainLimits::new(auth.max_intermediates.as_ref().map(|most| most.value as usize));
    let Some(subject) = &auth.subject else {
        return Some(limits);
    };
    let pattern = route::pattern_of(subject, PatternInput::Text, cx)?;
    Some(limits.with_subject(pattern.as_str().to_owned(), move |subject| {
        pattern.matches(subject.as_bytes())
    }))
}

/// None if there is an error, which has been reported.
pub(crate) fn rules(
    own: Option<&written::ClientAuth>,
    entries: &[Sp<SniEntry>],
    cx: &mut CompileContext<'_>,
) -> Option<ClientRules> {
    let own = own.map_or_else(|| Some(ChainLimits::default()), |auth| limits(auth, cx))?;
    let mut named = Vec::new();
    let mut rule_of_entry = Vec::new();
    let mut by_name = HostMap::default();
    let mut names = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        rule_of_entry.push(entry.client_auth.as_ref().map(|_| named.len()));
        if let Some(auth) = &entry.client_auth {
            named.push((settings(auth), limits(auth, cx)?));
        }
        for name in entry.names.iter().flat_map(|names| names.iter()) {
            by_name.insert(&HostPattern::parse(&name.0).ok()?, index);
            names.push((&name.0, index));
        }
    }
    let for_others = entries.iter().position(|entry| entry.names.is_none());
    let source = format!("{names:?} {for_others:?} {rule_of_entry:?}");
    Some(ClientRules::new(own).with_names(named, source, move |name| {
        rule_of_entry[name.and_then(|name| by_name.get(name)).or(for_others)?]
    }))
}
