//! State that the proxies of a fleet share in Redis: rate limits and sessions.
//!
//! Each worker has a connection of its own ([`link`]). A question that is not answered within [`link::WITHIN`] is given up, and the
//! request goes on with what this proxy knows alone.
//!
//! Invariants: keys begin with `bellwether:` and the name of the fleet, and end by themselves. They show nothing that a client has
//! sent, and no client can choose values that lead to the key of another one.

pub mod link;
mod store;

use aws_lc_rs::digest::{Context, SHA256};
use redis::Value;

use self::link::{FleetLink, OpenLink, StoreLost};
use self::store::take;
pub use self::store::{FleetSettings, FleetStore, SharedBucket};
use bellwether_message::session::MAX_AGE;
use bellwether_route::{HashKey, KeySource, key_parts};
use bellwether_telemetry::FleetQuestion;

/// Key for the client of a request.
pub fn client_key(start: &str, keys: &[HashKey], source: &KeySource<'_>) -> String {
    let mut digest = Context::new(&SHA256);
    key_parts(keys, source, |part| digest.update(part));
    let mut short = [0; 16];
    short.copy_from_slice(&digest.finish().as_ref()[..16]);
    format!("{start}{:032x}", u128::from_be_bytes(short))
}

impl FleetLink {
    /// Takes one request from each bucket, or from none if an enforced limit has no room. Returns the nanoseconds of each that were
    /// used before.
    ///
    /// # Errors
    /// The store has not answered in time.
    pub async fn take(&self, buckets: &[SharedBucket<'_>]) -> Result<Vec<u64>, StoreLost> {
        let question = |open: &OpenLink| take(&open.script, buckets);
        let answers = self.ask(FleetQuestion::RateLimit, question).await?;
        let Some(Value::Array(used)) = answers.first() else {
            return Err(StoreLost);
        };
        let used: Option<Vec<u64>> = used.iter().map(number).collect();
        used.filter(|used| used.len() == buckets.len()).ok_or(StoreLost)
    }

    /// Session tokens of a client: several after writes at the same time, which count together.
    ///
    /// # Errors
    /// The store has not answered in time.
    pub async fn tokens(&self, key: &str) -> Result<Vec<Vec<u8>>, StoreLost> {
        let question = |_: &OpenLink| {
            let mut question = redis::pipe();
            question.cmd("SMEMBERS").arg(key);
            question
        };
        let answers = self.ask(FleetQuestion::Session, question).await?;
        match answers.into_iter().next() {
            Some(Value::Array(tokens) | Value::Set(tokens)) => {
                Ok(tokens.into_iter().filter_map(text).collect())
            }
            _ => Err(StoreLost),
        }
    }

    /// Stores a session token that covers those in `known`. Tokens that others have stored meanwhile stay.
    ///
    /// # Errors
    /// The store has not answered in time, so it may have the token or not.
    pub async fn store_token(
        &self,
        key: &str,
        token: &str,
        known: impl Iterator<Item = &[u8]>,
    ) -> Result<(), StoreLost> {
        let covered: Vec<&[u8]> = known.filter(|known| *known != token.as_bytes()).collect();
        let question = |_: &OpenLink| {
            let mut question = redis::pipe();
            question.cmd("SADD").arg(key).arg(token);
            if !covered.is_empty() {
                question.cmd("SREM").arg(key).arg(&covered);
            }
            question.cmd("EXPIRE").arg(key).arg(MAX_AGE);
            question
        };
        self.ask(FleetQuestion::StoreSession, question).await.map(drop)
    }
}

fn number(value: &Value) -> Option<u64> {
    match value {
        Value::Int(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

fn text(value: Value) -> Option<Vec<u8>> {
    match value {
        Value::BulkString(text) => Some(text),
        _ => None,
    }
}
