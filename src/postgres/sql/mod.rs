//! What a text of SQL may do, judged by its words and the [`Catalog`]. A parser would know no more of what matters.
//!
//! Invariant: in doubt a text is no read, and may have changed its session.

mod code;
mod remembered;
mod resets;
mod sequences;
mod set_config;
mod settings;
mod signal;
mod tail;
#[cfg(test)]
mod tests;
mod token;

use squawk_lexer::TokenKind;

pub(crate) use self::resets::{SettingStatement, setting_statements};
use self::settings::Changes;
pub(crate) use self::settings::{ALL, affects_plans};
pub use self::signal::Signal;
pub(crate) use self::tail::Tail;
pub(crate) use self::token::{Name, names};
use self::token::{Token, tokens};
use crate::Catalog;
use crate::effects::{
    BEGINS, CALLS, CURSORS, DEFINES, DIFFERS, DRAWS, Effects, FETCHES, FOLDS, HIDDEN, HIDES, INSERTS,
    ISOLATES, LISTENS, LISTS, LOCKS, NEEDS_PRIMARY, NEVER_ON_REPLICA, PARTS, PREPARES, REPATHS,
    RESETS_MIDWAY, SEEDS, SERIAL, SETS, SETS_ANY, TEMPORARY, TIMED, TRANSIENT, UNKNOWN, UNREADABLE, UTILITY,
    WANTS_PRIMARY, WANTS_REPLICA, WRITES, releases,
};

/// Why a read goes to the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The listener's level is `leader`.
    Consistency,
    /// It names something that only the primary has right.
    Statement,
    /// Its transaction has done more than read, or keeps a snapshot.
    Transaction,
    /// Its session has state that a replica would lack.
    Session,
    /// It comes together with other messages.
    Protocol,
    /// The names of the database are not loaded.
    Catalog,
    /// No replica is fresh enough.
    Behind,
    /// No replica can be used.
    NoReplica,
    /// A replica has failed to answer it.
    ReplicaError,
    /// Its session will probably end before a second login has paid off.
    NewSession,
}

/// The most that a text does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Nothing but its effects, such as `BEGIN` and `SET`.
    #[default]
    Neutral,
    Read,
    /// Changes the session or its transaction, but no data.
    Control,
    Write,
}

/// What is known of a text.
#[derive(Clone, Debug, Default)]
pub(crate) struct Traits {
    pub(crate) kind: Kind,
    pub(crate) effects: Effects,
    /// What triggers and defaults of its names do.
    pub(crate) if_written: Effects,
    pub(crate) statements: u32,
    /// The first word that needs the primary.
    pub(crate) word: Option<Box<[u8]>>,
    /// Settings that it may set, or that it reads although the catalog does not name them.
    pub(crate) settings: Vec<Name>,
    pub(crate) deallocated: Vec<Name>,
    /// Boxed, because few statements have any.
    changes: Option<Box<Changes>>,
    /// Hash of the names that make it [`UNKNOWN`].
    pub(crate) unknown: u64,
    /// Version of the catalog by which it was judged.
    pub(crate) catalog: Option<u64>,
}

// Each message is queued in a place of this size, and a larger one is moved by calls of `memcpy`.
const _: () = assert!(size_of::<Traits>() <= 128);

impl Traits {
    pub(crate) fn of(text: &[u8], catalog: &Catalog) -> Self {
        let text = str::from_utf8(text).map_or_else(|_| String::from_utf8_lossy(text), Into::into);
        match remembered::columns(&text, catalog) {
            Some((traits, rest)) => traits.continued(rest, true, catalog),
            None => Self::new(catalog).continued(&text, false, catalog),
        }
    }

    fn new(catalog: &Catalog) -> Self {
        Self {
            catalog: Some(catalog.version),
            ..Self::default()
        }
    }

