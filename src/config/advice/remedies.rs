//! Edits for problems whose advice is no single suggestion, by their code.

use super::draft::Draft;
use super::edit::{EditKind, TextEdit};
use super::place::{TreePlace, line_around};
use super::{directives, equivalence, pasted, paths};
use crate::Cause;
use crate::diagnostic::{Diagnostic, Span};
use crate::table::FieldType;
use crate::yaml::NodeKind;
use crate::{examples, flow, invisible};

/// Edits that may mend a problem, the most likely first.
pub(super) fn edits(draft: &Draft, problem: &Diagnostic) -> Vec<TextEdit> {
    let mut edits = of_text(draft, problem).unwrap_or_default();
    if let Some(place) = draft.place(problem.span()) {
        // A list whose dashes are not indented has the position of its first item.
        let list = place
            .outwards()
            .find(|outer| matches!(outer.node.kind, NodeKind::List(_)));
        let place = list
            .filter(|_| problem.cause == Some(Cause::List))
            .unwrap_or(&place);
        if pasted::needs_work_by_hand(problem, place.node) {
            return Vec::new();
        }
        let other = problem
            .secondary
            .first()
            .and_then(|label| draft.place(label.span));
        edits.extend(corrections(problem, place, other.as_ref()).into_iter().flatten());
        edits.extend(
            choices(problem, place, other.as_ref())
                .into_iter()
                .flatten()
                .map(TextEdit::example),
        );
    }
    edits
}

/// Edits that need no tree, because the text may not be YAML.
fn of_text(draft: &Draft, problem: &Diagnostic) -> Option<Vec<TextEdit>> {
    let span = problem.span();
    let (file, text) = (span.file()?, &draft.sources.of(span)?.text);
    let range = line_around(text, span.start());
    let line = text.get(range.clone())?.trim_end_matches(['\r', '\n']);
    let marked = draft.sources.slice(span);
    let part = |from: usize, to: usize, new: &str| {
        TextEdit::replace(Span::new(file, range.start + from, range.start + to), new)
    };
    let indent = |width: usize| part(0, line.len() - line.trim_start().len(), &" ".repeat(width));
    Some(match (problem.code, &problem.cause) {
        (_, Some(Cause::Indent(width))) => vec![indent(*width)],
        ("E0102", _) => {
            let above = text
                .get(..range.start)?
                .lines()
                .rfind(|line| !line.trim().is_empty())?;
            let key = above.len() - above.trim_start_matches([' ', '-']).len();
            let sibling = key + if above.trim_end().ends_with(':') { 2 } else { 0 };
            (0..=sibling).rev().step_by(2).take(6).map(indent).collect()
        }
        ("E0103", Some(Cause::Unclosed(close))) => {
            let close = &*close.to_string();
            let code = line.split(" #").next()?.trim_end();
            let ends = [code.trim_end_matches([']', '}', ' ']).len(), code.len()];
            ends.map(|end| part(end, end, if close == "}" { " }" } else { close }))
                .into()
        }
        ("E0107", _) => {
            vec![TextEdit::replace(Span::new(file, text.len(), text.len()), examples::FIRST_FILE).example()]
        }
        ("E0108", _) if marked == line.trim() => vec![part(0, range.len(), "")],
        ("E0108", _) => vec![TextEdit::replace(span.part(0, marked.len() + 1), "")],
        ("E0111", _) => vec![part(0, line.len(), &invisible::retyped(line))],
        (_, Some(Cause::Unescaped)) => {
            let is_double = draft.sources.slice(draft.place(span)?.node.span).starts_with('"');
            vec![TextEdit::replace(span.part(0, 0), if is_double { "\\\\" } else { "\\" }).example()]
        }
        (_, Some(Cause::Unclosed(close))) => {
            vec![TextEdit::replace(span, format!("{marked}{close}"))]
        }
        ("E0316", _) if marked.len() == 1 => vec![TextEdit::replace(
            span,
            format!("%{:02X}", marked.bytes().next()?),
        )],
        _ => return None,
    })
}

/// The list for a condition that has several values in one text, such as `GET,POST`.
fn as_list(place: &TreePlace<'_>) -> Option<String> {
    place.inside("route.match")?;
    let words = place
        .node
        .text()?
        .split([',', ' '])
        .filter(|word| !word.is_empty());
    let words: Vec<_> = words.map(flow::scalar).collect();
    (words.len() > 1).then(|| format!("[{}]", words.join(", ")))
}

