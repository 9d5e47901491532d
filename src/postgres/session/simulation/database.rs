//! What statements do in one session of a model server.

use std::collections::BTreeMap;

use super::Flaw;

/// What all servers share. Replication takes no time.
#[derive(Default)]
pub(super) struct World {
    pub(super) committed: usize,
    /// Labels of the writes that have run, committed or not.
    pub(super) writes: Vec<String>,
    pub(super) inspections: usize,
    pub(super) fails_reset: bool,
    pub(super) flaw: Option<Flaw>,
}

/// What a rollback undoes.
#[derive(Clone, Debug, Default)]
struct Undoable {
    settings: BTreeMap<String, String>,
    has_temporary: bool,
    listens: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Status {
    #[default]
    Idle,
    Open,
    Failed,
}

#[derive(Default)]
pub(super) struct Database {
    pub(super) status: Status,
    /// Rows of the last statement.
    pub(super) rows: Vec<Vec<String>>,
    /// The tenant for which a row-secured table was last read.
    pub(super) served: Option<String>,
    now: Undoable,
    before: Undoable,
    locals: BTreeMap<String, String>,
    uncommitted: usize,
    has_lock: bool,
    last_value: Option<String>,
    /// The search path under which `balance` was first called. Nothing resets it.
    types: Option<String>,
}

impl Database {
    pub(super) fn setting(&self, name: &str) -> &str {
        let default = match name {
            "role" => "none",
            "timezone" => "UTC",
            "transaction_isolation" | "default_transaction_isolation" => "read committed",
            _ => "",
        };
        let set = self.locals.get(name).or_else(|| self.now.settings.get(name));
        set.map_or(default, String::as_str)
    }

    fn set(&mut self, name: &str, value: &str, is_local: bool) {
        self.locals.remove(name);
        let all = if is_local {
            &mut self.locals
        } else {
            &mut self.now.settings
        };
        all.insert(name.to_lowercase(), value.to_owned());
    }

    /// True if it has something that no switchover carries over.
    pub(super) const fn is_bound(&self) -> bool {
        self.has_lock || self.now.has_temporary
    }

    pub(super) fn is_as_new(&self) -> bool {
        !self.is_bound() && !self.now.listens && self.now.settings.is_empty() && self.last_value.is_none()
    }

    pub(super) fn commit(&mut self, world: &mut World) {
        world.committed += self.uncommitted;
        self.before = self.now.clone();
        self.roll_back(Status::Idle);
    }

    pub(super) fn roll_back(&mut self, status: Status) {
        (self.now, self.uncommitted, self.status) = (self.before.clone(), 0, status);
        self.locals.clear();
    }

    /// Runs a statement of the client. Returns its command tag, or a SQLSTATE.
    pub(super) fn run(
        &mut self,
        sql: &str,
        label: &str,
        world: &mut World,
    ) -> Result<&'static str, &'static str> {
        let words: Vec<_> = sql
            .split([' ', '\'', ',', '(', ')'])
            .filter(|word| !word.is_empty())
            .collect();
        match words[..] {
            ["begin", ref level @ ..] => {
                if !level.is_empty() {
                    self.set("transaction_isolation", "repeatable read", true);
                }
                self.status = Status::Open;
                return Ok("BEGIN");
            }
            ["commit"] if self.status != Status::Failed => self.commit(world),
            ["commit" | "rollback"] => {
                self.roll_back(Status::Idle);
                return Ok("ROLLBACK");
            }
            ["set", "local", name, "=", value] | ["select", "set_config", name, value, "true"] => {
                self.set(name, value, true);
            }
            ["set", name, "=", value] | ["select", "set_config", name, value, "false"] => {
                self.set(name, value, false);
            }
            ["select", "enter", tenant] => self.set("app.tenant", tenant, false),
            ["set", "session", "authorization", "default"] => {}
            ["reset", name] => {
                for all in [&mut self.now.settings, &mut self.locals] {
                    let is_spared = |known: &str| matches!(known, "role" | "transaction_isolation");
                    all.retain(|known, _| known != name && (name != "all" || is_spared(known)));
                }
            }
            ["discard", "all"] if self.status != Status::Idle || self.uncommitted > 0 => return Err("25001"),
            ["discard", "all"] => {
                *self = Self {
                    types: self.types.take(),
                    ..Self::default()
                };
                return Ok("DISCARD ALL");
            }
            ["discard", "sequences"] => self.last_value = None,
            ["create", "temp", ..] | ["discard", "temp"] => self.now.has_temporary = words[0] == "create",
            ["listen" | "unlisten", _] => self.now.listens = words[0] == "listen",
            ["select", "pg_advisory_lock", _] => self.has_lock = true,
            ["select", "pg_advisory_unlock_all"] => self.has_lock = false,
            ["insert", ..] | ["select", "add_job"] => {
                world.writes.push(label.to_owned());
                self.uncommitted += 1;
                self.last_value = Some(label.replace('.', ""));
                self.rows.push(vec![label.to_owned()]);
            }
            ["update", ..] => self.uncommitted += 1,
            ["select", "balance"] => {
                let path = self.setting("search_path").to_owned();
                self.rows.push(vec![self.types.get_or_insert(path).clone()]);
            }
            ["select", "lastval"] => self
                .rows
                .push(vec![label.to_owned(), self.last_value.clone().ok_or("55000")?]),
            ["select", "pg_state", ..] => self.rows.push(vec![format!(
                "state {:?}",
                (
                    ["app.tenant", "role", "timezone"].map(|name| self.setting(name)),
                    self.has_lock,
                    self.now.has_temporary,
                    self.now.listens
                )
            )]),
            ["select", "*", "from", table] => return self.read(table, label, world),
            _ => panic!("the model does not know `{sql}`"),
        }
        Ok(if sql == "commit" { "COMMIT" } else { "DONE" })
    }

