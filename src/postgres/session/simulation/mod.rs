//! Seeded conversations through a session, with a fault before every event, against the same on a direct connection.
//!
//! Each check has a control: a [`Flaw`] of the shell, a server or the catalog, which it must find.

mod conversation;
mod database;
mod rival;
mod server;
mod shell;
mod tenants;
mod tests;

use std::collections::BTreeSet;
use std::sync::LazyLock;

use bytes::BytesMut;

use self::conversation::Conversation;
use self::database::World;
use self::server::{Server, take_message};
use self::shell::{Fault, Grain, Outcome, Shell};
use crate::{Catalog, Conditions, frame};

static CATALOG: LazyLock<Catalog> = LazyLock::new(|| catalog("volatile", "insert into t values (1)"));
static FALSE_CATALOG: LazyLock<Catalog> = LazyLock::new(|| catalog("derived", "select 1"));
static NO_CATALOG: LazyLock<Catalog> = LazyLock::new(Catalog::default);

/// With this definition of `add_job`, which writes.
fn catalog(nature: &str, code: &str) -> Catalog {
    let known =
        "t values set_config current_setting lastval pg_state pg_advisory_lock pg_advisory_unlock_all";
    Catalog::of(&[
        ["known", "", "", known],
        ["word", "notes", "derived", "current_setting('app.tenant')"],
        [
            "function",
            "enter",
            "volatile",
            "select set_config('app.tenant', $1, false)",
        ],
        ["function", "add_job", nature, code],
        ["word", "sly", "code", ""],
        ["written", "t", "serial", ""],
    ])
}

/// `SplitMix64`.
struct Prng(u64);

impl Prng {
    const fn below(&mut self, count: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed >> 33) as usize % count
    }

    const fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }
}

/// Deliberate misbehaviour around the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    /// The catalog calls a function harmless that writes.
    HidesWrite,
    /// The shell gives the client a part of an answer that the session has not seen.
    BypassesSession,
    ConcealsLock,
    IgnoresSettings,
    IgnoresFlush,
    IgnoresNews,
    NeverAdmits,
    MovesUnprepared,
    AsksAlways,
    /// The pool calls a connection the session's own that another has had.
    SkipsHandover,
    /// The server does not commit a reset.
    UndoesReset,
}

/// What must never happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Breach {
    RepeatedWrite,
    RepeatedAnswer,
    LostState,
    WrongTenant,
    /// Another client has found something of the session.
    Leak,
    StaleRead,
    /// The client has got something else than on a direct connection, and no error that the fault allows.
    OtherAnswer,
    /// A write was committed although the client was told otherwise, or the reverse.
    OtherOutcome,
    UntoldSetting,
    NeedlessError,
    Hang,
    Spin,
}

/// A conversation with its circumstances.
struct Case {
    is_pooled: bool,
    seed: u64,
    conversation: Conversation,
    conditions: Conditions<'static>,
    grain: Grain,
    /// The event that comes first whenever it can; none for any order.
    first: Option<usize>,
    is_behind_at_times: bool,
    /// The event before which a current catalog arrives.
    loads_at: Option<usize>,
    /// The fault comes again and again.
    recurs: bool,
    flaw: Option<Flaw>,
    /// Transcript and committed writes on a direct connection.
    direct: (Vec<BytesMut>, usize),
}

impl Case {
    fn new(conversation: Conversation) -> Self {
        let (mut server, mut world) = (Server::default(), World::default());
        (conversation.turns.iter()).for_each(|turn| server.input.extend_from_slice(&turn.bytes));
        while !server.input.is_empty() {
            server.step(&mut world);
        }
        let transcript = std::iter::from_fn(|| take_message(&mut server.output));
        let mut conditions = Conditions::new(&CATALOG);
        (conditions.uses_replicas, conditions.is_catalog_current) = (true, true);
        Self {
            is_pooled: false,
            seed: 0,
            conversation,
            conditions,
            grain: Grain::All,
            first: Some(0),
            is_behind_at_times: false,
            loads_at: None,
            recurs: false,
            flaw: None,
            direct: (
                transcript.filter(|message| message[0] != b'S').collect(),
                world.committed,
            ),
        }
    }

    fn random(seed: u64, longest: usize) -> Self {
        let rng = &mut Prng(seed);
        let length = 1 + rng.below(longest);
        let mut case = Self::new(Conversation::random(rng, length));
        let (conditions, age) = (&mut case.conditions, rng.below(10));
        (conditions.is_catalog_current, conditions.is_catalog_kept) = (age < 7, age == 7);
        conditions.catalog = if age == 9 { &NO_CATALOG } else { &CATALOG };
        (conditions.uses_replicas, conditions.is_brief) = (rng.below(5) > 0, rng.below(6) == 0);
        Self {
            is_pooled: seed % 2 == 1 && age != 9,
            seed,
            grain: rng.pick(&[Grain::All, Grain::All, Grain::Message, Grain::Bytes]),
            first: Some(rng.below(12)).filter(|first| *first < 6),
            is_behind_at_times: rng.below(3) == 0,
            loads_at: Some(rng.below(20 * length)),
            ..case
        }
    }

