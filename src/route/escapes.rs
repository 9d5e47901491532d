//! Regular expressions for paths. They are written as people read a path, and matched against its normalised form, in which `é` is
//! `%C3%A9`.
//!
//! Invariant: [`with_escapes`] only adds alternatives, so an expression still matches whatever it matches as written.

use regex_syntax::ast::{self, Ast};
use regex_syntax::hir::{Capture, Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Repetition};
use regex_syntax::utf8::Utf8Sequences;

/// Number of ranges beyond ASCII up to which a class is spelled out. `\d` and `\w` have more.
const MAX_RANGES: usize = 48;
const HEX: &[u8; 16] = b"0123456789ABCDEF";

/// True for a byte that clients may send as it is, or that people write so, and that a normalised path has as an escape.
const fn is_escaped(byte: u8) -> bool {
    !byte.is_ascii_graphic() || matches!(byte, b'"' | b'<' | b'>' | b'`')
}

/// True for a byte that a normalised path may have outside of an escape.
const fn is_plain(byte: u8) -> bool {
    !is_escaped(byte) && !matches!(byte, b'%' | b'#' | b'?' | b'\\')
}

/// True for a byte whose escape is decoded.
const fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

/// An expression that also matches the normalised form of its characters and escapes. It has the same groups.
pub(super) fn with_escapes(hir: &Hir) -> Hir {
    match hir.kind() {
        HirKind::Literal(literal) => str::from_utf8(&literal.0).map_or_else(|_| hir.clone(), of_text),
        HirKind::Class(class) => {
            let escapes = characters(class).into_iter().flat_map(|class| of_class(&class));
            Hir::alternation(std::iter::once(hir.clone()).chain(escapes).collect())
        }
        HirKind::Repetition(repetition) => Hir::repetition(Repetition {
            sub: Box::new(with_escapes(&repetition.sub)),
            ..*repetition
        }),
        HirKind::Capture(capture) => Hir::capture(Capture {
            index: capture.index,
            name: capture.name.clone(),
            sub: Box::new(with_escapes(&capture.sub)),
        }),
        HirKind::Concat(parts) => Hir::concat(parts.iter().map(with_escapes).collect()),
        HirKind::Alternation(parts) => Hir::alternation(parts.iter().map(with_escapes).collect()),
        HirKind::Empty | HirKind::Look(_) => hir.clone(),
    }
}

fn of_text(text: &str) -> Hir {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let (length, normalised) = match rest.as_bytes() {
            [b'%', after @ ..] if !after.iter().take(2).all(u8::is_ascii_hexdigit) => (1, b"%25".to_vec()),
            [b'%', _, _, ..] => match u8::from_str_radix(&rest[1..3], 16) {
                Ok(byte) if is_unreserved(byte) => (3, vec![byte]),
                _ => (3, rest.as_bytes()[..3].to_ascii_uppercase()),
            },
            bytes if is_escaped(bytes[0]) => {
                let own = &bytes[..first.len_utf8()];
                (own.len(), own.iter().copied().flat_map(escape).collect())
            }
            // Also the start of an escape that goes on outside this text, as in `%2[Ff]`.
            bytes => (1, vec![bytes[0]]),
        };
        let (written, after) = rest.split_at(length);
        parts.push(match written.as_bytes() {
            same if same == normalised => Hir::literal(same),
            written => Hir::alternation(vec![Hir::literal(normalised), Hir::literal(written)]),
        });
        rest = after;
    }
    Hir::concat(parts)
}

fn escape(byte: u8) -> [u8; 3] {
    [b'%', HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]
}

fn characters(class: &Class) -> Option<ClassUnicode> {
    match class {
        Class::Unicode(class) => Some(class.clone()),
        Class::Bytes(class) => class.to_unicode_class(),
    }
}

fn ascii_members(class: &ClassUnicode) -> impl Iterator<Item = u8> {
    let members = class.iter().flat_map(|range| range.start()..=range.end());
    members.map_while(|member| u8::try_from(member).ok().filter(u8::is_ascii))
}

