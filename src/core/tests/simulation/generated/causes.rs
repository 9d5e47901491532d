//! The policies that can cause a harm, and the harms that we know of and accept.

use bellwether_core::balance::BalancePolicy;

use super::judge::Comparison;
use super::world::{Difference, Event, Shutdown, World};
use crate::settings::{PLAIN_RETRY, Rule, Settings};
use crate::world::Fault;

/// A part of the defaults that can be turned off, to find out whether it causes a harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Policy {
    OverloadProtection,
    Balancer,
    Rejections,
    HealthChecks,
    Ejection,
    Breaker,
    RetryBudget,
    Retries,
}

impl Policy {
    /// The narrower policies come before those that include them.
    pub const ALL: [Self; 7] = [
        Self::Balancer,
        Self::Rejections,
        Self::HealthChecks,
        Self::Ejection,
        Self::Breaker,
        Self::RetryBudget,
        Self::Retries,
    ];

    pub fn turned_off(self, mut settings: Settings) -> Settings {
        match self {
            Self::OverloadProtection => settings.protects_from_overload = false,
            Self::Balancer => settings.policy = BalancePolicy::RoundRobin,
            Self::Rejections => settings.without = Some(Rule::Rejections),
            Self::HealthChecks => settings.checks = None,
            Self::Ejection => settings.outlier = None,
            Self::Breaker => settings.route_breaker = None,
            Self::RetryBudget => settings.budget = None,
            Self::Retries => settings.retry = &PLAIN_RETRY,
        }
        settings
    }
}

/// Harm that the search reports, but that does not fail a test. Each kind is one policy in one situation, and is listed with its
/// figures in `docs/contributing/testing.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Known {
    /// The overload protection limits a service that has no queue, or limits the wrong requests.
    OverloadProtection,
    /// Versions agree on so few requests that one of them looks like an endpoint that serves nothing.
    AllTrafficDisputed,
    /// A placeholder takes so little time that the endpoints which work look slow or busy.
    Placeholder,
    /// One version rejects at once what the other has to work on, so it looks faster or less busy.
    QuickerVersion,
    /// Each server has a quota that suffices only if the balancer takes strict turns and nothing is retried.
    TightQuota,
    /// Most endpoints break connections, and the budget allows fewer retries than the plain proxy makes.
    RetryBudget,
    /// A server that fails or restarts is avoided, and the others have too few workers or too little quota to take its traffic.
    NoHeadroom,
    /// A server that fails or restarts is avoided, and it was the one with the right version for some clients.
    RightVersionAvoided,
    /// In a quick series of abrupt restarts, the server that is stopped next still carries the traffic of the last one.
    NextToStop,
}

impl Known {
    pub const ALL: [Self; 9] = [
        Self::OverloadProtection,
        Self::AllTrafficDisputed,
        Self::Placeholder,
        Self::RetryBudget,
        Self::NoHeadroom,
        Self::RightVersionAvoided,
        Self::NextToStop,
        Self::QuickerVersion,
        Self::TightQuota,
    ];

    pub const fn policies(self) -> &'static [Policy] {
        match self {
            Self::OverloadProtection => &[Policy::OverloadProtection],
            Self::AllTrafficDisputed => &[Policy::Rejections],
            Self::Placeholder => &[Policy::Balancer, Policy::Ejection],
            Self::QuickerVersion => &[Policy::Balancer],
            Self::TightQuota => &[Policy::Balancer, Policy::Retries],
            Self::RetryBudget => &[Policy::RetryBudget],
            Self::NoHeadroom | Self::RightVersionAvoided | Self::NextToStop => {
                &[Policy::Ejection, Policy::HealthChecks, Policy::Balancer]
            }
        }
    }

    /// True if the world has the situation.
    pub fn is_possible(self, world: &World, comparison: &Comparison) -> bool {
        let has = |matches: &dyn Fn(Event) -> bool| world.events.iter().any(|event| matches(*event));
        let has_troubled_server = has(&|event| {
            matches!(
                event,
                Event::Restarts { .. }
                    | Event::Fault { .. }
                    | Event::Upgrade {
                        difference: Difference::Breaks(_),
                        ..
                    }
            )
        });
        match self {
            Self::OverloadProtection => comparison.has_engaged_overload_protection,
            Self::AllTrafficDisputed => has(
                &|event| matches!(event, Event::Upgrade { difference, .. } if is_all_disputed(world, difference)),
            ),
            Self::QuickerVersion => has(
                &|event| matches!(event, Event::Upgrade { difference, .. } if !matches!(difference, Difference::Breaks(_))),
            ),
            Self::TightQuota => world.machines[0].quota.is_some(),
            Self::Placeholder => has(&|event| matches!(event, Event::Placeholder { .. })),
            Self::RetryBudget => has(
                &|event| matches!(event, Event::Fault { servers, fault: Fault::ResetsHead(_) } if 2 * servers >= world.machines.len()),
            ),
            Self::NextToStop => has(&|event| {
                matches!(
                    event,
                    Event::Restarts {
                        shutdown: Shutdown::Abrupt,
                        ..
                    }
                )
            }),
            Self::NoHeadroom => {
                has_troubled_server
                    && (world.machines[0].workers.is_some() || world.machines[0].quota.is_some())
            }
            Self::RightVersionAvoided => {
                has_troubled_server && has(&|event| matches!(event, Event::Upgrade { .. }))
            }
        }
    }
}

/// True if both versions serve less than a tenth of all calls, or less than one per second between a proxy and a server.
fn is_all_disputed(world: &World, difference: Difference) -> bool {
    let (mut served, mut all) = (0.0, 0.0);
    for (index, crowd) in world.crowds.iter().enumerate() {
        all += crowd.rate;
        for (number, operation) in world.operations.iter().enumerate() {
            let is_disputed = match difference {
                Difference::AddsOptional(added) | Difference::AddsRequired(added) => added == number,
                Difference::Revokes(revoked, _) => revoked == index,
                Difference::Breaks(_) => return false,
            };
            let popularity = crowd
                .only
                .map_or(operation.popularity, |only| f64::from(u8::from(only == number)));
            if !is_disputed && crowd.refused_with.is_none() {
                served += crowd.rate * popularity * (1.0 - operation.missing);
            }
        }
    }
    served < 0.1 * all || served < (world.proxies * world.machines.len()) as f64
}