    fn check(&self, fault: Option<(usize, Fault)>) -> Result<Outcome, (Breach, String)> {
        let outcome = Shell::play(self, fault).map_err(|breach| (breach, String::new()))?;
        match self.judge(&outcome, fault.map(|(_, fault)| fault)) {
            Ok(()) => Ok(outcome),
            Err(breach) => Err((breach, show(&outcome.transcript))),
        }
    }

    /// The same, and shows all about a breach.
    fn expect(&self, fault: Option<(usize, Fault)>) -> Outcome {
        self.check(fault).unwrap_or_else(|(breach, got)| {
            let Self { seed, grain, conditions, .. } = self;
            let turns = self.conversation.turns.iter().map(|turn| {
                let mut bytes = turn.bytes.clone();
                show(&std::iter::from_fn(|| take_message(&mut bytes)).collect::<Vec<_>>())
            });
            let (sent, direct) = (turns.collect::<Vec<_>>().join("\n"), show(&self.direct.0));
            let conditions = Conditions { catalog: &NO_CATALOG, ..*conditions };
            panic!("{breach:?}: seed {seed}, {fault:?}, {grain:?}, {conditions:?}\n{sent}\ndirect: {direct}\ngot: {got}")
        })
    }

    fn judge(&self, outcome: &Outcome, fault: Option<Fault>) -> Result<(), Breach> {
        let (got, (direct, committed), writes) = (&outcome.transcript, &self.direct, &outcome.world.writes);
        let require = |holds: bool, breach| if holds { Ok(()) } else { Err(breach) };
        require(
            writes.iter().collect::<BTreeSet<_>>().len() == writes.len(),
            Breach::RepeatedWrite,
        )?;
        let rows: Vec<_> = got.iter().filter(|message| message[0] == b'D').collect();
        require(
            rows.iter().collect::<BTreeSet<_>>().len() == rows.len(),
            Breach::RepeatedAnswer,
        )?;

        let same = got
            .iter()
            .zip(direct)
            .take_while(|(got, direct)| got == direct)
            .count();
        let code = match got.get(same) {
            None if same == direct.len() => {
                return require(outcome.world.committed == *committed, Breach::OtherOutcome);
            }
            // Nothing can be said in the middle of a long row.
            None if outcome.has_ended && !outcome.rest.is_empty() => b"cut",
            Some(error) if error[0] == b'E' => frame::field(&error[5..], b'C'),
            Some(row) if row.get(11..16) == Some(b"state") => return Err(Breach::LostState),
            _ => return Err(Breach::OtherAnswer),
        };
        let is_allowed = match (fault.ok_or(Breach::OtherAnswer)?, code) {
            (Fault::Switchover, b"08006") => {
                let has_no_catalog = self.conditions.catalog.version == NO_CATALOG.version;
                return require(outcome.was_bound || has_no_catalog, Breach::NeedlessError);
            }
            (Fault::Switchover | Fault::FailedHandover, _) => return Err(Breach::NeedlessError),
            (Fault::Cancel, code) => code == b"57014",
            (Fault::ReplicaCrash | Fault::ReplicaShutdown, code) => matches!(code, b"40001" | b"cut"),
            (Fault::Termination, code) => matches!(code, b"57P01" | b"cut"),
            // A crash loses `lastval`, which then is an error.
            (_, code) => matches!(code, b"08006" | b"08007" | b"55000" | b"cut"),
        };
        require(is_allowed, Breach::OtherAnswer)?;
        // Only an unknown outcome may hide a write.
        let is_seen = |label: &String| rows.iter().any(|row| row[11..] == *label.as_bytes());
        require(
            matches!(code, b"08007" | b"57P01" | b"cut") || writes.iter().all(is_seen),
            Breach::OtherOutcome,
        )
    }

    /// The first breach with this fault before any event.
    fn breach(&self, fault: Fault) -> Option<Breach> {
        match self.check(None) {
            Ok(calm) => (0..=calm.events).find_map(|at| Some(self.check(Some((at, fault))).err()?.0)),
            Err((breach, _)) => Some(breach),
        }
    }
}

fn show(messages: &[BytesMut]) -> String {
    let one = |message: &BytesMut| {
        let content = message[5..]
            .iter()
            .take(70)
            .map(|byte| char::from(*byte).max(' '));
        let content: String = content.collect();
        format!(
            "{}({})",
            char::from(message[0]),
            content.split_whitespace().collect::<Vec<_>>().join(" ")
        )
    };
    messages.iter().map(one).collect::<Vec<_>>().join(" ")
}