    /// Adds a text. `is_in_read` if it begins in the middle of one.
    fn continued(mut self, text: &str, mut is_in_read: bool, catalog: &Catalog) -> Self {
        let mut statement = Vec::with_capacity((text.len() / 4).clamp(16, 1024));
        let mut end = |traits: &mut Self, statement: &[Token<'_>]| match std::mem::take(&mut is_in_read) {
            true => traits.scan(statement, true, catalog),
            false => traits.add(statement, catalog, 0),
        };
        for token in tokens(text) {
            match token.kind {
                _ if token.is_comment() => self.effects |= wish(token.text()),
                TokenKind::Semi => {
                    end(&mut self, &statement);
                    statement.clear();
                }
                _ => statement.push(token),
            }
        }
        end(&mut self, &statement);
        self
    }

    /// A text of which nothing is known but these effects.
    pub(crate) fn write(effects: Effects) -> Self {
        Self {
            kind: Kind::Write,
            effects: effects | WRITES,
            ..Self::default()
        }
    }

    /// True if this catalog has come since it was judged.
    pub(crate) const fn is_older_than(&self, catalog: &Catalog) -> bool {
        matches!(self.catalog, Some(version) if version != catalog.version)
    }

    pub(crate) const fn has(&self, effect: Effects) -> bool {
        self.effects & effect != 0
    }

    /// True if something in it, or its comment, keeps it from replicas.
    pub(crate) const fn needs_primary(&self) -> bool {
        self.has(if self.has(WANTS_REPLICA) {
            NEVER_ON_REPLICA
        } else {
            NEEDS_PRIMARY
        })
    }

