//! Values with a format of their own: `250ms`, `64KiB`, `20%`, `100/s`, `host:port`, a regex.
//!
//! Each type's parser is its validation, and its error tells what to write instead. Every parser works on the text after
//! `${…}` has been filled in; the position of an error in the text is mapped to the file if possible.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use bellwether_route::address_set::canonical;
use bellwether_route::{HashKey, HashKeyError};
use http::Method;
pub use http::{HeaderName, Method as MethodName};

use super::diagnostic::{Diagnostic, Span};
use super::suggest;
use super::table::{Cx, FieldType, Lower, ShownValue, Word as _, words};
use super::yaml::{Node, NodeKind};
use super::{Advice, advice, interpolate};
use crate::Cause;

/// Error of a parser for an invalid text.
///
/// Boxed, because a successful parser should not pay for it.
#[derive(Debug)]
pub struct InvalidText(Box<InvalidTextParts>);

#[derive(Debug)]
struct InvalidTextParts {
    code: &'static str,
    message: String,
    label: Advice,
    help: Option<String>,
    note: Option<String>,
    /// Bytes of the text that the caret marks; all of them if `None`.
    part: Option<(usize, usize)>,
}

impl InvalidText {
    fn new(code: &'static str, message: impl Into<String>, label: impl Into<Advice>) -> Self {
        Self(Box::new(InvalidTextParts {
            code,
            message: message.into(),
            label: label.into(),
            help: None,
            note: None,
            part: None,
        }))
    }

    fn note(mut self, text: impl Into<String>) -> Self {
        self.0.note = Some(text.into());
        self
    }
}

/// A value that is written as a single text.
pub trait Scalar: Sized + Clone + std::fmt::Debug {
    /// Type for schema, reference and messages.
    fn text_type() -> FieldType;
    /// Parses the text.
    ///
    /// # Errors
    /// The text is invalid. The error tells what to write instead.
    fn parse(text: &str) -> Result<Self, InvalidText>;
    /// Text as it would be written.
    fn written(&self) -> String;
    /// True if a valid value is shown even if `${…}` has filled it in: quantities, words and addresses.
    const IS_PUBLIC: bool = false;
    /// Unit of the number in a range check.
    const RANGE_UNIT: &'static str = "";
    /// Number for a range check; none if the value is not a number.
    fn range_number(&self) -> Option<u32> {
        None
    }
}

/// Text of a node, with `${…}` filled in and its secrets recorded. Reports a problem if the node is not a text.
pub fn text(node: &Node, ty: &FieldType, cx: &mut Cx<'_>) -> Option<String> {
    let NodeKind::Scalar(scalar) = &node.kind else {
        cx.wrong_shape(node, ty);
        return None;
    };
    let (text, parts) = interpolate::fill(&scalar.text, scalar.style, node.span, cx)?;
    // A `?` in a regex begins no query, and the requests of tests are never sent.
    let may_have_urls = !matches!(ty, FieldType::Text { noun: REGEX, .. }) && !cx.is_within("tests");
    cx.out
        .secrets
        .record(node.span, (&scalar.text, &text), parts, may_have_urls);
    Some(text)
}

impl<T: Scalar> Lower for T {
    fn ty() -> FieldType {
        T::text_type()
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        let text = text(node, &T::text_type(), cx)?;
        match T::parse(&text) {
            Ok(value) if T::IS_PUBLIC => Some(cx.public(node, value)),
            Ok(value) => Some(value),
            Err(InvalidText(refusal)) => {
                let at = refusal.part.map_or(node.span, |(from, to)| {
                    interpolate::locate(node, &text, from, to, cx.out)
                });
                let at = super::table::clip(cx.out, at);
                let mut diagnostic = Diagnostic::error(refusal.code, refusal.message).at(at, refusal.label);
                diagnostic.help = refusal.help;
                diagnostic.note = refusal.note;
                cx.out.push(diagnostic);
                None
            }
        }
    }
    fn show(&self) -> ShownValue {
        ShownValue::Text(self.written())
    }
    const UNIT: &'static str = T::RANGE_UNIT;
    fn number(&self) -> Option<u32> {
        self.range_number()
    }
}

const REGEX: &str = "regex";

const fn text_type(noun: &'static str, pattern: &'static str, example: &'static str) -> FieldType {
    FieldType::Text {
        noun,
        pattern,
        example,
    }
}

/// Splits `12.5ms` into `12.5` and `ms`.
fn number_and_unit(text: &str) -> (&str, &str) {
    let end = text
        .find(|c: char| !(c.is_ascii_digit() || c == '.'))
        .unwrap_or(text.len());
    text.split_at(end)
}

// ---- text, numbers, booleans ----------------------------------------------------------------------------------------

impl Scalar for String {
    fn text_type() -> FieldType {
        text_type("text", "", "text")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        Ok(text.to_owned())
    }
    fn written(&self) -> String {
        self.clone()
    }
}

impl Lower for bool {
    fn ty() -> FieldType {
        FieldType::Bool
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        let text = text(node, &FieldType::Bool, cx)?;
        let meant = match &*text {
            "true" => return Some(cx.public(node, true)),
            "false" | "off" => return Some(cx.public(node, false)),
            word if super::table::TRUE_LIKE.contains(&word) => "true",
            "False" | "FALSE" | "no" | "No" | "NO" | "Off" | "OFF" | "n" | "N" | "0" | "disabled"
            | "disable" | "none" => "false",
            _ => "",
        };
        let label = match meant {
            "" => advice!("write true or false"),
            _ => advice!("write " Yaml("{meant}")),
        };
        let message = format!("`{text}` is not true or false");
        cx.out
            .push(Diagnostic::error("E0313", message).at(node.span, label));
        None
    }
    fn show(&self) -> ShownValue {
        ShownValue::Text(self.to_string())
    }
}

impl Lower for u32 {
    fn ty() -> FieldType {
        FieldType::Int
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        let text = text(node, &FieldType::Int, cx)?;
        let field = cx.field().to_owned();
        let (message, label) = match text.parse::<i128>() {
            Ok(number) => match Self::try_from(number) {
                Ok(number) => return Some(cx.public(node, number)),
                Err(_) if number < 0 => (
                    format!("`{field}` cannot be {number}"),
                    advice!("write a number of at least " Bound("0")),
                ),
                Err(_) => (
                    format!("`{field}` cannot be {number}"),
                    advice!("write a number up to " Bound("{}", Self::MAX)),
                ),
            },
            Err(_) if text.parse::<f64>().is_ok() => (
                format!("`{text}` is not a whole number"),
                advice!("write " YamlSample("{:.0}", text.parse::<f64>().unwrap_or(0.0).ceil())),
            ),
            Err(_) => (
                format!("`{text}` is not a number"),
                advice!("`{field}` wants a whole number, for example 3"),
            ),
        };
        cx.out
            .push(Diagnostic::error("E0312", message).at(node.span, label));
        None
    }
    fn show(&self) -> ShownValue {
        ShownValue::Text(self.to_string())
    }
    fn number(&self) -> Option<u32> {
        Some(*self)
    }
}

/// Any single value, compared as text: `equals:` of a condition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AnyValue(pub String);

impl Lower for AnyValue {
    fn ty() -> FieldType {
        FieldType::Any
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        text(node, &FieldType::Any, cx).map(Self)
    }
    fn show(&self) -> ShownValue {
        ShownValue::Text(self.0.clone())
    }
}

/// A text that is never shown.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// The text itself.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// The key that the text holds in base64 or base64url, with or without padding; none if it holds none.
    #[must_use]
    pub fn decode_base64(&self) -> Option<Vec<u8>> {
        use base64::Engine as _;
        let text = self
            .0
            .trim()
            .trim_end_matches('=')
            .replace('+', "-")
            .replace('/', "_");
        let key = base64::prelude::BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        (!key.is_empty()).then_some(key)
    }
}

/// All secrets have the same hash, so that nothing about them can be concluded from one.
impl std::hash::Hash for Secret {
    fn hash<H: std::hash::Hasher>(&self, _state: &mut H) {}
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(***)")
    }
}

