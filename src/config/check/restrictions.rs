//! What makes a route a restriction, and when another route asks less of a request.

use std::hash::Hash;

use bellwether_core::spiffe;

use super::flaws;
use crate::Config;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::edge::AllowEntry;
use crate::partial::hash;
use crate::policy::{Mode, Policy, RateLimit};
use crate::route::{Route, RouteMatch};
use crate::search_regex::SearchRegex;
use crate::table::{Many, Sp};
use crate::units::AddressItem;

/// What a `match` is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Routing,
    Restriction,
}

impl Purpose {
    pub(super) fn of_route(config: &Config, route: &Route, policy: &Policy) -> Self {
        let has_error = (route.direct_response.iter()).any(|response| response.status.value >= 400);
        match has_error || has_own_restriction(config, policy) {
            true => Self::Restriction,
            false => Self::Routing,
        }
    }

    /// The warning for a restriction, and otherwise the hint with this code.
    pub(super) fn diagnostic(self, hint: &'static str, message: String) -> Diagnostic {
        match self {
            Self::Routing => Diagnostic::notice(hint, message),
            Self::Restriction => {
                Diagnostic::warning("W0645", format!("{message}, so the restriction misses requests"))
            }
        }
    }

    pub(super) const fn to_silence(self) -> &'static str {
        match self {
            Self::Routing => " to silence this hint",
            Self::Restriction => "",
        }
    }
}

/// Adds the hints or warnings for the flaws of a route or rule that leaves no gap.
pub(super) fn check(matched: &RouteMatch, purpose: Purpose, out: &mut Diagnostics) {
    let found = flaws::of(matched, purpose, &out.sources);
    // One warning is enough for a regex that is already known to match no path.
    let has_warning = |at, out: &Diagnostics| {
        out.iter()
            .any(|known| known.code == "W0641" && known.span() == at)
    };
    let values = matched
        .headers
        .iter()
        .chain(&matched.query)
        .flat_map(|map| map.iter());
    let values = values.filter_map(|(_, condition)| Some((condition.regex.as_ref()?, "value")));
    for (written, noun) in matched.path_regex.iter().map(|path| (path, "path")).chain(values) {
        let is_flawed = found.iter().any(|flaw| flaw.diagnostic.span() == written.span);
        let regex = SearchRegex::parse(&written.0).filter(|_| purpose == Purpose::Restriction);
        // `/teams/[0-9]+/keys` is most likely meant as it is, so it must not fail `--strict`.
        if let Some(regex) =
            regex.filter(|regex| regex.is_bare() && (!is_flawed || has_warning(written.span, out)))
        {
            out.push(flaws::written_for_search(written, &regex, noun, Purpose::Routing));
        }
    }
    for flaw in found {
        if purpose == Purpose::Routing || !has_warning(flaw.diagnostic.span(), out) {
            out.push(flaw.diagnostic);
        }
    }
}

/// True if the route tells clients that they may not have something. A 5xx says that nobody can, which cannot go unnoticed.
pub(super) fn refuses(route: &Route) -> bool {
    (route.direct_response.iter()).any(|response| (400..500).contains(&response.status.value))
}

/// True if the route passes requests on, or serves files.
pub(super) const fn serves(route: &Route) -> bool {
    route.redirect.is_none() && route.direct_response.is_none()
}

/// True if the route is there to keep requests out.
pub(super) fn restricts(config: &Config, route: &Route, policy: &Policy) -> bool {
    refuses(route) || (serves(route) && (!policy.allow.0.is_empty() || has_own_restriction(config, policy)))
}

pub(super) fn has_own_restriction(config: &Config, policy: &Policy) -> bool {
    has_own_allow(config, policy) || own_rate_limits(config, policy).next().is_some()
}

/// A restriction that is inherited from `defaults` does not count, because the other routes have it too.
pub(super) fn has_own_allow(config: &Config, policy: &Policy) -> bool {
    let mut defaults = config.defaults.route.iter();
    !policy.allow.0.is_empty() && !defaults.any(|defaults| defaults.allow.span == policy.allow.span)
}

fn own_rate_limits<'a>(config: &Config, policy: &'a Policy) -> impl Iterator<Item = &'a RateLimit> + use<'a> {
    let mut defaults = config.defaults.route.iter();
    let is_own = !defaults.any(|defaults| defaults.rate_limit.span == policy.rate_limit.span);
    enforced(policy).filter(move |_| is_own)
}

fn enforced(policy: &Policy) -> impl Iterator<Item = &RateLimit> {
    let all = policy.rate_limit.value.iter().flat_map(|limits| limits.iter());
    all.map(|limit| &limit.value)
        .filter(|limit| limit.mode.value == Mode::Enforce)
}

/// True if `taker` admits a request that the `allow` or the own rate limits of `restriction` are there to keep out.
pub(super) fn asks_less(config: &Config, taker: &Policy, restriction: &Policy) -> bool {
    let is_as_tight = |limit: &RateLimit| {
        enforced(taker).any(|other| {
            let (rate, other_rate) = (limit.rate.value, other.rate.value);
            is_same(&other.key, &limit.key) && rate.per * other_rate.count <= other_rate.per * rate.count
        })
    };
    (!restriction.allow.0.is_empty() && admits_more(taker, restriction))
        || !own_rate_limits(config, restriction).all(is_as_tight)
}

pub(super) fn admits_more(taker: &Policy, restriction: &Policy) -> bool {
    let (wide, narrow) = (&taker.allow.0, &restriction.allow.0);
    wide.is_empty()
        || !wide
            .iter()
            .all(|entry| narrow.iter().any(|other| implies(entry, other)))
}

/// True if every client that meets `entry` also meets `other`.
fn implies(entry: &AllowEntry, other: &AllowEntry) -> bool {
    has_addresses(other.client_ip.as_ref(), entry.client_ip.as_ref())
        && super::shadow::subset(other.peers.as_ref(), entry.peers.as_ref(), |wide, narrow| {
            spiffe::matches(wide, narrow, b'/')
        })
        && (other.users.as_ref())
            .is_none_or(|users| entry.users.as_ref().is_some_and(|own| own.path == users.path))
        && (other.jwt.is_none() || is_same(&other.jwt, &entry.jwt))
        && (other.forward_auth.is_none() || is_same(&other.forward_auth, &entry.forward_auth))
}

/// True if `wide` has all addresses of `narrow`. A missing list stands for all addresses.
pub(super) fn has_addresses(
    wide: Option<&Sp<Many<AddressItem>>>,
    narrow: Option<&Sp<Many<AddressItem>>>,
) -> bool {
    super::shadow::subset(wide, narrow, |wide, narrow| match (wide, narrow) {
        (AddressItem::Block(wide), AddressItem::Block(narrow)) => wide.contains(narrow),
        _ => wide == narrow,
    })
}

/// Compares settings without their positions, which `==` would include.
fn is_same<T: Hash>(one: &T, other: &T) -> bool {
    hash(one) == hash(other)
}