/// True for a class such as `.` or `[^/]`. It takes an escape sign by sign, or excludes all of them, as `[^%]` does.
fn is_wildcard(class: &ClassUnicode) -> bool {
    class.ranges().last().is_some_and(|last| last.end() == char::MAX) && ascii_members(class).any(is_plain)
}

/// Members beyond ASCII; none if they are not spelled out.
fn beyond_ascii(class: &ClassUnicode) -> Option<ClassUnicode> {
    let mut beyond = class.clone();
    // `(?i)` adds the last two to every `s` and `k`.
    let others = [('\0', '\x7f'), ('\u{17f}', '\u{17f}'), ('\u{212a}', '\u{212a}')];
    beyond.difference(&ClassUnicode::new(
        others.map(|(start, end)| ClassUnicodeRange::new(start, end)),
    ));
    (!is_wildcard(class) && beyond.ranges().len() <= MAX_RANGES).then_some(beyond)
}

/// Alternatives for those members of a class that a path has as escapes.
fn of_class(class: &ClassUnicode) -> Vec<Hir> {
    if is_wildcard(class) {
        return Vec::new();
    }
    let ascii = ascii_members(class).filter(|byte| is_escaped(*byte));
    let mut all: Vec<Hir> = ascii.map(|byte| Hir::literal(escape(byte))).collect();
    for range in beyond_ascii(class).iter().flat_map(ClassUnicode::iter) {
        for sequence in Utf8Sequences::new(range.start(), range.end()) {
            let bytes = sequence.as_slice().iter();
            all.push(Hir::concat(
                bytes.map(|byte| of_bytes(byte.start, byte.end)).collect(),
            ));
        }
    }
    all
}

/// The escape of any byte from `first` to `last`.
fn of_bytes(first: u8, last: u8) -> Hir {
    let rows = (first >> 4..=last >> 4).map(|high| {
        let row = first.max(high << 4)..=last.min((high << 4) | 15);
        let digits = row.map(|byte| char::from(escape(byte)[2]));
        let digits = ClassUnicode::new(digits.map(|digit| ClassUnicodeRange::new(digit, digit)));
        Hir::concat(vec![
            Hir::literal([HEX[usize::from(high)]]),
            Hir::class(Class::Unicode(digits)),
        ])
    });
    Hir::concat(vec![Hir::literal(*b"%"), Hir::alternation(rows.collect())])
}

/// Why an expression for paths cannot mean what it says.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathFlaw {
    /// No normalised path matches.
    #[error("this regex matches no path")]
    NoPath,
    /// An alternative needs this text, which normalisation removes.
    #[error("`{0}` in this regex matches nothing")]
    Resolved(&'static str),
    /// This class neither takes nor excludes the characters beyond ASCII that it names.
    #[error("`{0}` does not tell characters beyond ASCII apart")]
    Class(String),
}

/// Finds a flaw in an expression with its escapes. `has_doubled` is true if the paths keep their doubled slashes.
pub(super) fn flaw(source: &str, hir: &Hir, has_doubled: bool) -> Option<PathFlaw> {
    if let Some(class) = class_without_escapes(source) {
        return Some(PathFlaw::Class(class.to_owned()));
    }
    if steps(hir, has_doubled)[START] & ENDS == 0 {
        return Some(PathFlaw::NoPath);
    }
    let mut resolved = ["/./", "/../"].into_iter().chain((!has_doubled).then_some("//"));
    resolved
        .find(|text| has_literal(hir, text))
        .map(PathFlaw::Resolved)
}

fn has_literal(hir: &Hir, text: &str) -> bool {
    match hir.kind() {
        HirKind::Literal(literal) => memchr::memmem::find(&literal.0, text.as_bytes()).is_some(),
        kind => kind.subs().iter().any(|part| has_literal(part, text)),
    }
}