impl Lower for Secret {
    fn ty() -> FieldType {
        String::ty()
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        let mut text = text(node, &String::ty(), cx)?;
        if text == super::secrets::STARS {
            cx.out.push(super::shown_defaults::still_masked(node.span));
            text = super::shown_defaults::unknown_credential();
        }
        cx.out.secrets.record_credential(node.span, &text);
        Some(Self(text))
    }
    fn show(&self) -> ShownValue {
        if self.0.is_empty() {
            ShownValue::Text(String::new())
        } else {
            ShownValue::Secret
        }
    }
}

// ---- durations, sizes, percents, rates --------------------------------------------------------------------------------

impl Scalar for Duration {
    const IS_PUBLIC: bool = true;
    const RANGE_UNIT: &'static str = "ms";

    fn range_number(&self) -> Option<u32> {
        Some(u32::try_from(self.as_millis()).unwrap_or(u32::MAX))
    }

    fn text_type() -> FieldType {
        text_type("duration", "^([0-9]+(\\.[0-9]+)?(us|ms|s|m|h|d))+$", "5s")
    }

    fn parse(text: &str) -> Result<Self, InvalidText> {
        let mut nanos: u128 = 0;
        let mut rest = text;
        while !rest.is_empty() {
            let (number, after) = number_and_unit(rest);
            let unit_end = after
                .find(|c: char| !c.is_ascii_alphabetic())
                .unwrap_or(after.len());
            let (unit, next) = after.split_at(unit_end);
            let unit_nanos: u128 = match unit {
                "us" => 1_000,
                "ms" => 1_000_000,
                "s" => 1_000_000_000,
                "m" => 60_000_000_000,
                "h" => 3_600_000_000_000,
                "d" => 86_400_000_000_000,
                _ => return Err(bad_duration(text)),
            };
            nanos = nanos
                .checked_add(decimal(number, unit_nanos).ok_or_else(|| bad_duration(text))?)
                .ok_or_else(|| bad_duration(text))?;
            rest = next;
        }
        // Longer than a hundred years is a mistake, and the limit prevents overflows.
        if text.is_empty() || nanos > 100 * 365 * 86_400 * 1_000_000_000 {
            return Err(bad_duration(text));
        }
        let seconds = u64::try_from(nanos / 1_000_000_000).unwrap_or(u64::MAX);
        let below = u32::try_from(nanos % 1_000_000_000).unwrap_or(0);
        Ok(Self::new(seconds, below))
    }

    fn written(&self) -> String {
        let mut nanos = self.as_nanos();
        if nanos == 0 {
            return "0s".to_owned();
        }
        let mut out = String::new();
        let units = [
            ("d", 86_400_000_000_000_u128),
            ("h", 3_600_000_000_000),
            ("m", 60_000_000_000),
            ("s", 1_000_000_000),
            ("ms", 1_000_000),
            ("us", 1_000),
        ];
        for (unit, size) in units {
            if nanos >= size {
                out.push_str(&format!("{}{unit}", nanos / size));
                nanos %= size;
            }
        }
        out
    }
}

/// Product of a decimal number and a unit, without rounding.
fn decimal(number: &str, unit: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() || fraction.len() > 9 || number.len() > 24 || number.ends_with('.') {
        return None;
    }
    let mut value = whole.parse::<u128>().ok()?.checked_mul(unit)?;
    if !fraction.is_empty() {
        let scale = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
        value = value.checked_add(fraction.parse::<u128>().ok()?.checked_mul(unit)? / scale)?;
    }
    Some(value)
}

fn bad_duration(text: &str) -> InvalidText {
    const UNITS: &str = "units: us ms s m h d";
    let trimmed = text.trim();
    if let Some(positive) = trimmed.strip_prefix('-') {
        return InvalidText::new(
            "E0301",
            format!("a duration cannot be negative: `{text}`"),
            advice!("write " Replace("{positive}") ", or " Replace("off") " where that is allowed"),
        );
    }
    if !trimmed.is_empty() && trimmed.parse::<f64>().is_ok() {
        if trimmed.parse::<f64>().is_ok_and(|number| number == 0.0) {
            let label =
                advice!("write a time such as " Sample("5s") ", or " Sample("off") " where that is allowed");
            return InvalidText::new("E0301", format!("duration `{text}` has no unit"), label);
        }
        // The first suggestion becomes the printed change, and round thousands are nearly always milliseconds.
        let label = match trimmed.ends_with("000") {
            true => advice!("write " Replace("{trimmed}ms") " or " Replace("{trimmed}s")),
            false => advice!("write " Replace("{trimmed}s") " or " Replace("{trimmed}ms")),
        }
        .or_say("");
        return InvalidText::new("E0301", format!("duration `{text}` has no unit"), label);
    }
    // A duration in ISO 8601, such as PT1M30S.
    if let Some(iso) = trimmed.strip_prefix("PT") {
        let fixed = iso.to_ascii_lowercase();
        if Duration::parse(&fixed).is_ok() {
            return InvalidText::new(
                "E0301",
                format!("`{text}` is not a duration"),
                advice!("write " Replace("{fixed}") " ({UNITS})").or_say(""),
            );
        }
    }
    let mut fixed = String::new();
    let mut rest = trimmed;
    while !rest.is_empty() {
        let (number, after) = number_and_unit(rest);
        let after = after.trim_start();
        let end = after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len());
        let (unit, next) = after.split_at(end);
        let unit = match unit.to_lowercase().as_str() {
            "us" | "µs" | "usec" | "micros" | "microseconds" => "us",
            "ms" | "msec" | "millis" | "millisecond" | "milliseconds" => "ms",
            "s" | "sec" | "secs" | "second" | "seconds" => "s",
            "m" | "min" | "mins" | "minute" | "minutes" => "m",
            "h" | "hr" | "hrs" | "hour" | "hours" => "h",
            "d" | "day" | "days" => "d",
            _ => "",
        };
        if unit.is_empty() || number.is_empty() {
            fixed.clear();
            break;
        }
        fixed.push_str(number);
        fixed.push_str(unit);
        rest = next.trim_start_matches([' ', ',']);
    }
    let label = if fixed.is_empty() || fixed == text {
        advice!("write for example " Sample("5s") " or " Sample("1m30s") " ({UNITS})")
    } else {
        advice!("write " Replace("{fixed}") " ({UNITS})").or_say("")
    };
    InvalidText::new("E0301", format!("`{text}` is not a duration"), label)
}

/// A number of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Size(pub u64);

const SIZE_UNITS: [(&str, u64); 9] = [
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("KB", 1_000),
    ("B", 1),
];

impl Scalar for Size {
    const IS_PUBLIC: bool = true;

    fn text_type() -> FieldType {
        text_type(
            "size",
            "^[0-9]+(\\.[0-9]+)?(B|KB|KiB|MB|MiB|GB|GiB|TB|TiB)$",
            "64KiB",
        )
    }

    fn parse(text: &str) -> Result<Self, InvalidText> {
        let (number, unit) = number_and_unit(text);
        let refuse = |label: Advice| InvalidText::new("E0302", format!("`{text}` is not a size"), label);
        if let Some((_, bytes)) = SIZE_UNITS.iter().find(|(name, _)| *name == unit) {
            let bytes = decimal(number, u128::from(*bytes)).and_then(|bytes| u64::try_from(bytes).ok());
            return bytes
                .filter(|bytes| *bytes <= 1 << 50)
                .map(Self)
                .ok_or_else(|| refuse(advice!("write for example " Sample("64KiB"))));
        }
        if text.starts_with('-') {
            return Err(refuse("a size cannot be negative".into()));
        }
        if number.is_empty() {
            return Err(refuse(
                advice!("write for example " Sample("64KiB") " or " Sample("10MiB")),
            ));
        }
        Err(match unit.trim() {
            "" => InvalidText::new(
                "E0302",
                format!("size `{text}` has no unit"),
                advice!(
                    "write " Replace("{number}B") ", " Replace("{number}KiB") " or " Replace("{number}MiB")
                ).or_say(""),
            ),
            "m" => refuse(advice!(
                "`m` is minutes; for mebibytes write " Replace("{number}MiB")
            ).or_say("`m` is minutes")),
            "k" | "K" => refuse(advice!(
                "write " Replace("{number}KiB") " (1024) or " Replace("{number}KB") " (1000)"
            ).or_say("")),
            "M" => refuse(advice!(
                "write " Replace("{number}MiB") " (1024 * 1024) or " Replace("{number}MB") " (1000 * 1000)"
            ).or_say("")),
            "g" | "G" => refuse(advice!(
                "write " Replace("{number}GiB") " or " Replace("{number}GB")
            ).or_say("")),
            other => {
                let known = SIZE_UNITS
                    .iter()
                    .find(|(name, _)| name.eq_ignore_ascii_case(other));
                // Any other unit would change the size, so the first letter decides.
                let initial = other.chars().next().unwrap_or(' ').to_ascii_uppercase();
                refuse(
                    match known.or_else(|| SIZE_UNITS.iter().find(|(name, _)| name.starts_with(initial))) {
                        Some((unit, _)) => advice!(
                            "write " Replace("{number}{unit}") " (units: B KB KiB MB MiB GB GiB)"
                        ).or_say(""),
                        None => "a size is a number and one of B KB KiB MB MiB GB GiB".into(),
                    },
                )
            }
        })
    }

