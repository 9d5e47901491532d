//! What a statement, a function or a relation may do or need, as bits.

pub(crate) type Effects = u64;

// Parts of a session that may change. The server can be asked for each by itself.

/// Settings whose names are known.
pub(crate) const SETS: Effects = 1;
/// Any setting that `pg_settings` lists.
pub(crate) const SETS_ANY: Effects = 1 << 1;
pub(crate) const TEMPORARY: Effects = 1 << 2;
/// Advisory locks of the session.
pub(crate) const LOCKS: Effects = 1 << 3;
pub(crate) const LISTENS: Effects = 1 << 4;
/// Cursors `WITH HOLD`.
pub(crate) const CURSORS: Effects = 1 << 5;
/// Statements from `PREPARE`.
pub(crate) const PREPARES: Effects = 1 << 6;
pub(crate) const PARTS: Effects = (1 << 7) - 1;

/// May only take from these parts.
pub(crate) const fn releases(parts: Effects) -> Effects {
    parts << 7
}

/// The parts from which these effects may take.
pub(crate) const fn released(effects: Effects) -> Effects {
    effects >> 7 & PARTS
}

/// May leave state for which the server cannot be asked.
pub(crate) const HIDES: Effects = 1 << 14;
/// May add to the catalog.
pub(crate) const DEFINES: Effects = 1 << 15;
/// May give `random()` a seed.
pub(crate) const SEEDS: Effects = 1 << 16;
/// Uses the time of its transaction.
pub(crate) const TIMED: Effects = 1 << 17;
/// Chooses how its transaction is isolated.
pub(crate) const ISOLATES: Effects = 1 << 18;
/// Changes a setting until the end of its transaction.
pub(crate) const SETS_LOCALLY: Effects = 1 << 19;
/// May give another result on a replica.
pub(crate) const DIFFERS: Effects = 1 << 20;
/// Depends on settings that the catalog names.
pub(crate) const READS_SETTINGS: Effects = 1 << 21;
/// May depend on any setting.
pub(crate) const READS_ANY: Effects = 1 << 22;
/// Was judged by a definition, which may be replaced.
pub(crate) const DERIVED: Effects = 1 << 23;
/// Calls something that the catalog does not have.
pub(crate) const UNKNOWN: Effects = 1 << 24;
pub(crate) const WRITES: Effects = 1 << 25;
/// Asks for the last value that its session has drawn from a sequence.
pub(crate) const RECALLS: Effects = 1 << 26;
/// Runs code that is not declared stable.
pub(crate) const VOLATILE: Effects = 1 << 27;
pub(crate) const BEGINS: Effects = 1 << 28;
// Its comment asks for a server.
pub(crate) const WANTS_PRIMARY: Effects = 1 << 29;
pub(crate) const WANTS_REPLICA: Effects = 1 << 30;
/// Sees the prepared statements of its session.
pub(crate) const LISTS: Effects = 1 << 31;
/// Runs user-defined code, which may have been replaced since the catalog was loaded.
pub(crate) const CALLS: Effects = 1 << 32;
/// Its plan may contain a value that depends on the session or the moment, such as `'today'::date`.
pub(crate) const FOLDS: Effects = 1 << 33;
/// Changes a setting that affects how statements are parsed or planned, and that the server does not track for cached plans.
pub(crate) const REPARSES: Effects = 1 << 34;
/// Calls `set_config` with parameters, so its effects are only known once it is bound.
pub(crate) const BINDS_SETTINGS: Effects = 1 << 35;
/// Creates a temporary table that ends with its transaction.
pub(crate) const TRANSIENT: Effects = 1 << 36;
/// Resets a setting and may use it before the proxy can send anything else.
pub(crate) const RESETS_MIDWAY: Effects = 1 << 37;
/// Adds rows, or gives a column its default.
pub(crate) const INSERTS: Effects = 1 << 38;
/// Writes to a table whose defaults come from a sequence.
pub(crate) const SERIAL: Effects = 1 << 39;
/// Runs a PL/pgSQL function with a variable whose type exists in several schemas. The server resolves it once for each process.
pub(crate) const TYPED: Effects = 1 << 40;
/// Changes the search path, or the role that `$user` in it stands for.
pub(crate) const REPATHS: Effects = 1 << 41;
/// Does nothing but call `pg_cancel_backend` or `pg_terminate_backend`.
pub(crate) const SIGNALS: Effects = 1 << 42;
/// Is [`TYPED`], and those types are known to differ.
pub(crate) const MISTYPED: Effects = 1 << 43;
/// The sequence from which it [draws](DRAWS) may have a `CACHE`, whose values a discard would waste.
pub(crate) const CACHES: Effects = 1 << 44;
/// Calls `currval` in code that its text does not show.
pub(crate) const RECALLS_INSIDE: Effects = 1 << 45;
/// May be a command that the server runs only outside a transaction block, such as `VACUUM`.
pub(crate) const UTILITY: Effects = 1 << 46;
pub(crate) const FETCHES: Effects = 1 << 47;

/// With both of these bits, a statement changes `currval` and `lastval`.
pub(crate) const DRAWS: Effects = INSERTS | SERIAL;
/// May do anything that an inspection can find.
pub(crate) const UNREADABLE: Effects = PARTS | SEEDS | WRITES | DRAWS;
/// May do anything to its session.
pub(crate) const HIDDEN: Effects = UNREADABLE | HIDES;
pub(crate) const CHANGES_SESSION: Effects = PARTS | releases(PARTS) | HIDES | SETS_LOCALLY | SEEDS;
/// Needs the primary, whatever its comment says.
pub(crate) const NEVER_ON_REPLICA: Effects = CHANGES_SESSION | WRITES | RECALLS | WANTS_PRIMARY;
pub(crate) const NEEDS_PRIMARY: Effects = NEVER_ON_REPLICA | DIFFERS | VOLATILE;
