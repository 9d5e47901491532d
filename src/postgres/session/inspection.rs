//! The proxy's own statements in a client's session: those that ask what it has, and those that give that to another server.
//!
//! Invariant: a client's text reaches them only as a parameter, or as a name that the server has quoted.

use std::rc::Rc;

use bytes::{BufMut as _, BytesMut};

use super::exchange::Own;
use super::link::Link;
use super::message::Command;
use crate::Catalog;
use crate::effects::{CURSORS, Effects, LISTENS, LOCKS, PREPARES, SETS_ANY, TEMPORARY};
use crate::frame::{self, Message};
use crate::sql::Name;
use data_encoding::HEXLOWER_PERMISSIVE;

/// Own statements have a name, because a Query would destroy the client's unnamed one.
const OWN: &[u8] = b"bellwether/own\0";
/// Set last and in this order, because they take privileges away.
pub(super) const ROLES: [&[u8]; 2] = [b"session_authorization", b"role"];
/// These decide where reads may go. They are copied only if the client has set them.
const FACTS: [&[u8]; 3] = [
    b"default_transaction_isolation",
    b"transaction_isolation",
    b"idle_in_transaction_session_timeout",
];
/// These change results, so they are copied also where they come from the server's own files, which members need not share.
const MEANINGS: [&[u8]; 4] = [
    b"search_path",
    b"default_text_search_config",
    b"extra_float_digits",
    b"bytea_output",
];
const MAX_BYTES: usize = 1 << 20;

/// Values travel as the hexadecimal digits of the database's encoding, because that of the client is among them.
const NAMED: &str = "select name, 'named', pg_catalog.encode(pg_catalog.convert_to(pg_catalog.current_setting(name, true), pg_catalog.getdatabaseencoding()), 'hex')
from pg_catalog.unnest(pg_catalog.string_to_array($1, ' ')) name";
/// Rows of the same columns for each part.
const PARTS: [(Effects, &str); 6] = [
    // A later login may get other defaults.
    (
        SETS_ANY,
        "pg_catalog.lower(name), source, pg_catalog.encode(pg_catalog.convert_to(pg_catalog.current_setting(name), pg_catalog.getdatabaseencoding()), 'hex')
from pg_catalog.pg_settings where (source = 'session' or context = 'user' and source in ('user', 'database', 'database user'))
and name not in ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable')",
    ),
    (
        TEMPORARY,
        "'', 'temporary', '' where pg_catalog.pg_my_temp_schema() <> 0 and exists (select from pg_catalog.pg_depend
where refclassid = 2615 and refobjid = pg_catalog.pg_my_temp_schema() and objid is distinct from pg_catalog.to_regclass('pg_temp.bellwether_lastval'))",
    ),
    (
        LOCKS,
        "'', 'lock', '' where exists (select from pg_catalog.pg_lock_status() where locktype = 'advisory' and pid = pg_catalog.pg_backend_pid())",
    ),
    (LISTENS, "pg_catalog.quote_ident(channel), 'listen', '' from pg_catalog.pg_listening_channels() channel"),
    (CURSORS, "'', 'cursor', '' where exists (select from pg_catalog.pg_cursor() where is_holdable)"),
    (PREPARES, "'', 'prepare', '' where exists (select from pg_catalog.pg_prepared_statement() where from_sql)"),
];
/// Asked alone, `lastval` would put an error into the server's log for each session that has drawn nothing.
const KEEP_LAST_VALUE: &str = "do $$ begin perform pg_catalog.set_config('bellwether.lastval', pg_catalog.lastval()::text, true); exception when others then null; end $$";
const LAST_VALUE: &str = "select pg_catalog.current_setting('bellwether.lastval', true)";