    fn written(&self) -> String {
        if self.0 == 0 {
            return "0B".to_owned();
        }
        let unit = SIZE_UNITS
            .iter()
            .filter(|(name, _)| name.ends_with("iB") || *name == "B")
            .find(|(_, size)| self.0.is_multiple_of(*size));
        unit.map_or_else(
            || format!("{}B", self.0),
            |(name, size)| format!("{}{name}", self.0 / size),
        )
    }
}

/// A share from 0 % to 100 %, exact to a ten-thousandth of a percent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Percent {
    /// Parts per million: 1 000 000 is 100 %.
    pub(crate) ppm: u32,
}

impl Percent {
    /// Share as a number from 0 to 1.
    #[must_use]
    pub fn fraction(self) -> f64 {
        f64::from(self.ppm) / 1e6
    }
}

impl Scalar for Percent {
    const IS_PUBLIC: bool = true;

    fn text_type() -> FieldType {
        text_type("percentage", "^[0-9]+(\\.[0-9]+)?%$", "5%")
    }

    fn parse(text: &str) -> Result<Self, InvalidText> {
        let trimmed = text.trim();
        if let Some(number) = trimmed.strip_suffix('%') {
            let number = number.trim();
            if number.starts_with('-') {
                return Err(InvalidText::new(
                    "E0303",
                    format!("a percentage cannot be negative: `{text}`"),
                    advice!("write " Bound("0%") " to " Bound("100%")),
                ));
            }
            if let Some(ppm) = decimal(number, 10_000) {
                if ppm > 1_000_000 {
                    return Err(InvalidText::new(
                        "E0303",
                        format!("`{text}` is more than 100%"),
                        advice!("write " Bound("0%") " to " Bound("100%")),
                    ));
                }
                if text.contains(' ') {
                    return Err(InvalidText::new(
                        "E0303",
                        format!("`{text}` is not a percentage"),
                        advice!("write " Replace("{number}%")).or_say(""),
                    ));
                }
                return Ok(Self {
                    ppm: u32::try_from(ppm).unwrap_or(1_000_000),
                });
            }
        }
        if let Ok(number) = trimmed.parse::<f64>() {
            let label = if number < 0.0 {
                advice!("write " Bound("0%") " to " Bound("100%"))
            } else if number > 0.0 && number < 1.0 {
                let percent = format!("{:.4}", number * 100.0);
                advice!(
                    "write " Replace("{}%", percent.trim_end_matches('0').trim_end_matches('.')) " (or "
                    Replace("{trimmed}%") ", if you mean that little)"
                )
                .or_say("")
            } else {
                advice!("write " Replace("{trimmed}%")).or_say("")
            };
            return Err(InvalidText::new(
                "E0303",
                format!("percentage `{text}` has no `%`"),
                label,
            ));
        }
        Err(InvalidText::new(
            "E0303",
            format!("`{text}` is not a percentage"),
            advice!("write for example " Sample("5%")),
        ))
    }

    fn written(&self) -> String {
        let (whole, below) = (self.ppm / 10_000, self.ppm % 10_000);
        if below == 0 {
            format!("{whole}%")
        } else {
            format!("{whole}.{}%", format!("{below:04}").trim_end_matches('0'))
        }
    }
}

/// Number per time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RateText {
    /// Number in each period.
    pub count: u32,
    /// Length of the period: a second, a minute or an hour.
    pub per: Duration,
}

impl Scalar for RateText {
    const IS_PUBLIC: bool = true;

    fn text_type() -> FieldType {
        text_type("rate", "^[0-9]+/(s|m|h)$", "100/s")
    }

    fn parse(text: &str) -> Result<Self, InvalidText> {
        let (number, unit) = number_and_unit(text);
        let per = match unit {
            "/s" => 1,
            "/m" => 60,
            "/h" => 3600,
            _ => 0,
        };
        if per > 0
            && let Ok(count) = number.parse::<u32>()
        {
            if count == 0 {
                return Err(InvalidText::new(
                    "E0304",
                    format!("`{text}` lets nothing through"),
                    advice!("write at least " Sample("1/h")),
                ));
            }
            return Ok(Self {
                count,
                per: Duration::from_secs(per),
            });
        }
        let number = if number.is_empty() { "100" } else { number };
        let unit = unit.to_ascii_lowercase();
        let unit = match unit.trim_end_matches(';').rsplit(['/', ' ']).next().unwrap_or("") {
            "" | "s" | "1s" | "sec" | "second" | "rps" | "qps" => Some("s"),
            "m" | "1m" | "min" | "minute" | "rpm" => Some("m"),
            "h" | "1h" | "hr" | "hour" => Some("h"),
            _ => None,
        }
        .filter(|_| !unit.starts_with(['k', ',', '_']));
        let label = match unit {
            Some(unit) => advice!("write " Replace("{number}/{unit}") " (units: /s /m /h)").or_say(""),
            None => "a rate is a whole number and one of /s /m /h".into(),
        };
        Err(InvalidText::new(
            "E0304",
            format!("`{text}` is not a rate"),
            label,
        ))
    }

    fn written(&self) -> String {
        let unit = match self.per.as_secs() {
            3600 => "h",
            60 => "m",
            _ => "s",
        };
        format!("{}/{unit}", self.count)
    }
}

/// Number of bytes per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ByteRate(pub Size);

impl Scalar for ByteRate {
    const IS_PUBLIC: bool = true;

    fn text_type() -> FieldType {
        text_type(
            "bytes per second",
            "^[0-9]+(\\.[0-9]+)?(B|KB|KiB|MB|MiB|GB|GiB|TB|TiB)/s$",
            "240B/s",
        )
    }

    fn parse(text: &str) -> Result<Self, InvalidText> {
        let size = text.strip_suffix("/s");
        if let Some(Ok(size)) = size.map(Size::parse) {
            return Ok(Self(size));
        }
        let bytes = size.unwrap_or(text).trim();
        let label = match Size::parse(bytes) {
            Ok(_) => advice!("write " Replace("{bytes}/s")).or_say(""),
            Err(_) if !bytes.is_empty() && bytes.bytes().all(|byte| byte.is_ascii_digit()) => {
                advice!("write " Replace("{bytes}B/s")).or_say("")
            }
            Err(_) => advice!("write for example " Sample("240B/s")),
        };
        Err(InvalidText::new(
            "E0304",
            format!("`{text}` is not a number of bytes per second"),
            label,
        ))
    }

    fn written(&self) -> String {
        format!("{}/s", self.0.written())
    }

    const RANGE_UNIT: &'static str = "B/s";

    fn range_number(&self) -> Option<u32> {
        Some(u32::try_from(self.0.0).unwrap_or(u32::MAX))
    }
}

// ---- addresses ----------------------------------------------------------------------------------------------------

/// Address for listening or connecting.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ConfigAddress {
    /// A TCP address.
    Tcp {
        /// Host; none for all interfaces.
        host: Option<ConfigHost>,
        /// Port; 0 for any free one.
        port: u16,
    },
    /// Path of a Unix domain socket.
    Unix(PathBuf),
}

/// The host of an address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ConfigHost {
    /// An IP address.
    Ip(IpAddr),
    /// A name that must be resolved.
    Name(String),
}