    fn add(&mut self, tokens: &[Token<'_>], catalog: &Catalog, depth: u8) {
        let Some(start) = tokens.iter().position(|token| token.kind != TokenKind::OpenParen) else {
            return;
        };
        let (first, rest) = (tokens[start].name(), &tokens[start + 1..]);
        let has = |words: &[&str]| rest.iter().any(|token| token.is(words));
        let makes = |words: &[&str]| rest.iter().take(4).any(|token| token.is(words));
        let is_routine = &*first == b"create" && makes(&["function", "procedure"]);
        if !self.resets().is_empty()
            && !matches!(
                &*first,
                b"reset" | b"discard" | b"close" | b"unlisten" | b"deallocate"
            )
        {
            self.effects |= RESETS_MIDWAY;
        }
        let (kind, effects) = match &*first {
            b"select" => (Kind::Read, self.signal_in(rest)),
            b"with" | b"values" | b"table" => (Kind::Read, 0),
            b"insert" | b"merge" => (Kind::Write, INSERTS),
            b"copy" if has(&["stdin"]) => (Kind::Write, DRAWS),
            b"begin" | b"start" if has(&["repeatable", "serializable"]) => (Kind::Neutral, BEGINS | ISOLATES),
            b"begin" | b"start" => (Kind::Neutral, BEGINS),
            b"savepoint" | b"release" | b"show" => (Kind::Neutral, 0),
            b"commit" if has(&["prepared"]) => (Kind::Write, 0),
            b"commit" | b"end" | b"rollback" | b"abort" | b"move" => (Kind::Control, 0),
            b"fetch" => (Kind::Control, FETCHES),
            // It leaves the role as it is.
            b"reset" if has(&["all"]) => {
                self.add_reset(ALL);
                (Kind::Control, releases(SETS) | REPATHS)
            }
            b"set" | b"reset" => (Kind::Neutral, self.set(rest, &*first == b"reset")),
            b"discard" if has(&["all"]) => {
                self.add_reset(ALL);
                self.add_reset(b"role");
                (Kind::Control, releases(TEMPORARY | PREPARES) | REPATHS)
            }
            b"discard" => (Kind::Control, releases(TEMPORARY)),
            b"listen" => (Kind::Control, LISTENS),
            b"unlisten" => (Kind::Control, releases(LISTENS)),
            b"close" => (Kind::Control, releases(CURSORS)),
            b"deallocate" => {
                self.deallocated
                    .extend(rest.last().filter(|last| !last.is(&["all"])).map(Token::name));
                (Kind::Neutral, releases(PREPARES))
            }
            b"declare" if has(&["hold"]) => (Kind::Write, CURSORS),
            b"prepare" | b"execute" => (Kind::Write, PARTS | LISTS),
            b"explain" if has(&["analyze", "analyse"]) => (Kind::Write, PARTS),
            b"create"
                if is_temporary(rest)
                    && rest
                        .windows(2)
                        .any(|pair| pair[0].is(&["commit"]) && pair[1].is(&["drop"])) =>
            {
                (Kind::Write, TRANSIENT)
            }
            b"create" if is_temporary(rest) => {
                if is_routine {
                    self.add_body(rest, catalog, depth);
                }
                (Kind::Write, TEMPORARY)
            }
            b"create" if makes(&["index", "statistics"]) && !makes(&["table", "view"]) && !is_routine => {
                (Kind::Write, CALLS)
            }
            // The search path, or what a view uses, can make it temporary too.
            b"create" | b"alter" | b"import" => (Kind::Write, TEMPORARY | DEFINES),
            b"drop" => (Kind::Write, releases(TEMPORARY) | CALLS),
            b"do" => {
                self.add_body(rest, catalog, depth);
                (Kind::Write, 0)
            }
            b"load" => (Kind::Write, HIDDEN),
            b"update" | b"delete" | b"declare" | b"lock" | b"notify" => (Kind::Write, 0),
            // Maintenance and DDL can run code that their text does not name, such as that of an event trigger.
            _ => (Kind::Write, CALLS),
        };
        self.statements += 1;
        self.kind = self.kind.max(kind);
        self.effects |= effects | if kind == Kind::Write { WRITES } else { 0 };
        if matches!(
            &*first,
            b"alter"
                | b"call"
                | b"cluster"
                | b"create"
                | b"discard"
                | b"do"
                | b"drop"
                | b"reindex"
                | b"vacuum"
        ) || (matches!(&*first, b"commit" | b"rollback") && has(&["prepared"]))
        {
            self.effects |= UTILITY;
        }
        // These name things without running them.
        let only_names = is_routine || matches!(&*first, b"drop" | b"grant" | b"revoke" | b"comment");
        if matches!(kind, Kind::Read | Kind::Write) && !only_names {
            // The name after `WITH` is no function.
            self.scan(
                if &*first == b"with" {
                    &tokens[start..]
                } else {
                    rest
                },
                kind == Kind::Read,
                catalog,
            );
        }
        if catalog.caches != 0 && self.effects & DRAWS == DRAWS {
            self.add_draws(&first, rest, catalog);
        }
        if &*first == b"call" && self.has(UNKNOWN) {
            self.effects |= catalog.unreadable();
        }
        // A function that runs its argument may set what that names.
        if self.effects & UNREADABLE == UNREADABLE && !only_names {
            self.add_quoted_sets(rest, catalog, depth);
        }
    }

    fn scan(&mut self, tokens: &[Token<'_>], is_query: bool, catalog: &Catalog) {
        let has_distinct =
            std::cell::LazyCell::new(|| tokens.iter().any(|token| token.is(&["distinct", "operator"])));
        for (index, token) in tokens.iter().enumerate() {
            let effects = match token.kind {
                TokenKind::QuotedIdent { uescape: true, .. } => HIDDEN,
                TokenKind::Ident | TokenKind::QuotedIdent { .. } => {
                    let (name, rest) = (token.name(), &tokens[index + 1..]);
                    let arguments = (rest.split_first())
                        .and_then(|(next, rest)| matches!(next.kind, TokenKind::OpenParen).then_some(rest));
                    if is_query && matches!(token.kind, TokenKind::Ident) {
                        self.keyword(&name, tokens[..index].last(), rest);
                    }
                    let mut marks = catalog.of_name(&name);
                    if &*name == b"into" && !is_known_table(rest, catalog) {
                        marks.written |= SERIAL;
                    }
                    self.if_written |= marks.written;
                    if arguments.is_some() && marks.called & UNKNOWN != 0 {
                        match may_be_call(&tokens[..index], *has_distinct) {
                            true => {
                                self.unknown = xxhash_rust::xxh3::xxh3_64_with_seed(&name, self.unknown);
                                self.changes.get_or_insert_default().unknown.push(name.clone());
                            }
                            false => marks.called = 0,
                        }
                    }
                    self.built_in(&name, arguments, is_query, catalog)
                        | marks.anywhere
                        | arguments.map_or(0, |_| marks.called)
                }
                TokenKind::Literal { .. } if token.is_relative_date() => TIMED | FOLDS,
                TokenKind::Literal { .. } | TokenKind::Comma | TokenKind::Dot => 0,
                _ => catalog.of_signs(token.from),
            };
            if effects & NEEDS_PRIMARY != 0 && self.word.is_none() {
                self.word = Some(token.name()[..].into());
            }
            self.effects |= effects;
        }
        if self.has(WRITES) {
            self.effects |= self.if_written;
        }
    }

    /// A word in what began like a read.
    fn keyword(&mut self, word: &[u8], before: Option<&Token<'_>>, rest: &[Token<'_>]) {
        let follows = |words| before.is_some_and(|before| before.is(words));
        self.effects |= match word {
            b"into" if follows(&["insert", "merge"]) => return,
            b"into" if is_temporary(rest) => WRITES | TEMPORARY,
            b"into" => WRITES | TEMPORARY | DEFINES,
            b"share" if follows(&["for", "key"]) => WRITES,
            b"insert" | b"update" | b"delete" | b"merge" => WRITES,
            _ => return,
        };
        self.kind = Kind::Write;
    }

    /// Effects of the names that are the same in every database.
    fn built_in(
        &mut self,
        name: &[u8],
        arguments: Option<&[Token<'_>]>,
        is_query: bool,
        catalog: &Catalog,
    ) -> Effects {
        match (name, arguments) {
            (
                b"current_timestamp" | b"current_date" | b"current_time" | b"localtimestamp" | b"localtime",
                _,
            )
            | (b"now" | b"transaction_timestamp" | b"age", Some(_)) => TIMED,
            (b"set_config", Some(arguments)) => self.set_config(arguments, is_query),
            // These run SQL that they get as a string.
            (b"query_to_xml" | b"query_to_xml_and_xmlschema" | b"ts_stat" | b"ts_rewrite", Some(_)) => CALLS,
            (b"current_setting", Some(arguments)) => self.current_setting(arguments, catalog),
            (b"setseed", Some(_)) => SEEDS,
            (b"pg_settings", _) if self.has(WRITES) => SETS_ANY,
            (b"pg_prepared_statements", _) => DIFFERS | LISTS,
            (b"insert" | b"default", _) => INSERTS,
            (b"nextval" | b"setval", Some(_)) => WRITES | DRAWS | catalog.caches,
            (b"pg_notify", Some(_)) => WRITES,
            // This function of pg_trgm is another way to write a `SET`.
            (b"set_limit", Some(_)) => self.setting(b"pg_trgm.similarity_threshold"[..].into(), false),
            (b"currval" | b"lastval", Some(arguments)) => self.add_recall(name, arguments, catalog),
            // Replicas do not get command IDs.
            (b"information_schema" | b"cmin" | b"cmax" | b"xmax", _) => DIFFERS,
            // What is in that schema is judged by its own name.
            (b"pg_catalog" | b"pg_has_role" | b"pg_typeof", _) => 0,
            _ if !name.starts_with(b"pg_") => 0,
            _ if name.starts_with(b"pg_advisory_lock") || name.starts_with(b"pg_try_advisory_lock") => LOCKS,
            _ if name.starts_with(b"pg_advisory_unlock") => releases(LOCKS),
            _ if name.starts_with(b"pg_advisory_") || name.starts_with(b"pg_try_advisory_") => WANTS_PRIMARY,
            _ => DIFFERS,
        }
    }
}

/// False if the words before `name(` show that it is a table or an alias with a list of columns. After `DISTINCT ON (…)` and
/// `OPERATOR(…)`, a call can directly follow a parenthesis.
fn may_be_call(before: &[Token<'_>], has_distinct: bool) -> bool {
    match before {
        [.., last]
            if last.is(&[
                "as",
                "table",
                "into",
                "exists",
                "references",
                "view",
                "recursive",
                "with",
            ]) =>
        {
            false
        }
        [.., last] if last.kind == TokenKind::CloseParen => has_distinct,
        [first, .., last] => !(first.is(&["index", "unique"]) && last.is(&["on"])),
        _ => true,
    }
}

/// False if what follows `INTO` is not in the catalog, so that it may have a sequence.
fn is_known_table(tokens: &[Token<'_>], catalog: &Catalog) -> bool {
    let table = match tokens {
        [_, dot, table, ..] if dot.kind == TokenKind::Dot => table,
        [table, ..] => table,
        [] => return false,
    };
    catalog.of_name(&table.name()).called & UNKNOWN == 0
}

/// True if what follows `CREATE` or `INTO` makes a temporary object.
fn is_temporary(tokens: &[Token<'_>]) -> bool {
    let mut words = tokens
        .iter()
        .skip_while(|token| token.is(&["or", "replace", "global", "local"]));
    if words
        .clone()
        .next()
        .is_some_and(|word| word.is(&["temp", "temporary"]))
    {
        return words
            .nth(1)
            .is_some_and(|next| next.is_name() && !next.is(&["from"]));
    }
    let kinds = [
        "function",
        "procedure",
        "table",
        "view",
        "sequence",
        "type",
        "if",
        "not",
        "exists",
    ];
    words
        .find(|token| !token.is(&kinds))
        .is_some_and(|name| &*name.name() == b"pg_temp")
}

/// The server that a comment asks for.
fn wish(comment: &str) -> Effects {
    let words = comment.trim_matches(|c: char| c.is_whitespace() || "/*-".contains(c));
    match words
        .split_once(':')
        .filter(|(name, _)| name.trim_end().eq_ignore_ascii_case("bellwether"))
    {
        Some((_, server)) if server.trim_start().eq_ignore_ascii_case("replica") => WANTS_REPLICA,
        // Also after a typing error, because the primary is never wrong.
        Some(_) => WANTS_PRIMARY,
        None => 0,
    }
}

/// What a statement means for its session, in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Why it needs the primary; none for a read that a replica can answer.
    pub needs_primary: Option<String>,
    /// True if it does so inside a transaction.
    pub uses_transaction_time: bool,
    /// What follows for a failover.
    pub effect: Option<&'static str>,
}

/// Judges a statement as a session would.
#[must_use]
pub fn judge(text: &str, catalog: &Catalog) -> Verdict {
    let traits = Traits::of(text.as_bytes(), catalog);
    Verdict {
        needs_primary: match (traits.kind, &traits.word) {
            (Kind::Read, Some(word)) if traits.needs_primary() => Some(format!("`{}` may give another result on a replica", String::from_utf8_lossy(word))),
            (Kind::Read, _) if traits.needs_primary() => Some("its comment says so".to_owned()),
            (Kind::Read, _) => (traits.statements > 1).then(|| "it is more than one statement".to_owned()),
            (Kind::Write, _) => Some("it may write or lock".to_owned()),
            (Kind::Neutral | Kind::Control, _) => Some("it is about the session or its transaction".to_owned()),
        },
        uses_transaction_time: traits.has(TIMED),
        effect: match traits.has(HIDES) {
            true => Some("is bound to its server, because this may leave state that cannot be seen"),
            false => traits.has(PARTS).then_some("keeps its settings in a failover, but is closed if it has a lock, a temporary object, a held cursor, LISTEN or PREPARE"),
        },
    }
}
