//! What a session has at its primary. The server is asked for that, because `SET` can fail or be rolled back.
//!
//! It is asked when the answer matters, and only for what may have changed: before a read goes to a replica, in a pause, and
//! otherwise as far as a small budget goes. A crash ends a session of which something is not known.

use std::rc::Rc;

use super::assignments::Assignments;
use super::backend::Backend;
use super::greeting::{FORMATS, Greeting};
use super::inspection::{Findings, Question, ROLES, Settings};
use super::login_settings::LoginSettings;
use super::residue::Residue;
use super::types::Schemas;
use crate::Catalog;
use crate::effects::{
    Effects, HIDES, LISTENS, LOCKS, PARTS, READS_ANY, READS_SETTINGS, SETS, SETS_ANY, SETS_LOCALLY,
    TEMPORARY, VOLATILE, WRITES, released,
};
use crate::frame::Message;
use crate::sql::{Name, Traits};

const MAX_NAMES: usize = 512;
/// Inspections that a session can save up, and those of them that are kept for its reads.
const MAX_CREDIT: u8 = 12;
const KEPT_FOR_READS: u8 = 2;
/// `pg_settings` takes a millisecond, and listing locks stops the whole server for a moment.
const COSTLY: Effects = SETS_ANY | LOCKS;
const SETS_SOMETHING: Effects = SETS | SETS_LOCALLY;
/// Whether a replica can be brought into the state of the session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Readiness {
    Ready,
    /// After an inspection of these parts.
    Ask(Effects),
    No,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct SessionState {
    /// What the client was told, and the number of its changes.
    pub(super) told: Greeting,
    pub(super) told_changes: u64,
    /// Of the last inspection.
    findings: Findings,
    /// Of an inspection after a `SET` in the open transaction.
    in_transaction: Option<Findings>,
    /// What its login has given it; none until all settings have been listed.
    defaults: Option<Settings>,
    /// A login at a replica has got a setting that it lacks. Another try would only cost that server another login.
    pub(super) differs_from_new_logins: bool,
    pub(super) residue: Residue,
    pub(super) channels: Vec<Name>,
    /// Settings that it has set.
    names: Vec<Name>,
    /// The server has answered for all present names, so that the question will not fail a transaction.
    is_proven: bool,
    /// The server's own values may have changed.
    is_stale: bool,
    /// Code that nobody has seen may have set what the catalog names.
    has_written: bool,
    /// The client may have set something, and so `RESET ALL` may change something.
    pub(super) is_altered: bool,
    is_resetting: bool,
    /// The statement that runs sets something.
    is_setting: bool,
    /// The client has set something since its login or its last `DISCARD ALL`.
    pub(super) has_set: bool,
    /// It has called `currval` or `lastval` where it could have got another session's value.
    pub(super) has_recalled: bool,
    pub(super) login: LoginSettings,
    spent: u8,
    /// What `lastval` gave at the last inspection in a pause, and whether it may have changed since.
    pub(super) last_value: Option<i64>,
    has_drawn: bool,
    /// Version of the catalog that was last seen.
    catalog: u64,
    is_catalog_current: bool,
    generation: u64,
    /// That catalog's hash of the functions that no reset cleans up after.
    pub(super) hidden: u64,
    pub(super) schemas: Schemas,
}

impl SessionState {
    pub(super) fn new(told: Greeting) -> Self {
        Self {
            login: LoginSettings::new(&told, Vec::new()),
            told,
            ..Self::default()
        }
    }

    /// Takes what a login trigger has set as if the client had set it, which is how the server treats it too.
    pub(super) fn adopt_triggered(&mut self) {
        let triggered = self.told.login.as_ref().map(|login| login.triggered());
        if let Some(triggered) = triggered.filter(|all| !all.is_empty()) {
            self.names.extend(triggered.iter().map(|(name, _)| name.clone()));
            (self.findings.own, self.has_set, self.is_altered) = (triggered.into(), true, true);
        }
    }

    /// Takes note of a statement that begins to run at the primary.
    pub(super) fn apply(&mut self, traits: &Traits, mut effects: Effects) {
        self.is_setting = effects & SETS_SOMETHING != 0;
        if self.is_setting {
            self.in_transaction = None;
            for name in &traits.settings {
                effects |= self.learn(name);
            }
        }
        self.residue.add(effects);
        if released(effects) & SETS != 0 && self.is_altered {
            self.residue.add(SETS);
            self.is_resetting = true;
        }
        if effects & (SETS | SETS_ANY) != 0 {
            (self.has_set, self.is_altered, self.is_resetting) = (true, true, false);
        }
        self.has_written |= effects & (WRITES | VOLATILE) != 0;
        self.has_drawn |= effects & WRITES != 0;
    }

