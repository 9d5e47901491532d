//! Tests of the queues: single rules, and the order of writes under random failures.

use super::DeliveryResult::{Abandoned, Applied, Failed, InDoubt, Redirected, Refused, Unavailable};
use super::*;
use bellwether_core::Prng;

fn three() -> CopyLog {
    let mut log = CopyLog::default();
    log.set_endpoints(&["a".into(), "b".into(), "c".into()]);
    log
}

fn at(seconds: u64) -> Moment {
    Moment::ZERO.plus(Duration::from_secs(seconds))
}

fn deliver(log: &mut CopyLog, results: [DeliveryResult; 3], now: Moment) {
    for (endpoint, write) in log.due(now) {
        log.delivered(
            &endpoint,
            write,
            results[usize::from(endpoint.as_bytes()[0] - b'a')],
            now,
        );
    }
}

fn write(log: &mut CopyLog, results: [DeliveryResult; 3]) -> Option<CopyVerdict> {
    let write = log.number();
    log.append(write, 10, 0);
    deliver(log, results, at(0));
    log.settle(write, 2, false)
}

fn late(log: &CopyLog) -> Vec<u64> {
    log.statuses()
        .iter()
        .map(|(_, status)| status.late_writes)
        .collect()
}

#[test]
fn a_bad_write_is_not_kept_for_an_endpoint_that_is_down() {
    let mut log = three();
    assert_eq!(
        write(&mut log, [Applied, Applied, Unavailable]),
        Some(CopyVerdict::Replicated)
    );
    for bad in [Refused, Failed, Unavailable] {
        assert_eq!(
            write(&mut log, [bad, bad, Unavailable]),
            Some(CopyVerdict::Withdrawn)
        );
    }
    assert_eq!(late(&log), [0, 0, 1]);
}

#[test]
fn an_added_endpoint_decides_no_write() {
    let mut log = CopyLog::default();
    log.set_endpoints(&["a".into(), "b".into()]);
    log.set_endpoints(&["a".into(), "b".into(), "c".into()]);
    assert_eq!(
        write(&mut log, [Refused, Refused, Applied]),
        Some(CopyVerdict::Withdrawn)
    );
    assert_eq!(write(&mut log, [Applied; 3]), Some(CopyVerdict::Replicated));
    assert_eq!(late(&log), [0, 0, 1]);
    deliver(&mut log, [Applied; 3], at(0));
    assert_eq!(late(&log), [0, 0, 0]);
    assert!(
        log.statuses()[..2]
            .iter()
            .all(|(_, status)| !status.is_incomplete)
    );
}

#[test]
fn a_write_that_breaks_every_endpoint_is_given_up() {
    let mut log = three();
    assert_eq!(write(&mut log, [InDoubt; 3]), Some(CopyVerdict::Unknown));
    deliver(&mut log, [InDoubt; 3], at(10));
    assert_eq!(late(&log), [1, 1, 1]);
    deliver(&mut log, [InDoubt; 3], at(20));
    assert_eq!((late(&log), log.take_dropped()), (vec![0, 0, 0], 3));
}

fn causes(log: &CopyLog) -> Vec<&'static str> {
    let statuses = log.statuses().into_iter();
    statuses
        .map(|(_, status)| status.cause.map_or("", IncompleteCause::name))
        .collect()
}

fn serving(log: &CopyLog) -> Vec<usize> {
    let statuses = log.statuses().into_iter();
    readers(&statuses.map(|(_, status)| (status, true)).collect::<Vec<_>>())
}