/// Edits that keep what the file says.
fn corrections(
    problem: &Diagnostic,
    place: &TreePlace<'_>,
    other: Option<&TreePlace<'_>>,
) -> Vec<Option<TextEdit>> {
    let value = || flow::line(place.node);
    let translated = |edit: Option<TextEdit>| Some(edit?.guess_unless(equivalence::holds(place)));
    match problem.code {
        "E0106" if place.outwards().count() == 2 => {
            vec![place.swap(&format!("{}: {}", flow::scalar(place.name()), value()))]
        }
        "E0201"
            if place.name() == "backup"
                && place.node.text() == Some("true")
                && place.inside("endpoint").is_some() =>
        {
            vec![place.swap("priority: 1")]
        }
        "E0203" => reshaped(place),
        _ if problem.cause == Some(Cause::Needless) => vec![translated(place.remove())],
        "E0209" => vec![directives::pair_of_keys(place)],
        "E0207" => vec![
            directives::pair_of_keys(place),
            translated(directives::ssl_switch(place)),
            translated(directives::job(place)),
            // Where a job could not be translated, its other name alone does not do it.
            renamed(problem, place)
                .map(|edit| edit.guess_unless(place.inside("route").is_none() && equivalence::holds(place))),
        ],
        "E0305" | "E0306" | "E0316" if let Some(list) = as_list(place) => {
            vec![Some(place.set(&list).guess())]
        }
        "E0305" => vec![
            place
                .node
                .text()
                .map(|text| place.set(&flow::scalar(&crate::jobs::templates(text))).guess()),
        ],
        "E0306" => vec![directives::endpoint(place)],
        "E0314" if place.name().eq_ignore_ascii_case("host") => {
            let edits = place.outwards().find(|outer| outer.name() == "request_headers");
            let rewrite = edits.and_then(|edits| {
                edits
                    .inside("route")?
                    .add(&format!("rewrite: {{ host: {} }}", value()))
            });
            vec![rewrite.zip(place.remove()).map(|(add, remove)| remove.and(add))]
        }
        "E0316" if place.inside("route.match").is_some() => vec![
            place
                .node
                .text()
                .and_then(|text| place.swap(&paths::condition("path", text)?))
                .map(TextEdit::guess),
        ],
        "W0501" | "E0637" if problem.help.as_ref().is_some_and(|help| help.starts_with("move")) => {
            vec![other.and_then(|other| place.inside("route")?.move_before(other.inside("route")?))]
        }
        _ => Vec::new(),
    }
}

