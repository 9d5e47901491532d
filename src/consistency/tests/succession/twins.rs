//! Pairs of histories that need different leaders, although a proxy that has missed something sees the same in both.

use crate::proxy::Proxy;
use crate::world::Event::{self, Crash, Follow, Promote, Restart, RestartWritable, Resume, Stall, Write};
use crate::world::System;
use crate::{Action, Cluster};
use stateright::Model as _;

const DATABASES: [System; 3] = [System::Postgres, System::Redis, System::MariaDb];

/// Each history comes with the leader of a proxy that has watched all of it. `hidden` cannot be reached by the other proxy.
#[allow(clippy::unwrap_used, reason = "an event that cannot happen fails the test")]
fn assert_twins(systems: &[System], hidden: Option<usize>, histories: [(&[Event], Option<usize>); 2]) {
    assert_ne!(histories[0].1, histories[1].1);
    for &system in systems {
        let [first, second] = histories.map(|(events, leader)| {
            let model = Cluster::new(system, events.len());
            let end = events.iter().fold(model.init_states().remove(0), |state, event| {
                model.next_state(&state, Action::Probed(*event)).unwrap()
            });
            assert_eq!(end.truth.broken, None, "{system:?}: {events:?}");
            assert_eq!(end.watching.leader(end.now), leader, "{system:?}: {events:?}");
            let mut proxy = Proxy::new(system, None, end.now);
            proxy.unreachable = hidden;
            proxy.look(&end.truth.world, end.now)
        });
        assert_eq!(first, second, "{system:?}");
    }
}

// Repeating a crash, or resuming a running server, changes nothing, and gives both histories the same length in time.

#[test]
fn a_new_proxy_cannot_know_what_a_leader_that_is_down_has_written() {
    assert_twins(
        &DATABASES,
        None,
        [
            (&[Write, RestartWritable(1), Crash(0)], None),
            (&[Crash(0), RestartWritable(1), Crash(0)], Some(1)),
        ],
    );
}

#[test]
fn a_new_proxy_cannot_tell_a_drill_from_a_failover_whose_former_primary_has_woken_up() {
    assert_twins(
        &DATABASES,
        None,
        [
            (&[Crash(2), Crash(2), Promote(1), Crash(2)], Some(0)),
            (&[Crash(2), Stall(0), Promote(1), Resume(0)], Some(1)),
        ],
    );
}

#[test]
fn no_proxy_knows_the_order_of_two_events_between_its_probes() {
    assert_twins(
        &DATABASES,
        None,
        [
            (&[Crash(2), Stall(0), Resume(0), Promote(1)], Some(0)),
            (&[Crash(2), Stall(0), Promote(1), Resume(0)], Some(1)),
        ],
    );
}

#[test]
fn a_proxy_that_is_cut_off_from_the_leader_cannot_tell_a_drill_from_a_failover() {
    assert_twins(
        &DATABASES,
        Some(0),
        [
            (&[Crash(2), Crash(2), Promote(1)], Some(0)),
            (&[Crash(2), Stall(0), Promote(1)], Some(1)),
        ],
    );
}

#[test]
fn a_new_proxy_cannot_tell_a_promotion_from_a_writable_start_without_timelines() {
    assert_twins(
        &[System::Redis, System::MariaDb],
        None,
        [
            (&[RestartWritable(1), Resume(1), Follow(2, 1)], Some(0)),
            (&[Restart(1), Promote(1), Follow(2, 1)], Some(1)),
        ],
    );
}
