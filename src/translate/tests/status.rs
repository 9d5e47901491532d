//! How our status joins the one that an object has, and when a Gateway is programmed.

use std::collections::BTreeMap;

use bellwether_translate::{Kind, Name, Objects, Proxies, Stamp, Translator};
use serde_json::{Value, json};

use crate::support::{self, CONTROLLER, key};

fn merge(documents: &[Value], index: usize, now: &str) -> Option<Value> {
    let object = support::object(&documents[index]).expect("a known kind");
    support::translate(documents)
        .statuses
        .get(object.key())?
        .merge(&object, now)
}

fn position(documents: &[Value], kind: &str, name: &str) -> usize {
    let is_it = |document: &Value| document["kind"] == kind && document["metadata"]["name"] == name;
    documents.iter().position(is_it).expect("the object")
}

#[test]
fn nothing_is_written_twice_and_a_write_starts_no_round() {
    for name in crate::cases::ALL {
        let mut documents = support::case(name);
        let mut objects = support::objects(&documents);
        let statuses = support::translate(&documents).statuses;
        for document in &mut documents {
            let object = support::object(document).expect("a known kind");
            let Some(status) = statuses.get(object.key()) else {
                continue;
            };
            document["status"] = status.merge(&object, "first").unwrap_or_default();
            let written = support::object(document).expect("a known kind");
            assert_eq!(status.merge(&written, "second"), None, "{}", object.key());
            assert!(!objects.put(written), "{}", object.key());
        }
    }
}

#[test]
fn entries_of_other_controllers_stay_and_ours_go_with_their_parent() {
    let mut documents = support::case("http");
    let route = position(&documents, "HTTPRoute", "shop");
    let theirs = json!({ "parentRef": { "name": "foreign" }, "controllerName": "example.com/other", "conditions": [] });
    documents[route]["status"] = json!({ "parents": [theirs] });
    let first = merge(&documents, route, "first").expect("our entry is new");
    assert_eq!(first["parents"][0], theirs);
    assert_eq!(first["parents"][1]["controllerName"], CONTROLLER);

    documents[route]["status"] = first;
    documents[route]["metadata"]["generation"] = json!(2);
    documents.push(
        json!({ "kind": "Service", "metadata": { "name": "gone" }, "spec": { "ports": [{ "port": 80 }] } }),
    );
    let second = merge(&documents, route, "second").expect("the backend has appeared");
    let fields = |condition: &Value| {
        ["type", "lastTransitionTime", "observedGeneration"].map(|field| condition[field].clone())
    };
    let conditions: Vec<_> = second["parents"][1]["conditions"]
        .as_array()
        .into_iter()
        .flatten()
        .map(fields)
        .collect();
    assert_eq!(
        json!(conditions),
        json!([["Accepted", "first", 2], ["ResolvedRefs", "second", 2]])
    );

    documents[route]["spec"]["parentRefs"] = json!([{ "name": "foreign" }]);
    assert_eq!(
        merge(&documents, route, "third"),
        Some(json!({ "parents": [theirs] }))
    );
    documents[route]["status"] = Value::Null;
    assert_eq!(
        merge(&documents, route, "fourth"),
        None,
        "a route of others is not touched"
    );
}

#[test]
fn conditions_of_other_types_stay_and_ours_go_when_they_no_longer_apply() {
    let mut documents = support::case("http");
    let gateway = position(&documents, "Gateway", "edge");
    let theirs = json!({ "type": "example.com/Audited", "status": "True" });
    let stale = json!({ "type": "InsecureFrontendValidationMode", "status": "True" });
    documents[gateway]["status"] = json!({ "conditions": [theirs, stale] });
    let status = merge(&documents, gateway, "now").expect("a change");
    let types: Vec<&Value> = status["conditions"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|one| &one["type"])
        .collect();
    assert_eq!(
        json!(types),
        json!(["example.com/Audited", "Accepted", "Programmed", "ResolvedRefs"])
    );
}

#[test]
fn programmed_needs_an_address_and_pods_that_have_this_generation() {
    let mut documents = support::case("http");
    let reason = |objects: &Objects, proxies: Option<Proxies>| {
        let proxies: BTreeMap<_, _> = proxies
            .into_iter()
            .map(|one| (Name::new("default", "edge"), one))
            .collect();
        let translation = Translator::new(support::settings()).translate(objects, &proxies);
        translation.statuses[&key(Kind::Gateway, "edge")].to_json()["conditions"][1]["reason"].clone()
    };
    let mut objects = support::objects(&documents);
    let current = Some(Proxies::Confirmed(
        support::edge(&support::translate(&documents)).stamp,
    ));
    assert_eq!(reason(&objects, current.clone()), "AddressNotAssigned");
    support::settle(&mut objects);
    assert_eq!(reason(&objects, None), "Pending");
    assert_eq!(
        reason(&objects, Some(Proxies::Confirmed(Stamp::default()))),
        "Pending"
    );
    assert_eq!(
        reason(&objects, Some(Proxies::Refused("E0401".to_owned()))),
        "Invalid"
    );
    assert_eq!(reason(&objects, current.clone()), "Programmed");

    let gateway = position(&documents, "Gateway", "edge");
    for (wanted, expected) in [
        ("192.0.2.11", "AddressNotUsable"),
        ("192.0.2.10", "Programmed"),
        ("", "Programmed"),
    ] {
        documents[gateway]["spec"]["addresses"] = json!([{ "value": wanted }]);
        objects.put(support::object(&documents[gateway]).expect("a Gateway"));
        assert_eq!(reason(&objects, current.clone()), expected);
    }
}

#[test]
fn defaults_of_the_api_server_change_nothing() {
    let short = "
{ kind: Gateway, metadata: { name: edge }, spec: { gatewayClassName: ours, listeners: [{ name: http, port: 80, protocol: HTTP }] } }
---
{ kind: HTTPRoute, metadata: { name: bare }, spec: { parentRefs: [{ name: edge }], hostnames: [a.example] } }
---
{ kind: HTTPRoute, metadata: { name: shop }, spec: { parentRefs: [{ name: edge }], rules: [{ backendRefs: [{ name: shop, port: 80 }] }] } }";
    let matches = "matches: [{ path: { type: PathPrefix, value: / } }]";
    let full = short
        .replace("HTTP }", "HTTP, allowedRoutes: { namespaces: { from: Same } } }")
        .replace(
            "[{ name: edge }]",
            "[{ group: gateway.networking.k8s.io, kind: Gateway, name: edge }]",
        )
        .replace("[a.example]", &format!("[a.example], rules: [{{ {matches} }}]"))
        .replace(
            "backendRefs: [{",
            &format!("{matches}, backendRefs: [{{ group: '', kind: Service, weight: 1,"),
        );
    let [short, full] = [short, &full]
        .map(|text| support::translate(&[support::case("base"), support::documents(text)].concat()));
    assert_eq!(short.statuses, full.statuses);
    assert_eq!(support::edge(&short).files, support::edge(&full).files);
}