impl ConfigAddress {
    /// Socket address if the host is an IP address; `[::]`, which includes IPv4, for all interfaces.
    #[must_use]
    pub(crate) fn socket(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp {
                host: Some(ConfigHost::Ip(ip)),
                port,
            } => Some(SocketAddr::new(*ip, *port)),
            Self::Tcp { host: None, port } => {
                Some(SocketAddr::new(std::net::Ipv6Addr::UNSPECIFIED.into(), *port))
            }
            Self::Tcp { .. } | Self::Unix(_) => None,
        }
    }

    /// True if only this machine can reach the address.
    #[must_use]
    pub(crate) fn is_local(&self) -> bool {
        match self {
            Self::Tcp {
                host: Some(ConfigHost::Ip(ip)),
                ..
            } => ip.is_loopback(),
            Self::Tcp {
                host: Some(ConfigHost::Name(name)),
                ..
            } => name == "localhost",
            Self::Tcp { host: None, .. } => false,
            Self::Unix(_) => true,
        }
    }
}

impl Scalar for ConfigAddress {
    const IS_PUBLIC: bool = true;

    fn text_type() -> FieldType {
        text_type("address", "", "127.0.0.1:8080")
    }

    fn parse(text: &str) -> Result<Self, InvalidText> {
        let refuse = |label: Advice| InvalidText::new("E0306", format!("`{text}` is not an address"), label);
        if let Some(path) = text.strip_prefix("unix:") {
            if path.is_empty() {
                return Err(refuse(advice!("write " Replace("unix:/run/app.sock")).or_say("")));
            }
            return Ok(Self::Unix(PathBuf::from(path)));
        }
        if let Some(hint) = other_notation(text) {
            return Err(refuse(hint));
        }
        let (host, port) = host_and_port(text).map_err(refuse)?;
        match port.parse::<u32>() {
            Ok(number) => match u16::try_from(number) {
                Ok(port) => Ok(Self::Tcp { host, port }),
                Err(_) => {
                    let from = text.len() - port.len();
                    let mut refusal = InvalidText::new(
                        "E0306",
                        format!("port {port} does not exist"),
                        "ports are 1 to 65535",
                    );
                    refusal.0.part = Some((from, text.len()));
                    Err(refusal)
                }
            },
            Err(_) if port.is_empty() => Err(refuse("no port after the `:`".into())),
            Err(_) => Err(refuse(
                advice!("`{port}` is not a port: write for example " Sample(":8080")),
            )),
        }
    }

    fn written(&self) -> String {
        match self {
            Self::Tcp { host: None, port } => format!(":{port}"),
            Self::Tcp {
                host: Some(ConfigHost::Ip(IpAddr::V6(ip))),
                port,
            } => format!("[{ip}]:{port}"),
            Self::Tcp {
                host: Some(ConfigHost::Ip(ip)),
                port,
            } => format!("{ip}:{port}"),
            Self::Tcp {
                host: Some(ConfigHost::Name(name)),
                port,
            } => format!("{name}:{port}"),
            Self::Unix(path) => format!("unix:{}", path.display()),
        }
    }
}

/// Address of a name server: a host, with port 53 unless it has another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NameServer(pub ConfigAddress);

impl Scalar for NameServer {
    fn text_type() -> FieldType {
        text_type("address", "", "192.0.2.53")
    }

    fn parse(text: &str) -> Result<Self, InvalidText> {
        let complete = match text.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, 53).to_string(),
            Err(_) if text.contains(':') && !text.ends_with(']') => text.to_owned(),
            Err(_) => format!("{text}:53"),
        };
        match ConfigAddress::parse(&complete) {
            Ok(
                address @ ConfigAddress::Tcp {
                    host: Some(_),
                    port: 1..,
                },
            ) => Ok(Self(address)),
            _ => Err(InvalidText::new(
                "E0306",
                format!("`{text}` is not the address of a name server"),
                advice!("write a host such as " Sample("192.0.2.53") ", with `:PORT` if that is not 53"),
            )),
        }
    }

    fn written(&self) -> String {
        self.0.written()
    }
}

/// Advice about texts that name an address in another notation.
fn other_notation(text: &str) -> Option<Advice> {
    if let Some((scheme, rest)) = text.split_once("://") {
        let bare = rest.trim_end_matches('/');
        let bare = if bare.contains(':') {
            bare.to_owned()
        } else {
            format!("{bare}:{}", if scheme == "https" { 443 } else { 80 })
        };
        return Some(match scheme {
            "https" => advice!(
                "write " Replace("{bare}") " (the scheme belongs to `tls:`, and " Also("tls: true") " for https)"
            ),
            _ => advice!("write " Replace("{bare}") " (the scheme belongs to `tls:`)").or_say(""),
        });
    }
    if text.trim().contains(' ') && !text.contains(',') {
        return Some("an address has no spaces; options are keys beside `address`".into());
    }
    if text.starts_with('/') {
        return Some(advice!("write " Replace("unix:{text}") " for a socket file"));
    }
    let list = || "one address is wanted here: write each of a list for itself".into();
    text.contains(',').then(list)
}

/// Separates the host, if there is one, from the port, which is not read yet.
fn host_and_port(text: &str) -> Result<(Option<ConfigHost>, &str), Advice> {
    if let Some(rest) = text.strip_prefix('[') {
        let Some((ip, port)) = rest.split_once(']') else {
            return Err(advice!("the `[` is never closed: write " Yaml("\"[::1]:8080\"")));
        };
        let Ok(ip) = ip.parse::<std::net::Ipv6Addr>() else {
            return Err(advice!("`{ip}` is not an IPv6 address"));
        };
        let Some(port) = port.strip_prefix(':') else {
            return Err(advice!("no port: write " Yaml("\"[{ip}]:8080\"")));
        };
        return Ok((Some(ConfigHost::Ip(ip.into())), port));
    }
    if let Some((ip, port)) = text.rsplit_once(':')
        && ip.parse::<std::net::Ipv6Addr>().is_ok()
        && port.parse::<u16>().is_ok_and(|port| port > 9)
    {
        return Err(advice!("IPv6 needs brackets: write " Yaml("\"[{ip}]:{port}\"")));
    }
    if text.parse::<std::net::Ipv6Addr>().is_ok() {
        return Err(advice!("IPv6 needs brackets and a port: write " Yaml("\"[{text}]:8080\"")));
    }
    let Some((host, port)) = text.rsplit_once(':') else {
        return Err(match text.parse::<u32>() {
            Ok(_) => {
                advice!("write " Replace(":{text}") " for all interfaces, or " Replace("127.0.0.1:{text}"))
            }
            Err(_) => advice!("no port: write " Replace("{text}:8080")).or_say("no port"),
        });
    };
    if host.contains(':') {
        return Err(advice!("IPv6 needs brackets: write " Yaml("\"[{host}]:{port}\"")));
    }
    Ok((parse_host(host)?, port))
}

fn parse_host(host: &str) -> Result<Option<ConfigHost>, String> {
    if host.is_empty() {
        return Ok(None);
    }
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(Some(ConfigHost::Ip(ip)));
    }
    if host == "*" {
        return Err("all interfaces are written `:PORT`".to_owned());
    }
    if host.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        return Err(format!("`{host}` is not an IPv4 address"));
    }
    // Names of Docker Compose services can contain `_`.
    if !host
        .bytes()
        .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
    {
        return Err(format!(
            "a host name has letters, digits, `-`, `_` and `.` only: `{host}`"
        ));
    }
    if host.len() > 253
        || host
            .split('.')
            .any(|label| label.len() > 63 || label.starts_with('-') || label.ends_with('-'))
    {
        return Err(format!("`{host}` is not a host name"));
    }
    Ok(Some(ConfigHost::Name(host.to_ascii_lowercase())))
}

/// An item of a list of addresses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AddressItem {
    /// An address or a block.
    Block(ipnet::IpNet),
    /// `${file:PATH}`, which stands for whatever that file lists at any moment.
    File(std::path::PathBuf),
}

