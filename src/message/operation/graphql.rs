//! GraphQL: finds the operation of a document that will be executed, and its type.
//!
//! A scanner, not a parser: it knows the exact tokens (names, punctuation, numbers, strings, block strings, comments),
//! the heads of definitions, and that brackets are balanced. That is sufficient, because the type of an operation is
//! its first word. The result is correct for valid documents; for invalid ones it does not matter, since no service
//! executes them. Source: the GraphQL specification of September 2025, sections 2 and 6.1.
//!
//! Requests have the forms of "GraphQL over HTTP": JSON with `query` and `operationName`, a batch of them, the bare document as
//! `application/graphql`, or URL parameters. A persisted document is known by its id alone.

use std::borrow::Cow;

use http::Method;
use serde_json::{Map, Value};

use super::json::{self, Unclear};
use super::{
    AvailableContent, Classification, ClassifiedBy, Head, Media, NameSet, Operation, is, media, reads, shown,
    unclear, writes,
};

/// Greatest nesting of brackets; a document with more is unclear.
const MAX_DEPTH: usize = 256;

/// Keys for the id of a persisted document.
const IDS: [&str; 3] = ["id", "documentId", "doc_id"];

/// Type of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GraphqlOperation {
    Query,
    Mutation,
    Subscription,
}

/// Classifies a request of a GraphQL route; `None` without any GraphQL, where the method decides.
pub(super) fn classify(
    persisted: &NameSet,
    head: &Head<'_>,
    content: AvailableContent<'_>,
) -> Option<Classification> {
    match head.method.as_str() {
        "GET" | "HEAD" => {
            let asked = match of_address(head.query) {
                Ok(None) => return None,
                Ok(Some(asked)) => asked,
                Err(Unclear) => return Some(unclear()),
            };
            Some(safely(asked.kind(persisted)))
        }
        "POST" | "QUERY" => Some(match of_content(persisted, head, content) {
            Err(answer) => answer,
            Ok(kind) if head.method == Method::POST => answer(kind),
            Ok(kind) => safely(kind),
        }),
        _ => None,
    }
}

const fn answer(kind: Result<GraphqlOperation, Unclear>) -> Classification {
    match kind {
        Ok(GraphqlOperation::Query) => reads(),
        Ok(GraphqlOperation::Subscription) => is(Operation::Read, ClassifiedBy::ContentSubscribes),
        Ok(GraphqlOperation::Mutation) => writes(),
        Err(Unclear) => unclear(),
    }
}

/// Classification for safe methods. "GET requests MUST NOT be used for executing mutation operations", and the same applies to
/// the other safe methods.
const fn safely(kind: Result<GraphqlOperation, Unclear>) -> Classification {
    match kind {
        Ok(GraphqlOperation::Mutation) => Classification::Refused,
        kind => answer(kind),
    }
}

fn of_content(
    persisted: &NameSet,
    head: &Head<'_>,
    content: AvailableContent<'_>,
) -> Result<Result<GraphqlOperation, Unclear>, Classification> {
    // Some servers prefer the URL to the content, so a request must use only one of them.
    if !matches!(of_address(head.query), Ok(None)) {
        return Err(unclear());
    }
    let media = media(head.headers);
    if media == Media::Other {
        return Err(unclear());
    }
    let bytes = shown(head, content)?;
    Ok(match media {
        Media::GraphQl => std::str::from_utf8(bytes)
            .map_err(|_invalid| Unclear)
            .and_then(|document| operation(document, None)),
        Media::Json => json::parse(bytes).and_then(|document| of_json(persisted, &document)),
        Media::Other => Err(Unclear),
    })
}

/// Type of one request, or of a batch: a mutation if any request is one, else a subscription if any is one.
fn of_json(persisted: &NameSet, document: &Value) -> Result<GraphqlOperation, Unclear> {
    let requests = match document {
        Value::Array(requests) if !requests.is_empty() => requests.as_slice(),
        Value::Object(_) => std::slice::from_ref(document),
        _ => return Err(Unclear),
    };
    let mut all = GraphqlOperation::Query;
    for request in requests {
        let asked = of_object(request.as_object().ok_or(Unclear)?)?;
        match asked.kind(persisted)? {
            GraphqlOperation::Mutation => return Ok(GraphqlOperation::Mutation),
            GraphqlOperation::Subscription => all = GraphqlOperation::Subscription,
            GraphqlOperation::Query => {}
        }
    }
    Ok(all)
}

