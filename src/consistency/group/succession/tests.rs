//! The cases that the model in `tests/succession` leaves out: changing members, missing positions, uneven uptimes and longer sequences.

use std::time::Duration;

use super::{DatabaseFacts, Exclusion, Mode, Origin, Standing};
use crate::group::position::PositionType;
use crate::group::{
    Effect, Epoch, EpochKind, GroupEvent, GroupSettings, GroupState, Lineage, Member, Observation,
    ObservationSource, Position, Role,
};
use bellwether_core::moment::Moment;

#[derive(Clone, Copy)]
struct Probe {
    mode: Mode,
    position: Option<u64>,
    gtids: Option<&'static str>,
    timeline: Option<u64>,
    uptime: u64,
    storage_id: Option<&'static str>,
    further: fn(&mut Observation, &mut DatabaseFacts),
}

const DOWN: Probe = Probe {
    mode: Mode::Down,
    position: None,
    gtids: None,
    timeline: None,
    uptime: 0,
    storage_id: None,
    further: |_, _| (),
};

const fn at(mode: Mode, position: u64) -> Probe {
    Probe {
        mode,
        position: Some(position),
        ..DOWN
    }
}

const fn primary(position: u64) -> Probe {
    at(Mode::Primary, position)
}

const fn replica_of(source: u16, position: u64) -> Probe {
    at(Mode::Replica(Some(Member(source))), position)
}

struct Proxy {
    state: GroupState,
    generation: u32,
    now: Moment,
}

impl Proxy {
    fn new(members: u16) -> Self {
        Self {
            state: GroupState::new(members, Moment::ZERO),
            generation: 0,
            now: Moment::ZERO,
        }
    }

    fn step(&mut self, event: GroupEvent) {
        for effect in self.state.step(&GroupSettings::default(), event, self.now) {
            if let Effect::Persist(number, _) = effect {
                self.step(GroupEvent::Persisted(number));
            }
        }
    }

    fn keep(&mut self, before: Vec<Option<Member>>) {
        self.generation += 1;
        let generation = self.generation;
        self.step(GroupEvent::Members { generation, before });
    }

    /// Probes every member, and returns the one that gets the writes.
    fn probe(&mut self, members: &[Probe]) -> Option<u16> {
        self.now = self.now.plus(Duration::from_secs(1));
        let reports = (0..).zip(members).map(|(place, probe)| {
            let mut said = Observation::new(
                Member(place),
                self.generation,
                ObservationSource::HttpProbe,
                self.now,
            );
            said.role = if probe.mode == Mode::Primary {
                Role::Leader
            } else {
                Role::Reserved
            };
            let gtids = probe.gtids.map(|text| PositionType::Vector.parse(text).unwrap());
            said.position = probe.position.map(Position::U64).or(gtids);
            said.epoch = probe
                .timeline
                .map(|number| Epoch::new(EpochKind::Timeline, number));
            let mut facts = DatabaseFacts {
                mode: probe.mode,
                uptime: Some(Duration::from_secs(probe.uptime)),
                storage_id: probe.storage_id.map(Into::into),
                ..DatabaseFacts::default()
            };
            (probe.further)(&mut said, &mut facts);
            (said, facts)
        });
        let reports = reports.collect();
        for effect in self
            .state
            .observe_databases(&GroupSettings::default(), reports, self.now)
        {
            if let Effect::Persist(number, _) = effect {
                self.step(GroupEvent::Persisted(number));
            }
        }
        self.leader()
    }

    fn leader(&self) -> Option<u16> {
        Some(self.state.view().leader_at(self.now)?.member.0)
    }

    /// Probes until all earlier claims have run out.
    fn settle(&mut self, members: &[Probe]) -> Option<u16> {
        for _ in 0..20 {
            self.probe(members);
        }
        self.leader()
    }
}

/// The member that gets the writes after each of these situations has lasted for a while.
fn after<const N: usize>(situations: &[[Probe; N]]) -> Option<u16> {
    let mut proxy = Proxy::new(N as u16);
    for members in situations {
        proxy.settle(members);
    }
    proxy.leader()
}

#[test]
fn an_empty_server_replaces_a_removed_leader_only_if_no_replica_has_its_data() {
    let (primary, empty) = (at(Mode::Primary, 400), at(Mode::Primary, 0));
    let mut proxy = Proxy::new(2);
    assert_eq!(
        proxy.probe(&[primary, at(Mode::Replica(Some(Member(0))), 400)]),
        Some(0)
    );
    proxy.keep(vec![Some(Member(1)), None]);
    assert_eq!(proxy.probe(&[at(Mode::Standby, 400), empty]), None);
    assert_eq!(
        proxy.state.standing(Member(1)),
        Standing::Excluded(Exclusion::Started)
    );
    assert_eq!(proxy.probe(&[primary, empty]), Some(0));

    let mut control = Proxy::new(1);
    assert_eq!(control.probe(&[primary]), Some(0));
    control.keep(vec![None]);
    assert_eq!(control.probe(&[empty]), Some(0));
}