pub(super) const RESET: &str = "set session authorization default; reset role; reset all\0";
/// What the server has anyway may be beyond the rights of the role. The rows are taken in their order.
pub(super) const SET: &str = "select pg_catalog.set_config(name, value, false) is null from (select pg_catalog.unnest(pg_catalog.string_to_array($1, ' ')) as name,
pg_catalog.convert_from(pg_catalog.decode(pg_catalog.unnest(pg_catalog.string_to_array($2, ' ')), 'hex'), pg_catalog.getdatabaseencoding()) as value) wanted
where name <> '' and value is distinct from pg_catalog.current_setting(name, true)";
/// The same for one setting, at a fraction of the cost.
pub(super) const SET_ONE: &str = "select pg_catalog.set_config($1, pg_catalog.convert_from(pg_catalog.decode($2, 'hex'), pg_catalog.getdatabaseencoding()), false) is null";
/// Nothing removes a setting again, and an empty value does not mean the same to a policy. So a server that has one is not used.
const HAS_ANY: &str = "select from pg_catalog.unnest(pg_catalog.string_to_array($1, ' ')) name where pg_catalog.current_setting(name, true) <> ''";

/// Names with the digits of their values.
pub(super) type Settings = Rc<[(Name, Vec<u8>)]>;

/// The settings of a session, and what follows from them.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) own: Settings,
    /// Names that have no value at the primary, with a space after each. A later login may get one from `ALTER ROLE`.
    pub(super) absent: Vec<u8>,
    pub(super) is_serializable: bool,
    pub(super) keeps_snapshot: bool,
    /// The server would end a transaction that seems idle while a replica answers.
    pub(super) is_impatient: bool,
}

/// An inspection, with the rows that have come.
#[derive(Default)]
pub(super) struct Question {
    pub(super) parts: Effects,
    /// Version of the catalog whose settings are among the names.
    pub(super) catalog: u64,
    names: Vec<u8>,
    values: Vec<(Name, Vec<u8>)>,
    absent: Vec<u8>,
    /// Settings that the client has set, according to the server.
    pub(super) listed: Vec<Name>,
    pub(super) defaults: Vec<(Name, Vec<u8>)>,
    pub(super) held: Effects,
    pub(super) channels: Vec<Name>,
    bytes: usize,
}

impl Question {
    pub(super) fn new(parts: Effects, own: &[Name], catalog: &Catalog) -> Self {
        let known = catalog.settings.union(&catalog.defaults);
        let mut all: Vec<&[u8]> = own.iter().chain(known).map(|name| &**name).collect();
        all.extend(MEANINGS.into_iter().chain(FACTS).chain(ROLES));
        Self {
            parts,
            catalog: catalog.version,
            names: all.join(&b' '),
            ..Self::default()
        }
    }

    pub(super) fn send(mut self, link: &mut Link) {
        let asked = PARTS.iter().filter(|(part, _)| self.parts & part != 0);
        let text = asked.fold(NAMED.to_owned(), |text, (_, sql)| {
            text + "\nunion all select " + sql
        });
        link.run_kept(&text, &[&std::mem::take(&mut self.names)]);
        link.end_own(Own::Inspect(Box::new(self)));
    }

    pub(super) fn add(&mut self, row: Message<'_>) {
        self.bytes += if row.missing() == 0 {
            row.bytes().len()
        } else {
            MAX_BYTES
        };
        let mut columns = frame::columns(row.content());
        let (Some(name), Some(source), true) = (columns.next(), columns.next(), self.is_whole()) else {
            return;
        };
        let Some(value) = columns.next() else {
            return self.absent.extend([name, b" "].concat());
        };
        match source {
            b"temporary" => self.held |= TEMPORARY,
            b"lock" => self.held |= LOCKS,
            b"cursor" => self.held |= CURSORS,
            b"prepare" => self.held |= PREPARES,
            b"listen" => {
                self.held |= LISTENS;
                self.channels.push(name.into());
            }
            b"named" => self.values.push((name.into(), value.into())),
            b"session" => {
                self.listed.push(name.into());
                self.values.push((name.into(), value.into()));
            }
            _ => self.defaults.push((name.into(), value.into())),
        }
    }

    pub(super) const fn is_whole(&self) -> bool {
        self.bytes < MAX_BYTES
    }