#[test]
fn an_endpoint_is_marked_if_it_may_differ_from_the_others() {
    for (results, marks, expected_readers) in [
        ([Refused, Applied, Applied], ["refused", "", ""], &[1, 2][..]),
        ([Applied, Applied, Redirected], ["", "", "redirected"], &[0, 1]),
        ([Applied, Applied, Abandoned], ["", "", "overtaken"], &[0, 1]),
        ([Refused, Failed, Unavailable], [""; 3], &[0, 1, 2]),
        ([Redirected; 3], [""; 3], &[0, 1, 2]),
        (
            [Redirected, Redirected, Unavailable],
            ["", "", "unknown"],
            &[0, 1],
        ),
        ([Refused, Failed, InDoubt], ["unknown"; 3], &[0, 1, 2]),
    ] {
        let mut log = three();
        write(&mut log, results);
        (1..4).for_each(|round| deliver(&mut log, results, at(10 * round)));
        assert_eq!(
            (causes(&log), &*serving(&log)),
            (marks.to_vec(), expected_readers),
            "{results:?}"
        );
    }
}

#[test]
fn the_refusal_of_a_repetition_is_a_doubt() {
    let mut log = three();
    write(&mut log, [Applied, InDoubt, Unavailable]);
    deliver(&mut log, [Refused; 3], at(10));
    assert_eq!(causes(&log), ["", "unknown", "refused"]);

    let mut restarted = three();
    restarted.restore_write(&StoredWrite {
        id: 0,
        size: 1,
        arrived_ms: 0,
        queues: vec!["b".into(), "c".into()],
        is_unapplied: false,
    });
    restarted.resume(2 * MAX_AGE_MS);
    restarted.trim(100, 3 * MAX_AGE_MS);
    deliver(&mut restarted, [Applied, Refused, Applied], at(0));
    assert_eq!(causes(&restarted), ["", "unknown", ""]);
}

#[test]
fn marks_alone_leave_a_reader() {
    use IncompleteCause::{Added, Missed, Overtaken, Refused, Unknown};
    for (marks, is_first_usable, expected) in [
        ([Some(Refused), Some(Refused), Some(Missed)], true, &[0, 1][..]),
        ([Some(Added), Some(Missed), Some(Added)], true, &[1]),
        ([Some(Refused), Some(Unknown), Some(Overtaken)], true, &[1, 2]),
        ([None, Some(Unknown), Some(Refused)], true, &[0]),
        ([None, Some(Unknown), Some(Refused)], false, &[0, 1]),
    ] {
        let mut log = CopyLog::default();
        log.inherit(["a", "b", "c"].map(Arc::from).into_iter().zip(marks).collect());
        let statuses = log.statuses().into_iter().map(|(_, status)| status);
        let states: Vec<_> = statuses.zip([is_first_usable, true, true]).collect();
        assert_eq!(readers(&states), expected, "{marks:?}");
    }
}

#[test]
fn each_endpoint_has_its_own_tries() {
    let mut log = three();
    write(&mut log, [InDoubt, Unavailable, Unavailable]);
    (1..20).for_each(|round| deliver(&mut log, [InDoubt, Unavailable, Unavailable], at(10 * round)));
    assert_eq!(
        (late(&log), causes(&log)),
        (vec![0, 1, 1], vec!["unknown", "", ""])
    );
    deliver(&mut log, [Applied; 3], at(1000));
    assert_eq!((late(&log), serving(&log)), (vec![0; 3], vec![1, 2]));
}

#[test]
fn a_write_in_doubt_that_grows_too_old_leaves_a_mark() {
    let mut log = three();
    write(&mut log, [InDoubt, Unavailable, Unavailable]);
    log.trim(100, MAX_AGE_MS + 1);
    assert_eq!((late(&log), causes(&log)), (vec![0; 3], vec!["unknown"; 3]));
}

#[test]
fn endpoints_that_replace_all_others_are_incomplete() {
    let mut log = three();
    log.set_endpoints(&["x".into(), "y".into()]);
    assert_eq!((causes(&log), serving(&log)), (vec!["added"; 2], vec![]));
}