impl Lower for AddressItem {
    fn ty() -> FieldType {
        text_type("address block", "", "10.0.0.0/8")
    }
    fn expand(node: &Node, cx: &mut Cx<'_>) -> Option<Vec<Self>> {
        crate::address_files::expand(node, cx)
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        let text = text(node, &Self::ty(), cx)?;
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Some(cx.public(node, Self::Block(canonical(ip.into()))));
        }
        match text.parse::<ipnet::IpNet>() {
            Ok(net) => {
                if net.addr() != net.network() {
                    cx.out.push(
                        Diagnostic::warning("E0308", format!("`{text}` has bits set beyond its length")).at(
                            node.span,
                            advice!("did you mean " Yaml("{}", net.trunc()) "?").or_say(""),
                        ),
                    );
                }
                Some(cx.public(node, Self::Block(canonical(net.trunc()))))
            }
            Err(_) => {
                let label = match text.split_once('/') {
                    Some((ip, _)) if ip.parse::<std::net::Ipv4Addr>().is_ok() => {
                        "the length after `/` is 0 to 32".into()
                    }
                    Some((ip, _)) if ip.parse::<std::net::Ipv6Addr>().is_ok() => {
                        "the length after `/` is 0 to 128".into()
                    }
                    _ => advice!("write for example " Sample("10.0.0.0/8") " or " Sample("fd00::/8")),
                };
                cx.out.push(
                    Diagnostic::error("E0308", format!("`{text}` is not an address block"))
                        .at(node.span, label),
                );
                None
            }
        }
    }
    fn show(&self) -> ShownValue {
        ShownValue::Text(match self {
            Self::Block(block) => block.to_string(),
            Self::File(path) => format!("${{file:{}}}", path.display()),
        })
    }
}

// ---- words of HTTP --------------------------------------------------------------------------------------------------

impl Scalar for HashKey {
    const IS_PUBLIC: bool = true;

    fn text_type() -> FieldType {
        text_type(
            "key",
            "^(client_ip|host|path|route|tls_peer|(header|cookie|query):.+)$",
            "client_ip",
        )
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        const LIST: &str =
            "keys: client_ip, host, path, route, tls_peer, header:NAME, cookie:NAME, query:NAME";
        // The inherent `parse`, not this function.
        Self::parse(text).map_err(|error| {
            let (kind, name) = text.split_once(':').unwrap_or((text, ""));
            match error {
                HashKeyError::NoName => {
                    let label = advice!("name it: " Sample("{kind}:NAME"));
                    InvalidText::new("E0311", format!("`{text}` has no name"), label).note(LIST)
                }
                HashKeyError::HeaderName => InvalidText::new(
                    "E0311",
                    format!("`{name}` is not a header name"),
                    "letters, digits and `-`",
                ),
                HashKeyError::Unknown => {
                    let known = [
                        "client_ip",
                        "host",
                        "path",
                        "route",
                        "tls_peer",
                        "header:",
                        "cookie:",
                        "query:",
                    ];
                    let meant = match text {
                        "ip" | "remote_addr" | "source_ip" | "src" => Some("client_ip"),
                        _ => suggest::nearest(text, known),
                    };
                    let label = Advice::did_you_mean(meant);
                    InvalidText::new("E0311", format!("`{text}` is not a key"), label).note(LIST)
                }
            }
        })
    }
    fn written(&self) -> String {
        self.to_string()
    }
}

/// True if the text is a token according to RFC 9110 §5.6.2.
#[must_use]
pub fn is_token(text: &str) -> bool {
    let special = |b: u8| b"!#$%&'*+-.^_`|~".contains(&b);
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || special(b))
}

impl Scalar for HeaderName {
    fn text_type() -> FieldType {
        text_type("header name", "", "x-tenant")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        let refuse =
            |label: Advice| InvalidText::new("E0314", format!("`{text}` is not a header name"), label);
        if text.starts_with(':') {
            return Err(refuse(
                "pseudo headers cannot be named here; `host`, `path` and `method` have their own keys"
                    .to_owned()
                    .into(),
            ));
        }
        if text.ends_with(':') {
            return Err(refuse(
                advice!("write " Replace("{}", text.trim_end_matches(':')) " without the colon"),
            ));
        }
        Self::from_bytes(text.as_bytes())
            .map_err(|_invalid| refuse("a header name has letters, digits and `-`, no spaces".into()))
    }
    fn written(&self) -> String {
        self.to_string()
    }
}

impl Scalar for Method {
    fn text_type() -> FieldType {
        text_type("method", "^[A-Z-]+$", "GET")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        let refuse = |label: Advice| InvalidText::new("E0305", format!("`{text}` is not a method"), label);
        if text.trim().contains([',', ' ']) {
            return Err(refuse(
                "write several methods as a list, such as `[GET, POST]`".into(),
            ));
        }
        let Ok(method) = Self::from_bytes(text.as_bytes()) else {
            return Err(refuse(advice!("write for example " Sample("GET"))));
        };
        if text.bytes().any(|b| b.is_ascii_lowercase()) {
            let upper = text.to_ascii_uppercase();
            return Err(refuse(
                advice!("write " Replace("{upper}") " (methods are upper case)").or_say(""),
            ));
        }
        Ok(method)
    }
    fn written(&self) -> String {
        self.to_string()
    }
}

/// A method, or a named set of methods.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MethodSet {
    /// Idempotent methods according to RFC 9110 §9.2.2.
    Idempotent,
    /// All methods.
    All,
    /// A single method.
    One(Method),
}

impl Scalar for MethodSet {
    fn text_type() -> FieldType {
        text_type(
            "method, `idempotent` or `all`",
            "^(idempotent|all|[A-Z-]+)$",
            "GET",
        )
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        match text {
            "idempotent" => Ok(Self::Idempotent),
            "all" | "any" | "*" if text != "all" => Err(InvalidText::new(
                "E0305",
                format!("`{text}` is not a method"),
                advice!("write " Replace("all") " for every method"),
            )),
            "all" => Ok(Self::All),
            _ => Method::parse(text).map(Self::One),
        }
    }
    fn written(&self) -> String {
        match self {
            Self::Idempotent => "idempotent".to_owned(),
            Self::All => "all".to_owned(),
            Self::One(method) => method.to_string(),
        }
    }
}

/// A status or a range of statuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StatusRange {
    /// First status.
    pub from: u16,
    /// Last status, included.
    pub to: u16,
}

impl Scalar for StatusRange {
    const IS_PUBLIC: bool = true;

    fn text_type() -> FieldType {
        text_type(
            "status",
            "^([1-5][0-9][0-9](-[1-5][0-9][0-9])?|[1-5][xX][xX])$",
            "503",
        )
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        let range = || advice!("statuses are 100 to 599; write " Sample("503") ", \"500-599\" or \"5xx\"");
        let refuse = || InvalidText::new("E0309", format!("`{text}` is not a status"), range());
        let status = |text: &str| {
            text.trim()
                .parse::<u16>()
                .ok()
                .filter(|status| (100..=599).contains(status))
        };
        if let Some(hundred) = text.strip_suffix("xx").or_else(|| text.strip_suffix("XX")) {
            let hundred = hundred
                .parse::<u16>()
                .ok()
                .filter(|h| (1..=5).contains(h))
                .ok_or_else(refuse)?;
            return Ok(Self {
                from: hundred * 100,
                to: hundred * 100 + 99,
            });
        }
        if let Some((from, to)) = text.split_once('-') {
            let (from, to) = (status(from).ok_or_else(refuse)?, status(to).ok_or_else(refuse)?);
            if from > to {
                return Err(InvalidText::new(
                    "E0309",
                    format!("`{text}` is empty"),
                    advice!("write " Yaml("\"{to}-{from}\"")),
                ));
            }
            return Ok(Self { from, to });
        }
        let status = status(text).ok_or_else(refuse)?;
        Ok(Self {
            from: status,
            to: status,
        })
    }
    fn written(&self) -> String {
        if self.from == self.to {
            self.from.to_string()
        } else {
            format!("{}-{}", self.from, self.to)
        }
    }
}

/// Names of the gRPC status codes, by number.
pub(crate) const GRPC_STATUS: [&str; 17] = [
    "ok",
    "cancelled",
    "unknown",
    "invalid_argument",
    "deadline_exceeded",
    "not_found",
    "already_exists",
    "permission_denied",
    "resource_exhausted",
    "failed_precondition",
    "aborted",
    "out_of_range",
    "unimplemented",
    "internal",
    "unavailable",
    "data_loss",
    "unauthenticated",
];

/// A gRPC status by name or number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct GrpcStatus(pub u8);

impl Scalar for GrpcStatus {
    const IS_PUBLIC: bool = true;