    fn learn(&mut self, name: &Name) -> Effects {
        match self.names.len() < MAX_NAMES {
            _ if self.names.contains(name) => {}
            true => {
                self.names.push(name.clone());
                self.is_proven = false;
            }
            false => return HIDES,
        }
        0
    }

    /// Takes note of an error. The name of a `SET` that fails may be one that the role cannot read either.
    pub(super) fn failed(&mut self) {
        self.is_resetting = false;
        if std::mem::take(&mut self.is_setting) {
            // The server does not list a value as set that it had anyway when the session came to this connection.
            let was_read = |name: &Name| self.findings.own.iter().any(|(known, _)| known == name);
            self.names.retain(|name| name.contains(&b'.') || was_read(name));
            self.residue.add(SETS_ANY);
        }
    }

    /// A `RESET ALL` before it is undone.
    pub(super) const fn rolled_back(&mut self) {
        self.is_resetting = false;
    }

    /// Takes note of a `ReadyForQuery` that the client gets.
    pub(super) fn ready(&mut self, is_in_transaction: bool) {
        self.is_setting = false;
        self.is_altered &= !std::mem::take(&mut self.is_resetting) || is_in_transaction;
        if !is_in_transaction {
            self.in_transaction = None;
        }
    }

    /// A new catalog may name other settings, or mean that the server has read its configuration again.
    pub(super) fn follow(&mut self, catalog: &Catalog, is_current: bool) {
        if is_current {
            self.residue.catch_up();
        }
        self.is_catalog_current = is_current;
        if std::mem::replace(&mut self.generation, catalog.generation) != catalog.generation {
            (self.schemas, self.hidden) = (Schemas::Unknown, catalog.hidden);
        }
        if std::mem::replace(&mut self.catalog, catalog.version) != catalog.version {
            self.login.note_midway(&catalog.resets);
            (self.is_proven, self.is_stale, self.in_transaction) = (false, true, None);
        }
    }

    /// After `DISCARD ALL`.
    pub(super) fn discard(&mut self) {
        let has_role =
            (self.findings.own.iter()).any(|(name, value)| **name == *ROLES[1] && value != b"6e6f6e65");
        if std::mem::take(&mut self.is_altered)
            || has_role
            || self.residue.suspected() & (SETS | SETS_ANY) != 0
        {
            (self.findings.own, self.is_stale) = (Settings::default(), true);
        }
        self.residue.discard();
        self.has_set = false;
        (self.channels, self.last_value, self.has_drawn) = (Vec::new(), None, false);
    }

    /// Takes note of another connection to a primary, which gets what is known.
    pub(super) fn moved(&mut self, is_new: bool) {
        if is_new {
            (self.is_stale, self.differs_from_new_logins) = (true, false);
            self.is_altered |= self.defaults.is_some();
        }
        if std::mem::take(&mut self.has_drawn) {
            self.last_value = None;
        }
    }

    pub(super) const fn earn(&mut self) {
        self.spent = self.spent.saturating_sub(1);
    }

    /// `transaction` has the effects of the open transaction, if there is one.
    pub(super) fn readiness(&self, read: Effects, transaction: Option<Effects>) -> Readiness {
        if self.differs_from_new_logins
            || self.residue.confirmed() & TEMPORARY != 0
            || (read & READS_ANY != 0 && self.residue.suspected() & HIDES != 0)
        {
            return Readiness::No;
        }
        let has_set = transaction.is_some_and(|effects| effects & SETS_SOMETHING != 0);
        let parts = self.residue.suspected() & (SETS_ANY | TEMPORARY)
            | if self.defaults.is_some() { 0 } else { SETS_ANY };
        let is_known = parts == 0
            && (self.in_transaction.is_some()
                || !(has_set
                    || self.is_stale
                    || self.residue.suspected() & SETS != 0
                    || (read & (READS_SETTINGS | READS_ANY) != 0 && self.has_written)));
        let can_pay =
            self.spent < MAX_CREDIT || (parts & COSTLY == 0 && !self.residue.has_failed_inspection());
        match transaction {
            _ if is_known && self.found().is_serializable => Readiness::No,
            _ if is_known => Readiness::Ready,
            Some(_) if !self.is_proven || (has_set && parts != 0) => Readiness::No,
            _ if can_pay => Readiness::Ask(parts),
            _ => Readiness::No,
        }
    }

    /// The parts that are worth asking for between two transactions.
    pub(super) fn due(&self, uses_replicas: bool, is_catalog_current: bool) -> Option<Effects> {
        let is_bound = self.residue.suspected() & HIDES != 0 || self.residue.confirmed() != 0;
        let for_reads =
            uses_replicas && (!self.is_proven || self.residue.suspected() & (SETS_ANY | TEMPORARY) != 0);
        // The next catalog may name more settings.
        let parts = self.residue.suspected() & PARTS;
        let for_failover = parts != 0 && !is_bound && (is_catalog_current || parts & COSTLY == 0);
        let first = if uses_replicas && self.defaults.is_none() {
            SETS_ANY
        } else {
            0
        };
        match self.spent < MAX_CREDIT - KEPT_FOR_READS {
            true if for_failover => Some(parts | first),
            true if for_reads => Some(parts & (SETS_ANY | TEMPORARY) | first),
            _ => None,
        }
    }