#[test]
fn without_positions_only_a_server_on_the_same_storage_succeeds_by_starting() {
    let on = |storage_id| Probe {
        mode: Mode::Primary,
        storage_id: Some(storage_id),
        ..DOWN
    };
    for (storage, expected) in [("shared", Some(1)), ("its own", None)] {
        let mut proxy = Proxy::new(2);
        assert_eq!(proxy.probe(&[on("shared"), DOWN]), Some(0));
        assert_eq!(proxy.probe(&[DOWN, on(storage)]), expected);
    }
}

#[test]
fn a_leader_that_is_set_up_anew_gives_way_although_its_gtids_do_not_compare() {
    let with = |mode, gtids| Probe {
        mode,
        gtids: Some(gtids),
        ..DOWN
    };
    let replica = with(Mode::Replica(Some(Member(0))), "old=90");
    let mut proxy = Proxy::new(2);
    assert_eq!(proxy.probe(&[with(Mode::Primary, "old=90"), replica]), Some(0));
    assert_eq!(proxy.probe(&[DOWN, with(Mode::Standby, "old=90")]), None);
    let both = [with(Mode::Primary, "new=5"), with(Mode::Primary, "old=90")];
    assert_eq!((0..10).find_map(|_| proxy.probe(&both)), Some(1));
}

#[test]
fn a_new_proxy_follows_a_later_timeline_only_if_it_cannot_be_a_restored_copy() {
    let primary = |timeline, position, uptime| Probe {
        timeline: Some(timeline),
        uptime,
        ..at(Mode::Primary, position)
    };
    let replica = at(Mode::Replica(Some(Member(1))), 900);
    for (later, third, expected, why) in [
        (
            primary(2, 900, 600),
            DOWN,
            Some(1),
            "the former primary has restarted",
        ),
        (
            primary(2, 100, 600),
            DOWN,
            None,
            "the primary has restarted beside a copy",
        ),
        (primary(2, 900, 10), DOWN, None, "a copy has just started"),
        (
            primary(2, 900, 10),
            replica,
            Some(1),
            "the successor has restarted",
        ),
    ] {
        assert_eq!(
            Proxy::new(3).probe(&[primary(1, 500, 60), later, third]),
            expected,
            "{why}"
        );
    }
}

#[test]
fn promoting_the_replica_of_an_excluded_server_is_no_failover() {
    for (source, expected) in [(0, Some(2)), (1, None)] {
        let situations = [
            [primary(200), DOWN, replica_of(0, 50)],
            [primary(200), primary(50), replica_of(source, 50)],
            [DOWN, DOWN, primary(50)],
        ];
        assert_eq!(after(&situations), expected);
    }
}

#[test]
fn a_drills_copy_gets_no_writes_for_being_listed_alone() {
    for (second, expected) in [(DOWN, Some(0)), (replica_of(0, 100), None)] {
        let mut proxy = Proxy::new(2);
        proxy.settle(&[primary(100), second]);
        assert_eq!(proxy.settle(&[primary(200), primary(100)]), Some(0));
        proxy.keep(vec![Some(Member(1))]);
        proxy.state.set_lists_one_server(true);
        assert_eq!(proxy.settle(&[primary(100)]), expected);
    }
}

#[test]
fn an_elected_member_of_a_service_without_epochs_stops_the_writes_unless_it_lacks_some() {
    for (position, expected) in [(100, None), (50, Some(0))] {
        let mut proxy = Proxy::new(2);
        for second in [Role::Follower, Role::Leader] {
            for (place, role, position) in [(0, Role::Leader, 100), (1, second, position)].repeat(20) {
                proxy.now = proxy.now.plus(Duration::from_millis(500));
                let mut said = Observation::new(Member(place), 0, ObservationSource::HttpProbe, proxy.now);
                (said.role, said.position) = (role, Some(Position::U64(position)));
                proxy.step(GroupEvent::Observed(said));
            }
        }
        assert_eq!(proxy.leader(), expected);
    }
}