    fn text_type() -> FieldType {
        text_type("gRPC status", "", "unavailable")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        let lower = text.to_ascii_lowercase();
        let by_name = GRPC_STATUS.iter().position(|name| *name == lower);
        let code = by_name
            .or_else(|| text.parse::<usize>().ok())
            .filter(|code| *code < GRPC_STATUS.len());
        match code.and_then(|code| u8::try_from(code).ok()) {
            Some(code) => Ok(Self(code)),
            None => {
                let near = suggest::nearest(&lower, GRPC_STATUS);
                let label = Advice::did_you_mean(near);
                Err(
                    InvalidText::new("E0305", format!("`{text}` is not a gRPC status"), label)
                        .note(format!("statuses: {}", GRPC_STATUS.join(", "))),
                )
            }
        }
    }
    fn written(&self) -> String {
        GRPC_STATUS
            .get(usize::from(self.0))
            .map_or_else(String::new, |name| (*name).to_owned())
    }
}

words! {
    /// A failure that may be retried.
    RetryCondition: "retry condition", "conditions" {
        ConnectFailure = "connect_failure", RefusedStream = "refused_stream", Reset = "reset",
        GatewayError = "gateway_error", PerTryTimeout = "per_try_timeout", FiveXx = "5xx", NotLeader = "not_leader",
    }
}

/// Failure for which a request is retried.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RetryCause {
    /// A named failure.
    Condition(RetryCondition),
    /// A response with one of these statuses.
    Status(StatusRange),
    /// A gRPC status.
    Grpc(GrpcStatus),
}

impl Scalar for RetryCause {
    const IS_PUBLIC: bool = true;

    fn text_type() -> FieldType {
        text_type("retry condition, status or `grpc:NAME`", "", "gateway_error")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        use RetryCondition as C;
        let all = [
            C::ConnectFailure,
            C::RefusedStream,
            C::Reset,
            C::GatewayError,
            C::PerTryTimeout,
            C::FiveXx,
            C::NotLeader,
        ];
        if let Some(condition) = all.into_iter().find(|condition| condition.word() == text) {
            return Ok(Self::Condition(condition));
        }
        if let Some(name) = text.strip_prefix("grpc:") {
            return GrpcStatus::parse(name).map(Self::Grpc);
        }
        if text.starts_with(|c: char| c.is_ascii_digit()) {
            return StatusRange::parse(text).map(Self::Status);
        }
        let near = suggest::nearest(text, RetryCondition::WORDS.iter().copied());
        let label = Advice::did_you_mean(near);
        Err(
            InvalidText::new("E0305", format!("`{text}` is not a retry condition"), label).note(format!(
                "conditions: {}, a status, grpc:NAME",
                RetryCondition::WORDS.join(", ")
            )),
        )
    }
    fn written(&self) -> String {
        match self {
            Self::Condition(condition) => condition.word().to_owned(),
            Self::Status(statuses) => statuses.written(),
            Self::Grpc(status) => format!("grpc:{}", status.written()),
        }
    }
}

/// An absolute path of a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct UrlPath(pub String);

impl Scalar for UrlPath {
    fn text_type() -> FieldType {
        text_type("path", "^/", "/healthz")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        if text.starts_with(['^', '~', '=', '*']) {
            let label = "a path starts with `/`; patterns belong in `match.path_regex` or `rewrite.regex`";
            return Err(InvalidText::new(
                "E0316",
                format!("`{text}` is not a path"),
                label,
            ));
        }
        if !text.starts_with('/') {
            let bare = text.rsplit("://").next().unwrap_or(text);
            let bare = if text.contains("://") {
                bare.split_once('/').map_or("", |(_, path)| path)
            } else {
                bare
            };
            return Err(InvalidText::new(
                "E0316",
                format!("`{text}` is not a path"),
                advice!("write " Replace("/{bare}")).or_say(""),
            ));
        }
        if text.contains(" /") {
            let label = "write several paths as a list, such as `[/admin, /internal]`, and a space within a path as `%20`";
            return Err(InvalidText::new(
                "E0316",
                format!("`{text}` is not a path"),
                label,
            ));
        }
        if let Some(at) = text.find(|c: char| c.is_ascii_control() || c == ' ' || c == '#') {
            let mut refusal = InvalidText::new(
                "E0316",
                format!("`{text}` is not a path"),
                "this cannot stand in a path; percent-encode it",
            );
            refusal.0.part = Some((at, at + 1));
            return Err(refusal);
        }
        Ok(Self(text.to_owned()))
    }
    fn written(&self) -> String {
        self.0.clone()
    }
}

/// A host name, or a pattern such as `*.example.com`, in lower case.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HostPatternText(pub String);

impl Scalar for HostPatternText {
    fn text_type() -> FieldType {
        text_type("host", "", "shop.example")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        let refuse = |label: Advice| InvalidText::new("E0306", format!("`{text}` is not a host"), label);
        if text.is_empty() {
            return Err(refuse("write for example shop.example".into()));
        }
        if let Some((_, rest)) = text.split_once("://") {
            return Err(refuse(
                advice!(
                    "write " Replace("{}", rest.split('/').next().unwrap_or(rest)) " (no scheme, no path)"
                )
                .or_say(""),
            ));
        }
        let name = text
            .strip_prefix("*.")
            .or(text.strip_suffix(".*"))
            .unwrap_or(text);
        if name.contains('*') {
            let label = if text == "*" {
                advice!("every host matches without `host:`; remove " RemoveMarked("the line"))
            } else {
                "a `*` can only stand first or last, as in \"*.example.com\" or \"shop.*\"".into()
            };
            return Err(refuse(label));
        }
        if let Some((host, port)) = name.rsplit_once(':')
            && !host.contains(':')
            && port.bytes().all(|b| b.is_ascii_digit())
        {
            return Err(refuse(
                advice!(
                    "write " Replace("{}", text.trim_end_matches(port).trim_end_matches(':'))
                    " (the port of a request is not compared)"
                )
                .or_say(""),
            ));
        }
        if text.contains(['/', ' ', '\t']) {
            return Err(refuse("a host has letters, digits, `-` and `.`".into()));
        }
        Ok(Self(text.to_ascii_lowercase()))
    }
    fn written(&self) -> String {
        self.0.clone()
    }
}

/// A regex that must match the whole value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RegexText(pub String);

impl RegexText {
    /// Greatest length in bytes.
    const MAX_BYTES: usize = 64 * 1024;
    /// Greatest number of Unicode classes. Each takes kilobytes as soon as it is parsed.
    const MAX_CLASSES: usize = 1_000;

    fn check_size(text: &str) -> Result<(), InvalidText> {
        let is_class = |pair: &&[u8]| matches!(pair, [b'\\', b'w' | b'W' | b'd' | b'D' | b'p' | b'P']);
        // To ignore case, every letter of a class in brackets is looked up.
        let folded = if text.contains("(?i") {
            text.matches('[').count()
        } else {
            0
        };
        let message = if text.len() > Self::MAX_BYTES {
            format!("the regex is longer than {} KiB", Self::MAX_BYTES >> 10)
        } else if text.as_bytes().windows(2).filter(is_class).count() + folded > Self::MAX_CLASSES {
            format!(
                "the regex has more than {} classes such as `\\w`",
                Self::MAX_CLASSES
            )
        } else {
            return Ok(());
        };
        Err(InvalidText::new(
            "E0307",
            message,
            "shorten it, or split it over several routes",
        ))
    }
}

impl Scalar for RegexText {
    fn text_type() -> FieldType {
        text_type(REGEX, "", "/api/v[0-9]+/.*")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        Self::check_size(text)?;
        let syntax = match regex_syntax::ast::parse::Parser::new().parse(text) {
            Ok(mut ast) => {
                heed_case(&mut ast);
                let mut translator = regex_syntax::hir::translate::Translator::new();
                translator
                    .translate(text, &ast)
                    .map_err(regex_syntax::Error::from)
            }
            Err(error) => Err(error.into()),
        };
        let (what, span): (String, Option<(usize, usize)>) = match &syntax {
            Ok(_) => return Ok(Self(text.to_owned())),
            Err(regex_syntax::Error::Parse(error)) => (
                error.kind().to_string(),
                Some((error.span().start.offset, error.span().end.offset)),
            ),
            Err(regex_syntax::Error::Translate(error)) => (
                error.kind().to_string(),
                Some((error.span().start.offset, error.span().end.offset)),
            ),
            Err(other) => (other.to_string(), None),
        };
        let (label, help) = explain_regex(&what);
        let mut refusal = InvalidText::new("E0307", format!("the regex does not compile: {what}"), label);
        refusal.0.part = span.map(|(from, to)| (from, to.max(from + 1)));
        refusal.0.help = help.map(str::to_owned);
        Err(refusal)
    }
    fn written(&self) -> String {
        self.0.clone()
    }
}

