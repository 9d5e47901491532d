//! Lineage: the history that a position belongs to.
//!
//! After a failover two histories use the same numbers: the old leader may have had writes that the new one never saw,
//! and the new one gives their positions to others. A token from before then looks satisfied by unrelated data, which is
//! how a client reads that its acknowledged write is there when it is gone. So every position is read together with its
//! lineage, and lineages are connected by **forks**: the child continues from the parent at a point, and what the parent
//! had beyond it is lost to the child.
//!
//! A fork point may be known exactly (Patroni's `/history`, Redis' `second_repl_offset`) or only from what the proxy saw:
//! the new leader had at least its last position as a follower (`sure`), and at most its first position as the leader
//! (`most`). Between the two the answer is [`Coverage::Unknown`].
//!
//! A history can be abandoned and taken up again (a deposed leader that steals its key back), so forks may form a circle;
//! every search is limited by the number of forks that are kept ([`Forks::MOST`], the oldest forgotten first: a position
//! behind a forgotten fork is unknown, never satisfied).

use bellwether_core::hash;

use super::position::Position;

/// Name of a history: four bytes of the hash of a cluster's identity and its timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lineage(u32);

impl Lineage {
    /// Name of the history `timeline` of the cluster `id`; both as the upstream writes them, empty where it has none.
    #[must_use]
    pub fn of(id: &str, timeline: &str) -> Self {
        // A NUL cannot be in either, so no two pairs are the same bytes.
        let bytes = [id.as_bytes(), &[0], timeline.as_bytes()].concat();
        Self((hash::of_key(&bytes) >> 32) as u32)
    }

    /// The lineage with these bytes, from a token or file.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 4]) -> Self {
        Self(u32::from_be_bytes(bytes))
    }

    /// Bytes for a token or file.
    #[must_use]
    pub(crate) const fn to_bytes(self) -> [u8; 4] {
        self.0.to_be_bytes()
    }
}

/// Eight hexadecimal digits.
impl std::fmt::Display for Lineage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// Point at which a history continues from another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fork {
    /// History that is left.
    pub parent: Lineage,
    /// History that begins.
    pub child: Lineage,
    /// Position of the parent up to which the child certainly has everything; `None` if there is none.
    pub sure: Option<Position>,
    /// Position of the parent beyond which the child has nothing; equal to `sure` where the point is known exactly.
    pub most: Position,
}

impl Fork {
    /// A fork at a known point.
    #[must_use]
    pub fn exact(parent: Lineage, child: Lineage, at: Position) -> Self {
        Self {
            parent,
            child,
            sure: Some(at.clone()),
            most: at,
        }
    }

    /// True if the point is known exactly.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        self.sure.as_ref() == Some(&self.most)
    }
}

/// Known forks, the oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Forks {
    known: Vec<Fork>,
}

/// Answer to the question whether a node has reached a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Coverage {
    /// The node has reached the position.
    Covered,
    /// The node will reach the position if it continues.
    NotYet,
    /// The node will never reach the position: its history left the other one before that point.
    Lost,
    /// Unknown: the fork between the two is not known, or not exactly enough, or the positions do not compare.
    Unknown,
}

impl Forks {
    /// Largest number of forks that are kept.
    pub(crate) const MOST: usize = 64;

    /// No forks.
    #[must_use]
    pub const fn new() -> Self {
        Self { known: Vec::new() }
    }

    /// Known forks, the oldest first.
    #[must_use]
    pub fn known(&self) -> &[Fork] {
        &self.known
    }

    /// Adds a fork. True if it is new: an exact point replaces an estimated one between the same lineages, and an exact
    /// one is replaced only by a later one: MariaDB takes a history up again when its server is promoted once more.
    pub fn record(&mut self, fork: Fork) -> bool {
        if fork.parent == fork.child {
            return false;
        }
        let same = |known: &Fork| known.parent == fork.parent && known.child == fork.child;
        if let Some(at) = self.known.iter().position(same) {
            let known = &self.known[at];
            let is_later = fork.is_exact() && fork.most.covers(&known.most);
            if *known == fork || (known.is_exact() && !is_later) {
                return false;
            }
            self.known.remove(at);
        } else if self.known.len() == Self::MOST {
            self.known.remove(0);
        }
        self.known.push(fork);
        true
    }