    /// The parts to ask for before a planned switchover. Code that has run may have done more than its text shows.
    pub(super) fn due_in_pause(&self, is_catalog_current: bool) -> Option<Effects> {
        // The question would lack the names of the settings that this code has set.
        if self.residue.is_ahead_of_catalog() && !is_catalog_current {
            return None;
        }
        let parts = if self.residue.suspected() & VOLATILE == 0 {
            self.residue.suspected() & PARTS
        } else {
            PARTS
        };
        (parts != 0).then_some(parts)
    }

    pub(super) const fn has_drawn(&self) -> bool {
        self.has_drawn
    }

    pub(super) const fn drew(&mut self, value: Option<i64>) {
        if value.is_some() {
            self.last_value = value;
        }
        self.has_drawn = false;
    }

    /// `is_free` for a question that a read needs, and that costs less than that read.
    pub(super) fn question(&mut self, parts: Effects, is_free: bool, catalog: &Catalog) -> Question {
        if !is_free || parts & COSTLY != 0 {
            self.spent = (self.spent + 1).min(MAX_CREDIT);
        }
        Question::new(parts, &self.names, catalog)
    }

    /// Takes the answer; none if the inspection has failed. `transaction` as for [`Self::readiness`].
    pub(super) fn inspected(&mut self, question: Option<Question>, transaction: Option<Effects>) {
        let Some(mut question) = question else {
            self.spent = MAX_CREDIT;
            self.residue.inspection_failed();
            return;
        };
        self.residue.inspection_succeeded();
        let mut hides = 0;
        for name in std::mem::take(&mut question.listed) {
            hides |= self.learn(&name);
        }
        let (parts, found) = (question.parts, question.findings(&self.names));
        let is_current = question.catalog == self.catalog;
        if transaction.is_some_and(|effects| effects & SETS_SOMETHING != 0) {
            self.in_transaction = is_current.then_some(found);
            return;
        }
        if parts & SETS_ANY != 0 {
            self.defaults = Some(Rc::from(question.defaults));
        }
        if parts & LISTENS != 0 {
            self.channels = question.channels;
        }
        self.residue.confirm(parts, question.held);
        self.residue.add(hides);
        (self.is_proven, self.is_stale, self.has_written) = (is_current, !is_current, false);
        self.findings = found;
    }

    pub(super) fn found(&self) -> &Findings {
        self.in_transaction.as_ref().unwrap_or(&self.findings)
    }

    /// What another server has to be given, in this order.
    pub(super) fn settings(&self) -> [Option<&Settings>; 2] {
        [self.defaults.as_ref(), Some(&self.found().own)]
    }

    /// What a connection has to be given after its login or a reset. `is_alike` if it has the defaults of the session anyway.
    pub(super) fn assignments(&self, backend: &Backend, is_alike: bool) -> Assignments {
        let mut all = Assignments::default();
        if let Some((own, other)) = self.told.login.as_ref().zip(backend.greeting.login.as_ref()) {
            own.add_differences(other, &mut all);
        }
        self.login.add_to(&mut all, |_| backend.is_anonymous);
        for ((name, told), own) in FORMATS
            .iter()
            .zip(&self.told.formats)
            .zip(&backend.greeting.formats)
        {
            if told != own {
                all.add(name, told);
            }
        }
        if !is_alike {
            for (name, digits) in self
                .settings()
                .into_iter()
                .flatten()
                .flat_map(|settings| settings.iter())
            {
                all.add_digits(name, digits);
            }
        } else if self.has_set {
            // Only these can differ from what the connection has anyway.
            let may_be_set =
                |name: &Name| self.names.contains(name) || name.contains(&b'.') || ROLES.contains(&&**name);
            for (name, digits) in self.found().own.iter().filter(|(name, _)| may_be_set(name)) {
                all.add_digits(name, digits);
            }
        }
        all
    }

    /// The generation of the catalog that was last seen.
    pub(super) const fn generation(&self) -> u64 {
        self.generation
    }

    /// True if an inspection would lack the names of the settings that its last code has set.
    pub(super) const fn awaits_catalog(&self) -> bool {
        self.residue.is_ahead_of_catalog() && !self.is_catalog_current
    }

    /// Takes note of a `ParameterStatus` that the client gets.
    pub(super) fn tell(&mut self, message: Message<'_>) {
        let before = self.told.formats.clone();
        self.told.note(message);
        self.told_changes += u64::from(before != self.told.formats);
    }
}