/// Removes the flag `i`, which makes large classes slow to translate and no regex invalid.
fn heed_case(ast: &mut regex_syntax::ast::Ast) {
    use regex_syntax::ast::{Ast, Flag, FlagsItem, FlagsItemKind, GroupKind};
    let is_kept = |item: &FlagsItem| item.kind != FlagsItemKind::Flag(Flag::CaseInsensitive);
    match ast {
        Ast::Flags(set) => set.flags.items.retain(is_kept),
        Ast::Group(group) => {
            if let GroupKind::NonCapturing(flags) = &mut group.kind {
                flags.items.retain(is_kept);
            }
            heed_case(&mut group.ast);
        }
        Ast::Repetition(repetition) => heed_case(&mut repetition.ast),
        Ast::Concat(concat) => concat.asts.iter_mut().for_each(heed_case),
        Ast::Alternation(alternation) => alternation.asts.iter_mut().for_each(heed_case),
        _ => {}
    }
}

fn explain_regex(what: &str) -> (Advice, Option<&'static str>) {
    let literal = |label: &str, help| (Advice::from(label).because(Cause::Unescaped), Some(help));
    match what {
        "unclosed group" => literal("this group is never closed", "a literal bracket is written `\\(`"),
        "unopened group" => literal(
            "nothing is opened that this could close",
            "a literal bracket is written `\\)`",
        ),
        "unclosed character class" => {
            literal("this class is never closed", "a literal bracket is written `\\[`")
        }
        "repetition operator missing expression" => literal(
            "there is nothing before this to repeat",
            "a literal sign is written with a backslash: `\\*`",
        ),
        _ if what.contains("look-around") => (
            "look-around is not supported".into(),
            Some("use two routes: the exception first, then the rule"),
        ),
        _ if what.contains("backreferences") => ("backreferences are not supported".into(), None),
        _ if what.contains("escape") => literal(
            "no such escape",
            "a literal backslash is written `\\\\`; use single quotes around the value",
        ),
        _ => ("here".into(), None),
    }
}

/// Place of a value in a response: a JSON pointer or a header.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Pointer {
    /// JSON pointer according to RFC 6901.
    Json(String),
    /// Name of a header.
    Header(HeaderName),
}

impl Scalar for Pointer {
    fn text_type() -> FieldType {
        text_type("JSON pointer", "^(/|header:)", "/role")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        if let Some(name) = text.strip_prefix("header:") {
            return HeaderName::parse(name).map(Self::Header);
        }
        if text.starts_with('/') {
            let unescaped = text.match_indices('~').find(|(at, _)| {
                let next = text.as_bytes().get(at + 1);
                !matches!(next, Some(b'0' | b'1'))
            });
            return match unescaped {
                None => Ok(Self::Json(text.to_owned())),
                Some(_) => Err(InvalidText::new(
                    "E0315",
                    format!("`{text}` is not a JSON pointer"),
                    "a `~` in a name is written `~0`, a `/` is written `~1`",
                )),
            };
        }
        let fixed = text.trim_start_matches("$.").replace('.', "/");
        Err(InvalidText::new(
            "E0315",
            format!("`{text}` is not a JSON pointer"),
            advice!("write " Replace("/{fixed}")).or_say(""),
        ))
    }
    fn written(&self) -> String {
        match self {
            Self::Json(pointer) => pointer.clone(),
            Self::Header(name) => format!("header:{name}"),
        }
    }
}

/// JSON pointer according to RFC 6901, the place of a value in a document.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct JsonPointer(pub String);

impl Scalar for JsonPointer {
    fn text_type() -> FieldType {
        text_type("JSON pointer", "^/", "/operation")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        match Pointer::parse(text)? {
            Pointer::Json(pointer) => Ok(Self(pointer)),
            Pointer::Header(_) => Err(InvalidText::new(
                "E0315",
                format!("`{text}` is not a JSON pointer"),
                advice!("only content is looked at here: write for example " Sample("/operation")),
            )),
        }
    }
    fn written(&self) -> String {
        self.0.clone()
    }
}

/// A gRPC method, or all methods of a service.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GrpcMethod(pub String);

impl Scalar for GrpcMethod {
    fn text_type() -> FieldType {
        text_type("gRPC method", "^[^/]+/[^/]+$", "shop.v1.Cart/Get")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        let refuse =
            |label: Advice| InvalidText::new("E0317", format!("`{text}` is not a gRPC method"), label);
        let word = |word: &str| {
            let mut bytes = word.bytes();
            bytes
                .next()
                .is_some_and(|first| first.is_ascii_alphabetic() || first == b'_')
                && bytes.all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        let bare = text.trim_start_matches('/');
        let Some((service, method)) = bare.split_once('/') else {
            return Err(match bare.rsplit_once('.') {
                Some((service, method)) => refuse(advice!(
                    "write " Replace("{service}/{method}") ", or " Replace("{bare}/*")
                    " for all of a service"
                )),
                None => refuse(advice!("write " Replace("package.Service/Method")).or_say("")),
            });
        };
        if text != bare {
            return Err(refuse(advice!("write " Replace("{bare}")).or_say("")));
        }
        if !service.split('.').all(word) || !(method == "*" || word(method)) {
            return Err(refuse(
                advice!("write " Replace("package.Service/Method") ", or " Replace("package.Service/*")),
            ));
        }
        Ok(Self(text.to_owned()))
    }
    fn written(&self) -> String {
        self.0.clone()
    }
}

/// An `http://` or `https://` URL.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Url(pub String);

impl Scalar for Url {
    fn text_type() -> FieldType {
        text_type("URL", "^[a-z]+://", "http://catalog.internal/endpoints")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        let refuse = |label: Advice| InvalidText::new("E0306", format!("`{text}` is not a URL"), label);
        if text.starts_with(['/', '.'])
            || text.starts_with("file:")
            || text
                .rsplit_once('.')
                .is_some_and(|(name, ending)| ending == "json" && !name.contains('/'))
        {
            return Err(refuse(
                "this key takes no file; for keys of tokens there is `jwks_file`".into(),
            ));
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            return Err(refuse(advice!("write " Replace("http://{text}")).or_say("")));
        };
        if !matches!(scheme, "http" | "https" | "grpc" | "grpcs" | "redis" | "rediss") {
            return Err(refuse(advice!("`{scheme}` is not a scheme that is known here")));
        }
        if rest.is_empty() || rest.starts_with('/') || rest.contains(' ') {
            return Err(refuse("there is no host in it".into()));
        }
        Ok(Self(text.to_owned()))
    }
    fn written(&self) -> String {
        self.0.clone()
    }
}

/// Address of Redis as a URL. Never contains a password.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RedisUrl {
    /// Address; the port is 6379 if none is written.
    pub address: ConfigAddress,
    /// Number of the database.
    pub database: u16,
    /// True for `rediss://`.
    pub is_tls: bool,
}

impl Scalar for RedisUrl {
    const IS_PUBLIC: bool = true;

