//! One connection to a server, as its current session uses it, and the proxy's own commands on it.

use std::rc::Rc;
use std::time::Duration;

use super::assignments::Assignments;
use super::backend::Backend;
use super::cleanup::{Cleanup, Trace};
use super::exchange::{Exchange, Owed, Own};
use super::foreign_values::ForeignValues;
use super::greeting::Greeting;
use super::handover::Handover;
use super::inspection::{self, Settings};
use super::login_settings::Script;
use super::message::{Command, Target};
use super::peer::Peer;
use super::plans::PlanKey;
use super::state::SessionState;
use super::statements::{Prepared, Statement};
use crate::effects::{Effects, FOLDS, LISTS};
use crate::frame;
use crate::sql::Name;

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Link {
    pub(super) peer: Peer,
    pub(super) backend: Backend,
    pub(super) handover: Option<Handover>,
    /// Another session has made its functions resolve their types.
    pub(super) has_foreign_types: bool,
    /// None unless `currval` and `lastval` may find another session's values.
    pub(super) foreign: Option<ForeignValues>,
    /// The text that stands in for the client's next Query, and which of its results the client must not see.
    pub(super) script: Script,
    /// Its server reports only changes, and the client may have been told other values than the last session.
    pub(super) is_untold: bool,
    pub(super) exchange: Exchange,
    /// The statement in its unnamed portal.
    pub(super) bound: Option<Rc<Statement>>,
    /// It is not the first primary, which has every statement of the session without a list of them.
    pub(super) is_later: bool,
    pub(super) is_pooled: bool,
    /// It has been given all that it could prepare.
    pub(super) has_all: bool,
    /// The statement that it has just prepared with other types than the client knows.
    pub(super) outdated: Option<Name>,
    /// The settings of the session that it has.
    settings: Option<(u64, [Option<Settings>; 2])>,
    /// Hash of the settings under which it parses statements. None outside a pool, and once the session has changed them.
    pub(super) plan_context: Option<u64>,
    /// The shared copy that stands in for the statement which the next message names.
    pub(super) alias: Option<PlanKey>,
    /// A message that is not yet answered may remove one of the session's statements.
    pub(super) may_drop_statements: bool,
    /// Settings from the client's startup packet that a `RESET` has taken away.
    pub(super) lacking: Vec<Name>,
    /// The error with which the server has ended the connection.
    pub(super) last_words: Option<Vec<u8>>,
}

impl Link {
    pub(super) fn new(mut backend: Backend) -> Box<Self> {
        Box::new(Self {
            peer: std::mem::take(&mut backend.buffers),
            has_foreign_types: backend.types().is_some(),
            backend,
            ..Self::default()
        })
    }

    pub(super) fn record(&mut self, trace: Trace) {
        self.backend.traces.record(trace);
    }

    pub(super) fn has(&self, statement: &Statement) -> bool {
        self.backend
            .prepared
            .get(&statement.name)
            .is_some_and(|known| known.is(statement))
    }

    /// Takes note of a statement that it has prepared, either as a shared copy or under the client's name.
    pub(super) fn list(&mut self, statement: &Statement, key: Option<PlanKey>) {
        if let Some(key) = key {
            self.backend.plans.confirm(key);
        } else if self.is_later && !statement.name.is_empty() {
            self.backend
                .prepared
                .insert(statement.name.clone(), Prepared::of(statement));
        }
    }

    /// The key of a shared copy that would mean the same as this statement, if there can be one.
    pub(super) fn plan_key(
        &self,
        statement: &Statement,
        effects: Effects,
        generation: u64,
    ) -> Option<PlanKey> {
        let context = self.plan_context.filter(|_| effects & (FOLDS | LISTS) == 0)?;
        Some(PlanKey::new(statement.identity()?, context ^ generation))
    }

    /// Runs one of the proxy's statements, which stays prepared if the connection is pooled.
    pub(super) fn run_kept(&mut self, text: &str, parameters: &[&[u8]]) {
        match self.is_pooled.then(|| self.backend.settings.plan_context()) {
            Some(context) => self
                .backend
                .plans
                .run(&mut self.peer.output, text, context, parameters),
            None => inspection::run(&mut self.peer.output, text, parameters),
        }
    }

    /// Sends the Sync that ends one of the proxy's exchanges.
    pub(super) fn end_own(&mut self, own: Own) {
        inspection::sync(&mut self.peer.output);
        self.exchange.begin_own(own);
    }

    /// Records that it has these settings and nothing else.
    pub(super) fn has_exactly(&mut self, settings: Assignments) {
        self.plan_context = Some(settings.plan_context());
        self.backend.settings = settings;
        self.record(Trace::SettingsKnown);
    }

    /// Applies settings in an exchange of their own.
    pub(super) fn assign(&mut self, settings: &Assignments) {
        if !settings.is_empty() {
            let [names, values] = settings.lists();
            self.run_kept(inspection::SET, &[&names, &values]);
            self.end_own(Own::Restore);
        }
    }

    /// True if nothing is owed, and no byte is on its way.
    pub(super) fn is_at_rest(&self) -> bool {
        let peer = &self.peer;
        !self.exchange.is_working()
            && !self.exchange.owes_proxy()
            && self.last_words.is_none()
            && !peer.is_closed
            && peer.input.is_empty()
            && peer.output.is_empty()
            && peer.rest.0 == 0
    }

