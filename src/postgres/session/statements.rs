//! The client's prepared statements, kept so that another server can get them under the same names.

use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest;
use bytes::BytesMut;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::message::{Command, Response, Target};
use super::{Conditions, PIECE};
use crate::Catalog;
use crate::effects::FETCHES;
use crate::frame::{self, Message};
use crate::sql::{Name, Traits};

const MAX_STATEMENTS: usize = 10_000;
const MAX_BYTES: usize = 16 << 20;

pub(super) struct Statement {
    pub(super) name: Name,
    /// The Parse; none if it is too long.
    pub(super) parse: Option<Arc<[u8]>>,
    /// When the client has sent that.
    pub(super) parsed: Duration,
    /// The types that the first server has found for its parameters, which no change of a table alters.
    types: OnceCell<Name>,
    /// With the version of the catalog.
    traits: RefCell<(Traits, u64)>,
    /// Hashes of the types of parameters and columns, as the client knows them.
    shape: [Cell<Option<u64>>; 2],
    /// A replica has other types for it.
    pub(super) has_changed: Cell<bool>,
    is_understood: bool,
    identity: OnceCell<u128>,
}

impl Statement {
    pub(super) fn new(
        parse: Message<'_>,
        traits: Traits,
        is_understood: bool,
        conditions: &Conditions<'_>,
    ) -> Rc<Self> {
        let name = name(&mut parse.content());
        // An idle session keeps its unnamed statement.
        let is_kept = parse.missing() == 0 && (!name.is_empty() || parse.bytes().len() <= PIECE);
        Rc::new(Self {
            name,
            parse: is_kept.then(|| parse.bytes().into()),
            parsed: conditions.now,
            traits: RefCell::new((traits, conditions.catalog.version)),
            shape: Default::default(),
            has_changed: Cell::new(false),
            types: OnceCell::new(),
            identity: OnceCell::new(),
            is_understood,
        })
    }

    pub(super) fn traits(&self, catalog: &Catalog) -> Ref<'_, Traits> {
        if self.traits.borrow().1 != catalog.version
            && self.is_understood
            && let Some(parse) = &self.parse
        {
            let mut content = &parse[5..];
            frame::text(&mut content);
            self.traits
                .replace((Traits::of(frame::text(&mut content), catalog), catalog.version));
        }
        Ref::map(self.traits.borrow(), |(traits, _)| traits)
    }

    /// Compares a description with the first one. A server refuses a statement whose table has changed, but one that prepares
    /// it anew would send rows that the client reads by the old types.
    pub(super) fn fits(&self, description: Message<'_>) -> bool {
        let mut rest = description.content().get(2..).unwrap_or_default();
        let is_of_parameters = Response::of(description) == Response::Parameters;
        let mut hash = if is_of_parameters {
            if description.missing() == 0 {
                self.types.get_or_init(|| description.content().into());
            }
            xxh3_64_with_seed(std::mem::take(&mut rest), 0)
        } else {
            0
        };
        while let (name, Some(facts)) = (frame::text(&mut rest), rest.split_off(..18)) {
            // Without its table and its format.
            hash = xxh3_64_with_seed(&facts[6..16], xxh3_64_with_seed(name, hash));
        }
        // The columns of a `FETCH` are those of whichever cursor has that name.
        if !is_of_parameters && self.traits.borrow().0.has(FETCHES) {
            return true;
        }
        let known = &self.shape[usize::from(is_of_parameters)];
        known.set(known.get().or(Some(hash)));
        known.get() == Some(hash)
    }

    /// What the statement has in common with its equals in other sessions. None until a server has described it completely.
    pub(super) fn identity(&self) -> Option<u128> {
        let (types, columns) = (self.types.get()?, self.shape[0].get()?);
        let parse = self
            .parse
            .as_deref()
            .filter(|parse| parse.len() <= PIECE && self.is_understood && !self.has_changed.get())?;
        Some(*self.identity.get_or_init(|| {
            // The text may contain a user's input, which must not be able to imitate another statement.
            let all = [text_and_types(parse).0, &[0], types, &columns.to_le_bytes()].concat();
            let hash = digest::digest(&digest::SHA256, &all);
            hash.as_ref()
                .first_chunk()
                .map_or(0, |half| u128::from_le_bytes(*half))
        }))
    }

    /// Writes a Parse and a Describe under this name.
    pub(super) fn prepare(&self, out: &mut BytesMut, name: &[u8]) {
        let (text, declared) = self.parse.as_deref().map(text_and_types).unwrap_or_default();
        Command::Parse.write(
            out,
            &[
                name,
                &[0],
                text,
                &[0],
                self.types.get().map_or(declared, |types| types),
            ],
        );
        Target::Statement(name).write(out, Command::Describe);
    }

    /// True if the client knows any of its types.
    pub(super) fn is_described(&self) -> bool {
        self.shape.iter().any(|known| known.get().is_some())
    }

    fn size(&self) -> usize {
        self.parse.as_ref().map_or(0, |parse| parse.len())
    }
}

