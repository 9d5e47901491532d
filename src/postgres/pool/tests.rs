use super::*;

const NOW: Duration = Duration::from_secs(100);
const LINGER: Duration = Duration::from_secs(1);

fn ask(pool: &mut Pool<u64>, session: u64, kind: u64, now: Duration) -> Option<Grant<u64>> {
    pool.ask(Wish::transaction(session, [kind; 2]), now, Waker::noop())
}

/// Each of the sessions from 0 on has a place.
fn full(size: u64) -> Pool<u64> {
    let mut pool = Pool::new(size as usize);
    for session in 0..size {
        assert_eq!(ask(&mut pool, session, 0, NOW), Some(Grant::Room(None)));
    }
    pool
}

fn fetch(pool: &mut Pool<u64>, session: u64, kind: u64) -> Option<Grant<u64>> {
    pool.fetch(Wish::transaction(session, [kind; 2]))
}

#[test]
fn sessions_whose_kind_changes_while_they_wait_need_one_new_connection() {
    let mut pool = full(1);
    for session in [1, 2] {
        assert_eq!(ask(&mut pool, session, 0, NOW), None);
    }
    _ = pool.give(0, 0, (Some(0), Affinity::default()), NOW);
    assert_eq!(fetch(&mut pool, 1, 9), Some(Grant::Room(Some(0))));
    _ = pool.give(1, 1, (Some(9), Affinity::default()), NOW);
    assert_eq!(fetch(&mut pool, 2, 9), Some(Grant::Shared(1)));
}

#[test]
fn a_session_gets_its_own_connection_back_and_others_take_the_one_unused_longest() {
    let mut pool = full(3);
    for session in 0..3 {
        assert_eq!(
            pool.give(session, session, (Some(0), Affinity::default()), NOW),
            None
        );
    }
    assert_eq!(ask(&mut pool, 1, 0, NOW), Some(Grant::Own(1)));
    assert_eq!(ask(&mut pool, 7, 0, NOW), Some(Grant::Shared(0)));
    assert_eq!(ask(&mut pool, 8, 5, NOW), Some(Grant::Room(Some(2))));
    assert_eq!(ask(&mut pool, 0, 0, NOW), None);
}

#[test]
fn a_connection_that_is_opened_in_advance_counts_towards_the_minimum_and_the_size() {
    let mut pool = Pool::new(2);
    assert!(pool.reserve(1));
    assert!(!pool.reserve(1));
    assert_eq!(ask(&mut pool, 1, 0, NOW), Some(Grant::Room(None)));
    assert!(!pool.reserve(3));
    assert_eq!(ask(&mut pool, 2, 0, NOW), None);
    assert_eq!(pool.give(0, 7, (Some(0), Affinity::default()), NOW), None);
    assert_eq!(fetch(&mut pool, 2, 0), Some(Grant::Shared(7)));
}

#[test]
fn idle_connections_close_down_to_the_minimum() {
    let (mut pool, idle) = (full(3), Duration::from_mins(10));
    for session in 0..3 {
        _ = pool.give(
            session,
            session,
            (Some(0), Affinity::default()),
            NOW + Duration::from_secs(session),
        );
    }
    assert!(pool.expire(NOW + idle / 2, (0, idle), |_| true).is_empty());
    assert_eq!(pool.expire(NOW + idle, (0, idle), |_| true), [0]);
    assert_eq!(pool.expire(NOW + 2 * idle, (1, idle), |_| true), [1]);
    assert_eq!(pool.expire(NOW + 2 * idle, (1, idle), |_| false), [2]);
}

#[test]
fn a_connection_stays_with_its_worker_unless_somebody_has_waited_longer() {
    let on = |worker| Affinity {
        worker,
        schemas: None,
    };
    let mut pool = full(1);
    let wish = |session, worker| Wish::transaction(session, [0; 2]).preferring(on(worker));
    for (session, worker, since) in [
        (1, 1, NOW),
        (2, 0, NOW + OVERTAKING),
        (3, 0, NOW + 2 * OVERTAKING),
    ] {
        assert_eq!(pool.ask(wish(session, worker), since, Waker::noop()), None);
    }
    for (giver, taker) in [(0, 2), (2, 1), (1, 3)] {
        _ = pool.give(giver, 0, (Some(0), on(0)), NOW);
        assert_eq!(fetch(&mut pool, taker, 0), Some(Grant::Shared(0)));
    }
}

