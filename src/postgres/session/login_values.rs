//! The settings that a real login has got from its role, its database and a login trigger.
//!
//! A direct connection keeps them for life. A pooled session meets connections that have logged in under other defaults, and resets
//! that remove what the trigger has set. So every new connection is inspected once, and a session begins with the result for its login.

use std::collections::BTreeMap;

use super::assignments::Assignments;
use super::inspection::ROLES;
use crate::frame;
use crate::sql::Name;

/// The settings of a connection right after its login.
#[derive(Debug, Default)]
pub struct LoginValues {
    /// The digits of each value.
    all: BTreeMap<Name, Name>,
    /// The settings that come from `ALTER ROLE` or `ALTER DATABASE`.
    defaults: Vec<Name>,
    triggered: Vec<Name>,
    has_trigger: bool,
    /// The further connections that the server would have accepted from ordinary roles.
    pub free_connections: Option<i64>,
}

impl LoginValues {
    /// The simple query for [`Self::add`].
    pub const QUERY: &str = include_str!("login_values.sql");

    /// Adds the content of a `DataRow`.
    pub fn add(&mut self, row: &[u8]) {
        let mut columns = frame::columns(row);
        if let (Some(name), Some(source), Some(digits)) = (columns.next(), columns.next(), columns.next()) {
            match source {
                b"trigger" => return self.has_trigger = true,
                b"free" => {
                    return self.free_connections =
                        str::from_utf8(digits).ok().and_then(|free| free.parse().ok());
                }
                b"session" => self.triggered.push(name.into()),
                b"global" | b"user" | b"database" | b"database user" => self.defaults.push(name.into()),
                _ => {}
            }
            self.all.insert(name.into(), digits.into());
        }
    }

    /// True if the database has a login trigger, which may give each login something else.
    #[must_use]
    pub const fn has_trigger(&self) -> bool {
        self.has_trigger
    }

    /// The names and digits that a trigger has set. The role comes last, because it takes privileges away.
    pub(super) fn triggered(&self) -> Vec<(Name, Vec<u8>)> {
        let values = self.all.iter().filter(|(name, _)| self.triggered.contains(name));
        let mut values: Vec<_> = values
            .map(|(name, digits)| (name.clone(), digits.to_vec()))
            .collect();
        values.sort_by_key(|(name, _)| ROLES.contains(&&**name));
        values
    }

    /// Adds its values where a connection with the `other` ones has got different defaults.
    pub(super) fn add_differences(&self, other: &Self, to: &mut Assignments) {
        for name in self.defaults.iter().chain(&other.defaults) {
            if let Some(digits) = self.all.get(name)
                && other.all.get(name) != Some(digits)
                && !self.triggered.contains(name)
            {
                to.add_digits(name, digits);
            }
        }
    }
}
