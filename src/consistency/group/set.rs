//! Set: some of the members of a group.
//!
//! A group has three members, or five; hardly ever more than 64. So a set is one word, and only a larger group needs an
//! allocation.

use super::observation::Member;

/// A set of members, in their order.
#[derive(Debug, Clone, PartialEq, Eq, Default, Hash)]
pub struct Set {
    first: u64,
    /// Bits of the members from 64 on; without an allocation while there are none, and never with a zero at the end.
    more: Vec<u64>,
}

impl Set {
    /// The empty set.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            first: 0,
            more: Vec::new(),
        }
    }

    /// The set of this member alone.
    #[must_use]
    pub fn only(member: Member) -> Self {
        let mut set = Self::new();
        set.insert(member);
        set
    }

    /// Adds a member. True if it was not in the set.
    #[inline]
    pub fn insert(&mut self, member: Member) -> bool {
        let bit = 1 << (member.index() % 64);
        let word = match member.index() / 64 {
            0 => &mut self.first,
            n => self.later_word(n),
        };
        let new = *word & bit == 0;
        *word |= bit;
        new
    }

    #[cold]
    fn later_word(&mut self, n: usize) -> &mut u64 {
        if n > self.more.len() {
            self.more.resize(n, 0);
        }
        &mut self.more[n - 1]
    }

    /// Removes a member.
    pub(crate) fn remove(&mut self, member: Member) {
        let (word, bit) = (member.index() / 64, 1u64 << (member.index() % 64));
        match word {
            0 => self.first &= !bit,
            n => {
                if let Some(word) = self.more.get_mut(n - 1) {
                    *word &= !bit;
                }
                while self.more.last() == Some(&0) {
                    self.more.pop();
                }
            }
        }
    }

    /// True if the member is in the set.
    #[must_use]
    pub fn contains(&self, member: Member) -> bool {
        let word = match member.index() / 64 {
            0 => self.first,
            n => self.more.get(n - 1).copied().unwrap_or(0),
        };
        word & (1 << (member.index() % 64)) != 0
    }

    /// True if the set has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.first == 0 && self.more.is_empty()
    }

    /// Number of members in the set.
    #[must_use]
    pub fn len(&self) -> usize {
        let more: u32 = self.more.iter().map(|word| word.count_ones()).sum();
        (self.first.count_ones() + more) as usize
    }

    /// Members of the set, in order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Member> {
        let (mut word, mut more, mut start) = (self.first, self.more.iter(), 0);
        std::iter::from_fn(move || {
            while word == 0 {
                (word, start) = (*more.next()?, start + 64);
            }
            let bit = word.trailing_zeros() as u16;
            // Clears the lowest bit.
            word &= word - 1;
            Some(Member(start + bit))
        })
    }
}

impl FromIterator<Member> for Set {
    fn from_iter<I: IntoIterator<Item = Member>>(members: I) -> Self {
        let mut set = Self::new();
        for member in members {
            set.insert(member);
        }
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn it_is_a_set(
            steps in proptest::collection::vec((any::<bool>(), prop_oneof![0u16..70, 0u16..300]), 0..60),
        ) {
            let mut model = BTreeSet::new();
            let mut set = Set::new();
            for (insert, member) in steps {
                if insert {
                    prop_assert_eq!(set.insert(Member(member)), model.insert(member));
                } else {
                    set.remove(Member(member));
                    model.remove(&member);
                }
                prop_assert_eq!(set.contains(Member(member)), insert);
                prop_assert_eq!(set.len(), model.len());
                prop_assert_eq!(set.is_empty(), model.is_empty());
            }
            let listed: Vec<u16> = set.iter().map(|member| member.0).collect();
            prop_assert!(listed.iter().eq(model.iter()));
            let again: Set = set.iter().collect();
            prop_assert_eq!(again, set);
        }
    }

    #[test]
    fn a_group_of_64_costs_no_allocation() {
        let set: Set = (0..64).map(Member).collect();
        assert_eq!((set.len(), set.more.capacity()), (64, 0));
    }
}
