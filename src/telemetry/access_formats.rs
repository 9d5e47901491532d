//! Further formats of the access log: a line with chosen fields, and the combined format of Apache and nginx.

use std::net::IpAddr;
use std::time::Duration;

use bellwether_core::Reason;

use super::access_line::{self as line, AccessRecord, LogDateCache};
use super::timeline::{AttemptRecord, Timeline, json_attempts, text_attempts};

/// A built-in field of the access log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessKey(usize);

enum FieldValue<'a> {
    Time(u64),
    Text(&'a [u8]),
    Count(Option<u64>),
    Flag(bool),
    Address(Option<IpAddr>),
    Millis(Option<Duration>),
    Attempts(Vec<&'a AttemptRecord>),
}

type FieldReader = for<'a> fn(&AccessRecord<'a>, Option<&'a Timeline>) -> FieldValue<'a>;

/// The fields of [`line::json`], which is faster without a table.
#[rustfmt::skip]
const FIELDS: [(&str, FieldReader); 30] = {
    use FieldValue::{Address, Attempts, Count, Flag, Millis, Text, Time};
    [
        ("time", |record, _| Time(record.time)),
        ("request_id", |record, _| Text(record.request_id)),
        ("trace_id", |record, _| Text(record.trace_id)),
        ("listener", |record, _| Text(record.listener.as_bytes())),
        ("route", |record, _| Text(record.route.as_bytes())),
        ("cluster", |record, _| Text(record.cluster.as_bytes())),
        ("endpoint", |record, _| Text(record.endpoint.as_bytes())),
        ("method", |record, _| Text(record.method)),
        ("host", |record, _| Text(record.host)),
        ("path", |record, _| Text(line::without_query(record.path))),
        ("protocol", |record, _| Text(record.protocol.as_bytes())),
        ("status", |record, _| Count(Some(record.status.into()))),
        ("grpc_status", |record, _| Count(record.grpc_status.map(u64::from))),
        ("reason", |record, _| Text(record.reason.map_or("", Reason::name).as_bytes())),
        ("limit", |record, _| Text(record.limit.as_bytes())),
        ("cause", |record, _| Text(record.cause.as_bytes())),
        ("terminated_by", |record, _| Text(record.terminated_by.name().as_bytes())),
        ("phase", |record, _| Text(record.phase.name().as_bytes())),
        ("attempts", |record, _| Count(Some(record.attempts.into()))),
        ("hedged", |record, _| Flag(record.hedged)),
        ("client", |record, _| Address(record.client)),
        ("bytes_in", |record, _| Count(Some(record.bytes_in))),
        ("bytes_out", |record, _| Count(Some(record.bytes_out))),
        ("user_agent", |record, _| Text(record.user_agent)),
        ("t_auth", |record, _| Millis(record.t_auth)),
        ("t_connect", |record, _| Millis(record.t_connect)),
        ("t_ttfb", |record, _| Millis(record.t_ttfb)),
        ("t_total", |record, _| Millis(Some(record.t_total))),
        ("earlier_attempts", |record, timeline| Attempts(timeline.map(|all| all.earlier(record.endpoint)).unwrap_or_default())),
        ("retry_refused", |_, timeline| Text(timeline.map_or(b"", Timeline::veto))),
    ]
};

impl AccessKey {
    /// All keys, in the order of a JSON line.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..FIELDS.len()).map(Self)
    }

    /// Name of the field.
    pub const fn name(self) -> &'static str {
        FIELDS[self.0].0
    }
}

/// Writes a line with these fields and those of the configuration: JSON, or else `key=value`.
pub(crate) fn chosen(
    out: &mut Vec<u8>,
    date: &mut LogDateCache,
    record: &AccessRecord<'_>,
    timeline: Option<&Timeline>,
    keys: &[AccessKey],
    is_json: bool,
) {
    let start = out.len();
    let quote: &[u8] = if is_json { b"\"" } else { b"" };
    for key in keys {
        let value = FIELDS[key.0].1(record, timeline);
        if matches!(
            value,
            FieldValue::Text([])
                | FieldValue::Count(None)
                | FieldValue::Flag(false)
                | FieldValue::Address(None)
                | FieldValue::Millis(None)
        ) || matches!(&value, FieldValue::Attempts(attempts) if attempts.is_empty())
        {
            continue;
        }
        let (before, after) = if is_json { (",\"", "\":") } else { (" ", "=") };
        out.extend([before, key.name(), after].iter().flat_map(|part| part.bytes()));
        match value {
            FieldValue::Time(micros) => {
                out.extend(quote);
                date.write(out, micros);
                out.extend(quote);
            }
            FieldValue::Text(text) if is_json => line::string(out, "", text),
            FieldValue::Text(text) => line::name(out, "", text),
            FieldValue::Count(count) => line::number(out, count.unwrap_or(0)),
            FieldValue::Flag(_) => out.extend(b"true"),
            FieldValue::Address(address) => {
                out.extend(quote);
                address
                    .into_iter()
                    .for_each(|address| line::address(out, address));
                out.extend(quote);
            }
            FieldValue::Millis(duration) => line::time(out, "", duration),
            FieldValue::Attempts(attempts) if is_json => json_attempts(out, "", &attempts, |_, _| {}),
            FieldValue::Attempts(attempts) => text_attempts(out, "", &attempts),
        }
    }
    match is_json {
        true => line::json_fields(out, record),
        false => line::text_fields(out, record),
    }
    // Every field has begun with its separator.
    let first = start..out.len().min(start + 1);
    out.splice(first, is_json.then_some(b'{'));
    out.extend(if is_json { &b"}\n"[..] } else { b"\n" });
}

