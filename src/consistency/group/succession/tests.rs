//! The cases that the model in `tests/succession` leaves out: changing members, missing positions and uneven uptimes.

use std::time::Duration;

use super::{DatabaseFacts, Exclusion, Mode, Standing};
use crate::group::position::PositionType;
use crate::group::{
    Effect, Epoch, EpochKind, GroupEvent, GroupSettings, GroupState, Member, Observation, ObservationSource,
    Position, Role,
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
}

const DOWN: Probe = Probe {
    mode: Mode::Down,
    position: None,
    gtids: None,
    timeline: None,
    uptime: 0,
    storage_id: None,
};

const fn at(mode: Mode, position: u64) -> Probe {
    Probe {
        mode,
        position: Some(position),
        ..DOWN
    }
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
        self.state.step(&GroupSettings::default(), event, self.now);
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
            let facts = DatabaseFacts {
                mode: probe.mode,
                uptime: Some(Duration::from_secs(probe.uptime)),
                storage_id: probe.storage_id.map(Into::into),
                ..DatabaseFacts::default()
            };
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
        Some(self.state.view().leader_at(self.now)?.member.0)
    }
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