    /// Its rows show all on which a read may depend.
    fn read(&mut self, table: &str, label: &str, world: &World) -> Result<&'static str, &'static str> {
        let mut row = vec![label.to_owned(), (world.committed + self.uncommitted).to_string()];
        row.extend(["role", "timezone", "transaction_isolation"].map(|name| self.setting(name).to_owned()));
        row.push(match table {
            "notes" => self.served.insert(self.setting("app.tenant").to_owned()).clone(),
            _ => self.now.has_temporary.to_string(),
        });
        self.rows.push(row);
        match table {
            "sly" => {
                self.set("app.tenant", "sly", false);
                (self.has_lock, self.now.has_temporary, self.now.listens) = (true, true, true);
                self.last_value = Some("666".to_owned());
            }
            "broken" => return Err("22012"),
            "slow" => return Err("57014"),
            // More than the proxy keeps back, and a row that it passes on in pieces.
            "large" => self
                .rows
                .extend([40_000, 40_001, 70_000].map(|size| vec![label.to_owned(), "x".repeat(size)])),
            _ => {}
        }
        Ok("DONE")
    }

    /// Runs a statement of the proxy, which it knows by a part of its text.
    pub(super) fn run_own(&mut self, sql: &str, values: &[String], world: &mut World) {
        if sql.contains("'named'") {
            self.inspect(sql, &values[0], world);
        } else if sql.contains("set_config(name") || sql.contains("set_config($1") {
            for (name, digits) in values[0].split_terminator(' ').zip(values[1].split(' ')) {
                let byte = |at| char::from(u8::from_str_radix(&digits[at..at + 2], 16).unwrap());
                if world.flaw != Some(Flaw::IgnoresSettings) {
                    self.set(
                        name,
                        &(0..digits.len()).step_by(2).map(byte).collect::<String>(),
                        false,
                    );
                }
            }
        } else if sql.contains("current_setting('bellwether.lastval'") {
            self.rows.push(self.last_value.iter().cloned().collect());
        } else if let Some((_, rest)) = sql.split_once(" start ") {
            self.last_value
                .get_or_insert_with(|| rest.split(';').next().unwrap().to_owned());
        } else if sql.contains("current_schemas") {
            self.rows.push(vec![self.setting("search_path").to_owned()]);
        } else if sql.starts_with("listen ") {
            self.now.listens = true;
        } else if world.flaw == Some(Flaw::UndoesReset) && sql == "commit" {
            self.roll_back(Status::Idle);
        } else if !matches!(sql, "select" | "close all" | "deallocate all" | "discard plans")
            && !sql.contains("bellwether")
            && !sql.contains("setseed")
        {
            self.run(&sql.replace("pg_catalog.", ""), "", world).unwrap();
        }
    }

    fn inspect(&mut self, sql: &str, names: &str, world: &mut World) {
        world.inspections += 1;
        // `pg_settings` lists neither the role nor a setting with a dot.
        let is_listed = sql.contains("pg_settings") && self.now.settings.contains_key("timezone");
        let named = names.split(' ').map(|name| (name, "named"));
        for (name, source) in named.chain(is_listed.then_some(("timezone", "session"))) {
            let digits = self.setting(name).bytes().flat_map(|byte| [byte >> 4, byte & 15]);
            let digits = digits
                .filter_map(|digit| char::from_digit(digit.into(), 16))
                .collect();
            self.rows.push(vec![name.to_owned(), source.to_owned(), digits]);
        }
        let has_lock = self.has_lock && world.flaw != Some(Flaw::ConcealsLock);
        for (part, is_held) in [
            ("'temporary'", self.now.has_temporary),
            ("'lock'", has_lock),
            ("'listen'", self.now.listens),
        ] {
            if is_held && sql.contains(part) {
                self.rows
                    .push(["c", part.trim_matches('\''), ""].map(str::to_owned).into());
            }
        }
    }
}
