//! The classic mistakes, each by the history that shows it, and a world that loses and delays letters.

use std::collections::BTreeMap;

use super::*;

fn at(millis: u64) -> Moment {
    Moment::ZERO.plus(Duration::from_millis(millis))
}

fn nodes(count: usize) -> Vec<RaftNode> {
    let mut rng = Prng::new(7);
    (0..count)
        .map(|id| RaftNode::new(id, count, rng.split(), at(0)))
        .collect()
}

fn write(text: &str) -> LedgerCommand {
    LedgerCommand {
        key: None,
        text: text.to_owned(),
    }
}

/// Delivers letters and their answers, except to and from these.
fn deliver(nodes: &mut [RaftNode], letters: Vec<RaftLetter>, cut: &[Id], now: Moment) {
    let mut post = std::collections::VecDeque::from(letters);
    while let Some(letter) = post.pop_front() {
        if !cut.contains(&letter.from) && !cut.contains(&letter.to) {
            post.extend(nodes[letter.to].hear(letter, now));
        }
    }
}

/// Lets one stand for election now.
fn stand(nodes: &mut [RaftNode], id: Id, cut: &[Id]) -> Moment {
    let now = nodes[id].due();
    let letters = nodes[id].tick(now);
    deliver(nodes, letters, cut, now);
    now
}

fn propose(nodes: &mut [RaftNode], id: Id, text: &str, cut: &[Id], now: Moment) -> LogPosition {
    let (place, letters) = nodes[id].propose(write(text), now).unwrap();
    deliver(nodes, letters, cut, now);
    place
}

#[test]
fn a_majority_is_one_of_all_and_not_of_those_who_answer() {
    let mut nodes = nodes(3);
    stand(&mut nodes, 0, &[1, 2]);
    assert!(!nodes[0].leads(), "nobody else has voted");
    let now = stand(&mut nodes, 0, &[2]);
    assert!(nodes[0].leads());
    let alone = propose(&mut nodes, 0, "1", &[1, 2], now);
    assert_eq!(nodes[0].fate(alone), Fate::Open);
    let together = propose(&mut nodes, 0, "2", &[2], now);
    assert_eq!(nodes[0].fate(alone), Fate::Committed);
    assert_eq!(nodes[0].fate(together), Fate::Committed);
}

#[test]
fn a_node_votes_once_in_a_term_even_if_it_dies_in_between() {
    let mut nodes = nodes(3);
    stand(&mut nodes, 0, &[1]);
    assert!(nodes[0].leads());
    nodes[2].restart(at(1));
    // It knows nothing of that election and stands in the same term.
    stand(&mut nodes, 1, &[0]);
    assert_eq!(nodes[1].term(), nodes[0].term());
    assert!(!nodes[1].leads());
}

#[test]
fn a_leader_that_hears_of_a_later_term_leads_no_more() {
    let mut nodes = nodes(3);
    stand(&mut nodes, 0, &[]);
    stand(&mut nodes, 1, &[0]);
    assert!(nodes[0].leads() && nodes[1].leads(), "it cannot know yet");
    let now = nodes[0].due();
    let heartbeat = nodes[0].tick(now);
    deliver(&mut nodes, heartbeat, &[], now);
    assert!(!nodes[0].leads() && nodes[1].leads());
    assert!(nodes[0].propose(write("late"), now).is_none());
}

#[test]
fn who_lacks_something_committed_is_not_elected() {
    let mut nodes = nodes(3);
    let now = stand(&mut nodes, 0, &[]);
    propose(&mut nodes, 0, "1", &[2], now);
    stand(&mut nodes, 2, &[0]);
    assert!(!nodes[2].leads(), "1 has more than it");
    stand(&mut nodes, 1, &[0]);
    assert!(nodes[1].leads());
}

#[test]
fn what_a_deposed_leader_could_not_commit_is_replaced() {
    let mut nodes = nodes(3);
    let now = stand(&mut nodes, 0, &[]);
    let lost = propose(&mut nodes, 0, "lost", &[1, 2], now);
    let now = stand(&mut nodes, 1, &[0]);
    let kept = propose(&mut nodes, 1, "kept", &[0], now);
    let now = nodes[1].due();
    let heartbeat = nodes[1].tick(now);
    deliver(&mut nodes, heartbeat, &[], now);
    assert_eq!(nodes[0].fate(lost), Fate::Replaced);
    assert_eq!(nodes[0].command(kept.index), Some(&write("kept")));
}

