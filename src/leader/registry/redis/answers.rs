//! Interpretation of Redis answers: the holder of the lease, the server that has it, or an error with advice.
//!
//! Invariant: an unreadable answer neither names a leader nor ends a claim.

use std::sync::Arc;
use std::time::Duration;

use redis::{RedisError, Value};

use bellwether_cluster::group::registry::RedisSettings;
use bellwether_net::Address;
use bellwether_remote::redis::{not_understood, refusal, short, text};

/// Server that is asked for the lease.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LeaseServer {
    pub(super) address: Address,
    /// True while a cluster moves the keys to this server: then only redirected clients may read them (`ASKING`).
    pub(super) is_moving: bool,
}

impl LeaseServer {
    pub(super) const fn at(address: Address) -> Self {
        let is_moving = false;
        Self { address, is_moving }
    }
}

/// Reason why the lease is unknown.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    /// Another server has the keys.
    Elsewhere(LeaseServer),
    /// An error, with its text.
    Failed(String),
}

/// Lease with a holder.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RedisLease {
    pub(super) holder: Arc<str>,
    /// Remaining time; `None` if the lease does not expire.
    pub(super) left: Option<Duration>,
    /// Value of the counter of holders.
    pub(super) count: u64,
}

/// Interprets the answers to a transaction.
pub(super) fn read(
    settings: &RedisSettings,
    from: &Address,
    answers: &[Value],
) -> Result<Option<RedisLease>, Trouble> {
    let answers = &answers[..answers.len().min(TRANSACTION)];
    let found = match answers.last() {
        Some(Value::Array(found)) => &found[..],
        _ => &[],
    };
    // The first error is the cause of the others.
    for answer in answers.iter().chain(found) {
        let Value::ServerError(said) = answer else {
            continue;
        };
        let (code, detail) = (said.code(), said.details());
        let error = RedisError::from(said.clone());
        return Err(match error.redirect_node() {
            Some((address, _)) if slot(&settings.key) == slot(&settings.fence) => {
                elsewhere(from, address, code == "ASK")
            }
            Some(_) => Trouble::Failed(refused(settings, "CROSSSLOT", None)),
            None => Trouble::Failed(refused(settings, code, detail)),
        });
    }
    let (holder, left, count) = match found {
        // The lease may have expired between the two reads.
        [Value::Nil, Value::Int(_), _] | [_, Value::Int(-2), _] => return Ok(None),
        [Value::BulkString(holder), Value::Int(left @ -1..), count] => (holder, *left, count),
        _ => return Err(not_understood(answers).into()),
    };
    let count = match count {
        // A lost counter starts again, and 0 makes that visible.
        Value::Nil => Some(0),
        count => text(count).and_then(|digits| digits.parse().ok()),
    };
    if holder.len() > LONGEST {
        return Err(format!("a value of {} bytes names nobody", holder.len()).into());
    }
    Ok(Some(RedisLease {
        holder: String::from_utf8_lossy(holder).into(),
        left: u64::try_from(left).ok().map(Duration::from_millis),
        count: count.ok_or_else(|| format!("`{}` is not a counter", settings.fence))?,
    }))
}

/// Text for an error of Redis, with advice.
pub(super) fn refused(settings: &RedisSettings, code: &str, detail: Option<&str>) -> String {
    let (key, fence) = (&settings.key, &settings.fence);
    let said = refusal(code, detail);
    let help = match code {
        "NOPERM" => format!("the user needs `~{key} ~{fence} +multi +exec +get +pttl`"),
        "WRONGTYPE" => format!("`{key}` and `{fence}` must be strings"),
        "CROSSSLOT" => format!(
            "`{key}` and `{fence}` are in different slots of a Redis Cluster: give them a common part in braces, as in \
                 `{{db}}:leader`"
        ),
        _ => return said,
    };
    format!("{said}: {help}")
}

