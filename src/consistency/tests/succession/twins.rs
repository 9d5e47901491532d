//! Pairs of histories that need different leaders, although a proxy that has missed something sees the same in both.
//!
//! [`find`] searches for such a twin of a history that breaks a property. The tests at the end are the reasons for the cases in
//! which the judge does not expect two proxies to agree.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use bellwether_consistency::group::Observation;
use bellwether_consistency::group::succession::DatabaseFacts;
use bellwether_core::Moment;

use crate::proxy::{Choice, Proxy};
use crate::world::Event::{self, Crash, Follow, Promote, Restart, RestartWritable, Resume, Stall, Write};
use crate::world::{Duty, Power, SERVERS, System, World, position};
use crate::{Action, Cluster, PROXIES_AGREE, ROUNDS, State};
use stateright::Model as _;

const DATABASES: [System; 3] = [System::Postgres, System::Redis, System::MariaDb];
/// The number of events in a twin that no probe follows.
const MOST_UNSEEN: usize = 2;

/// The state after each action of a history, beginning with the one before the first.
pub(crate) fn replay(model: &Cluster, history: &[Action]) -> Vec<State> {
    let mut states = model.init_states();
    for action in history {
        let next = states.last().and_then(|state| model.step(state, *action, None));
        states.extend(next);
    }
    states
}

/// Finds a history that breaks no property, looks the same as this one to the proxy that has failed, and needs another leader.
pub(crate) fn find(system: System, history: &[Action]) -> Option<Vec<Action>> {
    find_in(&Cluster::new(system, history.len()), history)
}

/// The same for a model that may do without a rule.
pub(crate) fn find_in(model: &Cluster, history: &[Action]) -> Option<Vec<Action>> {
    let original = replay(model, history);
    let [first, .., before, end] = &original[..] else {
        return None;
    };
    if end.truth.broken? == PROXIES_AGREE {
        return find_for_new_proxy(model, history);
    }
    // Whatever a proxy chooses after seeing this, the judge must object in one of the two histories.
    let allowed = allowed_choices(model, before, end);
    let contradicts = |before: &State, end: &State| {
        (allowed_choices(model, before, end).iter()).all(|choice| !allowed.contains(choice))
    };
    imitate(
        model,
        first,
        &original[1..],
        |state| Some(&state.watching),
        &contradicts,
    )
}

/// True if every probe shows the same in both histories, which must have their unseen events in the same places.
pub(crate) fn look_the_same(system: System, one: &[Action], other: &[Action]) -> bool {
    let [one, other] = [one, other].map(|history| replay(&Cluster::new(system, history.len()), history));
    let mut probed = (one.iter().zip(&other))
        .filter(|(state, _)| !matches!(state.history.last(), Some(Action::Unseen(_))));
    one.len() == other.len()
        && probed.all(|(one, other)| {
            one.watching.knows_the_same_as(&other.watching) && sight(None, one) == sight(None, other)
        })
}

/// The second proxy has started late, so anything may have happened before. In the twin, the first proxy has another leader.
fn find_for_new_proxy(model: &Cluster, history: &[Action]) -> Option<Vec<Action>> {
    let start = (history.iter()).rposition(|action| *action == Action::Probed(Event::StartProxy))?;
    let (past, seen) = history.split_at(start);
    // Pauses give the twin room for one more event, while the servers have the same uptimes in both.
    let pauses = 1 + unseen_events(past);
    (0..=pauses).find_map(|early| {
        let wait = |count| vec![Action::Probed(Event::Wait); count];
        let original = replay(model, &[&wait(early), past, &wait(pauses - early), seen].concat());
        let (unseen, seen) = original.split_at(original.len() - seen.len());
        let (first, end) = (unseen.first()?, seen.last()?);
        if end.truth.broken != Some(PROXIES_AGREE) {
            return None;
        }
        let contradicts = |_: &State, twin: &State| {
            (twin.watching.leader(twin.now))
                .is_some_and(|leader| Some(leader) != end.watching.leader(end.now))
        };
        let at_start = unseen.last()?;
        let mut pasts = Vec::new();
        find_pasts(
            &first.truth.world,
            first.now,
            at_start,
            &mut Vec::new(),
            &mut pasts,
        );
        pasts.iter().find_map(|past| {
            let states = replay(model, past);
            imitate(
                model,
                states.last()?,
                seen,
                |state| state.second.as_ref(),
                &contradicts,
            )
        })
    })
}

/// Collects all sequences of events after which a new proxy would see the same as in `target`.
fn find_pasts(
    world: &World,
    now: Moment,
    target: &State,
    past: &mut Vec<Action>,
    found: &mut Vec<Vec<Action>>,
) {
    if now >= target.now {
        if outline(world) == outline(&target.truth.world) {
            let look = |world| Proxy::new(target.truth.world.system, None, now).look(world, now);
            found.extend((look(world) == look(&target.truth.world)).then(|| past.clone()));
        }
        return;
    }
    let settling = ROUNDS.iter().map(|pause| pause + SERVERS as u64).sum();
    let mut events = vec![Event::Wait];
    world.possible_events(&mut events);
    if past.is_empty() {
        events.extend((1..SERVERS).map(Event::StartedWritable));
    }
    for event in events {
        let mut next = world.clone();
        next.apply(event, false, now);
        past.push(Action::Probed(event));
        find_pasts(
            &next,
            now.plus(Duration::from_millis(settling)),
            target,
            past,
            found,
        );
        past.pop();
    }
}

