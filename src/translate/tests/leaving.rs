//! The warnings for a namespace or a workload that leaves the mesh.

use bellwether_translate::mesh::{Defaults, SidecarFiles, check_namespace_leaving, check_workload_leaving};
use serde_json::{Value, json};

use crate::service_policies::policy;
use crate::sidecar_files::{RULE, round, translator};
use crate::{services, support};

fn namespace(name: &str, label: Option<&str>, mode: Option<&str>) -> Value {
    json!({ "metadata": { "name": name, "labels": { "bellwether/mesh": label }, "annotations": { "bellwether/mode": mode } } })
}

/// The subjects of the warnings for an update that removes the label and leaves this mode.
fn unlabel(name: &str, mode: Option<&str>, files: &SidecarFiles) -> String {
    let old = namespace(name, Some("true"), Some("strict"));
    let warnings = check_namespace_leaving(&namespace(name, None, mode), &old, files).concat();
    Vec::from_iter(
        ["strict", "peers"]
            .into_iter()
            .filter(|subject| warnings.contains(subject)),
    )
    .join(" ")
}

#[test]
fn a_namespace_is_warned_wherever_its_strict_mode_comes_from() {
    for (defaults, file, mode, expected) in [
        (Defaults::default(), None, None, ""),
        (Defaults::default(), None, Some("strict"), "strict"),
        (Defaults::default(), Some("mesh: strict"), None, "strict"),
        (Defaults::default().strict(), Some(RULE), None, "strict peers"),
        (Defaults::default().strict(), None, Some("permissive"), ""),
    ] {
        let mut translator = translator();
        translator.set_mesh_defaults(defaults);
        let (files, _) = round(&mut translator, "bellwether/mode: strict", file);
        assert_eq!(unlabel("shop", mode, &files), expected, "{file:?} {mode:?}");
    }
}

#[test]
fn a_namespace_is_warned_of_policies_that_need_an_identity() {
    let peers = "route: { allow: { peers: '@web' } }";
    for (target, spec, expected) in [
        ("Namespace/default", peers, "peers"),
        ("Service/app", peers, "peers"),
        ("Service/app", "route: { allow: off, retry: 2 }", ""),
    ] {
        let mut documents = support::documents(
            "{ kind: Namespace, metadata: { name: default } }\n---\n\
             { kind: Service, metadata: { name: app }, spec: { selector: { app: app }, ports: [{ port: 80 }] } }",
        );
        documents.push(policy("any", target, spec));
        let (translator, _) = services::translate(&support::objects(&documents));
        assert_eq!(
            unlabel("default", None, &translator.sidecar_files()),
            expected,
            "{target} {spec}"
        );
    }
}

#[test]
fn only_the_update_that_leaves_the_mesh_is_warned() {
    let (files, _) = round(&mut translator(), "bellwether/mode: strict", None);
    let shop = |label| namespace("shop", label, Some("strict"));
    let workload = |label: Option<&str>| {
        let template = json!({ "metadata": { "labels": { "bellwether/mesh": label } } });
        json!({ "metadata": { "namespace": "shop" }, "spec": { "template": template } })
    };
    // The number of warnings for the namespace, and for a workload in a labelled namespace.
    for (old, new, expected) in [
        (Some("true"), Some("false"), [1, 1]),
        (Some("true"), None, [1, 0]),
        (None, Some("false"), [0, 1]),
        (Some("true"), Some("true"), [0, 0]),
        (Some("false"), Some("false"), [0, 0]),
    ] {
        let warnings = [
            check_namespace_leaving(&shop(new), &shop(old), &files),
            check_workload_leaving(&workload(new), &workload(old), true, &files),
        ];
        assert_eq!(warnings.map(|all| all.len()), expected, "{old:?} {new:?}");
    }
    assert!(check_workload_leaving(&workload(Some("false")), &Value::Null, true, &files).is_empty());
}
