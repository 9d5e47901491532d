//! The settings of a client's startup packet, on a pooled connection that has logged in without them.
//!
//! On a direct connection, `RESET` returns to these values. Here it returns to the server's, so the proxy applies them again before
//! the next statement. Where it cannot step in between, the session needs a connection that has logged in with them.

use super::Session;
use super::assignments::Assignments;
use super::cleanup::Trace;
use super::exchange::Unsynced;
use super::greeting::{APPLICATION, Greeting};
use super::inspection;
use super::link::Link;
use crate::sql::{ALL, Name};
use crate::startup::Startup;

#[derive(Default)]
pub(super) struct LoginSettings {
    /// Names and values. The role comes last, because it takes privileges away.
    all: Vec<(Name, Name)>,
    needs_own_login: bool,
}

fn covers(reset: &[u8], name: &[u8]) -> bool {
    reset == name || (reset == ALL && name != b"role")
}

impl LoginSettings {
    pub(super) fn new(told: &Greeting, mut all: Vec<(Name, Name)>) -> Self {
        let application = told.value(APPLICATION).filter(|name| !name.is_empty());
        all.extend(application.map(|name| (APPLICATION.into(), name.into())));
        // Clients know these values as the server spells them.
        for (name, value) in &mut all {
            if let Some((_, reported)) = told.values().find(|(known, _)| known.eq_ignore_ascii_case(name)) {
                *value = reported.into();
            }
        }
        all.sort_by_key(|(name, _)| **name == *b"role");
        Self {
            all,
            needs_own_login: false,
        }
    }

    pub(super) fn assignments(&self, is_wanted: impl Fn(&Name) -> bool) -> Assignments {
        let mut assignments = Assignments::default();
        for (name, value) in self.all.iter().filter(|(name, _)| is_wanted(name)) {
            assignments.add(name, value);
        }
        assignments
    }

    /// The settings that these resets would take away.
    pub(super) fn taken_by(&self, resets: &[Name]) -> Vec<Name> {
        let names = self.all.iter().map(|(name, _)| name);
        names
            .filter(|name| resets.iter().any(|reset| covers(reset, name)))
            .cloned()
            .collect()
    }

    /// Takes note of resets after which the proxy cannot step in. True if they would change what the session's statements do.
    pub(super) fn note_midway(&mut self, resets: &[Name]) -> bool {
        let matters = self.taken_by(resets).iter().any(|name| **name != *APPLICATION);
        self.needs_own_login |= matters;
        matters
    }

    /// What the server would report if the connection did not lack any of these settings.
    pub(super) fn as_reported(&self, link: &Link, told: &Greeting) -> Greeting {
        let mut greeting = link.backend.greeting.clone();
        if link.lacking.iter().any(|name| **name == *b"role")
            && let Some(value) = told.value(b"is_superuser")
        {
            greeting.report(&[b"is_superuser\0", value].concat());
        }
        for (name, value) in self.all.iter().filter(|(name, _)| link.lacking.contains(name)) {
            if let Some((known, _)) = link
                .backend
                .greeting
                .values()
                .find(|(known, _)| known.eq_ignore_ascii_case(name))
            {
                greeting.report(&[known, &[0], value].concat());
            }
        }
        greeting
    }

    /// Applies the settings that a `RESET` has taken away. The server must owe the client nothing.
    pub(super) fn apply_again(&self, link: &mut Link) {
        if link.lacking.is_empty() {
            return;
        }
        let lacking = std::mem::take(&mut link.lacking);
        let settings = self.assignments(|name| lacking.contains(name));
        link.record(Trace::Restored);
        link.is_untold = true;
        if link.exchange.unsynced() < Unsynced::Begin {
            return link.assign(&settings);
        }
        // A Sync would commit what the client has sent so far.
        let [names, values] = settings.lists();
        inspection::run(&mut link.peer.output, inspection::SET, &[&names, &values]);
        link.exchange.expect_aside(inspection::MESSAGES_OF_RUN);
        link.flush();
    }
}

impl Session {
    /// Lets a pooled session use connections that have logged in with [`Startup::shared`].
    pub fn apply_settings_of(&mut self, startup: &Startup) {
        self.state.login = LoginSettings::new(&self.state.told, startup.settings().unwrap_or_default());
    }

    /// True if it can no longer use such connections.
    #[must_use]
    pub const fn needs_own_login(&self) -> bool {
        self.state.login.needs_own_login
    }
}