    /// `own` are the settings that the client has set.
    pub(super) fn findings(&mut self, own: &[Name]) -> Findings {
        let mut values = std::mem::take(&mut self.values);
        let [default_isolation, isolation, timeout] = FACTS.map(|fact| {
            let digits = values
                .iter()
                .find(|(name, _)| **name == *fact)
                .map_or(&[][..], |(_, digits)| digits);
            let bytes = HEXLOWER_PERMISSIVE.decode(digits).unwrap_or_default();
            bytes.into_iter().map(char::from).collect::<String>()
        });
        values.retain(|(name, _)| !FACTS.contains(&&**name) || own.contains(name));
        let place = |name: &Name| ROLES.iter().position(|role| **role == **name);
        values.sort_by(|(one, _), (other, _)| (place(one), one).cmp(&(place(other), other)));
        values.dedup_by(|(one, _), (other, _)| one == other);
        // The server shows a time in the largest unit that fits.
        let minutes = timeout
            .strip_suffix("min")
            .and_then(|number| number.parse::<u32>().ok());
        Findings {
            own: values.into(),
            absent: std::mem::take(&mut self.absent),
            is_serializable: default_isolation == "serializable",
            keeps_snapshot: [default_isolation, isolation]
                .iter()
                .any(|level| !level.starts_with("read ")),
            is_impatient: timeout.ends_with('s') || minutes.is_some_and(|minutes| minutes < 60),
        }
    }
}

/// Asks for `lastval`, in one exchange.
pub(super) fn ask_last_value(link: &mut Link) {
    link.run_kept(KEEP_LAST_VALUE, &[]);
    link.run_kept(LAST_VALUE, &[]);
    link.end_own(Own::LastValue(None));
}

/// Lets `lastval` give this value, unless the session has drawn another one. Only `nextval` can do that. One exchange, which
/// `discards` the values of other sessions first.
pub(super) fn restore_last_value(value: i64, discards: bool, out: &mut BytesMut) {
    if discards {
        run(out, super::handover::DISCARD_SEQUENCES, &[]);
    }
    let text = format!(
        "do $$ begin perform pg_catalog.lastval(); exception when others then begin
create temp sequence bellwether_lastval minvalue {} start {value}; perform pg_catalog.nextval('pg_temp.bellwether_lastval');
exception when others then null; end; end $$",
        i64::MIN
    );
    run(out, &text, &[]);
    sync(out);
}

/// Gives a row for each of these settings that the server has, in one exchange.
pub(super) fn ask_for_any(names: &[u8], out: &mut BytesMut) {
    run(out, HAS_ANY, &[names.trim_ascii_end()]);
    sync(out);
}

/// Listens on channels whose names the server has quoted, in one exchange.
pub(super) fn listen(channels: &[Name], out: &mut BytesMut) {
    for channel in channels {
        run(out, [b"listen ", &**channel].concat(), &[]);
    }
    sync(out);
}

/// The number of messages that [`run`] writes.
pub(super) const MESSAGES_OF_RUN: usize = 5;

pub(super) fn run(out: &mut BytesMut, statement: impl AsRef<[u8]>, parameters: &[&[u8]]) {
    // It is left over if it has failed.
    Command::Close.write(out, &[b"S", OWN]);
    parse(out, OWN, statement.as_ref());
    execute(out, OWN, parameters);
    Command::Close.write(out, &[b"S", OWN]);
}

/// The name ends with a zero, as for [`execute`].
pub(super) fn parse(out: &mut BytesMut, name: &[u8], statement: &[u8]) {
    Command::Parse.write(out, &[name, statement, &[0; 3]]);
}

pub(super) fn execute(out: &mut BytesMut, name: &[u8], parameters: &[&[u8]]) {
    let mut values = Vec::new();
    for value in parameters {
        values.put_u32(value.len() as u32);
        values.put_slice(value);
    }
    Command::Bind.write(
        out,
        &[
            &[0],
            name,
            &(parameters.len() as u32).to_be_bytes(),
            &values,
            &[0, 0],
        ],
    );
    Command::Execute.write(out, &[&[0; 5]]);
}

pub(super) fn sync(out: &mut BytesMut) {
    Command::Sync.write(out, &[]);
}
