//! One connection of a model server: the protocol, simple and extended.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, BytesMut};

use super::Flaw;
use super::conversation::STATE;
use super::database::{Database, Status, World};
use crate::frame::{self, Message};

const OWN: &str = "bellwether/";

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Server {
    pub(super) database: Database,
    pub(super) input: BytesMut,
    /// On its way to the proxy.
    pub(super) output: BytesMut,
    /// Waits for a Sync, a Flush or an error.
    buffered: BytesMut,
    statements: BTreeMap<String, String>,
    /// Text of its statement, and the parameters.
    portal: Option<(String, Vec<String>)>,
    /// The time zone that it has last reported.
    reported: Option<String>,
    is_skipping: bool,
    /// One of the proxy's own statements has opened an implicit transaction. From version 18, a Query does not end that.
    has_own_implicit_transaction: bool,
    pub(super) is_cancelled: bool,
    pub(super) has_served_client: bool,
}

fn text(content: &mut &[u8]) -> String {
    str::from_utf8(frame::text(content)).unwrap().to_owned()
}

/// Takes the first message, if all of it is there.
pub(super) fn take_message(bytes: &mut BytesMut) -> Option<BytesMut> {
    let length = Message::first(bytes, 1 << 20).unwrap()?.bytes().len();
    Some(bytes.split_to(length))
}

impl Server {
    /// Handles messages up to the next one whose effect can be seen from outside.
    pub(super) fn step(&mut self, world: &mut World) {
        while let Some(message) = take_message(&mut self.input) {
            let kind = message[0];
            if self.is_skipping && kind != b'S' {
                continue;
            }
            let result = self.handle(kind, &message[5..], world);
            if let Err(code) = result {
                self.report("ERROR", code);
                let is_idle = self.database.status == Status::Idle;
                self.database
                    .roll_back(if is_idle { Status::Idle } else { Status::Failed });
                self.portal = None;
            }
            self.is_skipping = result.is_err() && kind != b'Q';
            self.has_own_implicit_transaction &= result.is_ok() && kind != b'S';
            if matches!(kind, b'Q' | b'S') {
                self.ready(world);
            }
            if result.is_err() || matches!(kind, b'Q' | b'S' | b'H' | b'E') {
                break;
            }
        }
        self.is_cancelled &= !self.input.is_empty();
    }

    pub(super) fn is_as_new(&self) -> bool {
        self.database.is_as_new() && self.statements.keys().all(|name| name.starts_with(OWN))
    }

    pub(super) fn report(&mut self, severity: &str, code: &str) {
        self.say(b'E', format!("S{severity}\0C{code}\0\0"));
        self.flush();
    }

    fn say(&mut self, kind: u8, content: impl AsRef<[u8]>) {
        frame::write(&mut self.buffered, kind, &[content.as_ref()]);
        if self.buffered.len() > 8192 {
            self.flush();
        }
    }

    fn flush(&mut self) {
        self.output.unsplit(self.buffered.split());
    }

    fn ready(&mut self, world: &mut World) {
        if self.database.status == Status::Idle {
            self.database.commit(world);
            self.portal = None;
        }
        let zone = self.database.setting("timezone").to_owned();
        if self.reported.replace(zone.clone()).as_deref().unwrap_or("UTC") != zone {
            self.say(b'S', format!("TimeZone\0{zone}\0"));
        }
        self.say(b'Z', [b"ITE"[self.database.status as usize]]);
        self.flush();
    }

