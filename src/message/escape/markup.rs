//! Places of values in HTML and XML, found in one pass through the states of the tokenizer of the HTML standard.
//!
//! The text alone does not always decide the state: a value may be empty, `<noscript>` depends on the browser's settings, and
//! in `<svg>` it depends on the tree whether `<style>` has raw text. Then every possible state is followed. A tokenizer from a
//! library can be neither copied for that nor asked for its state.
//!
//! Invariant: a place is one whose encoding is harmless in every state that a browser may be in.

use super::url::UrlState;
use super::{Spot, UrlPart, VALUE};

/// Greatest number of states that are followed. With more, no further place is told.
const MAX_READINGS: usize = 16;

/// Place of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MarkupPlace {
    /// Text, a comment, or an ordinary attribute.
    Text,
    /// An attribute that holds a URL.
    Url(UrlPart),
    /// A script or a style.
    Script,
    /// A name, a document inside an attribute, or one of several places that need different encodings.
    Unknown,
}

impl MarkupPlace {
    fn or(self, other: Self) -> Self {
        match (self, other) {
            (Self::Text, place) | (place, Self::Text) => place,
            _ if self == other => self,
            _ => Self::Unknown,
        }
    }
}

/// All states that the beginning of a document may lead to; none if they are too many.
#[derive(Debug)]
pub(super) struct MarkupScanner(Vec<Tokenizer>);

impl MarkupScanner {
    pub(super) fn new(is_xml: bool) -> Self {
        Self(vec![Tokenizer {
            is_xml,
            ..Tokenizer::default()
        }])
    }

    fn text(&mut self, text: &str) {
        for byte in text.bytes() {
            for index in 0..self.0.len() {
                if let Some(other) = self.0[index].step(byte.to_ascii_lowercase()) {
                    self.0.push(other);
                }
            }
            if self.0.len() > 1 {
                self.merge();
            }
        }
    }

    /// Passes the text before a value and the value, and returns its place.
    pub(super) fn value(&mut self, spot: Spot<'_>) -> MarkupPlace {
        self.text(spot.before);
        let before = spot
            .before
            .trim_end_matches(|c: char| c.is_ascii_alphanumeric() || c == '#');
        let may_be_reference = before.ends_with('&') && !spot.is_absolute;
        let places = self.0.iter().map(|reading| match reading.place(spot) {
            // The value could complete a character reference, such as that of a quote.
            MarkupPlace::Script
                if may_be_reference && !matches!(reading.state, TokenizerState::RawText(_)) =>
            {
                MarkupPlace::Unknown
            }
            place => place,
        });
        let place = places.reduce(MarkupPlace::or).unwrap_or(MarkupPlace::Unknown);
        if place == MarkupPlace::Unknown {
            self.text("_");
            return place;
        }
        if spot.is_absolute {
            self.text("/");
        }
        let may_skip_value = spot
            .after
            .chars()
            .next()
            .is_none_or(|next| next.is_ascii_whitespace() || "\"'".contains(next));
        for index in 0..self.0.len() {
            let if_empty = self.0[index];
            self.0[index].step(VALUE);
            match if_empty.state {
                TokenizerState::AttributeValue(..) => {}
                TokenizerState::BeforeValue(_) if !may_skip_value => {}
                _ => self.0.push(if_empty),
            }
        }
        self.merge();
        place
    }

    fn merge(&mut self) {
        for index in (1..self.0.len()).rev() {
            if self.0[..index].contains(&self.0[index]) {
                self.0.swap_remove(index);
            }
        }
        if self.0.len() > MAX_READINGS {
            self.0.clear();
        }
    }
}

/// The last 16 bytes of a text. No name that matters is as long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tail {
    bytes: [u8; 16],
    length: usize,
}

impl Tail {
    fn push(&mut self, byte: u8) {
        if self.length == self.bytes.len() {
            self.bytes.copy_within(1.., 0);
            self.length -= 1;
        }
        self.bytes[self.length] = byte;
        self.length += 1;
    }