/// Edits that decide something, or put in a sample value.
fn choices(
    problem: &Diagnostic,
    place: &TreePlace<'_>,
    other: Option<&TreePlace<'_>>,
) -> Vec<Option<TextEdit>> {
    let is_key = place.key.is_some_and(|key| key.span == problem.span());
    if let Some(Cause::NeedsOneOf(keys)) = &problem.cause {
        return alternatives(keys, place);
    }
    // The mistake is in the file of addresses, and a sample in its place would drop a blocklist or widen an allowlist.
    if problem.code == "E0308" && place.node.text().is_some_and(|text| text.starts_with("${file:")) {
        return Vec::new();
    }
    let sample = || {
        place
            .ty()
            .filter(|_| !is_key)
            .map(|ty| place.set(&examples::of_key(place.name(), &ty)))
    };
    let rename = |name: &str| Some(TextEdit::replace(problem.span(), flow::scalar(name)));
    let first_of = |list: Option<TreePlace<'_>>, entry: &str| list?.children().first()?.add(entry);
    match problem.code {
        "E0106" if place.name() == "name" => {
            vec![place.node.text().and_then(|name| rename(&format!("{name}-2")))]
        }
        "E0306" | "E0314" if is_key && place.name().contains(' ') => {
            vec![rename(&place.name().replace(' ', "-"))]
        }
        // The author meant something by an unknown key, and the file would do something else without it.
        _ if problem.cause == Some(Cause::Unknown) => Vec::new(),
        "E0207" if is_said_twice(problem, place) => vec![place.discard()],
        // Without a second source of keys, or a setting for fetching them, no further token is accepted.
        "E0205" | "E0209"
            if place.inside("allow.jwt").is_some()
                && matches!(place.name(), "jwks" | "jwks_file" | "jwks_token_file" | "tls") =>
        {
            vec![place.remove().map(TextEdit::example)]
        }
        "E0209" if place.ty().is_some() => vec![place.discard()],
        "E0314" if !is_key => vec![place.discard(), sample()],
        "E0106" | "E0314" | "E0405" | "E0406" | "E0514" => vec![place.discard()],
        "E0205" | "W0505" => {
            let emptied = place
                .parent
                .as_ref()
                .filter(|block| block.node.entries().len() == 1);
            vec![place.discard(), emptied.and_then(|block| block.discard())]
        }
        _ if problem.cause == Some(Cause::UpperCase) => {
            vec![place.node.text().and_then(|text| rename(&text.to_lowercase()))]
        }
        "E0306" | "E0511" if place.inside("fleet.raft").is_some() => voters(place, is_key),
        "E0630" if place.name() == "tcp" => vec![place.add("allow: 10.0.0.0/8")],
        "E0634" if place.name() == "cookie" => vec![Some(place.set("server"))],
        "E0635" => vec![Some(place.set("retry_exhausted"))],
        "E0306" if other.is_some() => vec![place.discard()],
        "E0315" if place.inside("transaction.step").is_some() => vec![placeholder(place)],
        "E0517" => vec![later_step(place)],
        "E0507" if !is_key => vec![Some(place.set("1"))],
        "E0309" => vec![Some(place.set("503")), sample()],
        "E0401" => vec![define(
            place,
            is_key,
            "clusters",
            "{ endpoints: [127.0.0.1:9001] }",
        )],
        "E0402" => vec![define(place, is_key, "listeners", "127.0.0.1:8081")],
        "E0403" => vec![define(place, is_key, "policies", "{ timeout: 30s }")],
        "E0501" => vec![place.item().and_then(TreePlace::remove)],
        "E0505" => (1..4).map(|step| other_port(place, step)).collect(),
        "E0509" if place.name() == "role" => vec![Some(place.set("replica"))],
        "E0509" => vec![first_of(other.cloned(), "role: leader")],
        "E0512" => vec![place.add("host: www.shop.example")],
        // On a route that matches more than one path, `path` would send all requests to the same place.
        "E0513"
            if place.inside("route").is_some_and(|route| {
                route
                    .node
                    .get("match")
                    .is_some_and(|all| all.get("path").is_some())
            }) =>
        {
            vec![rename("path")]
        }
        "W0506" => vec![first_of(
            place.root().child("routes"),
            &format!("listeners: {}", listeners(place)),
        )],
        // The address is fine, and one of the options after it has no translation.
        "E0306"
            if place.inside("endpoint").is_some()
                && place.node.text().is_some_and(|text| text.contains(' ')) =>
        {
            Vec::new()
        }
        // No sample can stand in for a regex.
        "E0307" => Vec::new(),
        // A missing file is mended by creating it, not by another value.
        _ if problem.cause == Some(Cause::NoFile) => Vec::new(),
        code if code == "E0203" || code.starts_with("E03") && problem.is_error() => vec![sample()],
        _ => Vec::new(),
    }
}

/// The key of another proxy, renamed to the one that it has here.
fn renamed(problem: &Diagnostic, place: &TreePlace<'_>) -> Option<TextEdit> {
    let Some(Cause::OtherName(ours)) = problem.cause else {
        return None;
    };
    if ours == "path_regex" && place.name() != "safe_regex" {
        return place.swap(&paths::condition(place.name(), place.node.text()?)?);
    }
    let value = directives::value_with_unit(place);
    match ours.split_once('.') {
        Some((block, key)) => place.swap(&format!("{block}: {{ {key}: {value} }}")),
        None if is_said_twice(problem, place) || value != flow::line(place.node) => {
            place.swap(&format!("{ours}: {value}"))
        }
        None => Some(TextEdit::replace(place.key?.span, ours)),
    }
}

/// True if the block has our key beside the one of another proxy.
fn is_said_twice(problem: &Diagnostic, place: &TreePlace<'_>) -> bool {
    let block = place.parent.as_ref();
    matches!((&problem.cause, block), (Some(Cause::OtherName(ours)), Some(block)) if block.node.get(ours).is_some())
}

/// The same content in the shape that the schema wants.
fn reshaped(place: &TreePlace<'_>) -> Vec<Option<TextEdit>> {
    let Some(ty) = place.ty() else { return Vec::new() };
    let put = |value: String| place.swap(&format!("{}: {value}", flow::scalar(place.name())));
    match (&place.node.kind, ty.inner()) {
        (NodeKind::List(items), FieldType::Map(_)) => {
            let named = items.iter().zip(1..).map(|(item, number)| {
                let name = item.get("name").map_or_else(
                    || format!("{}-{number}", crate::suggest::singular(place.name())),
                    flow::line,
                );
                let rest: Vec<String> = item
                    .entries()
                    .iter()
                    .filter(|(key, _)| &*key.name != "name")
                    .map(flow::pair)
                    .collect();
                match rest.is_empty() {
                    true => format!("{name}: {}", flow::line(item)),
                    false => format!("{name}: {{ {} }}", rest.join(", ")),
                }
            });
            let is_named = matches!(place.name(), "listeners" | "clusters" | "policies");
            let edit = put(format!("{{ {} }}", named.collect::<Vec<_>>().join(", "))).filter(|_| is_named);
            // Mistakes inside the items get their own advice. A sample in their place would drop settings such as TLS.
            vec![edit.map(|edit| TextEdit {
                kind: EditKind::Layout,
                ..edit
            })]
        }
        (NodeKind::List(items), _) if items.len() == 1 => {
            vec![items.first().and_then(|only| put(flow::line(only)))]
        }
        (NodeKind::Map(entries), FieldType::List(_)) => {
            let values: Vec<String> = entries.iter().map(|(_, value)| flow::line(value)).collect();
            vec![
                put(format!("[{}]", flow::line(place.node))),
                put(format!("[{}]", values.join(", "))),
            ]
        }
        (NodeKind::Scalar(_), _) => {
            let edit = directives::block_for_text(place).and_then(put);
            vec![edit.map(|edit| edit.guess_unless(equivalence::holds_for_text(place)))]
        }
        _ => Vec::new(),
    }
}

