//! What the names of a database do. Functions, views, policies and triggers are judged by what they call, as statements are.
//!
//! Schemas do not count: a name does whatever anything of that name does.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, Hasher};

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::effects::{
    CACHES, CALLS, DEFINES, DERIVED, DIFFERS, Effects, FOLDS, HIDDEN, HIDES, MISTYPED, READS_ANY,
    READS_SETTINGS, RECALLS_INSIDE, SERIAL, SETS, SETS_ANY, SETS_LOCALLY, TIMED, TYPED, UNKNOWN, UNREADABLE,
    VOLATILE,
};
use crate::sql::{self, Name, Traits};

/// Every inspection asks for each of them.
const MAX_SETTINGS: usize = 256;

/// Effects of a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks {
    pub(crate) anywhere: Effects,
    /// Before a parenthesis.
    pub(crate) called: Effects,
    /// In a statement that writes.
    pub(crate) written: Effects,
}

/// Every word of every statement is looked up, and the keys come from the database.
#[derive(Default)]
struct NameHasher(u64);

impl Hasher for NameHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64(bytes);
    }

    fn write_usize(&mut self, _length: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The names of one database.
#[derive(Debug, Default)]
pub struct Catalog {
    names: HashMap<Box<[u8]>, Marks, BuildHasherDefault<NameHasher>>,
    operators: Vec<(String, Effects)>,
    /// Settings with a dot that definitions read or set. `pg_settings` does not list most of them.
    pub(crate) settings: BTreeSet<Name>,
    /// Settings for which a role or the database has a default. Logins at different times may differ in them.
    pub(crate) defaults: BTreeSet<Name>,
    /// Settings that definitions reset.
    pub(crate) resets: Vec<Name>,
    /// [`CACHES`] if any sequence has a cache.
    pub(crate) caches: Effects,
    /// In that case, the column and the sequence of each table that has exactly one, unless its name is ambiguous.
    pub(crate) serials: HashMap<Name, (Name, Name)>,
    logins: u64,
    has_login_defaults: bool,
    /// Hash of the functions that may leave something which no reset removes.
    pub(crate) hidden: u64,
    has_pinning_extension: bool,
    /// Equal for equal content.
    pub(crate) version: u64,
    /// Changes with all DDL, including that which changes no judgement, such as a new table that hides another.
    pub(crate) generation: u64,
}

impl Catalog {
    /// The query for [`Self::of`]. It needs no privilege, and locks none of the database's own tables.
    pub const DEFINITIONS: &str = include_str!("catalog.sql");

    /// A much cheaper query, whose one value changes when the result of [`Self::DEFINITIONS`] may have.
    pub const FINGERPRINT: &str = include_str!("fingerprint.sql");

    /// Like [`Self::DEFINITIONS`], but without tables and views, which take most of the time in a large database.
    #[must_use]
    pub fn functions_query() -> String {
        Self::DEFINITIONS.replacen("/* which */", "and false", 1)
    }

    /// Judges the rows of [`Self::DEFINITIONS`], which takes a moment if there is much code. Every extension may keep session data.
    #[must_use]
    pub fn of(rows: &[[&str; 4]]) -> Self {
        Self::judging(rows, "", |_| true)
    }

    /// The same with the result of [`Self::FINGERPRINT`], where only the extensions and languages for which `pins` is true keep data.
    #[must_use]
    pub fn judging(rows: &[[&str; 4]], fingerprint: &str, pins: impl Fn(&str) -> bool) -> Self {
        let mut catalog = Self::default();
        let fixed: Vec<_> = (rows.iter().filter(|[kind, ..]| *kind == "fixed"))
            .map(|[_, name, ..]| name.as_bytes())
            .collect();
        let (mut users, mut due) = (HashMap::<Name, Vec<usize>>::new(), BTreeSet::new());
        for (index, row @ [kind, name, nature, code]) in rows.iter().enumerate() {
            if *nature == "extension" && *kind != "sequence" && !pins(code) {
                continue;
            }
            let hash = (row.iter()).fold(0, |hash, column| xxh3_64_with_seed(column.as_bytes(), hash));
            catalog.version = catalog.version.wrapping_add(hash);
            match *kind {
                "known" => code
                    .split(' ')
                    .for_each(|name| _ = catalog.mark("function", name, 0, 0)),
                "default" => catalog.defaults.extend(
                    (code.split_terminator(' ').take(MAX_SETTINGS)).map(|name| name.as_bytes().into()),
                ),
                "logins" => (catalog.logins, catalog.has_login_defaults) = (hash, !name.is_empty()),
                "fixed" | "version" => {}
                "caches" => catalog.caches = CACHES,
                "cached" => _ = catalog.mark("written", name, CACHES, 0),
                "sequence" => {
                    let [table, column, sequence] = [name, nature, code].map(|text| text.as_bytes().into());
                    catalog.serials.insert(table, (column, sequence));
                }
                _ if *nature == "extension" => {
                    catalog.has_pinning_extension = true;
                    catalog.mark(kind, name, HIDDEN, 0);
                }
                _ if matches!(*nature, "typed" | "mistyped") => {
                    catalog.hidden ^= hash;
                    catalog.mark(
                        kind,
                        name,
                        if *nature == "typed" {
                            TYPED
                        } else {
                            TYPED | MISTYPED
                        },
                        0,
                    );
                }
                _ if *nature == "serial" => _ = catalog.mark(kind, name, SERIAL, 0),
                _ => {
                    for name in sql::names(code) {
                        users.entry(name).or_default().push(index);
                    }
                    let traits = Traits::of_code(code, &catalog);
                    catalog.resets.extend(traits.resets().iter().cloned());
                    for name in traits.settings {
                        if name.contains(&b'.')
                            && !fixed.contains(&&*name)
                            && catalog.settings.len() < MAX_SETTINGS
                        {
                            catalog.settings.insert(name);
                        }
                    }
                    due.insert(index);
                }
            }
        }
        catalog.generation = xxh3_64_with_seed(fingerprint.as_bytes(), catalog.version);
        catalog.resets.sort_unstable();
        catalog.resets.dedup();
        let defined: Vec<usize> = due.iter().copied().collect();
        // Marks only grow, so this ends.
        while let Some(index) = due.pop_first() {
            let [kind, name, nature, code] = rows[index];
            let (effects, written) = catalog.judge(nature, code);
            match (catalog.mark(kind, name, effects, written), kind) {
                (false, _) => {}
                (true, "operator") => {
                    due.extend(defined.iter().filter(|other| rows[**other][3].contains(name)));
                }
                (true, _) => due.extend(users.get(name.as_bytes()).into_iter().flatten()),
            }
        }
        catalog.hidden ^= (catalog.names.iter())
            .filter(|(_, marks)| (marks.anywhere | marks.called | marks.written) & (HIDES | TYPED) != 0)
            .fold(0, |all, (name, _)| all ^ xxh3_64(name));
        catalog
    }

    /// Changes when older connections must no longer be shared: a login would get other defaults, or they may have run code that
    /// was taken for harmless. It is zero if neither can be the case, so that connections from before the first catalog stay in use.
    #[must_use]
    pub const fn era(&self) -> u64 {
        self.hidden ^ if self.has_login_defaults { self.logins } else { 0 }
    }

    /// True if any of its functions may change a setting for the rest of a session.
    #[must_use]
    pub fn changes_settings(&self) -> bool {
        self.names
            .values()
            .any(|marks| (marks.called | marks.anywhere) & SETS != 0)
    }

    /// True if the database has an extension that may keep data for a session, which no reset removes.
    pub(crate) const fn keeps_session_data(&self) -> bool {
        self.has_pinning_extension
    }

    /// Effects of code whose text the proxy does not see.
    pub(crate) const fn unreadable(&self) -> Effects {
        UNREADABLE | self.caches
    }

    /// Effects of a definition, and those of a write to it.
    fn judge(&self, nature: &str, code: &str) -> (Effects, Effects) {
        let traits = Traits::of_code(code, self);
        // The next load sees what a function has defined. Its calls must not cause one each.
        let mut effects = traits.effects & !(DEFINES | UNKNOWN);
        if traits.names_sequence() {
            effects |= RECALLS_INSIDE;
        }
        if traits.has(SETS | SETS_LOCALLY) {
            effects |= DIFFERS;
        }
        for name in traits.settings.iter().filter(|_| traits.has(SETS)) {
            effects |= match name.contains(&b'.') {
                true if self.settings.contains(name) => 0,
                true => HIDDEN,
                false => SETS_ANY,
            };
        }
        let effects = match nature {
            "plain" => effects,
            "code" => CALLS,
            // The planner replaces such a call with its result, even if that depends on the session.
            "immutable"
                if traits.has(READS_SETTINGS | READS_ANY | DIFFERS | VOLATILE | TIMED)
                    || names_role(code) =>
            {
                effects & !(DIFFERS | VOLATILE) | DERIVED | FOLDS
            }
            "immutable" | "derived" => effects | DERIVED,
            "volatile" => effects | DERIVED | VOLATILE,
            "differs" => effects | DIFFERS,
            "unreadable" => effects | self.unreadable() | DIFFERS,
            _ => effects | HIDDEN,
        };
        (effects, traits.if_written)
    }

    /// True if that is news.
    fn mark(&mut self, kind: &str, name: &str, effects: Effects, written: Effects) -> bool {
        if kind == "operator" {
            let is_new = effects
                & !self
                    .operators
                    .iter()
                    .find(|(known, _)| known == name)
                    .map_or(0, |(_, all)| *all)
                != 0;
            match self.operators.iter_mut().find(|(known, _)| known == name) {
                Some((_, all)) => *all |= effects,
                None if is_new => self.operators.push((name.to_owned(), effects)),
                None => {}
            }
            return is_new;
        }
        let marks = self.names.entry(name.as_bytes().into()).or_default();
        let before = *marks;
        match kind {
            "function" => marks.called |= effects,
            "written" => marks.written |= effects,
            _ => (marks.anywhere, marks.written) = (marks.anywhere | effects, marks.written | written),
        }
        *marks != before
    }

    pub(crate) fn of_name(&self, name: &[u8]) -> Marks {
        self.names.get(name).copied().unwrap_or(Marks {
            called: UNKNOWN,
            ..Marks::default()
        })
    }

    /// Effects of the operators with which a text begins.
    pub(crate) fn of_signs(&self, text: &str) -> Effects {
        let found = self
            .operators
            .iter()
            .filter(|(name, _)| text.starts_with(name) || (name == "<>" && text.starts_with("!=")));
        found.fold(0, |all, (_, effects)| all | effects)
    }
}

fn names_role(code: &str) -> bool {
    sql::names(code).iter().any(|name| {
        matches!(
            &**name,
            b"current_user" | b"current_role" | b"session_user" | b"user"
        )
    })
}