    fn get(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum TokenizerState {
    #[default]
    Data,
    TagOpen,
    EndTagOpen,
    TagName,
    BeforeAttribute,
    SelfClosing,
    AttributeName(AttributeKind),
    AfterAttributeName(AttributeKind),
    BeforeValue(AttributeKind),
    /// With its quote, if it has one.
    AttributeValue(AttributeKind, Option<u8>, UrlState),
    /// After `<!`.
    Declaration,
    /// With the number of dashes, up to two, with which a comment in HTML could end. `--!` counts as three.
    Comment(u8),
    /// At the beginning of a comment, which `>` and `->` end.
    CommentStart(u8),
    /// A doctype, or what is read as a comment up to the next `>`.
    BogusComment,
    /// With the number of closing brackets.
    Cdata(u8),
    /// A processing instruction of XML; true after a question mark.
    Instruction(bool),
    /// Content of an element that only its own end tag ends.
    RawText(ScriptEscape),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AttributeKind {
    Plain,
    Url,
    Script,
    /// A document, or a URL whose scheme is hidden by character references.
    Opaque,
}

/// After `<!--` and `<script>` in a script, the next `</script>` does not end it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScriptEscape {
    None,
    Single,
    Double,
}

/// One way to read a document.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tokenizer {
    is_xml: bool,
    state: TokenizerState,
    /// Text of the state so far, where it matters.
    seen: Tail,
    /// Name of the current tag, or of the element with raw text.
    tag: Tail,
    is_end_tag: bool,
    open: OpenElements,
}

/// As much of the tree as the tokenizer depends on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct OpenElements {
    scripts: u32,
    styles: u32,
    /// An `svg` or `math`, and the elements in it. They stay open unless their tags are balanced.
    foreign: u32,
    /// Inside a `select` or `frameset`, browsers may ignore tags.
    ignores_tags: bool,
}

impl OpenElements {
    fn start(&mut self, name: &[u8]) {
        self.scripts += u32::from(name == b"script");
        self.styles += u32::from(name == b"style");
        self.foreign += u32::from(self.foreign > 0 || matches!(name, b"svg" | b"math"));
        self.ignores_tags |= matches!(name, b"select" | b"frameset");
    }

    fn end(&mut self, name: &[u8]) {
        self.scripts = self.scripts.saturating_sub(u32::from(name == b"script"));
        self.styles = self.styles.saturating_sub(u32::from(name == b"style"));
        if self.foreign > 1 || matches!(name, b"svg" | b"math") {
            self.foreign = self.foreign.saturating_sub(1);
        }
        self.ignores_tags &= name != b"select";
    }
}

impl Tokenizer {
    fn place(&self, spot: Spot<'_>) -> MarkupPlace {
        use TokenizerState::*;
        let of_attribute = |kind, url: UrlState| match kind {
            AttributeKind::Plain => MarkupPlace::Text,
            AttributeKind::Url => MarkupPlace::Url(url.part(spot)),
            AttributeKind::Script => MarkupPlace::Script,
            AttributeKind::Opaque => MarkupPlace::Unknown,
        };
        match self.state {
            BeforeValue(kind) => of_attribute(kind, UrlState::Start),
            AttributeValue(kind, _, url) => of_attribute(kind, url),
            RawText(_) if self.is_inside_raw_tag() => MarkupPlace::Unknown,
            Data | RawText(_) | CommentStart(_) | Comment(_) | Cdata(_) => {
                match self.open.scripts + self.open.styles {
                    0 => MarkupPlace::Text,
                    _ => MarkupPlace::Script,
                }
            }
            _ => MarkupPlace::Unknown,
        }
    }

    /// True if a value could complete something that changes the state of raw text.
    fn is_inside_raw_tag(&self) -> bool {
        self.seen.get().strip_prefix(b"<").is_some_and(|begun| {
            let is_end = begun
                .strip_prefix(b"/")
                .is_some_and(|name| self.tag.get().starts_with(name));
            is_end || b"script".starts_with(begun) || matches!(begun, b"!" | b"!-")
        })
    }