#[test]
fn a_session_avoids_a_connection_with_the_types_of_other_schemas() {
    let under = |schemas| Affinity {
        worker: 0,
        schemas: Some(schemas),
    };
    let mut pool = full(2);
    for session in 0..2 {
        _ = pool.give(session, session, (Some(0), under(session)), NOW);
    }
    let wish = Wish::transaction(7, [0; 2]).preferring(under(1));
    assert_eq!(pool.ask(wish, NOW, Waker::noop()), Some(Grant::Shared(1)));
}

#[test]
fn urgent_sessions_go_first_and_then_open_two_more_connections_at_most() {
    let mut pool = full(1);
    for session in 1..=5 {
        assert_eq!(ask(&mut pool, session, 0, NOW), None);
    }
    pool.hurry(2, false);
    _ = pool.give(0, 0, (Some(0), Affinity::default()), NOW);
    assert_eq!(fetch(&mut pool, 2, 0), Some(Grant::Shared(0)));
    let grants = [3, 4, 5].map(|session| {
        pool.hurry(session, true);
        fetch(&mut pool, session, 0)
    });
    assert_eq!(grants, [Some(Grant::Room(None)), Some(Grant::Room(None)), None]);
}

#[test]
fn a_full_server_means_waiting_and_one_try_later() {
    let mut pool = full(3);
    for session in [2, 1] {
        pool.refused(session, NOW + LINGER);
        assert_eq!(
            ask(&mut pool, session, 0, NOW + Duration::from_millis(session)),
            None
        );
    }
    _ = pool.expire(NOW, (1, LINGER), |_| true);
    assert_eq!(pool.waiting(), 2);
    _ = pool.expire(NOW + LINGER, (1, LINGER), |_| true);
    assert_eq!(
        (fetch(&mut pool, 1, 0), fetch(&mut pool, 2, 0)),
        (Some(Grant::Room(None)), None)
    );
    pool.grow(NOW + LINGER);
    assert_eq!(fetch(&mut pool, 2, 0), Some(Grant::Room(None)));
}

#[test]
fn any_events_keep_the_size_the_kinds_and_the_order() {
    #[derive(Clone, Copy, PartialEq)]
    enum State {
        Idle,
        Waiting(Duration),
        Working,
    }
    const SIZE: usize = 3;
    // A connection is its last session, and the kind that it was given with.
    let (mut pool, mut states) = (Pool::<(u64, Option<u64>)>::new(SIZE), [State::Idle; 9]);
    let mut shared = 0;
    for event in 0..200_000_u64 {
        let chance = xxhash_rust::xxh3::xxh3_64(&event.to_le_bytes());
        let (session, choice, now) = (chance % 9, (chance >> 8) % 16, Duration::from_millis(event * 5));
        let (state, kind) = (&mut states[session as usize], session % 2);
        let grant = match (std::mem::replace(state, State::Idle), choice) {
            (State::Idle, 0) => {
                pool.disown(session);
                _ = pool.expire(now, (1, LINGER), |_| true);
                None
            }
            (State::Idle, _) => {
                *state = State::Waiting(now);
                pool.ask(Wish::transaction(session, [kind; 2]), now, Waker::noop())
            }
            (State::Waiting(_), 0..3) => {
                pool.withdraw(session);
                None
            }
            (waiting @ State::Waiting(_), _) => {
                *state = waiting;
                pool.fetch(Wish::transaction(session, [kind; 2]))
            }
            (State::Working, _) => {
                let kind = (choice > 3).then_some(kind);
                match choice {
                    0 => pool.release(session),
                    1 => pool.refused(session, now),
                    _ => _ = pool.give(session, (session, kind), (kind, Affinity::default()), now),
                }
                pool.grow(now);
                None
            }
        };
        if let Some(grant) = grant {
            let State::Waiting(since) = std::mem::replace(state, State::Working) else {
                panic!("nobody has asked")
            };
            assert!(pool.waiting.iter().all(|other| other.since >= since));
            match grant {
                Grant::Own((last, _)) => assert_eq!(last, session),
                Grant::Shared((_, given)) => {
                    assert_eq!(given, Some(kind));
                    shared += 1;
                }
                Grant::Room(_) => {}
            }
        }
        let working = states.iter().filter(|state| **state == State::Working).count();
        assert!(pool.count() <= SIZE && pool.lent == working + pool.granted.len());
        assert!(pool.waiting.is_empty() || (pool.free.is_empty() && pool.count() >= pool.limit()));
    }
    assert!(shared > 5_000, "{shared}");
}