/// GraphQL parameters of one request.
#[derive(Debug, Default)]
struct GraphqlRequest<'a> {
    document: Option<Cow<'a, str>>,
    operation_name: Option<Cow<'a, str>>,
    /// Ids of persisted documents.
    ids: Vec<Cow<'a, str>>,
    /// Id of an automatic persisted query: a hash, which the service compares with the document if there is one.
    hash: Option<Cow<'a, str>>,
}

impl GraphqlRequest<'_> {
    fn kind(&self, persisted: &NameSet) -> Result<GraphqlOperation, Unclear> {
        let known = |id: &Cow<'_, str>| persisted.has(id);
        if !self.ids.iter().all(known) {
            return Err(Unclear);
        }
        if let Some(document) = &self.document {
            return operation(document, self.operation_name.as_deref());
        }
        let by_hash = self.hash.as_ref().map(known);
        match (by_hash, self.ids.is_empty()) {
            (Some(true), _) | (None, false) => Ok(GraphqlOperation::Query),
            (Some(false), _) | (None, true) => Err(Unclear),
        }
    }
}

fn of_object(request: &Map<String, Value>) -> Result<GraphqlRequest<'_>, Unclear> {
    let text = |name| json::text(request, name).map(|text| text.map(Cow::Borrowed));
    let mut asked = GraphqlRequest {
        document: text("query")?,
        operation_name: text("operationName")?,
        ..GraphqlRequest::default()
    };
    for name in IDS {
        asked.ids.extend(text(name)?);
    }
    if let Some(extensions) = json::field(request, "extensions")? {
        let extensions = extensions.as_object().ok_or(Unclear)?;
        asked.hash = hash(extensions)?.map(Cow::Borrowed);
    }
    Ok(asked)
}

fn hash(extensions: &Map<String, Value>) -> Result<Option<&str>, Unclear> {
    let Some(persisted) = json::field(extensions, "persistedQuery")? else {
        return Ok(None);
    };
    json::text(persisted.as_object().ok_or(Unclear)?, "sha256Hash")
}

/// GraphQL parameters in the URL; `None` if there are none.
fn of_address(query: Option<&str>) -> Result<Option<GraphqlRequest<'static>>, Unclear> {
    let mut asked = GraphqlRequest::default();
    let mut any = false;
    for (name, value) in pairs(query.unwrap_or_default()) {
        let (name, value) = (name?, value?);
        let place = match &*name {
            "query" => &mut asked.document,
            "operationName" => &mut asked.operation_name,
            "extensions" => {
                let extensions = json::parse(value.as_bytes())?;
                let extensions = extensions.as_object().ok_or(Unclear)?;
                let Some(found) = hash(extensions)? else { continue };
                any = true;
                if asked.hash.replace(Cow::Owned(found.to_owned())).is_some() {
                    return Err(Unclear);
                }
                continue;
            }
            name if IDS.contains(&name) => {
                any = true;
                asked.ids.push(Cow::Owned(value));
                continue;
            }
            _ => continue,
        };
        any = true;
        if place.replace(Cow::Owned(value)).is_some() {
            return Err(Unclear);
        }
    }
    Ok(any.then_some(asked))
}

type DecodedText = Result<String, Unclear>;

/// Decoded names and values of a query string. An unescaped `;` is unclear, because only some servers take it for a separator.
fn pairs(query: &str) -> impl Iterator<Item = (DecodedText, DecodedText)> {
    let decode = |text: &str| {
        if text.contains(';') {
            return Err(Unclear);
        }
        let spaced = text.replace('+', " ");
        let decoded = percent_encoding::percent_decode_str(&spaced).decode_utf8();
        decoded.map(Cow::into_owned).map_err(|_invalid| Unclear)
    };
    query.split('&').filter(|pair| !pair.is_empty()).map(move |pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (decode(name), decode(value))
    })
}

