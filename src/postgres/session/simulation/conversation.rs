//! What clients send. Each execution has its own label, which its rows show.

use bytes::BytesMut;

use super::Prng;
use crate::frame;

/// Shows all that a session has.
pub(super) const STATE: &str = "select pg_state() from pg_prepared_statements";
const READS: &[&str] = &["select * from notes", "select * from notes", "select * from t"];
const SETTINGS: &[&str] = &[
    "set app.tenant = 'a'",
    "select set_config('app.tenant', 'b', false)",
    "select enter('c')",
    "set local app.tenant = 'd'",
    "select set_config('app.tenant', 'e', true)",
    "set timezone = 'Japan'",
    "set local timezone = 'Cuba'",
    "set role = 'clerk'",
    "set local role = 'guest'",
    "reset role",
    "reset app.tenant",
    "reset all",
    "reset all",
    "discard all",
];
const TRANSACTIONS: &[&str] = &["begin", "commit", "rollback"];
const OTHERS: &[&str] = &[
    "insert into t values (1) returning id",
    "insert into t values (2) returning id",
    "select add_job()",
    "select * from large",
    "select * from broken",
    "select * from slow",
    "wrong",
    "begin isolation level repeatable read",
    "deallocate a",
    "deallocate all",
    "listen c",
    "unlisten c",
    "create temp table t (id int)",
    "discard temp",
    "select pg_advisory_lock(1)",
    "select pg_advisory_unlock_all()",
];

/// How a driver sends a statement.
#[derive(Clone, Copy, Debug)]
pub(super) enum Style {
    Simple,
    Extended,
    /// JDBC: `BEGIN` in the same unit.
    BeginInUnit,
    /// JDBC: `BEGIN` as a Query, without waiting for its answer.
    BeginInPipeline,
    /// postgres.js: Parse, Describe and Flush, and the rest after their answer.
    DescribedFirst,
    /// PDO: prepare, execute and `DEALLOCATE`, each with its own round trip.
    Pdo,
    /// The Sync comes only after the result.
    Flushed,
}

/// What a client sends before it waits.
#[derive(Clone, Default)]
pub(super) struct Turn {
    pub(super) bytes: BytesMut,
    /// Number of `ReadyForQuery` that it waits for, with those of earlier turns.
    pub(super) readies: usize,
    /// It also waits for the answer to a Flush, which ends with one of these kinds.
    pub(super) flushed: &'static [u8],
}

#[derive(Default)]
pub(super) struct Conversation {
    pub(super) turns: Vec<Turn>,
    next: Turn,
    labels: usize,
}

impl Conversation {
    pub(super) fn of(style: Style, statements: &[&str]) -> Self {
        let mut all = Self::default();
        for sql in statements {
            all.add(style, "", sql).wait(b"");
        }
        all
    }

    pub(super) fn counting_from(labels: usize) -> Self {
        Self {
            labels,
            ..Self::default()
        }
    }

