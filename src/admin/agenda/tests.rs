use std::time::Duration;

use bellwether_cluster::health::{SourceOpinion, reason};
use bellwether_cluster::outliers::EventContext;
use bellwether_core::arbiter::{Opinion, OpinionSource};
use bellwether_core::breaker::Force;
use bellwether_core::self_health::Score;
use bellwether_telemetry::{Events, WorkerId};

use super::*;

const CONFIG: &str = "
listeners: { web: 127.0.0.1:8080 }
routes:
  - { name: one, match: { path: /1 }, cluster: a }
  - { name: two, match: { path: /2 }, cluster: a }
  - { name: three, match: { path: /3 }, cluster: b }
clusters:
  a: { endpoints: [127.0.0.1:9001] }
  b: { endpoints: [127.0.0.1:9002, 127.0.0.1:9003], slow_start: 1m }
";
const EVERYTHING: &str = "one two three a b";

struct Lab {
    cell: Cell,
    planner: Planner,
    now: Moment,
}

impl Lab {
    fn at_rest() -> Self {
        let document = bellwether_config::read_bytes("bellwether.yaml", CONFIG.as_bytes()).unwrap();
        let compiled =
            bellwether_snapshot::compile::dry_run(&document, &mut document.diagnostics.clone()).unwrap();
        let mut lab = Self {
            cell: Cell::new(Arc::new(compiled.snapshot)),
            planner: Planner::default(),
            now: Moment::ZERO,
        };
        assert_eq!(lab.visited_after(0), EVERYTHING);
        assert_eq!(lab.visited_after(600), "");
        lab
    }

    fn round(&mut self) {
        self.now = self.now.plus(Duration::from_secs(1));
        let agenda = self.planner.agenda(&self.cell);
        self.planner.finish_round(&agenda, self.now);
    }

    fn visited_after(&mut self, seconds: u32) -> String {
        for _ in 0..seconds {
            self.planner.has_had_upkeep = true;
            self.round();
        }
        let agenda = self.planner.agenda(&self.cell);
        let routes = agenda.routes().map(|route| &*route.name);
        Vec::from_iter(routes.chain(agenda.clusters().map(|cluster| &*cluster.name))).join(" ")
    }

    fn check_finds(&self, opinion: Opinion) {
        let said = SourceOpinion {
            source: OpinionSource::Check,
            opinion,
            reason: reason::CHECK_FAILED,
            evidence: String::new(),
        };
        let event_cx = EventContext {
            worker: WorkerId::CONTROL,
            events: &Events::default(),
            generation: 1,
            now: self.now,
            score: Score::WELL,
        };
        self.cell.load().clusters[1].say(0, said, event_cx);
    }
}

#[test]
fn a_running_request_keeps_its_route_and_the_connected_ones_awake() {
    let mut lab = Lab::at_rest();
    lab.cell.load().routes[0]
        .metrics
        .request_started(WorkerId::CONTROL);
    assert_eq!(lab.visited_after(0), "one two a");
    assert_eq!(lab.visited_after(100), "one two a");
}

#[test]
fn a_cluster_is_visited_from_a_failed_check_to_the_end_of_its_slow_start() {
    let mut lab = Lab::at_rest();
    lab.check_finds(Opinion::Down);
    assert_eq!(lab.visited_after(100), "three b");
    lab.check_finds(Opinion::Up);
    assert_eq!(lab.visited_after(60), "three b");
    assert_eq!(lab.visited_after(100), "");
}

#[test]
fn a_route_is_visited_until_its_breaker_has_closed() {
    let mut lab = Lab::at_rest();
    let snapshot = lab.cell.load();
    let breaker = &snapshot.routes[2].breakers.iter().next().unwrap().breaker;
    assert!(breaker.force(Force::Open, Moment::FAR_FUTURE, lab.now).is_some());
    wake_all(&snapshot);
    assert_eq!(lab.visited_after(100), "three b");
    assert!(breaker.reset(lab.now).is_some());
    assert_eq!(lab.visited_after(5), "");
}

#[test]
fn a_reload_wakes_everything_and_another_snapshot_only_what_has_changed() {
    let mut lab = Lab::at_rest();
    let mut next = Snapshot::clone(&lab.cell.load());
    next.routes = [1, 0, 2].map(|index| Arc::clone(&next.routes[index])).into();
    lab.cell.store(Arc::new(next.clone()));
    assert_eq!(lab.visited_after(0), "two one a");
    next.generation += 1;
    lab.cell.store(Arc::new(next));
    assert_eq!(lab.visited_after(0), "two one three a b");
}

#[test]
fn nothing_comes_to_rest_while_the_supervisor_is_busy() {
    let mut lab = Lab::at_rest();
    wake_all(&lab.cell.load());
    for _ in 0..100 {
        lab.round();
    }
    assert_eq!(lab.visited_after(0), EVERYTHING);
    assert_eq!(lab.visited_after(5), "");
}