/// Writes a line in the combined format. The fields `user`, `query` and `referer` have their places; others follow in quotes.
pub(crate) fn combined(out: &mut Vec<u8>, date: &mut LogDateCache, record: &AccessRecord<'_>) {
    const PLACED: [&str; 3] = ["user", "query", "referer"];
    let [user, query, referer] = PLACED.map(|wanted| {
        let field = record.fields.iter().find(|(name, _)| *name == wanted);
        field.map_or(&b""[..], |(_, value)| value)
    });
    match record.client {
        Some(client) => line::address(out, client),
        None => out.push(b'-'),
    }
    out.extend(b" - ");
    // The name has no quotes around it, so it must stay one word.
    for (nth, word) in or_dash(user).split(|byte| *byte == b' ').enumerate() {
        out.extend(if nth > 0 { &b"\\x20"[..] } else { b"" });
        line::text_value(out, word);
    }
    common_date(out, date.second(record.time));
    out.push(b'"');
    if !record.method.is_empty() {
        line::text_value(out, record.method);
        out.push(b' ');
        line::text_value(out, line::without_query(record.path));
        out.extend((!query.is_empty()).then_some(b'?'));
        line::text_value(out, query);
        out.push(b' ');
    }
    out.extend(record.protocol.bytes());
    out.extend(if record.protocol == "HTTP/2" {
        &b".0\" "[..]
    } else {
        b"\" "
    });
    line::three_digits(out, record.status);
    out.push(b' ');
    line::number(out, record.bytes_out);
    let further = record.fields.iter().filter(|(name, _)| !PLACED.contains(name));
    for value in [referer, record.user_agent]
        .into_iter()
        .chain(further.map(|(_, value)| *value))
    {
        out.extend(b" \"");
        line::text_value(out, or_dash(value));
        out.push(b'"');
    }
    out.push(b'\n');
}

const fn or_dash(value: &[u8]) -> &[u8] {
    if value.is_empty() { b"-" } else { value }
}

/// Writes `2026-03-01T12:00:00` as ` [01/Mar/2026:12:00:00 +0000] `.
fn common_date(out: &mut Vec<u8>, second: &[u8]) {
    const MONTHS: &[u8] = b"JanFebMarAprMayJunJulAugSepOctNovDec";
    let month = usize::from((second[5] - b'0') * 10 + second[6] - b'1');
    let (year, day, time) = (&second[..4], &second[8..10], &second[11..]);
    for part in [
        b" [",
        day,
        b"/",
        &MONTHS[3 * month..][..3],
        b"/",
        year,
        b":",
        time,
        b" +0000] ",
    ] {
        out.extend(part);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> AccessRecord<'static> {
        let some = Some(Duration::from_micros(1500));
        AccessRecord {
            time: 1_791_000_000_123_000,
            request_id: b"id",
            trace_id: b"trace",
            listener: "web",
            route: "shop",
            cluster: "app",
            endpoint: "10.0.0.1:80",
            method: b"GET",
            host: b"shop.example",
            path: b"/a\"b",
            protocol: "HTTP/2",
            status: 503,
            grpc_status: Some(14),
            reason: Some(Reason::NoRoute),
            limit: "timeout: 1s",
            cause: "why",
            terminated_by: bellwether_core::TerminatedBy::Client,
            phase: bellwether_core::Phase::Route,
            attempts: 2,
            hedged: true,
            client: Some([192, 0, 2, 1].into()),
            bytes_in: 3,
            bytes_out: 4,
            user_agent: b"curl/8",
            t_auth: some,
            t_connect: some,
            t_ttfb: some,
            t_total: Duration::from_secs(1),
            fields: &[("query", b"q=1"), ("tenant", b"a\nb"), ("user", b"ada l")],
        }
    }

    fn written(write: impl FnOnce(&mut Vec<u8>, &mut LogDateCache)) -> String {
        let mut out = b"before\n".to_vec();
        write(&mut out, &mut LogDateCache::default());
        String::from_utf8(out)
            .unwrap()
            .strip_prefix("before\n")
            .unwrap()
            .to_owned()
    }

    #[test]
    fn with_all_keys_chosen_the_line_is_the_usual_one() {
        let all: Vec<_> = AccessKey::all().collect();
        for record in [record(), AccessRecord::default()] {
            assert_eq!(
                written(|out, date| chosen(out, date, &record, None, &all, true)),
                written(|out, date| line::json(out, date, &record, None))
            );
        }
    }

    #[test]
    fn chosen_keys_keep_their_order_and_may_all_be_absent() {
        let key = |name| AccessKey::all().find(|key| key.name() == name).unwrap();
        let keys = [key("limit"), key("path")];
        assert_eq!(
            written(|out, date| chosen(out, date, &record(), None, &keys, false)),
            "limit=\"timeout: 1s\" path=\"/a\\\"b\" query=\"q=1\" tenant=\"a\\x0ab\" user=\"ada l\"\n"
        );
        let empty = AccessRecord::default();
        assert_eq!(
            written(|out, date| chosen(out, date, &empty, None, &keys, true)),
            "{}\n"
        );
    }

    #[test]
    fn the_combined_format_is_that_of_other_servers() {
        assert_eq!(
            written(|out, date| combined(out, date, &record())),
            "192.0.2.1 - ada\\x20l [03/Oct/2026:04:00:00 +0000] \"GET /a\\\"b?q=1 HTTP/2.0\" 503 4 \"-\" \"curl/8\" \"a\\x0ab\"\n"
        );
    }
}