    fn enter(&mut self, state: TokenizerState) {
        self.state = state;
        self.seen = Tail::default();
        if state == TokenizerState::Data {
            self.tag = Tail::default();
            self.is_end_tag = false;
        }
    }

    /// Reads a byte in lower case. Returns a second way to read it, if there is one.
    fn step(&mut self, byte: u8) -> Option<Self> {
        use TokenizerState::*;
        let begins_name = byte.is_ascii_alphabetic() || (self.is_xml && (byte == b'_' || !byte.is_ascii()));
        match (self.state, byte) {
            (Data | TagOpen, b'<') => self.enter(TagOpen),
            (Data, _) => {}
            (TagOpen, b'/') => self.enter(EndTagOpen),
            (TagOpen, b'!') => self.enter(Declaration),
            (TagOpen, b'?') if self.is_xml => self.enter(Instruction(false)),
            (TagOpen | EndTagOpen, _) if begins_name => {
                self.is_end_tag = self.state == EndTagOpen;
                self.tag.push(byte);
                self.enter(TagName);
            }
            (EndTagOpen | Declaration | BogusComment | Cdata(2) | Instruction(true), b'>')
            | (CommentStart(_) | Comment(2..), b'>') => self.enter(Data),
            (TagOpen, b'?') | (EndTagOpen | BogusComment, _) => self.enter(BogusComment),
            (TagOpen, _) => self.enter(Data),
            (Declaration, _) => return self.declaration(byte),
            (CommentStart(0), b'-') => self.state = CommentStart(1),
            (CommentStart(_) | Comment(1 | 2), b'-') => self.state = Comment(2),
            (Comment(_), b'-') => self.state = Comment(1),
            (Comment(2), b'!') => self.state = Comment(3),
            (CommentStart(_) | Comment(_), _) => self.state = Comment(0),
            (Cdata(brackets), b']') => self.state = Cdata(2.min(brackets + 1)),
            (Cdata(_), _) => self.state = Cdata(0),
            (Instruction(_), _) => self.state = Instruction(byte == b'?'),
            (RawText(escape), _) => return self.raw_text(escape, byte),
            _ => return self.inside_tag(byte),
        }
        None
    }

    fn declaration(&mut self, byte: u8) -> Option<Self> {
        use TokenizerState::*;
        self.seen.push(byte);
        match self.seen.get() {
            b"--" if self.is_xml => self.enter(Comment(0)),
            b"--" => self.enter(CommentStart(0)),
            b"[cdata[" if self.is_xml => self.enter(Cdata(0)),
            b"[cdata[" => {
                self.enter(BogusComment);
                let state = Cdata(0);
                return (self.open.foreign > 0).then_some(Self { state, ..*self });
            }
            begun if begun == b"-" || b"[cdata[".starts_with(begun) => {}
            _ => self.enter(BogusComment),
        }
        None
    }

    fn inside_tag(&mut self, byte: u8) -> Option<Self> {
        use TokenizerState::*;
        let is_blank = byte.is_ascii_whitespace();
        match (self.state, byte) {
            (AttributeValue(_, Some(quote), _), _) if byte == quote => self.enter(BeforeAttribute),
            (AttributeValue(kind, quote @ Some(_), url), _) => self.attribute_value(kind, quote, url, byte),
            (_, b'>') => return self.finish_tag(),
            (AttributeName(kind) | AfterAttributeName(kind), _) if is_blank => {
                self.enter(AfterAttributeName(kind));
            }
            (BeforeValue(_), _) if is_blank => {}
            _ if is_blank => self.enter(BeforeAttribute),
            (BeforeValue(kind), b'"' | b'\'') => {
                self.enter(AttributeValue(kind, Some(byte), UrlState::Start));
            }
            (BeforeValue(kind), _) => self.attribute_value(kind, None, UrlState::Start, byte),
            (AttributeValue(kind, _, url), _) => self.attribute_value(kind, None, url, byte),
            (_, b'/') => self.enter(SelfClosing),
            // The prefix of a namespace.
            (TagName, b':') if self.is_xml => self.tag = Tail::default(),
            (TagName, _) => self.tag.push(byte),
            (AttributeName(kind) | AfterAttributeName(kind), b'=') => self.enter(BeforeValue(kind)),
            (AttributeName(kind), b':') => self.enter(AttributeName(kind)),
            _ => {
                self.seen.push(byte);
                self.state = AttributeName(match self.seen.get() {
                    [b'o', b'n', ..] | b"style" => AttributeKind::Script,
                    _ if self.state == AttributeName(AttributeKind::Script) => AttributeKind::Script,
                    b"href" | b"src" | b"action" | b"formaction" => AttributeKind::Url,
                    b"data" if self.tag.get() == b"object" => AttributeKind::Url,
                    b"srcdoc" => AttributeKind::Opaque,
                    _ => AttributeKind::Plain,
                });
            }
        }
        None
    }