fn text_and_types(parse: &[u8]) -> (&[u8], &[u8]) {
    let mut rest = &parse[5..];
    frame::text(&mut rest);
    (frame::text(&mut rest), rest)
}

/// A statement that a connection has under the client's name. The default is one that is of no use.
#[derive(Default)]
pub(super) struct Prepared {
    parse: Option<Arc<[u8]>>,
}

impl Prepared {
    pub(super) fn of(statement: &Statement) -> Self {
        Self {
            parse: statement.parse.clone(),
        }
    }

    pub(super) fn is(&self, statement: &Statement) -> bool {
        (self.parse.as_ref().zip(statement.parse.as_ref()))
            .is_some_and(|(one, other)| Arc::ptr_eq(one, other))
    }
}

/// Takes the name of a statement, of which the server reads only the beginning.
pub(super) fn name(content: &mut &[u8]) -> Name {
    let name = frame::text(content);
    Name::from_slice(&name[..name.len().min(crate::startup::MAX_NAME)])
}

#[derive(Default)]
pub(super) struct Statements {
    named: BTreeMap<Name, Rc<Statement>>,
    unnamed: Option<Rc<Statement>>,
    bytes: usize,
    /// The primary has one that is not kept here.
    pub(super) is_incomplete: bool,
    /// Named by a `DEALLOCATE` of the present unit, which may yet fail.
    pub(super) leaving: VecDeque<Name>,
}

impl Statements {
    pub(super) fn get(&self, name: &[u8]) -> Option<&Rc<Statement>> {
        if name.is_empty() {
            self.unnamed.as_ref()
        } else {
            self.named.get(name)
        }
    }

    pub(super) fn named(&self) -> impl Iterator<Item = &Rc<Statement>> {
        self.named.values()
    }

    pub(super) fn has_room(&self, statement: &Statement) -> bool {
        statement.parse.is_some()
            && self.named.len() < MAX_STATEMENTS
            && self.bytes + statement.size() <= MAX_BYTES
    }

    pub(super) fn insert(&mut self, statement: Rc<Statement>) {
        self.remove(&statement.name);
        if statement.name.is_empty() {
            self.unnamed = Some(statement);
        } else if self.has_room(&statement) {
            self.bytes += statement.size();
            self.named.insert(statement.name.clone(), statement);
        } else {
            self.is_incomplete = true;
        }
    }

    pub(super) fn remove(&mut self, name: &[u8]) {
        match name {
            [] => self.unnamed = None,
            _ => self.bytes -= self.named.remove(name).map_or(0, |statement| statement.size()),
        }
    }

    /// Forgets an unnamed one that was too long to be kept, so that its use cannot run that of another session.
    pub(super) fn forget_unkept(&mut self) {
        self.unnamed.take_if(|unnamed| unnamed.parse.is_none());
    }

    pub(super) fn can_be_restored(&self) -> bool {
        !self.is_incomplete
            && self
                .unnamed
                .as_ref()
                .is_none_or(|unnamed| unnamed.parse.is_some())
    }

    /// Takes note of a `DEALLOCATE` that has succeeded, and returns its name.
    pub(super) fn deallocated(&mut self) -> Option<Name> {
        self.leaving.pop_front().inspect(|name| self.remove(name))
    }

    pub(super) fn remove_named(&mut self) {
        *self = Self {
            leaving: std::mem::take(&mut self.leaving),
            unnamed: self.unnamed.take(),
            ..Self::default()
        };
    }
}
