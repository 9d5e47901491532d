//! Redis commands in requests to webdis, classified by the command, whatever the method.
//!
//! `GET /INCR/visits` writes. The command is the first part of the path, or the second after the number of a database; with POST
//! all of that is in the content. Commands that are not known to read are writes. So are reads of state that only one server has:
//! the cursor of a `SCAN` is invalid at another one.

use http::Method;

use super::{AvailableContent, Classification, Head, reads, shown, unclear, writes};

pub(super) fn webdis(head: &Head<'_>, content: AvailableContent<'_>) -> Option<Classification> {
    let line = match *head.method {
        Method::GET | Method::PUT => head.path.strip_prefix('/').unwrap_or(head.path),
        Method::POST => {
            let content = match shown(head, content) {
                Ok(content) => content,
                Err(answer) => return Some(answer),
            };
            match std::str::from_utf8(content) {
                Ok(line) => line.split('?').next().unwrap_or(line),
                // An argument may contain any bytes, but then the command cannot be read reliably.
                Err(_) => return Some(unclear()),
            }
        }
        // webdis accepts no other methods except OPTIONS.
        _ => return None,
    };
    Some(if is_read(line) { reads() } else { writes() })
}

fn is_read(line: &str) -> bool {
    is_among(&READS, command_of(line).0)
}

/// Splits a line into its command and its arguments.
fn command_of(line: &str) -> (&str, Option<&str>) {
    let line = match line.split_once('/') {
        Some((database, rest)) if database.bytes().all(|byte| byte.is_ascii_digit()) => rest,
        _ => line,
    };
    match line.split_once('/') {
        Some((command, arguments)) => (command, Some(arguments)),
        // The last part may end in the format of the response: `/DBSIZE.txt`.
        None => (line.split('.').next().unwrap_or(line), None),
    }
}

fn is_among(sorted: &[&str], command: &str) -> bool {
    let command = || command.bytes().map(|byte| byte.to_ascii_uppercase());
    sorted
        .binary_search_by(|known| known.bytes().cmp(command()))
        .is_ok()
}

/// True if the response of webdis may begin with a value that a client has stored, as that to `/LPOP/jobs.txt` does. Such a
/// value can look like an error. `content` is the whole body of the request, if it is at hand.
pub fn may_return_bare_value(method: &Method, target: &str, content: Option<&[u8]>) -> bool {
    let line = match *method {
        Method::POST => content.and_then(|content| std::str::from_utf8(content).ok()),
        _ => target.strip_prefix('/').and_then(|line| line.split('?').next()),
    };
    let Some(line) = line else {
        return true;
    };
    // In the protocol of Redis a value follows its length. `?type=` replaces the format.
    if line.rsplit_once('.').is_some_and(|(_, format)| format == "raw")
        && !target.contains('?')
        && !line.contains('?')
    {
        return false;
    }
    let (command, arguments) = command_of(line);
    if !command.eq_ignore_ascii_case("SET") {
        return !is_among(&WITHOUT_VALUE, command);
    }
    // With the option `GET` it returns the old value. The body of a PUT is the last argument.
    let mut after_key = arguments.unwrap_or_default().split('/').skip(1);
    let has_value = after_key.next().is_some();
    let may_be_get = |option: &str| {
        option.contains('%')
            || option
                .get(..3)
                .is_some_and(|start| start.eq_ignore_ascii_case("GET"))
    };
    (has_value && method == Method::PUT) || after_key.any(may_be_get)
}

/// Commands that write and return only a status, a number or an ID, sorted.
#[rustfmt::skip]
const WITHOUT_VALUE: [&str; 57] = [
    "APPEND", "BITOP", "COPY", "DECR", "DECRBY", "DEL", "EXPIRE", "EXPIREAT", "FLUSHALL", "FLUSHDB",
    "GEOADD", "HDEL", "HINCRBY", "HINCRBYFLOAT", "HMSET", "HSET", "HSETNX", "INCR", "INCRBY",
    "INCRBYFLOAT", "LINSERT", "LPUSH", "LPUSHX", "LREM", "LSET", "LTRIM", "MOVE", "MSET", "MSETNX",
    "PERSIST", "PEXPIRE", "PEXPIREAT", "PFADD", "PFMERGE", "PSETEX", "RENAME", "RENAMENX", "RPUSH",
    "RPUSHX", "SADD", "SETBIT", "SETEX", "SETNX", "SETRANGE", "SMOVE", "SREM", "UNLINK", "XACK",
    "XADD", "XDEL", "XTRIM", "ZADD", "ZINCRBY", "ZREM", "ZREMRANGEBYLEX", "ZREMRANGEBYRANK",
    "ZREMRANGEBYSCORE",
];

/// Commands that read, sorted. Redis marks them as read-only, or allows them on any replica.
#[rustfmt::skip]
const READS: [&str; 89] = [
    "BITCOUNT", "BITFIELD_RO", "BITPOS", "COMMAND", "DBSIZE", "DUMP", "ECHO", "EVAL_RO", "EXISTS",
    "EXPIRETIME", "FCALL_RO", "GEODIST", "GEOHASH", "GEOPOS", "GEORADIUSBYMEMBER_RO",
    "GEORADIUS_RO", "GEOSEARCH", "GET", "GETBIT", "GETRANGE", "HEXISTS", "HEXPIRETIME", "HGET",
    "HGETALL", "HKEYS", "HLEN", "HMGET", "HPEXPIRETIME", "HPTTL", "HRANDFIELD", "HSTRLEN", "HTTL",
    "HVALS", "INFO", "KEYS", "LCS", "LINDEX", "LLEN", "LPOS", "LRANGE", "MGET", "OBJECT",
    "PEXPIRETIME", "PFCOUNT", "PING", "PSUBSCRIBE", "PTTL", "RANDOMKEY", "ROLE", "SCARD", "SDIFF",
    "SINTER", "SINTERCARD", "SISMEMBER", "SMEMBERS", "SMISMEMBER", "SORT_RO", "SRANDMEMBER",
    "STRLEN", "SUBSCRIBE", "SUBSTR", "SUNION", "TIME", "TTL", "TYPE", "XINFO", "XLEN", "XPENDING",
    "XRANGE", "XREAD", "XREVRANGE", "ZCARD", "ZCOUNT", "ZDIFF", "ZINTER", "ZINTERCARD", "ZLEXCOUNT",
    "ZMSCORE", "ZRANDMEMBER", "ZRANGE", "ZRANGEBYLEX", "ZRANGEBYSCORE", "ZRANK", "ZREVRANGE",
    "ZREVRANGEBYLEX", "ZREVRANGEBYSCORE", "ZREVRANK", "ZSCORE", "ZUNION",
];