impl From<String> for Trouble {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

/// Interprets the redirect of a cluster member.
fn elsewhere(from: &Address, written: &str, is_moving: bool) -> Trouble {
    let Some((host, Ok(port))) = written.rsplit_once(':').map(|(host, port)| (host, port.parse())) else {
        return format!("it sends us to `{}`, which is no address", short(written)).into();
    };
    let host = match host {
        // The member does not know its own host name.
        "" | "?" => from.host().unwrap_or_default(),
        host => host,
    };
    let host = host.to_owned();
    let address = Address::Tcp { host, port };
    Trouble::Elsewhere(LeaseServer { address, is_moving })
}

/// Role of a server: `master`, `slave` or `sentinel`.
pub(super) fn role(answer: &Value) -> Option<&str> {
    match answer {
        Value::Array(said) => said.first().and_then(text),
        _ => None,
    }
}

/// Address of a replica's primary.
pub(super) fn primary(role: &Value) -> Option<Address> {
    let Value::Array(said) = role else {
        return None;
    };
    match &said[..] {
        [_, host, Value::Int(port), ..] => Some(Address::Tcp {
            host: text(host)?.to_owned(),
            port: u16::try_from(*port).ok()?,
        }),
        _ => None,
    }
}

/// Part of a key that determines its slot in a cluster.
fn slot(key: &str) -> &str {
    let tag = key.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
    tag.map(|(tag, _)| tag)
        .filter(|tag| !tag.is_empty())
        .unwrap_or(key)
}

pub(super) const SENTINEL: &str =
    "this is a Sentinel: add `sentinel` with the name by which it knows the primary";

/// Number of answers in a transaction: to `MULTI`, three commands and `EXEC`.
pub(super) const TRANSACTION: usize = 5;
/// Greatest length in bytes of a value that may be an address or a name.
const LONGEST: usize = 4 << 10;

#[cfg(test)]
mod tests {
    use super::*;
    use bellwether_cluster::group::registry::names::By;
    use bellwether_remote::redis::RedisAccess;

    fn settings(key: &str) -> RedisSettings {
        RedisSettings {
            access: RedisAccess {
                addresses: Vec::new(),
                sentinel: None,
                tls: None,
                user: None,
                password: None,
                database: 0,
            },
            key: key.into(),
            fence: format!("{key}:fence").into(),
            by: By::Address,
        }
    }

    fn at(host: &str, port: u16) -> Address {
        let host = host.to_owned();
        Address::Tcp { host, port }
    }

    /// Parses the replies of Redis to a transaction.
    fn read(key: &str, answers: &[&str]) -> Result<Option<RedisLease>, Trouble> {
        let answers = answers
            .iter()
            .map(|text| redis::parse_redis_value(text.as_bytes()));
        let answers: Result<Vec<Value>, _> = answers.collect();
        super::read(
            &settings(key),
            &at("10.0.0.1", 6379),
            &answers.expect("Redis writes it like this"),
        )
    }

    /// Parses the result of `EXEC`.
    fn found(values: &str) -> Result<Option<RedisLease>, Trouble> {
        read(
            "leader",
            &["+OK\r\n", "+QUEUED\r\n", "+QUEUED\r\n", "+QUEUED\r\n", values],
        )
    }