/// Continues from `from` in every way that shows the observer the same as the states of `original`, until one of them ends in a
/// contradiction. `contradicts` gets the last two states.
fn imitate(
    model: &Cluster,
    from: &State,
    original: &[State],
    observer: fn(&State) -> Option<&Proxy>,
    contradicts: &dyn Fn(&State, &State) -> bool,
) -> Option<Vec<Action>> {
    let [target, rest @ ..] = original else {
        return None;
    };
    let steps = match *target.history.last()? {
        Action::Unseen(_) => return imitate(model, from, rest, observer, contradicts),
        // Only the same event can have that effect.
        Action::Probed(event @ (Event::Write | Event::StartProxy)) => vec![vec![event]],
        Action::Probed(_) => steps_to(target, from),
    };
    steps.into_iter().find_map(|events| {
        let (last, unseen) = events.split_last()?;
        let before = (unseen.iter()).try_fold(from.clone(), |state, event| {
            model.step(&state, Action::Unseen(*event), None)
        })?;
        let next = model.step(&before, Action::Probed(*last), None)?;
        if next.truth.broken.is_some() {
            return None;
        }
        let (own, theirs) = (observer(&next)?, observer(target)?);
        let looks_the_same =
            own.knows_the_same_as(theirs) && sight(observer(from), &next) == sight(observer(from), target);
        match (looks_the_same, rest.is_empty()) {
            (false, _) => None,
            (true, false) => imitate(model, &next, rest, observer, contradicts),
            (true, true) => contradicts(&before, &next).then_some(next.history),
        }
    })
}

/// The sequences of events between two probes that lead to the same outline as that of `target`, the shortest first. Each has
/// one or two events, or three at the same server.
fn steps_to(target: &State, from: &State) -> Vec<Vec<Event>> {
    let target = &target.truth.world;
    let spare = MOST_UNSEEN.saturating_sub(unseen_events(&from.history));
    let mut reached = HashSet::new();
    let mut found = Vec::new();
    let mut open = VecDeque::from([(from.truth.world.clone(), Vec::<Event>::new())]);
    while let Some((world, unseen)) = open.pop_front() {
        // Writes go on between two probes, also if the leader is about to be lost or has just restarted.
        let may_write = world.responds_as_primary(from.truth.last_leader);
        for event in events_for_twins(&world)
            .into_iter()
            .chain(may_write.then_some(Event::Write))
        {
            let is_at_one_server = unseen.iter().all(|earlier| earlier.server() == event.server());
            let is_too_slow = matches!(event, Event::Upgrade(_)) && !unseen.is_empty();
            if is_too_slow || (unseen.len() == 2 && !is_at_one_server) {
                continue;
            }
            let mut next = world.clone();
            next.apply(event, !unseen.is_empty(), from.now);
            if event == Event::Write {
                next.write(from.truth.last_leader);
            }
            if !reached.insert(next.clone()) {
                continue;
            }
            let events = [&unseen[..], &[event]].concat();
            if outline(&next) == outline(target) {
                found.push(events.clone());
            }
            if is_at_one_server && events.len() <= spare && event != Event::Wait {
                open.push_back((next, events));
            }
        }
    }
    found
}

fn unseen_events(history: &[Action]) -> usize {
    (history.iter())
        .filter(|action| matches!(action, Action::Unseen(_)))
        .count()
}

fn events_for_twins(world: &World) -> Vec<Event> {
    let mut events = vec![Event::Wait];
    world.possible_events(&mut events);
    for at in 0..SERVERS {
        for other in (0..SERVERS).filter(|other| *other != at) {
            let is_redis_primary = world.system.is_redis() && world.responds_as_primary(at);
            events.extend(is_redis_primary.then_some(Event::Repoint(at, other)));
            let has_backups = world.system.has_timelines() && world.responds_as_primary(other);
            events.extend(has_backups.then_some(Event::RestoreFrom(at, other)));
        }
    }
    events
}

/// What any probe shows: whether each server refuses connections or is silent, and otherwise its role and its position.
fn outline(world: &World) -> [(Power, Option<(bool, u64)>); SERVERS] {
    world.servers.each_ref().map(|server| {
        let response = (server.duty == Duty::Primary, position(&server.log));
        (server.power, (server.power == Power::Up).then_some(response))
    })
}

/// Everything that the responses show. A restart is left out, because each history numbers its processes differently. It is part
/// of what the proxy knows afterwards, and the uptime shows it too.
fn sight(observer: Option<&Proxy>, state: &State) -> Vec<(Observation, Option<DatabaseFacts>)> {
    let world = &state.truth.world;
    let mut proxy = Proxy::new(world.system, None, state.now);
    proxy.unreachable = observer.and_then(|observer| observer.unreachable);
    (proxy.look(world, state.now).into_iter())
        .map(|(said, facts)| (said, (world.system != System::Http).then_some(facts)))
        .collect()
}

/// The choices after the last event to which the judge would not object. A server that takes no writes counts as nobody.
fn allowed_choices(model: &Cluster, before: &State, end: &State) -> Vec<Choice> {
    let alone = State {
        second: None,
        ..before.clone()
    };
    let is_allowed = |choice: &Choice| {
        (end.history
            .last()
            .and_then(|action| model.step(&alone, *action, Some(*choice))))
        .is_some_and(|state| state.truth.broken.is_none())
    };
    let primaries = (0..SERVERS).filter(|at| end.truth.world.responds_as_primary(*at));
    primaries.map(Some).chain([None]).filter(is_allowed).collect()
}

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