    /// Ends with a look at all that the session has.
    pub(super) fn random(rng: &mut Prng, length: usize) -> Self {
        use Style::{BeginInPipeline, BeginInUnit, DescribedFirst, Extended, Pdo, Simple};
        // Few different statements meet each other more often.
        let mut texts = [READS, TRANSACTIONS].concat();
        for few in [SETTINGS, SETTINGS, SETTINGS, OTHERS, OTHERS, READS] {
            texts.extend([rng.pick(few); 2]);
        }
        let sql = |rng: &mut Prng| rng.pick(&texts);
        let name = |rng: &mut Prng| rng.pick(&["", "", "", "a", "b"]);
        let mut all = Self::default();
        for _ in 0..length {
            match rng.below(17) {
                0..5 => all.add(Simple, "", sql(rng)),
                5..8 => all.add(rng.pick(&[Extended, DescribedFirst, Pdo]), name(rng), sql(rng)),
                8 | 9 => all.add(rng.pick(&[BeginInUnit, BeginInPipeline]), name(rng), sql(rng)),
                10 => all.add(Simple, "", &[sql(rng), sql(rng), sql(rng)].join("; ")),
                // Only later executions use a shared copy.
                11 => {
                    let name = name(rng);
                    for _ in 0..rng.below(4) {
                        all.execute(name).sync().wait(b"");
                    }
                    all.execute(name).sync()
                }
                12 => all.add(Style::Flushed, name(rng), sql(rng)),
                13 => all.add(Simple, "", rng.pick(TRANSACTIONS)),
                // Behind another statement of its unit, `lastval` is not carried over.
                14 => all.add(
                    rng.pick(&[Simple, Pdo, BeginInUnit, DescribedFirst]),
                    "last",
                    "select lastval()",
                ),
                _ => {
                    for _ in 0..=rng.below(3) {
                        match (rng.below(7), name(rng)) {
                            (0..3, name) => all.parse(name, sql(rng)).execute(name),
                            (3, name) => all.execute(name),
                            (4, name) => all.parse(name, sql(rng)).send(b'D', &format!("S{name}\0")),
                            (5, name) => all.send(b'C', &format!("S{name}\0")),
                            _ => all.send(b'H', ""),
                        };
                    }
                    all.sync()
                }
            };
            // Otherwise it is a pipeline.
            if rng.below(5) > 0 {
                all.wait(b"");
            }
        }
        for sql in [
            rng.pick(&["commit", "rollback"]),
            READS[0],
            STATE,
            "select lastval()",
        ] {
            all.add(Simple, "", sql).wait(b"");
        }
        all
    }

    pub(super) fn add(&mut self, style: Style, name: &str, sql: &str) -> &mut Self {
        match style {
            Style::Simple => {
                let query = format!("{sql} -- {}\0", self.label());
                self.next.readies += 1;
                self.send(b'Q', &query)
            }
            Style::Extended => self.parse(name, sql).execute(name).sync(),
            Style::BeginInUnit => {
                self.parse("", "begin")
                    .bind("")
                    .send(b'E', "\0\0\0\0\0")
                    .add(Style::Extended, name, sql)
            }
            Style::BeginInPipeline => self
                .add(Style::Simple, "", "begin")
                .add(Style::Extended, name, sql),
            Style::DescribedFirst => {
                self.parse(name, sql)
                    .send(b'D', &format!("S{name}\0"))
                    .send(b'H', "")
                    .wait(b"TnE");
                self.bind(name).send(b'E', "\0\0\0\0\0").sync()
            }
            Style::Flushed => self
                .parse(name, sql)
                .execute(name)
                .send(b'H', "")
                .wait(b"CE")
                .sync(),
            Style::Pdo => {
                let name = format!("pdo_stmt_{}", self.label());
                self.parse(&name, sql)
                    .sync()
                    .wait(b"")
                    .execute(&name)
                    .sync()
                    .wait(b"");
                self.add(Style::Simple, "", &format!("deallocate {name}"))
            }
        }
    }

    fn label(&mut self) -> String {
        self.labels += 1;
        self.labels.to_string()
    }

    fn send(&mut self, kind: u8, content: &str) -> &mut Self {
        frame::write(&mut self.next.bytes, kind, &[content.as_bytes()]);
        self
    }

    fn parse(&mut self, name: &str, sql: &str) -> &mut Self {
        self.send(b'P', &format!("{name}\0{sql}\0\0\0"))
    }

    fn bind(&mut self, name: &str) -> &mut Self {
        let label = self.label();
        let length = char::from(label.len() as u8);
        self.send(b'B', &format!("\0{name}\0\0\0\0\x01\0\0\0{length}{label}\0\0"))
    }

    fn execute(&mut self, name: &str) -> &mut Self {
        self.bind(name).send(b'D', "P\0").send(b'E', "\0\0\0\0\0")
    }

    fn sync(&mut self) -> &mut Self {
        self.next.readies += 1;
        self.send(b'S', "")
    }

    pub(super) fn wait(&mut self, flushed: &'static [u8]) -> &mut Self {
        let (bytes, readies) = (self.next.bytes.split(), self.next.readies);
        self.turns.push(Turn {
            bytes,
            readies,
            flushed,
        });
        self
    }
}
