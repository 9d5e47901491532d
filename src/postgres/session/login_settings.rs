//! The settings of a client's startup packet, on a pooled connection that has logged in without them.
//!
//! On a direct connection, `RESET` returns to these values. Here it returns to the server's, so the proxy applies them again before
//! the next statement. Where it cannot step in between, the session needs a connection that has logged in with them. If it cannot change
//! its connection either, as in a migration's transaction, the proxy adds a statement behind each `RESET` of the script.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::ops::Range;

use bytes::BytesMut;

use super::Session;
use super::assignments::Assignments;
use super::cleanup::Trace;
use super::exchange::{Own, Unsynced};
use super::greeting::{APPLICATION, Greeting};
use super::inspection;
use super::link::Link;
use super::message::Response;
use crate::Catalog;
use crate::frame::{self, Message};
use crate::sql::{ALL, Name, SettingStatement, setting_statements};
use crate::startup::Startup;

#[derive(Default)]
pub(super) struct LoginSettings {
    /// Names and values. The role comes last, because it takes privileges away.
    all: Vec<(Name, Name)>,
    needs_own_login: bool,
}

/// A client's Query with the proxy's statements in it.
#[derive(Default)]
pub(super) struct Script {
    /// Until it is sent.
    text: Option<String>,
    /// For each `SET` or `RESET` that has not completed, how many of those statements follow it.
    followers: VecDeque<usize>,
    /// How many of the next results are theirs.
    hidden: usize,
    /// Where those statements are in the text that was sent, in characters.
    added: Vec<Range<usize>>,
}

impl Script {
    pub(super) const fn is_ready(&self) -> bool {
        self.text.is_some()
    }

    pub(super) const fn take_text(&mut self) -> Option<String> {
        self.text.take()
    }

    /// Takes a response. True if it completes one of the proxy's statements.
    #[inline]
    pub(super) fn hides(&mut self, message: Message<'_>) -> bool {
        match Response::of(message) {
            _ if self.added.is_empty() => {}
            Response::Completed if self.hidden > 0 => {
                self.hidden -= 1;
                return true;
            }
            Response::Completed
                if matches!(message.content(), b"SET\0" | b"RESET\0" | b"SET CONSTRAINTS\0") =>
            {
                self.hidden = self.followers.pop_front().unwrap_or(0);
            }
            Response::Ready => *self = Self::default(),
            _ => {}
        }
        false
    }

    /// Passes a response to the client. The position in an error has to refer to the client's own text.
    #[inline]
    pub(super) fn pass(&self, message: Message<'_>, out: &mut BytesMut) {
        if self.added.is_empty() || !self.pass_with_position(message, out) {
            out.extend_from_slice(message.bytes());
        }
    }

    fn pass_with_position(&self, message: Message<'_>, out: &mut BytesMut) -> bool {
        let response = Response::of(message);
        let is_report = matches!(response, Response::Error | Response::Notice) && message.missing() == 0;
        let digits = str::from_utf8(frame::field(message.content(), b'P'));
        let Some(position) = digits
            .ok()
            .filter(|_| is_report)
            .and_then(|digits| digits.parse::<usize>().ok())
        else {
            return false;
        };
        let before = self.added.iter().filter(|added| added.end < position);
        let own = format!(
            "P{}\0",
            position - before.map(ExactSizeIterator::len).sum::<usize>()
        );
        let fields = message.content().split_inclusive(|byte| *byte == 0);
        let fields = fields.map(|field| {
            if field.starts_with(b"P") {
                own.as_bytes()
            } else {
                field
            }
        });
        response.write(out, &fields.collect::<Vec<_>>());
        true
    }
}

/// A string of nothing but escapes, which the client's text cannot end.
fn literal(text: &[u8]) -> String {
    let escapes = text.iter().fold(String::new(), |mut all, byte| {
        _ = write!(all, "\\x{byte:02x}");
        all
    });
    format!("E'{escapes}'")
}

/// A `SET`, which unlike a call of `set_config` takes no snapshot. None for a list of names, which it would read as one name.
fn set_statement(name: &[u8], value: &[u8], is_local: bool) -> Option<String> {
    let name = str::from_utf8(name).ok()?;
    let scope = if is_local { "local" } else { "session" };
    (!matches!(name, "search_path" | "temp_tablespaces") && !name.contains('"'))
        .then(|| format!("set {scope} \"{name}\" = {}", literal(value)))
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

    pub(super) fn add_to(&self, assignments: &mut Assignments, is_wanted: impl Fn(&Name) -> bool) {
        for (name, value) in self.all.iter().filter(|(name, _)| is_wanted(name)) {
            assignments.add(name, value);
        }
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

    /// A script in which the values return right after each `RESET`. None if it resets them in any other way.
    pub(super) fn script(&self, text: &[u8], catalog: &Catalog) -> Option<Script> {
        let (text, mut script, mut start) = (str::from_utf8(text).ok()?, Script::default(), 0);
        let (mut out, mut characters) = (String::new(), 0);
        for SettingStatement {
            end,
            resets,
            is_local,
        } in setting_statements(text, catalog)?
        {
            let own = &text[std::mem::replace(&mut start, end)..end];
            let taken = self.taken_by(&resets);
            script.followers.push_back(taken.len());
            let mut added = String::new();
            for (name, value) in self.all.iter().filter(|(name, _)| taken.contains(name)) {
                added.push_str("; ");
                added.push_str(&set_statement(name, value, is_local).unwrap_or_else(|| {
                    let (name, value) = (literal(name), literal(value));
                    format!("do $$ begin perform pg_catalog.set_config({name}, {value}, {is_local}); end $$")
                }));
            }
            let from = characters + own.chars().count();
            characters = from + added.chars().count();
            script.added.push(from..characters);
            out.extend([own, &added]);
        }
        script.text = Some(out + &text[start..]);
        Some(script)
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
        link.record(Trace::Restored);
        link.is_untold = true;
        let mut messages = 0;
        for (name, value) in self.all.iter().filter(|(name, _)| lacking.contains(name)) {
            let statement = set_statement(name, value, false).unwrap_or_else(|| {
                format!(
                    "select pg_catalog.set_config({}, {}, false)",
                    literal(name),
                    literal(value)
                )
            });
            inspection::run(&mut link.peer.output, statement, &[]);
            messages += inspection::MESSAGES_OF_RUN;
        }
        if link.exchange.unsynced() < Unsynced::Begin {
            return link.end_own(Own::Restore);
        }
        // A Sync would commit what the client has sent so far.
        link.exchange.expect_aside(messages);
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