    fn text_type() -> FieldType {
        let pattern = "^(rediss?://[^@]+|unix:/.+)$";
        text_type("URL of Redis", pattern, "redis://state.internal:6379/0")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        let refuse =
            |label: Advice| InvalidText::new("E0306", format!("`{text}` is not a URL of Redis"), label);
        if text.starts_with("unix:") {
            return Ok(Self {
                address: ConfigAddress::parse(text)?,
                database: 0,
                is_tls: false,
            });
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            return Err(refuse(advice!("write " Replace("redis://{text}")).or_say("")));
        };
        if !matches!(scheme, "redis" | "rediss") {
            return Err(refuse(advice!("`{scheme}` is neither `redis` nor `rediss`")));
        }
        if rest.contains('@') {
            let message = "a URL of Redis with a user or a password".to_owned();
            let label = "write `user` and `password` beside it, where they are never shown";
            return Err(InvalidText::new("E0306", message, label));
        }
        let (authority, path) = rest.split_once('/').unwrap_or((rest, "0"));
        let has_port = authority.rsplit(']').next().is_some_and(|end| end.contains(':'));
        let address = match has_port {
            true => ConfigAddress::parse(authority)?,
            false if authority.is_empty() => return Err(refuse("there is no host in it".into())),
            false => ConfigAddress::parse(&format!("{authority}:6379"))?,
        };
        if let ConfigAddress::Tcp { host: None, .. } = address {
            return Err(refuse("there is no host in it".into()));
        }
        let Ok(database) = (if path.is_empty() { "0" } else { path }).parse() else {
            return Err(refuse(advice!("`{path}` is not the number of a database")));
        };
        Ok(Self {
            address,
            database,
            is_tls: scheme == "rediss",
        })
    }
    fn written(&self) -> String {
        let address = self.address.written();
        match (&self.address, self.is_tls) {
            (ConfigAddress::Unix(_), _) => address,
            (_, true) => format!("rediss://{address}/{}", self.database),
            (_, false) => format!("redis://{address}/{}", self.database),
        }
    }
}

/// Maximum age of the data of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MaxStaleness {
    /// Age as a duration.
    Time(Duration),
    /// Distance from the leader in bytes of log.
    Bytes(Size),
    /// Distance from the leader in positions.
    Positions(u32),
}

impl Scalar for MaxStaleness {
    const IS_PUBLIC: bool = true;

    fn text_type() -> FieldType {
        text_type("duration, size or number of positions", "", "2s")
    }
    fn parse(text: &str) -> Result<Self, InvalidText> {
        if let Ok(number) = text.parse::<u32>() {
            return Ok(Self::Positions(number));
        }
        if text.ends_with('B') {
            return Size::parse(text).map(Self::Bytes);
        }
        Duration::parse(text).map(Self::Time)
    }
    fn written(&self) -> String {
        match self {
            Self::Time(time) => time.written(),
            Self::Bytes(size) => size.written(),
            Self::Positions(number) => number.to_string(),
        }
    }
}

/// A word from a closed list, or a value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WordOr<W, T> {
    /// A word such as `auto`.
    Word(W),
    /// Any other value.
    Value(T),
}

impl<W: Lower, T: Lower> Lower for WordOr<W, T> {
    const UNIT: &'static str = T::UNIT;
    fn ty() -> FieldType {
        FieldType::Either(Box::new(T::ty()), Box::new(W::ty()))
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        let is_word = match (W::ty(), &node.kind) {
            (FieldType::Words(words), NodeKind::Scalar(scalar)) => words.contains(&&*scalar.text),
            _ => false,
        };
        if is_word {
            W::lower(node, cx).map(Self::Word)
        } else {
            T::lower(node, cx).map(Self::Value)
        }
    }
    fn show(&self) -> ShownValue {
        match self {
            Self::Word(word) => word.show(),
            Self::Value(value) => value.show(),
        }
    }
    fn number(&self) -> Option<u32> {
        match self {
            Self::Word(_) => None,
            Self::Value(value) => value.number(),
        }
    }
}

words! {
    /// Lets the proxy choose the value.
    Auto: "value", "values" { Auto = "auto" }
}

// ---- files ------------------------------------------------------------------------------------------------------------

/// A file that must exist.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FilePath {
    /// Path as written.
    pub written: String,
    /// Actual path. A relative path starts at the directory of the file that contains it.
    pub path: PathBuf,
}

impl Lower for FilePath {
    fn ty() -> FieldType {
        text_type("file", "", "tls/cert.pem")
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        let Some(written) = text(node, &Self::ty(), cx) else {
            // A block or list in this place is probably the content, such as users with their passwords.
            if cx.field() == "users" && !matches!(node.kind, NodeKind::Scalar(_)) {
                let content = cx.out.sources.slice(node.span).to_owned();
                cx.out.secrets.record_credential(node.span, &content);
            }
            return None;
        };
        let (path, shown) = resolve(&written, node.span, cx)?;
        if is_content(&written, cx.field()) && cx.reader.exists(&path) != Ok(true) {
            cx.out.secrets.record_credential(node.span, &written);
            let message = format!("`{}` takes the name of a file, not its content", cx.field());
            let label = "save this in a file, and write the path of that file here";
            cx.out
                .push(Diagnostic::error("E0601", message).at(node.span, label));
            return None;
        }
        let noun = match cx.field() {
            "cert" => "certificate file",
            "key" => "key file",
            "ca" => "certificate file of the authority",
            "crl" => "revocation list",
            _ => "file",
        };
        let exists = match cx.reader.exists(&path) {
            Ok(exists) => exists,
            Err(why) => {
                let diagnostic = Diagnostic::error("E0601", format!("the {noun} cannot be read"))
                    .at(node.span, why)
                    .help(
                        "let the user of the proxy enter every folder on the way, also behind symbolic links",
                    );
                cx.out.push(diagnostic);
                return Some(Self { written, path });
            }
        };
        if !exists {
            let diagnostic = Diagnostic::error("E0601", format!("{noun} not found"))
                .at(node.span, format!("no such file: {}", shown.display()))
                .because(Cause::NoFile);
            let near = cx.reader.similar(&path).map(|name| {
                let folder = std::path::Path::new(&written)
                    .parent()
                    .unwrap_or_else(|| std::path::Path::new(""));
                folder.join(name).display().to_string()
            });
            let relative = std::path::Path::new(&written).is_relative();
            let from = cx
                .out
                .sources
                .of(node.span)
                .map_or(Cow::Borrowed("the file"), |source| {
                    let name = std::path::Path::new(&source.name)
                        .file_name()
                        .map(|name| name.to_string_lossy().into_owned());
                    Cow::Owned(name.unwrap_or_else(|| source.name.clone()))
                });
            let note = match (relative, near) {
                (true, Some(near)) => {
                    advice!(
                        "relative paths start at the directory of {from}; did you mean " Meant("{near}") "?"
                    )
                }
                (true, None) => advice!("relative paths start at the directory of {from}"),
                (false, Some(near)) => advice!("did you mean " Meant("{near}") "?"),
                (false, None) => advice!("create the file, or name another"),
            };
            cx.out.push(diagnostic.note(note));
            // Continue, because the rest of the configuration can still be checked.
        }
        Some(Self { written, path })
    }
    fn show(&self) -> ShownValue {
        ShownValue::Text(self.written.clone())
    }
}

/// True if the value of a key for a file looks like what the file should contain: a key, a token or the line of a user.
fn is_content(written: &str, key: &str) -> bool {
    written.contains("-----BEGIN")
        || written.trim_end().contains('\n')
        || written.len() > 255
        || written.starts_with('{')
        || key == "users" && written.contains(':')
}

/// A file or directory that may be created later.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct OutputPath {
    /// Path as written.
    pub written: String,
    /// Actual path. A relative path starts at the directory of the file that contains it.
    pub path: PathBuf,
}

impl Lower for OutputPath {
    fn ty() -> FieldType {
        text_type("file", "", "/var/lib/bellwether/state.json")
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        let written = text(node, &Self::ty(), cx)?;
        let (path, _) = resolve(&written, node.span, cx)?;
        Some(Self { written, path })
    }
    fn show(&self) -> ShownValue {
        ShownValue::Text(self.written.clone())
    }
}

/// Actual path of a file, and the path as shown to people. They differ only in tests with their own root.
fn resolve(written: &str, span: Span, cx: &mut Cx<'_>) -> Option<(PathBuf, PathBuf)> {
    if cx.reader.has_no_files {
        let label = format!("remove `{}`", cx.field());
        cx.out
            .push(Diagnostic::error("E0601", crate::read::NO_FILES).at(span, label));
        return None;
    }
    cx.out.sources.noted.paths.push(span);
    let shown = cx.out.sources.directory(span).join(written);
    let shown = std::path::absolute(&shown).unwrap_or(shown);
    let opened = if std::path::Path::new(written).is_absolute() {
        cx.reader.rooted(&shown)
    } else {
        shown.clone()
    };
    cx.reader.inputs.note_named(&opened, &cx.path());
    Some((opened, shown))
}