    /// Has the server send the answers so far.
    pub(super) fn flush(&mut self) {
        if self.exchange.take_flush() {
            Command::Flush.write(&mut self.peer.output, &[]);
        }
    }

    /// Ends an exchange of the proxy whose result does not matter.
    pub(super) fn sync(&mut self) {
        self.end_own(Own::Other);
    }

    pub(super) fn is_gone(&self) -> bool {
        self.last_words.is_some() || (self.peer.is_closed && self.peer.is_starved)
    }

    /// Ends the present unit without the client.
    pub(super) fn split(&mut self) {
        inspection::sync(&mut self.peer.output);
        self.exchange.expect(Owed::Split);
    }

    /// Gives it the settings of the session, unless it has them. `is_alike` if its defaults are those of the session.
    pub(super) fn restore(&mut self, state: &SessionState, is_alike: bool) {
        let wanted = (state.told_changes, state.settings());
        let has =
            (self.settings.as_ref()).map(|(told, settings)| (*told, settings.each_ref().map(Option::as_ref)));
        if has == Some(wanted) {
            return;
        }
        let (is_first, all) = (has.is_none(), state.assignments(&self.backend, is_alike));
        self.settings = Some((wanted.0, wanted.1.map(Option::<&Settings>::cloned)));
        self.exchange.forget_unnamed();
        self.plan_context = self.is_pooled.then(|| all.plan_context());
        // A new connection may have logged in for another session, or this one may have discarded what its own trigger had set.
        let triggered = |greeting: &Greeting| greeting.login.as_ref().map(|login| login.triggered());
        let is_foreign = |own: &Greeting| {
            triggered(own)
                .is_some_and(|all| !all.is_empty() && (!state.has_set || Some(all) != triggered(&state.told)))
        };
        if !is_first {
            Command::Query.write(&mut self.peer.output, &[inspection::RESET.as_bytes()]);
            self.exchange.begin_own(Own::Restore);
            self.assign(&all);
            self.record(Trace::Reassigned);
        } else if let Some(cleanup) =
            (self.backend.traces).pass_on((state.generation(), state.hidden), self.backend.settings == all)
        {
            self.hand_over(cleanup, &all, state.has_recalled);
        } else if is_foreign(&self.backend.greeting) {
            self.hand_over(Cleanup::Reset, &all, state.has_recalled);
        } else {
            self.assign(&all);
        }
        self.backend.settings = all;
    }

    /// Makes sure that its login has not given it a setting that the session lacks.
    pub(super) fn compare(&mut self, state: &SessionState) {
        let absent = &state.found().absent;
        if !absent.is_empty() && *absent != self.backend.absent {
            inspection::ask_for_any(absent, &mut self.peer.output);
            self.exchange.begin_own(Own::Compare);
            self.backend.absent.clone_from(absent);
        }
    }

    /// Prepares and describes a shared copy of the statement, or without a key the statement under the client's name.
    pub(super) fn write_statement(&mut self, statement: &Statement, key: Option<PlanKey>, now: Duration) {
        let out = &mut self.peer.output;
        if let Some(key) = key {
            self.backend.plans.make_room(key, now, out);
            statement.prepare(out, frame::text(&mut &key.name()[..]));
        } else {
            Target::Statement(&statement.name).write(out, Command::Close);
            statement.prepare(out, &statement.name);
        }
    }

    pub(super) fn prepare(&mut self, statement: &Rc<Statement>, key: Option<PlanKey>, now: Duration) {
        self.write_statement(statement, key, now);
        self.end_own(Own::Prepare(Rc::clone(statement), key));
    }

    pub(super) fn close(&mut self, name: &[u8]) {
        self.backend.prepared.remove(name);
        Target::Statement(name).write(&mut self.peer.output, Command::Close);
        Command::Sync.write(&mut self.peer.output, &[]);
        self.exchange.begin_own(Own::Other);
    }

    /// Makes the server refuse another level of isolation, as it does after a read.
    pub(super) fn take_snapshot(&mut self) {
        inspection::run(&mut self.peer.output, "select", &[]);
        self.sync();
    }

    /// Makes the rest of the present unit fail.
    pub(super) fn fail_as_outdated(&mut self) {
        Target::Portal(b"bellwether: a prepared statement is outdated")
            .write(&mut self.peer.output, Command::Describe);
        self.exchange.expect(Owed::Outdated);
    }

    /// The same for a statement that must not pin its session.
    pub(super) fn fail_as_not_pinned(&mut self) {
        Target::Portal(b"bellwether: too many sessions are pinned")
            .write(&mut self.peer.output, Command::Describe);
        self.exchange.expect(Owed::NotPinned);
    }

    /// Makes the open transaction fail, as an error of its own statement would have.
    pub(super) fn fail_transaction(&mut self) {
        self.lacking.clear();
        Target::Portal(b"bellwether: a read has failed elsewhere")
            .write(&mut self.peer.output, Command::Describe);
        Command::Sync.write(&mut self.peer.output, &[]);
        self.exchange.begin_own(Own::Other);
    }
}