/// Each key that a text offers, with a sample value.
fn alternatives(keys: &[&str], place: &TreePlace<'_>) -> Vec<Option<TextEdit>> {
    let Some((block, table)) = place.outwards().find_map(|block| Some((block, block.table()?))) else {
        return Vec::new();
    };
    let cluster = place
        .root()
        .node
        .get("clusters")
        .and_then(|clusters| clusters.entries().first());
    let rows = keys
        .iter()
        .filter_map(|key| table.rows.iter().find(|row| row.key == *key));
    rows.map(|row| match cluster {
        Some((name, _)) if row.key == "cluster" => {
            block.add(&format!("cluster: {}", flow::scalar(&name.name)))
        }
        _ => block.add(&format!("{}: {}", row.key, examples::of_key(row.key, &row.ty))),
    })
    .collect()
}

/// Defines a name that is used.
fn define(place: &TreePlace<'_>, is_key: bool, section: &str, sample: &str) -> Option<TextEdit> {
    let name = if is_key { place.name() } else { place.node.text()? };
    if place.name() == "cluster" && name.contains(':') {
        return directives::forward(place);
    }
    // The name may be defined under a key of another proxy, which has its own fix.
    let mut keys = place.root().node.entries().iter();
    if keys.any(|(key, _)| &*key.name != section && crate::suggest::stands_for(&key.name, section)) {
        return None;
    }
    place
        .root()
        .add(&format!("{section}: {{ {}: {sample} }}", flow::scalar(name)))
}

/// Another name or address for a voter, or one more voter.
fn voters(place: &TreePlace<'_>, is_key: bool) -> Vec<Option<TextEdit>> {
    let edit = |number| match place.name() {
        "peers" => place.add(&format!("voter-{number}: 10.0.0.1{number}:9700")),
        _ if is_key => Some(TextEdit::replace(place.key?.span, format!("voter-{number}"))),
        _ => Some(place.set(&format!("10.0.0.1{number}:9700"))),
    };
    (3..8).map(edit).collect()
}

/// Corrects a misspelled `{transaction}`.
fn placeholder(place: &TreePlace<'_>) -> Option<TextEdit> {
    let (text, right) = (place.node.text()?, "{transaction}");
    let (_, wrong) = crate::jobs::variables(text)
        .find(|(_, name)| *name != right && crate::suggest::nearest(name, [right]).is_some())?;
    Some(place.set(&flow::scalar(&text.replace(wrong, right))))
}

/// Lets a step wait for the one whose response it uses.
fn later_step(place: &TreePlace<'_>) -> Option<TextEdit> {
    if let Some(together) = place.inside("route.transaction")?.child("together") {
        return together.remove();
    }
    let (step, text) = (place.inside("transaction.step")?, place.node.text()?);
    let is_used = |other: &TreePlace<'_>| {
        other
            .node
            .get("name")
            .is_some_and(|name| text.contains(&format!("{{{}:", flow::line(name))))
    };
    step.parent
        .as_ref()?
        .children()
        .into_iter()
        .rfind(is_used)?
        .move_before(step)
}

fn other_port(place: &TreePlace<'_>, step: u32) -> Option<TextEdit> {
    let (host, port) = place.node.text()?.rsplit_once(':')?;
    Some(place.set(&flow::scalar(&format!(
        "{host}:{}",
        u32::from(port.parse::<u16>().ok()?) + step
    ))))
}

/// Names of a listener and its siblings, as a list.
fn listeners(place: &TreePlace<'_>) -> String {
    let all = place.parent.iter().flat_map(|parent| parent.node.entries());
    flow::one_or_list(&all.map(|(key, _)| &*key.name).collect::<Vec<_>>())
}