/// Type of the operation that will be executed.
pub(super) fn operation(document: &str, name: Option<&str>) -> Result<GraphqlOperation, Unclear> {
    let name = name.filter(|name| !name.is_empty());
    let operations = Scanner { rest: document }.operations().ok_or(Unclear)?;
    let mut chosen = operations
        .iter()
        .filter(|(own, _)| name.is_none() || *own == name);
    match (chosen.next(), chosen.next()) {
        (Some((_, kind)), None) => Ok(*kind),
        _ => Err(Unclear),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GraphqlToken<'a> {
    Name(&'a str),
    Open(char),
    Close(char),
    At,
    Text,
    /// Numbers, and punctuation except brackets and `@`.
    Other,
    End,
}

/// Rest of a document. Every method returns `None` for invalid input.
struct Scanner<'a> {
    rest: &'a str,
}

impl<'a> Scanner<'a> {
    /// Names and types of all operations.
    fn operations(mut self) -> Option<Vec<(Option<&'a str>, GraphqlOperation)>> {
        let mut operations = Vec::new();
        loop {
            let mut token = self.next()?;
            // A description precedes the definition.
            if token == GraphqlToken::Text {
                token = self.next()?;
                if token == GraphqlToken::End {
                    return None;
                }
            }
            let kind = match token {
                GraphqlToken::End => return Some(operations),
                GraphqlToken::Open('{') => {
                    self.skip('{')?;
                    operations.push((None, GraphqlOperation::Query));
                    continue;
                }
                GraphqlToken::Name("fragment") => {
                    self.fragment()?;
                    continue;
                }
                GraphqlToken::Name("query") => GraphqlOperation::Query,
                GraphqlToken::Name("mutation") => GraphqlOperation::Mutation,
                GraphqlToken::Name("subscription") => GraphqlOperation::Subscription,
                // Type definitions, which are never executed, and invalid ones.
                _ => return None,
            };
            let mut token = self.next()?;
            let mut name = None;
            if let GraphqlToken::Name(own) = token {
                name = Some(own);
                token = self.next()?;
            }
            self.until_selected(token)?;
            operations.push((name, kind));
        }
    }

    /// Skips the rest of a fragment, after the word `fragment`.
    fn fragment(&mut self) -> Option<()> {
        let GraphqlToken::Name(_) = self.next()? else {
            return None;
        };
        let mut token = self.next()?;
        // Variables of fragments, which some servers support.
        if token == GraphqlToken::Open('(') {
            self.skip('(')?;
            token = self.next()?;
        }
        let (GraphqlToken::Name("on"), GraphqlToken::Name(_)) = (token, self.next()?) else {
            return None;
        };
        let token = self.next()?;
        self.until_selected(token)
    }

    /// Skips variables and directives, then the selection set.
    fn until_selected(&mut self, mut token: GraphqlToken<'a>) -> Option<()> {
        loop {
            match token {
                GraphqlToken::Open('{') => return self.skip('{'),
                GraphqlToken::Open('(') => self.skip('(')?,
                GraphqlToken::At => {
                    let GraphqlToken::Name(_) = self.next()? else {
                        return None;
                    };
                }
                _ => return None,
            }
            token = self.next()?;
        }
    }

    /// Skips to the bracket that closes `open`.
    fn skip(&mut self, open: char) -> Option<()> {
        let mut opened = vec![open];
        while let Some(&innermost) = opened.last() {
            match self.next()? {
                GraphqlToken::Open(bracket) if opened.len() < MAX_DEPTH => opened.push(bracket),
                GraphqlToken::Close(bracket) if closes(innermost, bracket) => _ = opened.pop(),
                GraphqlToken::Open(_) | GraphqlToken::Close(_) | GraphqlToken::End => return None,
                GraphqlToken::Name(_) | GraphqlToken::At | GraphqlToken::Text | GraphqlToken::Other => {}
            }
        }
        Some(())
    }

    fn next(&mut self) -> Option<GraphqlToken<'a>> {
        loop {
            let Some(first) = self.rest.chars().next() else {
                return Some(GraphqlToken::End);
            };
            let (token, length) = match first {
                '\u{feff}' | ' ' | '\t' | '\n' | '\r' | ',' => {
                    self.rest = self.rest.get(first.len_utf8()..)?;
                    continue;
                }
                '#' => {
                    let end = self.rest.find(['\n', '\r']).unwrap_or(self.rest.len());
                    let (comment, rest) = self.rest.split_at_checked(end)?;
                    // Older servers end a comment at these characters too.
                    if comment.contains(['\u{b}', '\u{c}', '\u{85}', '\u{2028}', '\u{2029}']) {
                        return None;
                    }
                    self.rest = rest;
                    continue;
                }
                '{' | '(' | '[' => (GraphqlToken::Open(first), 1),
                '}' | ')' | ']' => (GraphqlToken::Close(first), 1),
                '@' => (GraphqlToken::At, 1),
                '!' | '$' | '&' | ':' | '=' | '|' => (GraphqlToken::Other, 1),
                '.' if self.rest.starts_with("...") => (GraphqlToken::Other, 3),
                'a'..='z' | 'A'..='Z' | '_' => {
                    let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
                    let end = self.rest.find(|c| !word(c)).unwrap_or(self.rest.len());
                    (GraphqlToken::Name(self.rest.get(..end)?), end)
                }
                '-' | '0'..='9' => {
                    let number = |c: char| c.is_ascii_digit() || matches!(c, '-' | '+' | '.' | 'e' | 'E');
                    let end = self.rest.find(|c| !number(c)).unwrap_or(self.rest.len());
                    (GraphqlToken::Other, end)
                }
                '"' if self.rest.starts_with("\"\"\"") => (GraphqlToken::Text, block_string(self.rest)?),
                '"' => (GraphqlToken::Text, string(self.rest)?),
                _ => return None,
            };
            self.rest = self.rest.get(length..)?;
            return Some(token);
        }
    }
}

