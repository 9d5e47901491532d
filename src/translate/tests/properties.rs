//! What holds for any objects. They are made by damaging those of the cases.

use std::collections::BTreeMap;

use bellwether_translate::{Kind, Translator};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde_json::{Value, json};

use crate::{cases, precedence, support};

/// What a tenant might write into any field.
fn odd_values() -> Vec<Value> {
    let texts = [
        "",
        " ",
        "/",
        "//",
        "/a/../b",
        "/a b",
        "/%zz",
        "/a?b#c",
        "*",
        "*.*",
        ".*",
        "(",
        "(?=x)",
        "\\w{200}",
        "off",
        "0s",
        "-1",
        "null",
        "${HOME}",
        "${file:/etc/hostname}",
        "$",
        "$1",
        "{path}",
        "{nothing}",
        "a\nb: c",
        "\" }\nroutes: [",
        "é\u{85}\u{2028}😀",
        "\0",
        "<<",
        "host",
        "content-length",
        "UPPER.example.com",
        "10.0.0.1",
        "no-backend",
        "default/shop/80",
        "../x",
        "shop",
        "idle",
        "edge",
        "*.example.com",
        "shop.example.com",
        "HTTP",
        "HTTPS",
        "TLS",
        "TCP",
        "Passthrough",
        "Exact",
        "RegularExpression",
    ];
    let others = json!([
        0,
        1,
        80,
        443,
        599,
        65535,
        4_294_967_295_u64,
        -1,
        true,
        null,
        [],
        {}
    ]);
    let long = json!("a".repeat(3000));
    texts
        .into_iter()
        .map(Value::from)
        .chain(others.as_array().cloned().expect("a list"))
        .chain([long])
        .collect()
}

/// JSON pointers to all values in a document.
fn places(value: &Value, at: &str, all: &mut Vec<String>) {
    let inner: Vec<(String, &Value)> = match value {
        Value::Object(keys) => keys
            .iter()
            .map(|(key, value)| (key.replace('/', "~1"), value))
            .collect(),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .map(|(index, item)| (index.to_string(), item))
            .collect(),
        _ => Vec::new(),
    };
    for (step, value) in inner {
        all.push(format!("{at}/{step}"));
        places(value, &format!("{at}/{step}"), all);
    }
}

/// Returns the index of the document that it has changed.
pub(crate) fn damage(
    documents: &mut [Value],
    place: Index,
    value: &Value,
    is_fair: impl Fn(&Value, &str) -> bool,
) -> usize {
    let mut all = Vec::new();
    for (index, document) in documents.iter().enumerate() {
        let mut own = Vec::new();
        places(document, "", &mut own);
        all.extend(
            own.into_iter()
                .filter(|at| at != "/kind" && is_fair(document, at))
                .map(|at| (index, at)),
        );
    }
    let (index, at) = place.get(&all);
    *documents[*index].pointer_mut(at).expect("a place") = value.clone();
    *index
}

pub(crate) fn damages(most: usize) -> impl Strategy<Value = Vec<(Index, Value)>> {
    vec((any::<Index>(), select(odd_values())), 1..=most)
}

/// Two documents with one name would make their order matter.
fn keeps_names(_: &Value, at: &str) -> bool {
    !["/metadata", "/metadata/name", "/metadata/namespace"].contains(&at)
}

proptest! {
    #![proptest_config(support::runs(128))]

    #[test]
    fn any_objects_give_files_that_compile(name in select(&cases::ALL[..]), damages in damages(4)) {
        let mut documents = support::case(name);
        for (place, value) in &damages {
            damage(&mut documents, *place, value, |_, _| true);
        }
        let translation = support::translate(&documents);
        support::compile_all(&translation).map_err(TestCaseError::fail)?;
        for name in translation.gateways.values().flat_map(|output| output.files.keys()) {
            prop_assert!(name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.')), "{name}");
        }
    }
}

proptest! {
    #![proptest_config(support::runs(48))]

    #[test]
    fn a_bad_route_or_policy_changes_no_other_route(world in precedence::world(), damages in damages(3)) {
        // They have a namespace and a listener of their own.
        let mut documents = world.documents();
        let gateway = documents.iter_mut().find(|document| document["kind"] == "Gateway").expect("a Gateway");
        let listener = json!({
            "name": "guests", "port": 80, "protocol": "HTTP", "hostname": "*.example.com",
            "allowedRoutes": { "namespaces": { "from": "All" } },
        });
        gateway["spec"]["listeners"].as_array_mut().expect("listeners").push(listener);
        let before = support::translate(&documents);

        let mut guests: Vec<Value> = ["http", "policies"].into_iter().flat_map(support::case).collect();
        guests.retain(|guest| !guest["kind"].as_str().is_some_and(|kind| kind.starts_with("Gateway")));
        for guest in &mut guests {
            guest["metadata"]["namespace"] = json!("guest");
            guest["spec"]["parentRefs"] = json!([{ "name": "edge", "namespace": "default", "sectionName": "guests" }]);
        }
        for (place, value) in &damages {
            damage(&mut guests, *place, value, |guest, at| keeps_names(guest, at) && !at.starts_with("/spec/parentRefs"));
        }
        documents.extend(guests);
        let after = support::translate(&documents);

        support::compile_all(&after).map_err(TestCaseError::fail)?;
        let is_own = |line: &str| line.starts_with("  \"default/") || line.starts_with("  - { name: \"default/");
        let lines = |translation| {
            let files = support::texts(support::edge(translation));
            let lines = files.values().flat_map(|text| text.lines()).filter(|line| is_own(line));
            // On the listener for guests, one of them may well win.
            lines.filter(|line| !line.contains("example.com")).map(str::to_owned).collect::<Vec<_>>()
        };
        prop_assert_eq!(lines(&before), lines(&after));
        for (key, status) in before.statuses.iter().filter(|(key, _)| key.kind == Kind::HttpRoute) {
            prop_assert_eq!(status, &after.statuses[key]);
        }
    }
}

proptest! {
    #![proptest_config(support::runs(32))]

    #[test]
    fn the_order_of_objects_does_not_matter(
        (documents, shuffled) in select(&cases::ALL[..])
            .prop_flat_map(|name| (Just(support::case(name)), Just(support::case(name)).prop_shuffle())),
    ) {
        prop_assert_eq!(support::translate(&documents), support::translate(&shuffled));
    }

    #[test]
    fn what_is_remembered_does_not_change_the_result(
        name in select(&cases::ALL[..]),
        damages in damages(6),
        removed in any::<Index>(),
    ) {
        let mut documents = support::case(name);
        let mut objects = support::objects(&documents);
        let mut translator = Translator::new(support::settings());
        translator.translate(&objects, &BTreeMap::new());
        // Certificates, and the parameters of what cannot be read, are meant to be remembered.
        let is_fair = |document: &Value, at: &str| {
            keeps_names(document, at) && document["certificate"].is_null() && document["kind"] != "GatewayClass"
        };
        for (place, value) in &damages {
            let index = damage(&mut documents, *place, value, is_fair);
            objects.put(support::object(&documents[index]).expect("a known kind"));
            prop_assert_eq!(translator.translate(&objects, &BTreeMap::new()), support::translate(&documents));
        }
        let removed = documents.remove(removed.index(documents.len()));
        objects.remove(support::object(&removed).expect("a known kind").key());
        prop_assert_eq!(translator.translate(&objects, &BTreeMap::new()), support::translate(&documents));
    }
}
