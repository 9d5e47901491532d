//! Prepared statements that stay on a pooled connection, so that their plans serve one session after another.
//!
//! Clients name their statements as they like, often with a counter. The copies here are named after what they mean instead: their
//! text, the types of their parameters and columns, and the settings under which they were parsed.
//!
//! The server does not parse a statement again when a new table hides the one that it uses. So a copy serves only under the catalog
//! with which it was made, and only for statements that clients had prepared by then, which also covers DDL that no catalog shows yet.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use xxhash_rust::xxh3::xxh3_128;

use super::inspection;
use super::message::{Command, Target};

/// Each statement costs the server's process some tens of kilobytes.
const MAX_PLANS: usize = 512;
const PREFIX: &[u8] = b"bellwether/";
const NAME: usize = PREFIX.len() + 32;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PlanKey(u128);

impl PlanKey {
    pub(super) fn new(identity: u128, context: u64) -> Self {
        Self(identity ^ u128::from(context))
    }

    /// The statement's name on the server, with the zero that ends it.
    pub(super) fn name(self) -> [u8; NAME + 1] {
        let mut name = [0; NAME + 1];
        name[..PREFIX.len()].copy_from_slice(PREFIX);
        for (letters, byte) in name[PREFIX.len()..]
            .as_chunks_mut::<2>()
            .0
            .iter_mut()
            .zip(self.0.to_le_bytes())
        {
            letters.copy_from_slice(&[b'a' + (byte >> 4), b'a' + (byte & 15)]);
        }
        name
    }

    fn close(self, out: &mut BytesMut) {
        Target::Statement(&self.name()[..NAME]).write(out, Command::Close);
    }
}

#[derive(Default)]
struct Plan {
    prepared: Duration,
    /// The count of uses at its last one. Without that, it may or may not exist on the server, and has to be prepared again.
    used: Option<u64>,
}

#[derive(Default)]
pub(super) struct Plans {
    all: BTreeMap<PlanKey, Plan>,
    uses: u64,
}

impl Plans {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// True if the server has prepared this statement no earlier than that. It then counts as used.
    pub(super) fn touch(&mut self, key: PlanKey, earliest: Duration) -> bool {
        self.uses += 1;
        let plan = self.all.get_mut(&key).filter(|plan| plan.prepared >= earliest);
        let used = plan.and_then(|plan| plan.used.as_mut());
        used.map(|used| *used = self.uses).is_some()
    }

    /// Makes room for a statement with exactly two Close messages, for the least recently used one and for any earlier copy.
    pub(super) fn make_room(&mut self, key: PlanKey, now: Duration, out: &mut BytesMut) {
        let oldest = match self.all.len() < MAX_PLANS || self.all.contains_key(&key) {
            true => None,
            false => self.all.iter().min_by_key(|(_, plan)| plan.used),
        };
        let closed = oldest.map_or(key, |(oldest, _)| *oldest);
        closed.close(out);
        key.close(out);
        self.all.remove(&closed);
        self.all.insert(
            key,
            Plan {
                prepared: now,
                used: None,
            },
        );
    }

    pub(super) fn confirm(&mut self, key: PlanKey) {
        self.all.entry(key).or_default().used = Some(self.uses);
    }

    /// Has every statement prepared again before its next use, because the server may have skipped or refused some.
    pub(super) fn distrust(&mut self) {
        self.all.values_mut().for_each(|plan| plan.used = None);
    }

    /// Records that the server has dropped all its statements.
    pub(super) fn clear(&mut self) {
        self.all.clear();
    }

    /// Closes all statements, and returns the number of messages.
    pub(super) fn close_all(&mut self, out: &mut BytesMut) -> usize {
        self.all.keys().for_each(|key| key.close(out));
        std::mem::take(&mut self.all).len()
    }

    /// Runs one of the proxy's own statements. If that fails, the caller must [distrust](Self::distrust) the statements.
    pub(super) fn run(&mut self, out: &mut BytesMut, text: &str, context: u64, parameters: &[&[u8]]) {
        let key = PlanKey::new(xxh3_128(text.as_bytes()), context);
        if !self.touch(key, Duration::ZERO) {
            self.make_room(key, Duration::ZERO, out);
            inspection::parse(out, &key.name(), text.as_bytes());
            self.confirm(key);
        }
        inspection::execute(out, &key.name(), parameters);
    }
}
