//! One line of a file of addresses, in the forms in which lists are published, logged and exported.
//!
//! The entry is the address, block or range at the start of the line. The rest is a comment.
//!
//! Invariant: a line is never read as something that its author may not have meant. If the rest of the line could belong to the entry,
//! as a second address or a netmask does, the line is refused.

use std::net::IpAddr;

use bellwether_core::text::HAS_NUL;
use bellwether_route::address_set::{AddressRange, canonical};
use ipnet::IpNet;

const NOT_A_BLOCK: &str = "is not an address block";
const SECOND_ADDRESS: &str = "has an address where a comment is expected";
const DASHES: [char; 3] = ['-', '\u{2013}', '\u{2014}'];

/// The meaning of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddressLine {
    /// A blank line, or only a comment.
    Nothing,
    Entry(AddressRange),
    /// A block such as `10.1.2.3/8`, which has more addresses than it seems to.
    Wide(AddressRange),
    /// The same with a length that no real network has, such as `203.0.113.0/2`. It has lost a digit.
    Huge,
    /// The text continues a sentence about the line.
    Unusable(&'static str),
}

impl AddressLine {
    pub(crate) fn parse(line: &str) -> Self {
        // Most lines of a long list are nothing but an address.
        if let Ok(address) = line.parse::<IpAddr>() {
            return Self::Entry(IpNet::from(address).into());
        }
        let line = line.split('#').next().unwrap_or_default();
        let (columns, comment) = line.split_once(';').unwrap_or((line, ""));
        let (word, rest) = first_word(columns);
        // In many countries, a spreadsheet puts `;` between its cells.
        let has_address_cell = comment.split(';').any(starts_with_address);
        if word.is_empty() {
            // `; 10.0.0.1` has been commented out, but a spreadsheet writes `;10.0.0.1` for a row whose first cell is empty.
            let is_cell = !comment.starts_with(char::is_whitespace) && has_address_cell;
            return match is_cell {
                true => Self::Unusable(SECOND_ADDRESS),
                false => Self::Nothing,
            };
        }
        let Some((entry, rest)) = entry(word, rest) else {
            return Self::Unusable(if word.contains('\0') { HAS_NUL } else { NOT_A_BLOCK });
        };
        if could_be_length(word, first_word(line.split_once(word).unwrap_or_default().1).0) {
            return Self::Unusable("has a number that could be the length of a block");
        }
        if rest.split(is_separator).any(starts_with_address) || has_address_cell {
            return Self::Unusable(SECOND_ADDRESS);
        }
        entry
    }
}

/// True if the line ends in a block that is so large that its length has probably lost a digit, as `/2` has from `/24`.
pub(crate) fn ends_in_short_length(line: &str) -> bool {
    match first_word(line) {
        (word, "") => word.parse::<IpNet>().is_ok_and(|block| {
            let longest = if block.addr().is_ipv4() { 3 } else { 6 };
            (1..=longest).contains(&block.prefix_len())
        }),
        _ => false,
    }
}

/// The entry that begins with `word`, and what follows it.
fn entry<'a>(word: &'a str, rest: &'a str) -> Option<(AddressLine, &'a str)> {
    let range = |first: &str, last: &str| {
        AddressRange::between(first.parse().ok()?, last.parse().ok()?).map(AddressLine::Entry)
    };
    if let Some(after_dash) = rest.trim_start().strip_prefix(DASHES) {
        let (last, rest) = first_word(after_dash);
        if let Some(entry) = range(word, last) {
            return Some((entry, rest));
        }
        // `10.0.0.1 - office` has a comment, but `10.0.0.1 - 20` may be meant as a range.
        if is_number(last) || last.parse::<IpAddr>().is_ok() || after_dash.is_empty() {
            return None;
        }
    }
    let (next, after_next) = first_word(rest);
    if next
        .strip_prefix('/')
        .is_some_and(|length| length.is_empty() || is_number(length))
    {
        return None;
    }
    match word.split_once(DASHES) {
        Some((first, "")) => Some((range(first, next)?, after_next)),
        Some((first, last)) => Some((range(first, last)?, rest)),
        None => {
            let block = block(word)?;
            // A mapped block that is still IPv6 here has a length below 96, and would match none of the clients that it names.
            let shortest = match block.addr() {
                IpAddr::V4(_) => 8,
                IpAddr::V6(address) if address.to_ipv4_mapped().is_some() => 96,
                IpAddr::V6(_) => 16,
            };
            let entry = match block == block.trunc() {
                true => AddressLine::Entry(block.into()),
                false if block.prefix_len() < shortest => AddressLine::Huge,
                false => AddressLine::Wide(block.into()),
            };
            Some((entry, rest))
        }
    }
}