    fn attribute_value(&mut self, mut kind: AttributeKind, quote: Option<u8>, url: UrlState, byte: u8) {
        let next = url.after(byte);
        match (kind, next, self.seen.get()) {
            (AttributeKind::Url, UrlState::FirstSegment, _) if byte == b'&' => kind = AttributeKind::Opaque,
            (AttributeKind::Url, UrlState::Scheme, b"data") => kind = AttributeKind::Opaque,
            (AttributeKind::Url | AttributeKind::Plain, UrlState::Scheme, b"javascript") => {
                kind = AttributeKind::Script;
            }
            _ => {}
        }
        match next {
            // A value may be empty, and then hides no scheme.
            UrlState::FirstSegment if byte == VALUE || byte.is_ascii_whitespace() => {}
            UrlState::FirstSegment => self.seen.push(byte),
            _ => self.seen = Tail::default(),
        }
        self.state = TokenizerState::AttributeValue(kind, quote, next);
    }

    fn finish_tag(&mut self) -> Option<Self> {
        let before = *self;
        let name = before.tag.get();
        self.enter(TokenizerState::Data);
        if before.is_end_tag {
            self.open.end(name);
            return None;
        }
        let is_foreign = self.is_xml || self.open.foreign > 0;
        let may_be_empty = is_foreign || matches!(name, b"svg" | b"math");
        if !(may_be_empty && before.state == TokenizerState::SelfClosing) {
            self.open.start(name);
        }
        let may_have_markup = match name {
            _ if self.is_xml => return None,
            b"noscript" => true,
            b"script" => is_foreign,
            b"style" | b"title" | b"textarea" | b"xmp" | b"iframe" | b"noembed" | b"noframes"
            | b"plaintext" => is_foreign || self.open.ignores_tags,
            _ => return None,
        };
        let with_markup = std::mem::replace(self, before);
        self.open.start(name);
        self.enter(TokenizerState::RawText(ScriptEscape::None));
        may_have_markup.then_some(with_markup)
    }

