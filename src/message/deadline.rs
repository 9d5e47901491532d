//! Deadlines between hops: the time that a client is willing to wait, and the time that the next hop gets.
//!
//! Durations, never times of day, because clocks differ: `grpc-timeout`, `x-bellwether-deadline-ms`, and, from a mesh of Envoys,
//! `x-envoy-upstream-rq-timeout-ms`. The last two are accepted from trusted peers and sidecars only. Any client may send
//! `grpc-timeout`, but not below a millisecond, which would only cause useless work.

use std::time::Duration;

use bellwether_core::deadline::{GrpcTimeout, parse_grpc_timeout};
use bellwether_headers::{HeaderFlags, Headers, ValueRef};
use http::{HeaderName, HeaderValue};

use super::forwarded::Trust;
use super::grpc::GRPC_TIMEOUT;

/// Number of milliseconds for which the sender waits for the response head.
pub const DEADLINE: HeaderName = HeaderName::from_static("x-bellwether-deadline-ms");
/// The same in a mesh of Envoys.
pub const ENVOY: HeaderName = HeaderName::from_static("x-envoy-upstream-rq-timeout-ms");
/// Shortest `grpc-timeout` accepted from untrusted peers.
const LEAST: Duration = Duration::from_millis(1);

/// Deadline requested by a client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientDeadline {
    /// Shortest of the requested times; `None` without a deadline.
    pub within: Option<Duration>,
    /// True if the deadline is from `grpc-timeout`.
    pub grpc: bool,
}

/// Removes the client's deadline from the fields and returns it; `grpc-timeout` stays, to be replaced by [`write_to`].
pub fn take(headers: &mut Headers, trust: Trust) -> ClientDeadline {
    let mut asked = ClientDeadline::default();
    if let Some(value) = headers.get(&GRPC_TIMEOUT) {
        let said = parse_grpc_timeout(value.as_bytes());
        match said.filter(|said| trust == Trust::Trusted || *said >= LEAST) {
            Some(within) => {
                asked = ClientDeadline {
                    within: Some(within),
                    grpc: true,
                };
            }
            None => {
                headers.remove(&GRPC_TIMEOUT);
            }
        }
    }
    if trust != Trust::Untrusted {
        for name in [&DEADLINE, &ENVOY] {
            let said = headers.take(name).and_then(|value| millis(&value));
            asked.within = match (asked.within, said) {
                (Some(one), Some(other)) => Some(one.min(other)),
                (one, other) => one.or(other),
            };
        }
    }
    asked
}

/// Writes the remaining time for the next hop. Replaces the value of an earlier attempt.
pub fn write_to(headers: &mut Headers, added: &mut Headers, left: Duration, grpc: bool) {
    let millis = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
    if let Some(value) = ValueRef::new(itoa::Buffer::new().format(millis).as_bytes()) {
        if added.has(HeaderFlags::OURS) {
            added.remove(DEADLINE);
        }
        added.append(DEADLINE, value);
    }
    if grpc && let Some(value) = ValueRef::new(GrpcTimeout::new(left).as_bytes()) {
        headers.insert(&GRPC_TIMEOUT, value);
    }
}

fn millis(value: &HeaderValue) -> Option<Duration> {
    let digits = value.as_bytes();
    // Limits the number of digits, because deadlines of years are meaningless and could overflow.
    let sane = !digits.is_empty() && digits.len() <= 11 && digits.iter().all(u8::is_ascii_digit);
    let number: u64 = sane.then(|| value.to_str().ok()?.parse().ok())??;
    Some(Duration::from_millis(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Fields = [(&'static str, &'static str)];

    fn headers(fields: &Fields) -> Headers {
        let fields = fields.iter();
        fields
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect()
    }

    fn ms(millis: u64) -> Option<Duration> {
        Some(Duration::from_millis(millis))
    }

    #[test]
    fn the_shortest_of_what_a_trusted_peer_says_holds() {
        let cases: [(&Fields, Option<Duration>); 9] = [
            (&[], None),
            (&[("grpc-timeout", "250m")], ms(250)),
            (&[("x-bellwether-deadline-ms", "90")], ms(90)),
            (
                &[("x-envoy-upstream-rq-timeout-ms", "80"), ("grpc-timeout", "1S")],
                ms(80),
            ),
            (&[("x-bellwether-deadline-ms", "0")], ms(0)),
            (&[("x-bellwether-deadline-ms", "-1")], None),
            (&[("x-bellwether-deadline-ms", "")], None),
            (&[("x-bellwether-deadline-ms", "123456789012")], None),
            (&[("grpc-timeout", "soon")], None),
        ];
        for (fields, within) in cases {
            let mut trusted = headers(fields);
            assert_eq!(take(&mut trusted, Trust::Trusted).within, within, "{fields:?}");
            assert!(
                trusted.to_map().keys().all(|name| name == GRPC_TIMEOUT),
                "ours end here"
            );
        }
    }

    #[test]
    fn a_stranger_may_only_say_how_long_it_waits_itself() {
        let mut fields = headers(&[("x-envoy-upstream-rq-timeout-ms", "1"), ("grpc-timeout", "50m")]);
        let asked = take(&mut fields, Trust::Untrusted);
        assert_eq!((asked.within, asked.grpc), (ms(50), true));
        for nonsense in ["1n", "999u", "0S", "x"] {
            let mut fields = headers(&[("grpc-timeout", nonsense)]);
            assert_eq!(
                take(&mut fields, Trust::Untrusted),
                ClientDeadline::default(),
                "{nonsense}"
            );
            assert!(fields.is_empty(), "{nonsense}");
        }
    }

    #[test]
    fn each_try_is_told_what_is_left_then() {
        let mut fields = headers(&[("grpc-timeout", "1S")]);
        let mut added = Headers::new();
        write_to(&mut fields, &mut added, Duration::from_millis(500), true);
        write_to(&mut fields, &mut added, Duration::from_micros(250_900), true);
        assert_eq!(added.len(), 1);
        assert_eq!(added.get(DEADLINE).unwrap(), "250");
        let told = parse_grpc_timeout(fields.to_map()["grpc-timeout"].as_bytes()).unwrap();
        assert!(told <= Duration::from_micros(250_900) && told > Duration::from_millis(250));
        let mut fields = Headers::new();
        write_to(&mut fields, &mut added, Duration::ZERO, false);
        assert!(
            fields.is_empty(),
            "nobody who did not speak of it is told in gRPC's words"
        );
        assert_eq!(added.get(DEADLINE).unwrap().as_bytes(), b"0");
    }
}