#[test]
fn a_switchover_beside_a_drills_copy_goes_to_the_leaders_new_source() {
    let copy = Probe {
        uptime: 600,
        ..primary(500)
    };
    let situations = [
        [primary(100), replica_of(0, 100), replica_of(0, 100)],
        [primary(100), replica_of(0, 100), copy],
        [replica_of(1, 100), primary(100), copy],
    ];
    assert_eq!(after(&situations), Some(1));
}

const RESTARTED_WRITABLE: Probe = Probe {
    further: |_, facts| {
        facts.origin = Some(Origin {
            history: None,
            position: Position::U64(400),
        });
    },
    ..primary(400)
};

#[test]
fn a_new_proxy_prefers_a_primary_to_its_replica_that_has_restarted_writable() {
    for (uptime, expected) in [(600, Some(0)), (0, None)] {
        let first = Probe {
            uptime,
            ..primary(500)
        };
        assert_eq!(after(&[[first, RESTARTED_WRITABLE]]), expected);
    }
}

#[test]
fn a_conflict_outlasts_the_replica_that_was_the_evidence_for_one_side() {
    let first = Probe {
        uptime: 600,
        ..primary(500)
    };
    let beside = |third| [first, RESTARTED_WRITABLE, third];
    assert_eq!(after(&[beside(DOWN)]), Some(0));
    assert_eq!(after(&[beside(replica_of(1, 400)), beside(DOWN)]), None);
}

#[test]
fn a_replica_that_is_set_up_anew_is_not_promoted_by_loading_its_dump() {
    let restarted = at(Mode::Standby, 0);
    let anew = Probe {
        further: |_, facts| facts.has_no_source = true,
        ..restarted
    };
    for (second, expected) in [(restarted, Some(1)), (anew, None)] {
        let situations = [
            [primary(100), replica_of(0, 100)],
            [primary(100), DOWN],
            [primary(100), second],
            [DOWN, primary(10)],
        ];
        assert_eq!(after(&situations), expected);
    }
}

#[test]
fn a_former_primary_succeeds_its_successor_only_with_a_later_timeline() {
    let on = |timeline, probe| Probe {
        timeline: Some(timeline),
        ..probe
    };
    for (timeline, expected) in [(3, Some(0)), (2, None)] {
        let situations = [
            [on(1, primary(100)), on(1, replica_of(0, 100))],
            [DOWN, on(2, primary(200))],
            [on(timeline, primary(300)), DOWN],
        ];
        assert_eq!(after(&situations), expected);
    }
}

#[test]
fn a_higher_position_in_another_history_does_not_make_a_successor() {
    fn forked_from(parent: &str, said: &mut Observation, facts: &mut DatabaseFacts) {
        said.lineage = Some(Lineage::of("", "own"));
        facts.origin = Some(Origin {
            history: Some(Lineage::of("", parent)),
            position: Position::U64(500),
        });
    }
    let leader = Probe {
        further: |said, _| said.lineage = Some(Lineage::of("", "leader")),
        ..primary(100)
    };
    let related = Probe {
        further: |said, facts| forked_from("leader", said, facts),
        ..primary(500)
    };
    let unrelated = Probe {
        further: |said, facts| forked_from("other", said, facts),
        ..primary(500)
    };
    assert_eq!(after(&[[leader, DOWN], [DOWN, related]]), Some(1));
    assert_eq!(after(&[[leader, DOWN], [DOWN, unrelated]]), None);
}

#[test]
fn a_replica_that_is_ahead_stops_only_a_server_that_nobody_has_promoted() {
    let behind = Probe {
        further: |_, facts| facts.is_behind_replica = true,
        ..primary(100)
    };
    for (second, expected) in [(replica_of(0, 100), Some(1)), (DOWN, None)] {
        let situations = [
            [primary(100), second, replica_of(0, 100)],
            [DOWN, behind, at(Mode::Standby, 120)],
        ];
        assert_eq!(after(&situations), expected);
    }
}

#[test]
fn a_promoted_server_falls_behind_while_it_is_read_only() {
    for (position, expected) in [(100, Some(1)), (200, None)] {
        let situations = [
            [primary(100), replica_of(0, 100)],
            [primary(100), primary(100)],
            [primary(position), at(Mode::Standby, 100)],
            [DOWN, primary(100)],
        ];
        assert_eq!(after(&situations), expected);
    }
}

#[test]
fn a_leader_that_is_too_busy_to_tell_its_position_keeps_the_last_one() {
    let busy = Probe {
        mode: Mode::Primary,
        ..DOWN
    };
    for (position, expected) in [(100, Some(1)), (0, None)] {
        let situations = [[primary(100), DOWN], [busy, DOWN], [DOWN, primary(position)]];
        assert_eq!(after(&situations), expected);
    }
}