    /// Tells whether a node at `position` of `lineage` has reached a position of another or the same lineage.
    ///
    /// On the same lineage, the positions decide. A descendant has what lies before the forks between the two once its
    /// position covers that; what lies behind one of them is lost. An ancestor does not have what lies behind a fork yet.
    /// On siblings, what only the other branch has is lost.
    #[must_use]
    pub fn satisfies(&self, node: (Lineage, &Position), wanted: (Lineage, &Position)) -> Coverage {
        let (here, position) = node;
        let (there, needed) = wanted;
        if position.kind() != needed.kind() {
            return Coverage::Unknown;
        }
        if here == there {
            return reached(position, needed);
        }
        match self.survives(there, here, needed) {
            Some(Survival::Whole) => return reached(position, needed),
            Some(Survival::Lost) => return Coverage::Lost,
            Some(Survival::Doubtful) => return Coverage::Unknown,
            None => {}
        }
        match self.survives(here, there, needed) {
            // The position lies before the fork, and so in both.
            Some(Survival::Whole) => return reached(position, needed),
            Some(Survival::Lost | Survival::Doubtful) => return Coverage::NotYet,
            None => {}
        }
        self.across(node, wanted)
    }

    /// Tells how much of the history `from` up to `needed` is left on the way down to `to`; `None` without a way.
    ///
    /// Of several ways the shortest counts, which is the only one unless a history was taken up again.
    fn survives(&self, from: Lineage, to: Lineage, needed: &Position) -> Option<Survival> {
        // Searches from the child up: a history leaves exactly one other, so there is little to search.
        let mut front = vec![(to, Survival::Whole)];
        let mut seen = vec![to];
        while !front.is_empty() {
            let mut next = Vec::new();
            for (at, so_far) in front {
                for fork in self.known.iter().filter(|fork| fork.child == at) {
                    let survival = so_far.max(Survival::of(fork, needed));
                    if fork.parent == from {
                        return Some(survival);
                    }
                    if !seen.contains(&fork.parent) {
                        seen.push(fork.parent);
                        next.push((fork.parent, survival));
                    }
                }
            }
            front = next;
        }
        None
    }

    /// Compares two branches of one history: climbs from the wanted position to the fork of the branches.
    fn across(&self, node: (Lineage, &Position), wanted: (Lineage, &Position)) -> Coverage {
        let (mut at, needed) = wanted;
        let mut shared = Survival::Whole;
        for _ in 0..self.known.len() {
            let Some(fork) = self.known.iter().rev().find(|fork| fork.child == at) else {
                return Coverage::Unknown;
            };
            // A position before the start of this branch belongs to the parent too.
            shared = shared.max(Survival::of(fork, needed));
            at = fork.parent;
            if let Some(survival) = self.survives(at, node.0, needed) {
                return match shared.max(survival) {
                    Survival::Whole => reached(node.1, needed),
                    Survival::Doubtful => Coverage::Unknown,
                    Survival::Lost => Coverage::Lost,
                };
            }
        }
        Coverage::Unknown
    }
}

/// Survival of a position behind a fork, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Survival {
    Whole,
    Doubtful,
    Lost,
}

impl Survival {
    fn of(fork: &Fork, needed: &Position) -> Self {
        if fork.sure.as_ref().is_some_and(|sure| sure.covers(needed)) {
            Self::Whole
        } else if fork.most.kind() == needed.kind() && !fork.most.covers(needed) {
            Self::Lost
        } else {
            Self::Doubtful
        }
    }
}

