use super::*;

const NOW: Duration = Duration::from_secs(100);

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
    pool.fetch_for(Wish::transaction(session, [kind; 2]))
}

#[test]
fn sessions_whose_kind_changes_while_they_wait_need_one_new_connection() {
    let mut pool = full(1);
    for session in [1, 2] {
        assert_eq!(ask(&mut pool, session, 0, NOW), None);
    }
    _ = pool.give(0, 0, Some(0), NOW);
    assert_eq!(fetch(&mut pool, 1, 9), Some(Grant::Room(Some(0))));
    _ = pool.give(1, 1, Some(9), NOW);
    assert_eq!(fetch(&mut pool, 2, 9), Some(Grant::Shared(1)));
}

#[test]
fn a_session_gets_its_own_connection_back_and_others_take_the_one_unused_longest() {
    let mut pool = full(3);
    for session in 0..3 {
        assert_eq!(pool.give(session, session, Some(0), NOW), None);
    }
    assert_eq!(ask(&mut pool, 1, 0, NOW), Some(Grant::Own(1)));
    assert_eq!(ask(&mut pool, 7, 0, NOW), Some(Grant::Shared(0)));
    assert_eq!(ask(&mut pool, 8, 5, NOW), Some(Grant::Room(Some(2))));
    assert_eq!(ask(&mut pool, 0, 0, NOW), None);
}

#[test]
fn a_connection_outlasts_its_last_session_by_a_second() {
    let mut pool = full(2);
    for session in 0..2 {
        _ = pool.give(session, session, Some(0), NOW);
    }
    pool.disown(1);
    assert!(pool.sweep(NOW, 1, |_| true).is_empty());
    assert!(pool.sweep(NOW + LINGER, 2, |_| true).is_empty());
    assert_eq!(pool.sweep(NOW + LINGER, 1, |_| true), [1]);
    assert_eq!(pool.sweep(NOW + LINGER, 1, |_| false), [0]);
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
    _ = pool.sweep(NOW, 1, |_| true);
    assert_eq!(pool.waiting(), 2);
    _ = pool.sweep(NOW + LINGER, 1, |_| true);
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
                _ = pool.sweep(now, 1, |_| true);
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
                pool.fetch_for(Wish::transaction(session, [kind; 2]))
            }
            (State::Working, _) => {
                let kind = (choice > 3).then_some(kind);
                match choice {
                    0 => pool.release(session),
                    1 => pool.refused(session, now),
                    _ => _ = pool.give(session, (session, kind), kind, now),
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
