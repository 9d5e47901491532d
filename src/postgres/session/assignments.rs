//! The settings that a connection is given on top of those of its login.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::greeting::FORMATS;
use crate::sql::{Name, affects_plans};
use data_encoding::HEXLOWER;

/// Names with the hexadecimal digits of their values, each name once, in the order in which they have to be set.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Assignments(Vec<(Name, Name)>);

impl Assignments {
    pub(super) fn add_digits(&mut self, name: &[u8], digits: &[u8]) {
        self.0.retain(|(known, _)| !known.eq_ignore_ascii_case(name));
        self.0.push((Name::from_slice(name), Name::from_slice(digits)));
    }

    pub(super) fn add(&mut self, name: &[u8], value: &[u8]) {
        let mut digits = Name::from_elem(0, HEXLOWER.encode_len(value.len()));
        HEXLOWER.encode_mut(value, &mut digits);
        self.add_digits(name, &digits);
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The parameters of [`SET`](super::inspection::SET): names and digits, with a space after each.
    pub(super) fn lists(&self) -> [Vec<u8>; 2] {
        let mut lists = [Vec::new(), Vec::new()];
        for (name, digits) in &self.0 {
            for (list, word) in lists.iter_mut().zip([name, digits]) {
                list.extend_from_slice(word);
                list.push(b' ');
            }
        }
        lists
    }

    /// The assignments that turn `before` into these. None if that needs a reset, because a setting has to be removed, or because
    /// the role that the connection has assumed might not be allowed to change it.
    pub(super) fn changes_from(&self, before: &Self) -> Option<Vec<&(Name, Name)>> {
        let has_same_names = (self.0.iter().map(|(name, _)| name)).eq(before.0.iter().map(|(name, _)| name));
        let changed: Vec<_> = (self.0.iter().zip(&before.0))
            .filter_map(|(new, old)| (new != old).then_some(new))
            .collect();
        let is_ordinary = |name: &[u8]| {
            !affects_plans(name) || FORMATS.iter().any(|format| format.eq_ignore_ascii_case(name))
        };
        (has_same_names && changed.iter().all(|(name, _)| is_ordinary(name))).then_some(changed)
    }

    /// A hash of the settings on which plans depend. It includes those for which the server would plan again, to spare it that work.
    pub(super) fn plan_context(&self) -> u64 {
        let relevant = (self.0.iter())
            .filter(|(name, _)| affects_plans(name) || matches!(&**name, b"search_path" | b"role"));
        relevant.fold(0, |hash, (name, digits)| {
            xxh3_64_with_seed(digits, xxh3_64_with_seed(name, hash))
        })
    }
}