fn reached(position: &Position, needed: &Position) -> Coverage {
    if position.covers(needed) {
        Coverage::Covered
    } else {
        Coverage::NotYet
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn line(n: u32) -> Lineage {
        Lineage(n)
    }

    fn at(n: u64) -> Position {
        Position::U64(n)
    }

    fn forks(of: &[(u32, u32, u64)]) -> Forks {
        let mut forks = Forks::new();
        for &(parent, child, point) in of {
            assert!(forks.record(Fork::exact(line(parent), line(child), at(point))));
        }
        forks
    }

    fn ask(forks: &Forks, node: (u32, u64), wanted: (u32, u64)) -> Coverage {
        forks.satisfies((line(node.0), &at(node.1)), (line(wanted.0), &at(wanted.1)))
    }

    #[test]
    fn a_switchover_back_and_forth_loses_nothing() {
        let forks = forks(&[(1, 2, 10), (2, 1, 20), (1, 2, 30)]);
        assert_eq!(ask(&forks, (2, 31), (1, 25)), Coverage::Covered);
    }

    #[test]
    fn on_one_lineage_the_position_decides() {
        let forks = Forks::new();
        assert_eq!(ask(&forks, (1, 5), (1, 5)), Coverage::Covered);
        assert_eq!(ask(&forks, (1, 4), (1, 5)), Coverage::NotYet);
    }

    #[test]
    fn what_lay_before_the_fork_is_satisfied_by_a_descendant() {
        let forks = forks(&[(1, 2, 100)]);
        assert_eq!(ask(&forks, (2, 150), (1, 100)), Coverage::Covered);
        assert_eq!(ask(&forks, (2, 99), (1, 100)), Coverage::NotYet);
    }

    #[test]
    fn what_lay_behind_the_fork_is_lost_however_far_the_descendant_is() {
        let forks = forks(&[(1, 2, 100)]);
        assert_eq!(ask(&forks, (2, 101), (1, 101)), Coverage::Lost);
        assert_eq!(ask(&forks, (2, 9999), (1, 101)), Coverage::Lost);
    }

    #[test]
    fn on_the_way_down_every_fork_counts() {
        let forks = forks(&[(1, 2, 100), (2, 3, 50)]);
        assert_eq!(ask(&forks, (3, 200), (1, 50)), Coverage::Covered);
        assert_eq!(
            ask(&forks, (3, 200), (1, 60)),
            Coverage::Lost,
            "the second fork left earlier"
        );
    }

    #[test]
    fn a_node_on_an_older_lineage_has_it_not_yet() {
        let forks = forks(&[(1, 2, 100)]);
        assert_eq!(ask(&forks, (1, 5000), (2, 120)), Coverage::NotYet);
        assert_eq!(
            ask(&forks, (1, 5000), (2, 90)),
            Coverage::Covered,
            "that is from before the fork"
        );
        assert_eq!(ask(&forks, (1, 80), (2, 90)), Coverage::NotYet);
    }

    #[test]
    fn without_a_fork_between_them_nobody_knows() {
        assert_eq!(ask(&Forks::new(), (2, 150), (1, 100)), Coverage::Unknown);
    }

    #[test]
    fn a_guessed_fork_leaves_a_gap_in_which_nobody_knows() {
        let mut forks = Forks::new();
        forks.record(Fork {
            parent: line(1),
            child: line(2),
            sure: Some(at(100)),
            most: at(110),
        });
        assert_eq!(ask(&forks, (2, 200), (1, 100)), Coverage::Covered);
        assert_eq!(ask(&forks, (2, 200), (1, 105)), Coverage::Unknown);
        assert_eq!(ask(&forks, (2, 200), (1, 111)), Coverage::Lost);
    }

    #[test]
    fn an_exact_fork_replaces_a_guess_and_is_not_replaced() {
        let mut forks = Forks::new();
        let guess = Fork {
            parent: line(1),
            child: line(2),
            sure: Some(at(1)),
            most: at(9),
        };
        let exact = Fork::exact(line(1), line(2), at(5));
        assert!(forks.record(guess.clone()));
        assert!(!forks.record(guess.clone()), "no news");
        assert!(forks.record(exact.clone()));
        assert!(!forks.record(guess));
        assert_eq!(forks.known(), [exact]);
    }

    #[test]
    fn what_only_a_sibling_has_is_lost() {
        let forks = forks(&[(1, 2, 100), (1, 3, 120)]);
        assert_eq!(ask(&forks, (3, 500), (2, 110)), Coverage::Lost);
        assert_eq!(
            ask(&forks, (3, 500), (2, 100)),
            Coverage::Covered,
            "it lies in both"
        );
        assert_eq!(ask(&forks, (2, 500), (3, 110)), Coverage::Lost);
    }

    #[test]
    fn a_history_that_is_taken_up_again_has_lost_the_one_that_was_abandoned() {
        // Timeline 2 began at 100, then the old leader stole its key back and continued with timeline 1.
        let forks = forks(&[(1, 2, 100), (2, 1, 100)]);
        assert_eq!(ask(&forks, (1, 500), (2, 101)), Coverage::Lost);
        assert_eq!(ask(&forks, (1, 500), (2, 100)), Coverage::Covered);
        assert_eq!(ask(&forks, (1, 500), (1, 300)), Coverage::Covered);
    }

    #[test]
    fn positions_of_different_types_do_not_answer() {
        let answer = Forks::new().satisfies((line(1), &Position::Lsn(9)), (line(1), &at(1)));
        assert_eq!(answer, Coverage::Unknown);
    }

    #[test]
    fn the_oldest_forks_are_forgotten_and_then_nobody_knows() {
        let mut forks = Forks::new();
        for n in 0..1000 {
            forks.record(Fork::exact(line(n), line(n + 1), at(100)));
        }
        assert_eq!(forks.known().len(), Forks::MOST);
        assert_eq!(ask(&forks, (1000, 200), (990, 50)), Coverage::Covered);
        assert_eq!(ask(&forks, (1000, 200), (1, 50)), Coverage::Unknown);
    }

    #[test]
    fn names_of_histories_never_change() {
        assert_eq!(Lineage::of("a", "b"), Lineage::of("a", "b"));
        assert_ne!(Lineage::of("ab", ""), Lineage::of("a", "b"));
        let again = Lineage::from_bytes(Lineage::of("7", "2").to_bytes());
        assert_eq!(again, Lineage::of("7", "2"));
        assert_eq!(Lineage(0xab).to_string(), "000000ab");
    }

    proptest! {
        /// A model: each lineage is the set of writes it contains; satisfied means contained.
        #[test]
        fn no_answer_contradicts_the_histories(
            points in proptest::collection::vec((0usize..5, 0u64..20), 1..5),
            node in (0usize..6, 0u64..30),
            wanted in (0usize..6, 1u64..30),
        ) {
            // history[l][p] is the lineage that wrote position p of lineage l.
            let mut histories: Vec<Vec<usize>> = vec![vec![0; 31]];
            let mut forks = Forks::new();
            for (i, (parent, point)) in points.into_iter().enumerate() {
                let (parent, child) = (parent.min(i), i + 1);
                let own = (0..31).map(|p| if p <= point { histories[parent][p as usize] } else { child });
                let own: Vec<usize> = own.collect();
                histories.push(own);
                forks.record(Fork::exact(line(parent as u32), line(child as u32), at(point)));
            }
            let count = histories.len();
            let (node, wanted) = ((node.0 % count, node.1), (wanted.0 % count, wanted.1));
            let contains = histories[node.0][wanted.1 as usize] == histories[wanted.0][wanted.1 as usize];
            let answer = ask(&forks, (node.0 as u32, node.1), (wanted.0 as u32, wanted.1));
            match answer {
                Coverage::Covered => prop_assert!(contains && node.1 >= wanted.1),
                Coverage::Lost => prop_assert!(!contains),
                Coverage::NotYet => {}
                Coverage::Unknown => prop_assert!(false, "every fork is known and exact"),
            }
        }
    }
}
