//! Sequences of four events. Exploring all of them takes minutes, so the ordinary tests replay one of each kind that has failed.

use std::sync::mpsc;

use bellwether_consistency::group::succession::Rule;
use stateright::{Checker as _, HasDiscoveries, Model as _};

use crate::Action::{self, Probed, Unseen};
use crate::world::Event::{
    Crash, Demote, Follow, HandOver, Promote, Restart, RestartEmpty, RestartWritable, Restore, Resume, Stall,
    StartProxy, Upgrade, Write,
};
use crate::world::System::{self, Http, MariaDb, Postgres, Redis};
use crate::{Cluster, Control, NO_SILENT_LOSS, twins};

type Case = (System, [Action; 4]);

#[rustfmt::skip]
const HANDLED: [(&str, Case); 12] = [
    ("a server is promoted twice, and no longer names the leader's history",
        (Redis, [Probed(Promote(1)), Probed(Demote(1)), Probed(Promote(1)), Probed(Crash(0))])),
    ("a promoted server is read-only for a while",
        (MariaDb, [Probed(Promote(1)), Probed(Demote(1)), Probed(Promote(1)), Probed(Crash(0))])),
    ("a promoted server falls behind while it is read-only",
        (MariaDb, [Probed(Promote(1)), Probed(Demote(1)), Probed(Write), Probed(Crash(0))])),
    ("a new cluster fails over before all replicas have joined it",
        (Postgres, [Probed(RestartEmpty(0)), Probed(Follow(1, 0)), Probed(Crash(0)), Probed(Promote(1))])),
    ("the leader's new source is replaced by a backup",
        (Postgres, [Probed(Promote(1)), Probed(Upgrade(1)), Probed(Follow(0, 1)), Probed(Restore(1))])),
    ("the successor is lost together with the leader",
        (Redis, [Probed(Promote(1)), Unseen(Crash(0)), Probed(Stall(1)), Probed(Restore(1))])),
    ("the successor is restored together with the leader",
        (Postgres, [Probed(Promote(1)), Probed(HandOver), Unseen(Restore(0)), Probed(Restore(1))])),
    ("two branches have the same timeline",
        (Postgres, [Probed(Restore(0)), Probed(Promote(1)), Probed(Write), Probed(Crash(0))])),
    ("the proxy is upgraded during a drill whose copy has a replica",
        (Postgres, [Probed(Promote(1)), Probed(RestartEmpty(2)), Probed(Follow(2, 1)), Probed(HandOver)])),
    ("a backup has reached the same position as the leader's new data",
        (Http, [Probed(RestartEmpty(0)), Probed(Write), Probed(Crash(0)), Probed(Restore(1))])),
    ("the leader becomes a follower that names no source",
        (Http, [Probed(RestartEmpty(0)), Probed(Write), Probed(Demote(0)), Probed(Restore(1))])),
    ("the successor has even less data than the restored leader",
        (Http, [Probed(RestartEmpty(1)), Probed(Demote(1)), Unseen(Promote(1)), Probed(Restore(0))])),
];

#[rustfmt::skip]
const UNAVOIDABLE: [(&str, Case); 7] = [
    ("a replica is rebuilt from a backup and promoted between two probes",
        (Http, [Probed(Crash(0)), Probed(Restore(1)), Unseen(Follow(2, 1)), Probed(Promote(2))])),
    ("a copy is rebuilt from the leader and promoted between two probes",
        (Postgres, [Probed(Promote(1)), Unseen(Follow(1, 0)), Probed(Promote(1)), Probed(Crash(0))])),
    ("a replica loses its data and is made read-only between two probes",
        (Redis, [Probed(Crash(0)), Unseen(RestartEmpty(1)), Probed(Demote(1)), Probed(Promote(1))])),
    ("a replica is promoted and crashes between two probes",
        (Postgres, [Unseen(Promote(1)), Probed(Crash(1)), Probed(Restart(1)), Probed(Follow(2, 1))])),
    ("a new proxy has never seen the replica that moves",
        (Redis, [Probed(Crash(1)), Probed(StartProxy), Probed(Promote(2)), Probed(Follow(1, 2))])),
    ("a new proxy has missed the failover from a primary that wakes up",
        (MariaDb, [Probed(Stall(0)), Probed(Promote(1)), Probed(StartProxy), Probed(Resume(0))])),
    ("a new proxy has missed which of two primaries was first",
        (Postgres, [Probed(RestartWritable(1)), Probed(Restart(0)), Probed(StartProxy), Probed(Follow(2, 1))])),
];