    fn handle(&mut self, kind: u8, mut content: &[u8], world: &mut World) -> Result<(), &'static str> {
        match kind {
            b'Q' => {
                assert!(
                    !self.has_own_implicit_transaction,
                    "this Query would be acknowledged and never committed"
                );
                self.statements.remove("");
                let query = text(&mut content);
                let (script, label) = query.split_once(" -- ").unwrap_or((&query, ""));
                for (index, sql) in script.split("; ").enumerate() {
                    self.admit(sql)?;
                    if sql == "discard all" && sql != script {
                        return Err("25001");
                    }
                    if sql.starts_with("select") {
                        self.describe(sql);
                    }
                    self.execute(sql, &format!("{label}.{index}"), world)?;
                }
            }
            b'P' => {
                let (name, sql) = (text(&mut content), text(&mut content));
                if name.is_empty() {
                    self.statements.remove("");
                }
                self.admit(&sql)?;
                if self.statements.contains_key(&name) {
                    return Err("42P05");
                }
                self.statements.insert(name, sql);
                self.say(b'1', "");
            }
            b'B' => {
                let (_, name) = (text(&mut content), text(&mut content));
                let sql = self.statements.get(&name).ok_or("26000")?.clone();
                self.admit(&sql)?;
                content.advance(2);
                let values = frame::columns(content).map(|mut value| text(&mut value));
                self.portal = Some((sql, values.collect()));
                self.say(b'2', "");
            }
            b'D' if content[0] == b'S' => {
                let sql = self
                    .statements
                    .get(&text(&mut &content[1..]))
                    .ok_or("26000")?
                    .clone();
                self.admit(&sql)?;
                self.say(b't', [0, 0]);
                self.describe(&sql);
            }
            b'D' => {
                let (sql, _) = self.portal.clone().filter(|_| content == b"P\0").ok_or("34000")?;
                self.describe(&sql);
            }
            b'E' => match self.portal.take().ok_or("34000")? {
                _ if std::mem::take(&mut self.is_cancelled) => return Err("57014"),
                // Each execution of a client has a label.
                (sql, values) if values.is_empty() || sql.contains("pg_catalog.") => {
                    if sql == "reset all" && std::mem::take(&mut world.fails_reset) {
                        return Err("57014");
                    }
                    self.statements
                        .retain(|name, _| sql != "deallocate all" || name.is_empty());
                    self.has_own_implicit_transaction = sql != "commit";
                    self.database.run_own(&sql, &values, world);
                    self.answer(Ok("DONE"))?;
                }
                (sql, values) => self.execute(&sql, &values[0], world)?,
            },
            b'C' => {
                self.statements.remove(&text(&mut &content[1..]));
                self.say(b'3', "");
            }
            b'H' if world.flaw != Some(Flaw::IgnoresFlush) => self.flush(),
            _ => {}
        }
        Ok(())
    }

    fn admit(&self, sql: &str) -> Result<(), &'static str> {
        match sql {
            "wrong" => Err("42601"),
            "commit" | "rollback" | "" => Ok(()),
            _ if self.database.status == Status::Failed => Err("25P02"),
            _ => Ok(()),
        }
    }

    /// The name of the only column is the text, so that no two statements look alike.
    fn describe(&mut self, sql: &str) {
        match sql.starts_with("select") {
            true => self.say(b'T', [&[0, 1], sql.as_bytes(), &[0; 19]].concat()),
            false => self.say(b'n', ""),
        }
    }

    fn execute(&mut self, sql: &str, label: &str, world: &mut World) -> Result<(), &'static str> {
        self.has_served_client = true;
        let result = match sql.strip_prefix("deallocate ") {
            _ if std::mem::take(&mut self.is_cancelled) => Err("57014"),
            Some("all") => Ok("DEALLOCATE ALL"),
            Some(name) => self.statements.remove(name).map(|_| "DEALLOCATE").ok_or("26000"),
            None => self.database.run(sql, label, world),
        };
        if matches!(result, Ok("DEALLOCATE ALL" | "DISCARD ALL")) {
            self.statements.retain(|name, _| name.is_empty());
        }
        if let (STATE, [row]) = (sql, &mut self.database.rows[..]) {
            row.extend(
                self.statements
                    .keys()
                    .filter(|name| !name.is_empty() && *name != "bellwether/own")
                    .cloned(),
            );
        }
        self.answer(result)
    }

    fn answer(&mut self, result: Result<&str, &'static str>) -> Result<(), &'static str> {
        for row in std::mem::take(&mut self.database.rows) {
            let mut content = Vec::new();
            content.put_u16(row.len() as u16);
            for value in row {
                content.put_u32(value.len() as u32);
                content.put_slice(value.as_bytes());
            }
            self.say(b'D', content);
        }
        self.say(b'C', [result?, "\0"].concat());
        Ok(())
    }
}