/// Figure 8 of the paper: a majority has an entry of an old term, and it may be replaced all the same.
#[test]
fn an_entry_of_an_earlier_term_is_not_committed_by_counting() {
    let mut nodes = nodes(3);
    let now = stand(&mut nodes, 0, &[]);
    let old = propose(&mut nodes, 0, "old", &[1, 2], now);
    nodes[0].restart(now);
    let now = nodes[0].due();
    let [ask, _] = &nodes[0].tick(now)[..] else {
        panic!("it asks two")
    };
    let [vote] = &nodes[1].hear(ask.clone(), now)[..] else {
        panic!("it answers")
    };
    nodes[0].hear(vote.clone(), now);
    let term = nodes[0].term();
    let stored = |index| RaftLetter {
        from: 1,
        to: 0,
        term,
        message: RaftMessage::Stored(index),
    };
    nodes[0].hear(stored(old.index), now);
    assert_eq!(nodes[0].fate(old), Fate::Open, "two of three have it");
    assert!(!nodes[0].leads(), "it does not know yet what is committed");
    nodes[0].hear(stored(old.index + 1), now);
    assert_eq!(nodes[0].fate(old), Fate::Committed, "with one of the new term");
    assert!(nodes[0].leads());
}

/// Letters are lost, late and out of order; nodes are cut off, frozen and killed.
#[test]
fn whatever_happens_one_leads_in_a_term_and_what_is_committed_stays() {
    for seed in 0..100 {
        let mut world = World::new(seed);
        world.run(20_000, Weather::Storm);
        world.run(10_000, Weather::Calm);
        let committed = world.committed.len();
        assert!(committed > 20, "seed {seed}: {committed} entries only");
        for node in &world.nodes {
            let behind = committed as u64 - node.committed;
            assert!(behind < 20, "seed {seed}: a node is {behind} entries behind");
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Weather {
    Storm,
    Calm,
}

struct World {
    seed: u64,
    rng: Prng,
    now: u64,
    nodes: Vec<RaftNode>,
    /// On their way, with when they arrive.
    letters: Vec<(u64, RaftLetter)>,
    /// Isolated nodes: the end of the isolation, and whether the node is frozen too.
    absent: BTreeMap<Id, (u64, bool)>,
    leaders: BTreeMap<u64, Id>,
    committed: Vec<LogEntry>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Prng::new(seed);
        Self {
            seed,
            nodes: (0..3)
                .map(|id| RaftNode::new(id, 3, rng.split(), at(0)))
                .collect(),
            rng,
            now: 0,
            letters: Vec::new(),
            absent: BTreeMap::new(),
            leaders: BTreeMap::new(),
            committed: Vec::new(),
        }
    }

    fn run(&mut self, millis: u64, weather: Weather) {
        let end = self.now + millis;
        while self.now < end {
            self.now += 10;
            let now = self.now;
            self.absent
                .retain(|_, (until, _)| weather == Weather::Storm && *until > now);
            if weather == Weather::Storm && self.rng.chance(0.01) {
                let id = self.rng.below(3) as Id;
                let until = now + u64::from(self.rng.below(3_000));
                if self.rng.chance(0.3) {
                    self.nodes[id].restart(at(now));
                }
                self.absent.insert(id, (until, self.rng.chance(0.5)));
            }
            for id in 0..3 {
                if self.absent.get(&id).is_some_and(|(_, is_frozen)| *is_frozen) {
                    continue;
                }
                let letters = self.nodes[id].tick(at(now));
                self.send(letters, weather);
                if self.rng.chance(0.05)
                    && let Some((_, letters)) = self.nodes[id].propose(write(&now.to_string()), at(now))
                {
                    self.send(letters, weather);
                }
            }
            let (due, later) = std::mem::take(&mut self.letters)
                .into_iter()
                .partition(|(arrives, _)| *arrives <= now);
            self.letters = later;
            let due: Vec<(u64, RaftLetter)> = due;
            for (_, letter) in due {
                if !self.absent.contains_key(&letter.to) && !self.absent.contains_key(&letter.from) {
                    let answers = self.nodes[letter.to].hear(letter, at(now));
                    self.send(answers, weather);
                }
            }
            self.check();
        }
    }

    fn send(&mut self, letters: Vec<RaftLetter>, weather: Weather) {
        for letter in letters {
            if weather == Weather::Storm && self.rng.chance(0.1) {
                continue;
            }
            let arrives = self.now + u64::from(self.rng.below(60));
            self.letters.push((arrives, letter));
        }
    }

    fn check(&mut self) {
        for node in &self.nodes {
            if matches!(node.role, RaftRole::Leader(_)) {
                let first = *self.leaders.entry(node.term).or_insert(node.id);
                assert_eq!(first, node.id, "seed {}: two lead in {}", self.seed, node.term);
            }
            // The whole log each time would take as long as everything else.
            if !self.now.is_multiple_of(200) {
                continue;
            }
            let has = &node.log[..place(node.committed)];
            let known = has.len().min(self.committed.len());
            assert!(
                has[..known] == self.committed[..known],
                "seed {}: something committed was replaced",
                self.seed
            );
            self.committed.extend_from_slice(&has[known..]);
        }
    }
}