/// True for the cells `10.1.0.0` and `24`. Other numbers after an address are common, and count how often it was reported.
fn could_be_length(address: &str, cell: &str) -> bool {
    let (Ok(address), Ok(length)) = (address.parse::<IpAddr>(), cell.parse::<u8>()) else {
        return false;
    };
    let longest = if address.is_ipv4() { 24 } else { 64 };
    (8..=longest).contains(&length) && IpNet::new(address, length).is_ok_and(|block| block == block.trunc())
}

fn block(word: &str) -> Option<IpNet> {
    let address = word.parse::<IpAddr>().map(IpNet::from);
    let block = address.or_else(|_| word.parse()).ok()?;
    Some(canonical(block))
}

/// True for digits and dots, which could be the end of a range or a prefix length.
fn is_number(word: &str) -> bool {
    !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
}

/// True if the first word of the text is an address, or has one on either side of a dash or a slash.
fn starts_with_address(text: &str) -> bool {
    let (word, _) = first_word(text);
    let mut parts = word.split(|character| DASHES.contains(&character) || character == '/');
    parts.any(|part| part.parse::<IpAddr>().is_ok())
}

/// What stands between the columns of a table, and around its cells.
fn is_separator(character: char) -> bool {
    character.is_whitespace() || matches!(character, ',' | ';' | '|' | '"' | '\'')
}

fn first_word(text: &str) -> (&str, &str) {
    let text = text.trim_start_matches(is_separator);
    text.split_at(text.find(is_separator).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_forms_are_read() {
        let forms = [
            ("192.0.2.7", "192.0.2.7", "192.0.2.7"),
            ("  192.0.2.7\t12", "192.0.2.7", "192.0.2.7"),
            ("192.0.2.7# was 192.0.2.8", "192.0.2.7", "192.0.2.7"),
            ("192.0.2.7 - office", "192.0.2.7", "192.0.2.7"),
            ("192.0.2.7 // office", "192.0.2.7", "192.0.2.7"),
            ("192.0.2.7 - - [04/Jan/2027:08:00:00]", "192.0.2.7", "192.0.2.7"),
            (
                ",\"192.0.2.7\",\"a, b\",2027-01-04 08:00:00",
                "192.0.2.7",
                "192.0.2.7",
            ),
            ("192.0.2.0/24 ; seen by 192.0.2.1", "192.0.2.0", "192.0.2.255"),
            ("192.0.2.0/24;12;", "192.0.2.0", "192.0.2.255"),
            ("192.0.2.1-192.0.2.20", "192.0.2.1", "192.0.2.20"),
            ("192.0.2.1 - 192.0.2.20 lab", "192.0.2.1", "192.0.2.20"),
            ("192.0.2.1\u{2013} 192.0.2.20", "192.0.2.1", "192.0.2.20"),
            ("::ffff:192.0.2.7", "192.0.2.7", "192.0.2.7"),
            ("::FFFF:c000:200/120", "192.0.2.0", "192.0.2.255"),
            ("2001:db8::1-2001:db8::ff\u{a0}x", "2001:db8::1", "2001:db8::ff"),
        ];
        for (line, first, last) in forms {
            let range = AddressRange::between(first.parse().unwrap(), last.parse().unwrap()).unwrap();
            assert_eq!(AddressLine::parse(line), AddressLine::Entry(range), "{line}");
        }
        for line in [
            "",
            " \t",
            "#192.0.2.7",
            "; 192.0.2.7",
            ";List",
            ",,",
            ";;",
            "\"# a, b\",",
        ] {
            assert_eq!(AddressLine::parse(line), AddressLine::Nothing, "{line}");
        }
    }

    #[test]
    fn a_line_with_two_readings_is_refused() {
        let lines = [
            "192.0.2.1 192.0.2.2",
            "192.0.2.1,lab,192.0.2.2",
            "192.0.2.1;192.0.2.2",
            "192.0.2.1;;\"192.0.2.0/24\"",
            ";192.0.2.1",
            ";lab;192.0.2.1",
            "192.0.2.1;lab;192.0.2.2",
            "192.0.2.1 to 192.0.2.9",
            "192.0.2.0 255.255.255.0",
            "192.0.2.0,24,lab",
            "192.0.2.0;24",
            "192.0.2.0 /24",
            "192.0.2.0 / 24",
            "192.0.2.1 - 20",
            "192.0.2.1 -",
            "192.0.2.1-",
            "192.0.2.9-192.0.2.1",
            "192.0.2.9 - 192.0.2.1",
            "192.0.2.1-2001:db8::1",
            "192.0.2.1:443",
            "192.0.2,1",
            "address,count",
        ];
        for line in lines {
            assert!(
                matches!(AddressLine::parse(line), AddressLine::Unusable(_)),
                "{line}"
            );
        }
    }
}
