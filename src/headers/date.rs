//! Dates in headers. `httpdate` parses them, but is stricter than a cache should be.

use std::time::{Duration, UNIX_EPOCH};

use http::HeaderName;

use crate::AnyHeaders;

const WEEKDAYS: [&str; 7] = [
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
    "Sunday",
];

/// The time since 1970 in a header, or none unless it has exactly one line with a valid date.
pub fn in_header(headers: &impl AnyHeaders, name: HeaderName) -> Option<Duration> {
    let mut lines = headers.get_all(name);
    let first = lines.next()?;
    lines
        .all(|other| other == first)
        .then(|| parse(first.as_str()?))?
}

/// A cache has to ignore case (RFC 9111 §4.2). We also accept a weekday that does not fit the date, as other caches do.
fn parse(text: &str) -> Option<Duration> {
    let strictly = |text: &str| {
        httpdate::parse_http_date(text)
            .ok()?
            .duration_since(UNIX_EPOCH)
            .ok()
    };
    strictly(text).or_else(|| {
        let text = capitalised(text).replace("Gmt", "GMT");
        let (weekday, rest) = text.split_at(text.find([',', ' '])?);
        let spelled = |day: &'static str| if weekday.len() == 3 { &day[..3] } else { day };
        let mut days = WEEKDAYS.into_iter().map(spelled);
        days.clone().find(|day| *day == weekday)?;
        days.find_map(|day| strictly(&format!("{day}{rest}")))
    })
}

fn capitalised(text: &str) -> String {
    let mut is_in_word = false;
    let each =
        text.chars().map(
            |letter| match std::mem::replace(&mut is_in_word, letter.is_ascii_alphabetic()) {
                true => letter.to_ascii_lowercase(),
                false => letter.to_ascii_uppercase(),
            },
        );
    each.collect()
}