/// A clone of a drill's copy `a` that starts writable, and the promotion of a second replica that looks just the same. After two
/// promotions the judge accepts any choice, so the search takes neither for a twin, but only the operator knows which was meant.
#[rustfmt::skip]
fn clone_and_second_promotion(a: usize, b: usize) -> [[Case; 2]; 2] {
    [Crash(0), Stall(0)].map(|loss| [
        (Postgres, [Probed(Promote(a)), Unseen(Follow(b, a)), Probed(RestartWritable(b)), Probed(loss)]),
        (Postgres, [Probed(Promote(a)), Unseen(Promote(b)), Probed(Restart(b)), Probed(loss)]),
    ])
}

/// The violations for which the search finds no twin, with the replicas `a` and `b`. In each of them, writes fail to move to `a`.
#[rustfmt::skip]
fn unproved(a: usize, b: usize) -> Vec<Case> {
    // The leader is rebuilt from a drill's copy and promoted between two probes. It keeps the writes with its later timeline.
    let mut cases = vec![(Postgres, [Probed(Promote(a)), Unseen(Follow(0, a)), Probed(Promote(0)), Probed(Follow(b, a))])];
    cases.extend(clone_and_second_promotion(a, b).map(|[clone, _]| clone));
    // Redis is promoted and made read-only between two probes. After the next promotion, nothing names the leader's history.
    cases.extend([Demote(0), Crash(0), Stall(0)].map(|loss| (Redis, [Unseen(Promote(a)), Probed(Demote(a)), Probed(Promote(a)), Probed(loss)])));
    // A replica joins an emptied leader and leads between two probes, so its position has gone back. Trusting such a server
    // would lose writes, as in `RestartEmpty(0), Restore(a), Write, Crash(0)`.
    for start in [RestartEmpty(a), Restore(a), RestartWritable(a), Promote(a)] {
        cases.extend([Demote(0), Follow(0, a)].map(|loss| (Http, [Probed(RestartEmpty(0)), Unseen(Follow(a, 0)), Probed(start), Probed(loss)])));
    }
    cases
}

fn broken_by((system, history): Case) -> Option<&'static str> {
    let states = twins::replay(&Cluster::new(system, history.len()), &history);
    assert_eq!(states.len(), history.len() + 1, "{history:?} cannot happen");
    states.iter().find_map(|state| state.truth.broken)
}

#[test]
fn the_properties_hold_in_these_longer_sequences() {
    for (what, case) in HANDLED {
        assert_eq!(broken_by(case), None, "{what}");
    }
}

#[test]
fn no_proxy_could_keep_the_properties_in_these_sequences() {
    for (what, (system, history)) in UNAVOIDABLE {
        let twin = twins::find(system, &history);
        println!("{what}: {history:?} looks like {twin:?}");
        assert!(twin.is_some(), "{what}");
    }
}

#[test]
fn no_proxy_can_tell_a_clone_of_a_drills_copy_from_a_second_promoted_replica() {
    for [(system, clone), (_, promotion)] in clone_and_second_promotion(1, 2) {
        assert!(twins::look_the_same(system, &clone, &promotion));
    }
}

#[test]
fn the_search_finds_no_twin_for_a_violation_that_could_be_avoided() {
    let careless = || Cluster {
        control: Some(Control::Without(Rule::NoLoss)),
        only: Some(NO_SILENT_LOSS),
        ..Cluster::new(MariaDb, 3)
    };
    let (_, history) = careless().check().expect("it loses writes without that rule");
    assert_eq!(twins::find_in(&careless(), &history), None, "{history:?}");
}

#[test]
#[ignore = "takes several minutes"]
fn every_violation_in_four_events_has_a_twin_or_is_listed() {
    let listed = [unproved(1, 2), unproved(2, 1)].concat();
    let only = std::env::var("BELLWETHER_SYSTEMS").ok();
    let is_wanted = |system: &System| {
        only.as_ref()
            .is_none_or(|only| only.contains(&format!("{system:?}")))
    };
    let mut unexplained = 0;
    for system in System::ALL.into_iter().filter(is_wanted) {
        let (sender, violations) = mpsc::channel();
        let model = Cluster {
            violations: Some(sender),
            ..Cluster::new(system, 4)
        };
        let states = (model
            .checker()
            .finish_when(HasDiscoveries::All)
            .spawn_bfs()
            .join())
        .state_count();
        let (mut proved, mut unproved) = (0, 0);
        for state in violations.try_iter() {
            if twins::find(system, &state.history).is_some() {
                proved += 1;
                continue;
            }
            unproved += 1;
            if !(listed.iter()).any(|case| case.0 == system && case.1[..] == state.history) {
                println!("{system:?}: {:?} breaks {:?}", state.history, state.truth.broken);
                unexplained += 1;
            }
        }
        println!("{system:?}: {states} states, {proved} violations with a twin, and {unproved} without");
    }
    assert_eq!(unexplained, 0);
}