/// A class that is written with characters beyond ASCII, or with a property, and is not spelled out.
fn class_without_escapes(source: &str) -> Option<&str> {
    fn names_others(text: &str) -> bool {
        !text.is_ascii() || text.contains("\\p") || text.contains("\\P")
    }
    fn find<'s>(source: &'s str, ast: &Ast) -> Option<&'s str> {
        let parts = match ast {
            Ast::Group(group) => std::slice::from_ref(&*group.ast),
            Ast::Repetition(repetition) => std::slice::from_ref(&*repetition.ast),
            Ast::Concat(concat) => &concat.asts,
            Ast::Alternation(alternation) => &alternation.asts,
            Ast::ClassBracketed(_) | Ast::ClassUnicode(_) => {
                let text = &source[ast.span().start.offset..ast.span().end.offset];
                let hir = names_others(text).then(|| regex_syntax::parse(text).ok())??;
                let HirKind::Class(class) = hir.kind() else {
                    return None;
                };
                return beyond_ascii(&characters(class)?).is_none().then_some(text);
            }
            _ => return None,
        };
        parts.iter().find_map(|part| find(source, part))
    }
    let ast = names_others(source).then(|| ast::parse::Parser::new().parse(source).ok())??;
    find(source, &ast)
}

// Places in a normalised path. After the first digit of an escape, the place is `DIGIT` plus its value.
const START: usize = 0;
const SLASH: usize = 1;
const DOT: usize = 2;
const TWO_DOTS: usize = 3;
const NAME: usize = 4;
const PERCENT: usize = 5;
/// After the target of `OPTIONS *`.
const ASTERISK: usize = 6;
const DIGIT: usize = 7;
const ENDS: u32 = (1 << SLASH) | (1 << NAME) | (1 << ASTERISK);

/// For each place, the places to which some text leads, as bits.
type Steps = [u32; DIGIT + 16];

/// Place after a byte; none if no normalised path goes on like that.
fn next(place: usize, byte: u8, has_doubled: bool) -> Option<usize> {
    let digit = || HEX.iter().position(|digit| *digit == byte);
    match (place, byte) {
        (START | NAME, b'/') => Some(SLASH),
        (START, b'*') => Some(ASTERISK),
        (SLASH, b'/') => has_doubled.then_some(SLASH),
        (START | ASTERISK, _) | (_, b'/') => None,
        (PERCENT, _) => Some(DIGIT + digit()?),
        (DIGIT.., _) => {
            let escaped = u8::try_from((place - DIGIT) * 16 + digit()?).ok()?;
            (escaped != 0 && !is_unreserved(escaped)).then_some(NAME)
        }
        (SLASH, b'.') => Some(DOT),
        (DOT, b'.') => Some(TWO_DOTS),
        (_, b'%') => Some(PERCENT),
        _ => is_plain(byte).then_some(NAME),
    }
}

/// Where the matches of an expression lead. Anchors and counts are ignored, so a doubt gives no flaw.
fn steps(hir: &Hir, has_doubled: bool) -> Steps {
    let nowhere = Steps::default();
    let stay: Steps = std::array::from_fn(|place| 1 << place);
    let of_byte = |byte| std::array::from_fn(|place| next(place, byte, has_doubled).map_or(0, |to| 1 << to));
    let of_part = |part| steps(part, has_doubled);
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => stay,
        HirKind::Literal(literal) => literal.0.iter().copied().map(of_byte).fold(stay, in_turn),
        HirKind::Class(class) => characters(class).map_or(nowhere, |class| {
            ascii_members(&class).map(of_byte).fold(nowhere, either)
        }),
        HirKind::Capture(capture) => of_part(&capture.sub),
        HirKind::Concat(parts) => parts.iter().map(of_part).fold(stay, in_turn),
        HirKind::Alternation(parts) => parts.iter().map(of_part).fold(nowhere, either),
        HirKind::Repetition(repetition) => {
            let mut reached = of_part(&repetition.sub);
            // Each round doubles the number of repetitions, and there are fewer than 32 places.
            for _ in 0..if repetition.max == Some(1) { 0 } else { 5 } {
                reached = either(reached, in_turn(reached, reached));
            }
            either(reached, if repetition.min == 0 { stay } else { nowhere })
        }
    }
}

fn either(one: Steps, other: Steps) -> Steps {
    std::array::from_fn(|place| one[place] | other[place])
}

fn in_turn(first: Steps, second: Steps) -> Steps {
    first.map(|mut places| {
        let mut reached = 0;
        while places != 0 {
            reached |= second[places.trailing_zeros() as usize];
            places &= places - 1;
        }
        reached
    })
}