#[test]
fn an_endpoint_that_loses_a_write_by_size_or_age_gets_no_reads() {
    for (max_bytes, now_ms, left) in [(20, MAX_AGE_MS, 2), (19, 0, 1), (20, MAX_AGE_MS + 1, 0)] {
        let mut log = three();
        write(&mut log, [Applied, Applied, Unavailable]);
        write(&mut log, [Applied, Applied, Unavailable]);
        log.trim(max_bytes, now_ms);
        let (full, behind) = (log.statuses()[0].1, log.statuses()[2].1);
        assert_eq!((behind.late_writes, behind.is_incomplete), (left, left < 2));
        assert_eq!(readers(&[(full, true), (behind, true)]), [0]);
        assert_eq!(
            readers(&[(full, false), (behind, true)]),
            [0, 1][..=usize::from(left == 2)]
        );
    }
}

#[test]
fn a_write_above_the_limit_is_dropped_only_when_it_fails() {
    let mut log = three();
    let write = log.number();
    log.append(write, 100, 0);
    let sent = log.due(at(0));
    log.delivered(&sent[0].0, write, Applied, at(0));
    log.delivered(&sent[1].0, write, Unavailable, at(0));
    assert_eq!(log.settle(write, 1, false), Some(CopyVerdict::Replicated));
    log.trim(10, 0);
    assert_eq!(late(&log), [0, 0, 1]);
}

#[test]
fn writes_that_overlap_are_sent_together() {
    let mut log = three();
    for _ in 0..100 {
        let write = log.number();
        log.append(write, 1, 0);
    }
    assert_eq!(log.due(at(0)).len(), 3 * WINDOW);
}

/// Runs four clients with `ack: 1` against endpoints that fail at random. True if every endpoint applied the acknowledged
/// writes of each client in order.
fn stays_in_order(seed: u64, has_barriers: bool) -> bool {
    let (mut log, mut rng) = (three(), Prng::new(seed));
    let mut applied: BTreeMap<Arc<str>, Vec<u64>> = BTreeMap::new();
    let mut clients: [(Option<u64>, Vec<u64>); 4] = Default::default();
    let (mut in_flight, mut withdrawn) = (Vec::new(), Vec::new());
    for step in 0..3000 {
        for (waiting, acknowledged) in &mut clients {
            let Some(write) = *waiting else {
                *waiting = (step < 300)
                    .then(|| log.number())
                    .inspect(|write| log.append(*write, 1, 0));
                continue;
            };
            match log.settle(write, 1, rng.chance(0.02)) {
                None => continue,
                Some(CopyVerdict::Replicated) => acknowledged.push(write),
                Some(CopyVerdict::Withdrawn) => withdrawn.push(write),
                Some(CopyVerdict::Unreplicated | CopyVerdict::Unknown) => {}
            }
            *waiting = None;
            if let (false, Some(logged)) = (has_barriers, log.writes.get_mut(&write)) {
                logged.precedes = Some(u64::MAX);
            }
        }
        in_flight.extend(log.due(at(step)));
        if !in_flight.is_empty() {
            let (endpoint, write) =
                in_flight.swap_remove(usize::from(rng.next_u64().to_le_bytes()[7]) % in_flight.len());
            let result =
                [Applied, Applied, Applied, Failed, Unavailable, InDoubt][(rng.next_u64() % 6) as usize];
            log.delivered(&endpoint, write, result, at(step));
            if result == Applied || (result == InDoubt && rng.chance(0.5)) {
                applied.entry(endpoint).or_default().push(write);
            }
        }
    }
    assert!(log.writes.is_empty(), "seed {seed}");
    applied.values().all(|order| {
        assert!(
            !order.iter().any(|write| withdrawn.contains(write)),
            "seed {seed}"
        );
        clients.iter().all(|(_, acknowledged)| {
            let mut seen: Vec<u64> = order
                .iter()
                .copied()
                .filter(|write| acknowledged.contains(write))
                .collect();
            seen.dedup();
            seen == *acknowledged
        })
    })
}

#[test]
fn acknowledged_writes_reach_every_endpoint_in_order() {
    for seed in 0..200 {
        assert!(stays_in_order(seed, true), "seed {seed}");
    }
    assert!(!stays_in_order(0, false), "the control");
}