const fn closes(open: char, close: char) -> bool {
    matches!((open, close), ('{', '}') | ('(', ')') | ('[', ']'))
}

/// Length of a string `"…"`, including the quotes. `\u0022` does not end it, because escapes are decoded later.
fn string(text: &str) -> Option<usize> {
    let mut chars = text.char_indices().skip(1);
    while let Some((at, character)) = chars.next() {
        match character {
            '"' => return Some(at + 1),
            '\n' | '\r' => return None,
            '\\' => {
                let (_, escaped) = chars.next()?;
                if !matches!(escaped, '"' | '\\' | '/' | 'b' | 'f' | 'n' | 'r' | 't' | 'u') {
                    return None;
                }
            }
            _ => {}
        }
    }
    None
}

/// Length of a block string `"""…"""`, including the quotes. Its only escape is `\"""`.
fn block_string(text: &str) -> Option<usize> {
    let mut at = 3;
    loop {
        let rest = text.get(at..)?;
        let quotes = rest.find("\"\"\"")?;
        at += quotes + 3;
        if !rest.get(..quotes)?.ends_with('\\') {
            return Some(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn kind(document: &str) -> Option<GraphqlOperation> {
        operation(document, None).ok()
    }

    #[test]
    fn the_first_word_of_an_operation_says_what_it_is() {
        for (document, expected) in [
            ("{ a }", GraphqlOperation::Query),
            ("query { a }", GraphqlOperation::Query),
            ("query Q { a }", GraphqlOperation::Query),
            (
                "query Q($a: In = {b: [1, 2], c: \"}\"}, $d: [Int!]! = []) @d(x: {y: 1}) @e { a(b: $a) { c ...F } }",
                GraphqlOperation::Query,
            ),
            ("mutation { a }", GraphqlOperation::Mutation),
            ("mutation M @live { a }", GraphqlOperation::Mutation),
            ("subscription S { a }", GraphqlOperation::Subscription),
            ("query mutation { a }", GraphqlOperation::Query),
            ("mutation query { query }", GraphqlOperation::Mutation),
            ("query { mutation { delete } }", GraphqlOperation::Query),
            (
                "fragment F on Mutation { mutation } query { ...F }",
                GraphqlOperation::Query,
            ),
            (
                "query { ...F } fragment F($a: Int = 1) on T @d { ... on U { a } ... @include(if: true) { b } }",
                GraphqlOperation::Query,
            ),
            (
                "\"Says what it does.\" mutation M { a }",
                GraphqlOperation::Mutation,
            ),
            (
                "\"\"\"\nquery { a }\n\"\"\"\nmutation M { a }",
                GraphqlOperation::Mutation,
            ),
            (",,\u{feff}query,{,a,}", GraphqlOperation::Query),
        ] {
            assert_eq!(kind(document), Some(expected), "{document}");
        }
    }

    #[test]
    fn strings_and_comments_hide_nothing() {
        for (document, expected) in [
            ("# mutation { a }\nquery { a }", GraphqlOperation::Query),
            ("# query { a } \r mutation { a }", GraphqlOperation::Mutation),
            ("#\nmutation { a }", GraphqlOperation::Mutation),
            ("query { a(b: \"} mutation { c\") }", GraphqlOperation::Query),
            (r#"query { a(b: "\"} mutation { c") }"#, GraphqlOperation::Query),
            (r#"query { a(b: "\\") } # "}"#, GraphqlOperation::Query),
            (
                r#"query { a(b: "\u0022} mutation { c") }"#,
                GraphqlOperation::Query,
            ),
            (
                "query { a(b: \"\"\"} mutation { \" \"\" c\"\"\") }",
                GraphqlOperation::Query,
            ),
            (
                r#"query { a(b: """\"""} mutation {""") }"#,
                GraphqlOperation::Query,
            ),
            ("query { a(b: \"\", c: \"\"\"\"\"\") }", GraphqlOperation::Query),
            ("query { a # }\n }", GraphqlOperation::Query),
        ] {
            assert_eq!(kind(document), Some(expected), "{document}");
        }
        // In a block string a backslash before the quotes escapes them, whatever stands before it.
        assert_eq!(kind(r#"query { a(b: """ \\""") }"#), None);
        assert_eq!(
            kind(r#"query { a(b: """ \\""" """) }"#),
            Some(GraphqlOperation::Query)
        );
    }

    #[test]
    fn the_name_picks_the_operation() {
        let document = "query A { a } mutation B { b } fragment F on T { x } subscription C { c }";
        let named = |name| operation(document, Some(name));
        assert_eq!(named("A"), Ok(GraphqlOperation::Query));
        assert_eq!(named("B"), Ok(GraphqlOperation::Mutation));
        assert_eq!(named("C"), Ok(GraphqlOperation::Subscription));
        assert_eq!(named("F"), Err(Unclear));
        assert_eq!(named("a"), Err(Unclear));
        assert_eq!(named(""), Err(Unclear), "as without a name");
        assert_eq!(operation(document, None), Err(Unclear), "which of three?");
        assert_eq!(operation("query A { a }", None), Ok(GraphqlOperation::Query));
        assert_eq!(operation("query A { a }", Some("")), Ok(GraphqlOperation::Query));
        assert_eq!(operation("{ a }", Some("A")), Err(Unclear));
        assert_eq!(
            operation("query A { a } mutation A { a }", Some("A")),
            Err(Unclear)
        );
    }

    #[test]
    fn what_is_not_understood_is_said_to_be() {
        for document in [
            "",
            "query",
            "query {",
            "query { a ]",
            "query { a } }",
            "query ( { a }",
            "query Q R { a }",
            "query @ { a }",
            "query $a { a }",
            "type Query { a: Int }",
            "extend schema { query: Q }",
            "fragment F { a }",
            "fragment F on { a }",
            "fragment F on T { a }",
            "{ a(b: \"open) }",
            "{ a(b: \"line\n\") }",
            "{ a(b: \"\\x\") }",
            "{ a(b: \"\"\"open\"\") }",
            "{ a % b }",
            "{ a .. b }",
            "\"only a description\"",
            "# to old servers the line ends here\u{2028}mutation { a }\n{ a }",
            "qu\u{e9}ry { a }",
        ] {
            assert_eq!(kind(document), None, "{document}");
        }
        let deep = |depth| format!("{}a{}", "{ a ".repeat(depth), "}".repeat(depth));
        assert_eq!(kind(&deep(MAX_DEPTH)), Some(GraphqlOperation::Query));
        assert_eq!(kind(&deep(MAX_DEPTH + 1)), None);
    }

    /// Text that may stand inside a selection: whatever it holds, it changes nothing.
    fn filling() -> impl Strategy<Value = String> {
        let piece = prop_oneof![
            Just("a ".to_owned()),
            Just("mutation ".to_owned()),
            Just("... on Mutation { b } ".to_owned()),
            Just("b(c: {d: [1.5e-3, true, $e]}) @skip(if: false) ".to_owned()),
            "# [a-z{}()\"]{0,12}".prop_map(|comment| format!("{comment}\n")),
            "[^\"\\\\\n\r]{0,12}".prop_map(|text| format!("c(d: \"{text}\") ")),
            "[^\"\\\\]{0,12}".prop_map(|text| format!("c(d: \"\"\"{text}\"\"\") ")),
            "[{}()\"#]{0,6}".prop_map(|text| format!("c(d: \"{}\") ", text.replace('"', "\\\""))),
        ];
        proptest::collection::vec(piece, 0..6).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn any_text_is_answered(document in ".{0,120}", name in proptest::option::of("[A-Z]{0,2}")) {
            let _answer = operation(&document, name.as_deref());
        }

        #[test]
        fn tokens_in_any_order_are_answered(
            document in "(\\{|\\}|\\(|\\)|\"|\"\"\"|\\\\|#|\n|query|mutation|fragment| on |@|a| ){0,30}",
        ) {
            let _answer = kind(&document);
        }

        #[test]
        fn what_stands_inside_changes_nothing(inside in filling(), other in filling(), first in any::<bool>()) {
            let one = format!("query A {{ {inside} x }}");
            let two = format!("mutation B {{ {other} x }}");
            let document = if first { format!("{one} {two}") } else { format!("{two}\n{one}") };
            prop_assert_eq!(operation(&document, Some("A")), Ok(GraphqlOperation::Query), "{}", document);
            prop_assert_eq!(operation(&document, Some("B")), Ok(GraphqlOperation::Mutation), "{}", document);
            prop_assert_eq!(operation(&document, None), Err(Unclear));
        }
    }
}
