//! Recognises operations whose paths differ only by a name, such as `/users/alice` and `/users/bob`.
//!
//! Unlike a number, a name looks like any other segment, so each of these paths is an operation of its own, with too few requests
//! to be judged by. A segment is taken for a name only if several operations differ in it. They are never merged, because
//! `/api/orders` and `/api/items` differ in the same way, and what is known about an operation itself has to come first.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// Number of segments that are told apart. The last one stands for the rest of the path.
const SEGMENTS: usize = 8;

/// The hashed parts of the name of an operation.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Shape {
    /// The method, and the number of segments.
    kind: u32,
    segments: [u32; SEGMENTS],
}

/// The positions of the segments that vary within a family of operations, as bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Names(u8);

impl Shape {
    /// `name` is a method and a path, such as `GET /items/{id}`.
    pub(super) fn of(name: &str) -> Self {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let mut parts = name.splitn(SEGMENTS + 1, '/');
        let kind = hasher.hash_one((parts.next(), name.matches('/').count())) as u32;
        let segments = std::array::from_fn(|_| parts.next().map_or(0, |part| hasher.hash_one(part) as u32));
        Self { kind, segments }
    }

    /// True if the two differ in nothing but `names`.
    pub(super) fn matches(&self, other: &Self, names: Names) -> bool {
        self.differences(other).is_some_and(|bits| bits & !names.0 == 0)
    }

    /// The narrowest family of at least `least` of the `others` to which this one belongs. It differs from them only in segments
    /// in which they also differ from each other.
    pub(super) fn family_among(&self, others: impl Iterator<Item = Self>, least: usize) -> Option<Names> {
        struct Group {
            differences: u8,
            first: Shape,
            varying: u8,
            count: usize,
        }
        let mut groups: Vec<Group> = Vec::new();
        for other in others {
            let Some(differences) = self.differences(&other) else {
                continue;
            };
            match groups.iter_mut().find(|group| group.differences == differences) {
                Some(group) => {
                    group.varying |= group.first.differences(&other).unwrap_or(0);
                    group.count += 1;
                }
                None => groups.push(Group {
                    differences,
                    first: other,
                    varying: 0,
                    count: 1,
                }),
            }
        }
        let families = groups
            .iter()
            .filter(|group| group.count >= least && group.varying == group.differences);
        let narrowest = families
            .map(|group| group.differences)
            .min_by_key(|bits| (bits.count_ones(), *bits));
        narrowest.map(Names)
    }

    fn differences(&self, other: &Self) -> Option<u8> {
        let bit = |index: usize| u8::from(self.segments[index] != other.segments[index]) << index;
        (self.kind == other.kind).then(|| (0..SEGMENTS).map(bit).sum())
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn an_operation_belongs_to_a_family_if_it_differs_only_where_the_members_do() {
        let members =
            ["alice", "bob", "carol"].map(|name| Shape::of(&format!("GET /api/users/{name}/orders")));
        let belongs = |name, least| Shape::of(name).family_among(members.into_iter(), least).is_some();
        assert!(belongs("GET /api/users/dave/orders", 3));
        assert!(!belongs("GET /api/users/dave/orders", 4));
        for stranger in [
            "GET /api/users/dave/avatar",
            "GET /api/shops/dave/orders",
            "GET /api/users/dave",
            "POST /api/users/dave/orders",
        ] {
            assert!(!belongs(stranger, 2), "{stranger}");
        }
    }
}