    fn why(read: Result<Option<RedisLease>, Trouble>) -> String {
        match read {
            Err(Trouble::Failed(why)) => why,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_lease_is_read_with_its_time_and_its_counter() {
        let lease = |left: Option<u64>, count| {
            Ok(Some(RedisLease {
                holder: "pg1".into(),
                left: left.map(Duration::from_millis),
                count,
            }))
        };
        assert_eq!(
            found("*3\r\n$3\r\npg1\r\n:1500\r\n$1\r\n7\r\n"),
            lease(Some(1500), 7)
        );
        assert_eq!(found("*3\r\n$3\r\npg1\r\n:-1\r\n$1\r\n7\r\n"), lease(None, 7));
        assert_eq!(found("*3\r\n$3\r\npg1\r\n:-1\r\n$-1\r\n"), lease(None, 0));
        assert_eq!(found("*3\r\n$-1\r\n:-2\r\n$1\r\n7\r\n"), Ok(None));
        // The lease expired while it was read.
        assert_eq!(found("*3\r\n$3\r\npg1\r\n:-2\r\n$1\r\n7\r\n"), Ok(None));
    }

    #[test]
    fn what_is_not_understood_names_nobody_and_ends_nothing() {
        for values in [
            "*3\r\n:1\r\n:1500\r\n$1\r\n7\r\n",
            "*3\r\n$3\r\npg1\r\n$4\r\n1500\r\n$1\r\n7\r\n",
            "*3\r\n$3\r\npg1\r\n:-3\r\n$1\r\n7\r\n",
            "*2\r\n$3\r\npg1\r\n:1500\r\n",
            "*0\r\n",
            "*-1\r\n",
            "+OK\r\n",
        ] {
            assert!(
                why(found(values)).starts_with("an answer that makes no sense"),
                "{values}"
            );
        }
        assert_eq!(
            why(found("*3\r\n$3\r\npg1\r\n:-1\r\n$3\r\nold\r\n")),
            "`leader:fence` is not a counter"
        );
        assert!(why(read("leader", &[])).starts_with("an answer that makes no sense"));
        let long = format!("*3\r\n$5000\r\n{}\r\n:-1\r\n$-1\r\n", "x".repeat(5000));
        assert_eq!(why(found(&long)), "a value of 5000 bytes names nobody");
    }

    #[test]
    fn the_first_refusal_is_told_with_what_helps() {
        let aborted = "-EXECABORT Transaction discarded because of previous errors.\r\n";
        let refused = |refusal| {
            let answers = ["+OK\r\n", refusal, "+QUEUED\r\n", "+QUEUED\r\n", aborted];
            why(read("leader", &answers))
        };
        assert_eq!(
            refused("-NOPERM No permissions to access a key\r\n"),
            "NOPERM No permissions to access a key: the user needs `~leader ~leader:fence +multi +exec +get +pttl`"
        );
        assert_eq!(
            refused("-LOADING Redis is loading the dataset in memory\r\n"),
            "LOADING Redis is loading the dataset in memory"
        );
        let within = "*3\r\n-WRONGTYPE Operation against a key\r\n:-1\r\n$1\r\n7\r\n";
        assert!(why(found(within)).ends_with("must be strings"));
    }

    #[test]
    fn a_cluster_is_followed_where_both_keys_can_be_in_one_place() {
        let sent = |key, refusal| read(key, &["+OK\r\n", refusal, refusal, refusal, "-EXECABORT no\r\n"]);
        let to = |address, is_moving| Err(Trouble::Elsewhere(LeaseServer { address, is_moving }));
        let key = "{db}:leader";
        assert_eq!(
            sent(key, "-MOVED 7 10.0.0.2:6380\r\n"),
            to(at("10.0.0.2", 6380), false)
        );
        assert_eq!(sent(key, "-ASK 7 ::1:6380\r\n"), to(at("::1", 6380), true));
        assert_eq!(sent(key, "-MOVED 7 :6380\r\n"), to(at("10.0.0.1", 6380), false));
        assert!(why(sent(key, "-MOVED 7 nowhere\r\n")).contains("`nowhere`"));
        assert!(why(sent("leader", "-MOVED 7 10.0.0.2:6380\r\n")).contains("`{db}:leader`"));
    }

    #[test]
    fn a_slot_is_decided_by_what_stands_in_the_first_braces() {
        for (key, part) in [
            ("{db}:leader", "db"),
            ("a{b}{c}", "b"),
            ("a{{b}}", "{b"),
            ("a{}{b}", "a{}{b}"),
            ("a}b{c", "a}b{c"),
        ] {
            assert_eq!(slot(key), part);
        }
    }

    #[test]
    fn a_replica_names_its_primary() {
        let said = |text: &str| {
            let answer = redis::parse_redis_value(text.as_bytes()).unwrap();
            (role(&answer).map(str::to_owned), primary(&answer))
        };
        let replica = "*5\r\n$5\r\nslave\r\n$8\r\n10.0.0.1\r\n:6379\r\n$7\r\nconnect\r\n:-1\r\n";
        assert_eq!(
            said(replica),
            (Some("slave".to_owned()), Some(at("10.0.0.1", 6379)))
        );
        assert_eq!(
            said("*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n"),
            (Some("master".to_owned()), None)
        );
        assert_eq!(said("-NOPERM no\r\n"), (None, None));
    }
}