    fn raw_text(&mut self, escape: ScriptEscape, byte: u8) -> Option<Self> {
        let ends_name = byte.is_ascii_whitespace() || matches!(byte, b'/' | b'>');
        let (seen, name) = (self.seen.get(), self.tag.get());
        let is_end_tag = ends_name && seen.strip_prefix(b"</") == Some(name) && name != b"plaintext";
        self.state = TokenizerState::RawText(match (escape, byte) {
            (ScriptEscape::Double, _) if is_end_tag => ScriptEscape::Single,
            _ if is_end_tag => {
                self.is_end_tag = true;
                self.enter(TokenizerState::TagName);
                return self.inside_tag(byte);
            }
            (ScriptEscape::None, b'-') if seen == b"<!-" && name == b"script" => ScriptEscape::Single,
            (ScriptEscape::Single, _) if ends_name && seen == b"<script" => ScriptEscape::Double,
            (_, b'>') if seen.ends_with(b"--") => ScriptEscape::None,
            _ => escape,
        });
        // Only the beginning of a tag and dashes are kept, so that readings become equal again.
        let is_in_tag = seen.starts_with(b"<") && byte != VALUE;
        if byte == b'<' || !(is_in_tag || byte == b'-') {
            self.seen = Tail::default();
        }
        if is_in_tag || matches!(byte, b'<' | b'-') {
            self.seen.push(byte);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::MarkupPlace::{Script, Text, Unknown, Url};
    use super::*;

    /// Place after the beginning of a document, in which `§` is a value.
    fn place(is_xml: bool, text: &str) -> MarkupPlace {
        let mut scanner = MarkupScanner::new(is_xml);
        let places = text.split('§').map(|before| {
            scanner.value(Spot {
                before,
                after: "",
                is_path: false,
                is_absolute: false,
            })
        });
        places.fold(Unknown, |_, last| last)
    }

    #[test]
    fn html_is_read_as_browsers_read_it() {
        for (text, expected) in [
            ("<svg/onload=\"f('", Script),
            ("<p class='a'ONCLICK = f('", Script),
            ("<p\u{c}onanimationiteration='", Script),
            ("<p = onclick='", Script),
            ("<p a=\"onclick='", Text),
            ("<textarea><!--</textarea><body onload='", Script),
            ("<title><a b='</TITLE ><script>'", Script),
            ("<textarea></textareas><a onclick='", Text),
            ("<!--><body onload='", Script),
            ("<!---><body onload='", Script),
            ("<!-- --!><body onload='", Script),
            ("<!--!><body onload='", Text),
            ("<?x <!-- ><body onload='", Script),
            ("</ <!-- ><body onload='", Script),
            ("<![CDATA[><body onload='", Script),
            ("<<script/>'", Script),
            ("<script></scripts>'", Script),
            ("<script><!--<script></script>'", Script),
            ("<script><!--<script>--></script>", Text),
            ("<script><!--</script>", Text),
            ("<script>for (;i<n;) f('§')</script><p>", Text),
            ("<svg><title>a</title><path/></svg><script>i<n;'</script>", Text),
            ("<svg><style/><a onclick='", Script),
            ("<svg><title><a onclick='", Script),
            ("<svg><script><![CDATA[</script>", Script),
            ("<select><title><script>'", Script),
            (
                "<noscript><a href='/",
                Url(UrlPart::Segment { is_required: false }),
            ),
            ("<noscript><!--</noscript><a onclick='", Script),
            (
                "<a xlink:href=",
                Url(UrlPart::FirstSegment { is_required: false }),
            ),
            ("<a href=' Java\tScript:f(\"", Script),
            ("<a title=§ href=/?a=", Url(UrlPart::Query)),
        ] {
            assert_eq!(place(false, text), expected, "{text}");
        }
    }

    #[test]
    fn xml_has_no_raw_text() {
        for (text, expected) in [
            (
                "<?xml version='1.0'?><title><a href='",
                Url(UrlPart::FirstSegment { is_required: false }),
            ),
            ("<?a > <!-- ?><h:script>'", Script),
            ("<script/>", Text),
            ("<script><![CDATA[</script>", Script),
            ("<a><![CDATA[<b ", Text),
            ("<!--><a onclick='", Text),
        ] {
            assert_eq!(place(true, text), expected, "{text}");
        }
    }

    #[test]
    fn a_place_that_cannot_be_told_is_unknown() {
        for text in [
            "<",
            "<a ",
            "<a on",
            "<a onclick='f(\"&#",
            "<!doctype ",
            "<script>a<",
            "<title></ti",
            "<iframe srcdoc='",
            "<a href='data:text/html,",
            "<a href='&#106;avascript:",
            "<a id=§ title='a ",
            "<noscript><a href='</noscript><script>",
        ] {
            assert_eq!(place(false, text), Unknown, "{text}");
        }
    }

    #[test]
    fn many_values_leave_few_readings() {
        for text in [
            "<p title='§a§b§c ",
            "<script>'§-§x",
            "<!-- §-",
            "<a href=§/§ b=§>",
        ] {
            assert_ne!(
                place(false, &format!("{text}{}", "§x".repeat(50))),
                Unknown,
                "{text}"
            );
        }
    }
}
