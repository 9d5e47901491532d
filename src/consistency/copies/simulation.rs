//! One writer against endpoints that refuse, lose responses and apply tries late, through a proxy that crashes.

use super::DeliveryResult::{Abandoned, Applied, Failed, InDoubt, Refused, Unavailable};
use super::*;
use bellwether_core::Prng;

/// The contents of a file.
#[derive(Default)]
struct Disk {
    marks: BTreeMap<Arc<str>, Option<IncompleteCause>>,
    writes: BTreeMap<u64, StoredWrite>,
}

impl Disk {
    fn commit(&mut self, changes: Vec<CopyChange>) {
        for change in changes {
            match change {
                CopyChange::Dequeued(endpoint, write) => {
                    let stored = self.writes.get_mut(&write).expect("a write");
                    stored.queues.retain(|name| **name != *endpoint);
                }
                CopyChange::Applied(write) => {
                    self.writes.get_mut(&write).expect("a write").is_unapplied = false;
                }
                CopyChange::Forgotten(write) => drop(self.writes.remove(&write)),
                CopyChange::Marked(endpoint, cause) => drop(self.marks.insert(endpoint, cause)),
                other => panic!("{other:?}"),
            }
        }
    }

    fn load(&self, next: u64) -> CopyLog {
        let mut log = CopyLog {
            next,
            ..CopyLog::default()
        };
        for (endpoint, cause) in &self.marks {
            log.restore_endpoint(endpoint, *cause);
        }
        self.writes.values().for_each(|stored| log.restore_write(stored));
        log
    }
}

/// The writes that each endpoint has applied, in the order of their effect.
type Effects = BTreeMap<Arc<str>, Vec<u64>>;
type States = Vec<(Arc<str>, CopyStatus)>;

/// Returns the effects, the acknowledged writes and the final state.
fn run(seed: u64) -> (Effects, Vec<u64>, States) {
    let names: [Arc<str>; 3] = ["a".into(), "b".into(), "c".into()];
    let (mut log, mut disk, mut rng) = (CopyLog::default(), Disk::default(), Prng::new(seed));
    log.set_endpoints(&names);
    let mut effects: Effects = names.iter().map(|name| (Arc::clone(name), Vec::new())).collect();
    let mut still_running: Vec<(Arc<str>, u64)> = Vec::new();
    let (mut waiting, mut acknowledged) = (None, Vec::new());
    for step in 0..400 {
        let now = Moment::ZERO.plus(Duration::from_secs(3 * step));
        if waiting.is_none() && log.next < 6 {
            let id = log.number();
            log.append(id, 1, 0);
            let stored = StoredWrite {
                id,
                size: 1,
                arrived_ms: 0,
                queues: names.iter().map(ToString::to_string).collect(),
                is_unapplied: true,
            };
            disk.writes.insert(id, stored);
            waiting = Some(id);
        }
        disk.commit(log.take_changes());
        let mut has_abandoned = false;
        for (endpoint, write) in log.due(now) {
            // Write 3 is bad for some seeds: no endpoint ever confirms it.
            let is_bad = write == 3 && seed.is_multiple_of(3);
            let result = match rng.next_u64() % 40 {
                0 => Refused,
                1 => Abandoned,
                2..6 => InDoubt,
                6..14 => Unavailable,
                fault if fault < 17 || is_bad => Failed,
                _ => Applied,
            };
            if result == Abandoned {
                has_abandoned = true;
                still_running.push((Arc::clone(&endpoint), write));
            } else if result == Applied || (result == InDoubt && rng.chance(0.5)) {
                effects.entry(Arc::clone(&endpoint)).or_default().push(write);
            }
            log.delivered(&endpoint, write, result, now);
        }
        for (endpoint, write) in still_running.extract_if(.., |_| rng.chance(0.1)) {
            effects.entry(endpoint).or_default().push(write);
        }
        let verdict = waiting.and_then(|write| log.settle(write, 1, false));
        if verdict == Some(CopyVerdict::Replicated) {
            acknowledged.extend(waiting);
        }
        waiting = waiting.filter(|_| verdict.is_none());
        // A crash loses the changes of this step. A slow try would have been stored as a stall before.
        if !has_abandoned && rng.chance(0.1) {
            log = disk.load(log.next);
            waiting = None;
        }
    }
    assert!(log.writes.is_empty(), "seed {seed}: a write blocks a queue");
    (effects, acknowledged, log.statuses())
}

/// True if the endpoints that are believed have the same writes, in order, and all acknowledged ones among them.
fn agree(seed: u64, is_believed: fn(&CopyStatus) -> bool) -> bool {
    let (mut effects, acknowledged, statuses) = run(seed);
    effects.values_mut().for_each(Vec::dedup);
    let believed = statuses.iter().filter(|(_, status)| is_believed(status));
    let believed: Vec<_> = believed.map(|(endpoint, _)| &effects[endpoint]).collect();
    believed.iter().all(|writes| {
        *writes == believed[0]
            && writes.is_sorted()
            && acknowledged.iter().all(|write| writes.contains(write))
    })
}

#[test]
fn complete_endpoints_have_the_same_writes_in_order() {
    for seed in 0..1000 {
        assert!(agree(seed, |status| !status.is_incomplete), "seed {seed}");
    }
    let complete = (0..100)
        .flat_map(|seed| run(seed).2)
        .filter(|(_, status)| !status.is_incomplete);
    assert!(complete.count() > 100, "marking every endpoint would pass too");
    assert!(
        !(0..100).all(|seed| agree(seed, |_| true)),
        "the control without marks"
    );
    assert!(
        !(0..100).all(|seed| agree(seed, |status| !status.has_gap())),
        "the control without doubts"
    );
}
