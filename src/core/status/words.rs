//! Numbers, durations and foreign text as parts of sentences.

use std::time::Duration;

/// Greatest number of characters of a text, which can contain messages of other programs.
const LONGEST: usize = 1000;
/// Greatest number of items that a list names.
const NAMED: usize = 3;

/// Duration in its two largest units: `1 min 45 s`.
#[must_use]
pub fn span(length: Duration) -> String {
    let two = |large, unit, small, small_unit| match small {
        0 => format!("{large} {unit}"),
        _ => format!("{large} {unit} {small} {small_unit}"),
    };
    match length.saturating_add(Duration::from_millis(500)).as_secs() {
        0 if !length.is_zero() => format!("{} ms", length.as_millis()),
        seconds @ 0..60 => format!("{seconds} s"),
        seconds @ 60..3600 => two(seconds / 60, "min", seconds % 60, "s"),
        seconds @ 3600..172_800 => two(seconds / 3600, "h", seconds % 3600 / 60, "min"),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Replaces `{until}` by the time that is left.
#[must_use]
pub fn with_countdown(text: &str, left: Duration) -> String {
    match left < Duration::from_millis(500) {
        true => text.replace("{until}", "now"),
        false => text.replace("{until}", &format!("in {}", span(left))),
    }
}

/// Number with a noun that has a regular plural.
#[must_use]
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Text of limited length, without characters that could begin a line or control a terminal.
#[must_use]
pub fn one_line(text: &str) -> String {
    let mut letters = text
        .trim()
        .chars()
        .map(|letter| if letter.is_control() { ' ' } else { letter });
    let mut line: String = letters.by_ref().take(LONGEST).collect();
    line.extend(letters.next().map(|_| '…'));
    line
}

/// The first few items, and the number of the others.
pub fn listed(items: impl ExactSizeIterator<Item = String>, separator: &str) -> String {
    let more = items.len().saturating_sub(NAMED);
    let mut named: Vec<String> = items.take(NAMED).collect();
    named.extend((more > 0).then(|| format!("and {more} more")));
    named.join(separator)
}

/// Text as a single argument of a shell command.
#[must_use]
pub fn shell_word(text: &str) -> String {
    match text
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || "-_./:".contains(letter))
    {
        true => text.to_owned(),
        false => format!("'{}'", one_line(text).replace('\'', "'\\''")),
    }
}
