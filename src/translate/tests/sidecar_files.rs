//! The root file of a sidecar: modes, and what an operator adds.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_translate::mesh::{Additions, Defaults, SidecarFiles};
use bellwether_translate::{Kind, Object, Translation, Translator};
use serde_json::{Value, json};

use crate::support;

const WHOLE_FILE: &str = include_str!("../../../deploy/kubernetes/mesh/bellwether.yaml");
pub(crate) const RULE: &str = include_str!("../../../deploy/kubernetes/shop/refunds.yaml");

pub(crate) fn translator() -> Translator {
    let mut translator = Translator::new(support::settings());
    translator.enable_mesh();
    translator
}

fn config_map(text: &str) -> Object {
    let json = json!({ "metadata": { "namespace": "shop", "name": "bellwether" }, "data": { "bellwether.yaml": text } });
    Object::read(Kind::ConfigMap, &json)
}

/// With the namespace `shop`, which has these annotations and additions.
pub(crate) fn round(
    translator: &mut Translator,
    annotations: &str,
    text: Option<&str>,
) -> (Arc<SidecarFiles>, Translation) {
    let mut objects = support::objects(&support::documents(&format!(
        "kind: Namespace\nmetadata: {{ name: shop, labels: {{ bellwether/mesh: 'true' }}, annotations: {{ {annotations} }} }}"
    )));
    objects.replace(Kind::ConfigMap, text.map(config_map).into_iter().collect());
    let translation = translator.translate(&objects, &BTreeMap::new());
    (translator.sidecar_files(), translation)
}

fn texts(files: &SidecarFiles, annotations: &Value) -> Result<BTreeMap<String, String>, String> {
    let pod = json!({ "metadata": { "namespace": "shop", "annotations": annotations } });
    let files = files.of(&serde_json::from_value(pod).expect("a pod"))?;
    Ok(files
        .into_iter()
        .map(|(name, file)| (name, file.text.to_string()))
        .collect())
}

#[test]
fn the_mode_comes_from_the_pod_then_the_namespace_then_the_file() {
    let strict_file = WHOLE_FILE.replace("permissive", "strict");
    let strict = "bellwether/mode: strict";
    for (of_pod, of_namespace, file, is_strict, plain_text) in [
        (json!({}), "", None, false, "*.*"),
        (json!({}), strict, None, true, "*.*"),
        (json!({}), "bellwether/mode: stirct", None, true, "*.*"),
        (
            json!({ "bellwether/mode": "permissive" }),
            strict,
            None,
            false,
            "*.*",
        ),
        (
            json!({ "bellwether/plain-text": "db.data, ${file:x}" }),
            strict,
            None,
            true,
            "db.data",
        ),
        (json!({ "bellwether/plain-text": "" }), strict, None, true, ""),
        (json!({}), strict, Some(WHOLE_FILE), true, "*.*"),
        (json!({}), "", Some(&*strict_file), true, "*.kube-system"),
    ] {
        let (files, _) = round(&mut translator(), of_namespace, file);
        let compiled = support::compile(&texts(&files, &of_pod).expect("files")).expect("valid files");
        let mesh = compiled.plan.mesh.expect("a mesh").settings;
        assert_eq!(
            (mesh.is_strict, &*mesh.plain_text.join(",")),
            (is_strict, plain_text),
            "{of_pod} {of_namespace}"
        );
    }
}

#[test]
fn the_mode_and_tracing_of_the_mesh_hold_unless_a_namespace_has_its_own() {
    let tracing = json!({ "otlp": "http://otel.tracing:4318", "service_name": "mesh" });
    let defaults = Defaults::default()
        .strict()
        .with_tracing(&tracing)
        .expect("valid");
    for (annotations, file, is_strict, is_traced) in [
        ("", None, true, true),
        ("", Some("routes: []"), true, true),
        ("bellwether/mode: permissive", None, false, true),
        ("", Some("mesh: permissive"), false, true),
        (
            "",
            Some("telemetry: { tracing: { otlp: 'http://own:4318' } }"),
            true,
            false,
        ),
    ] {
        let mut translator = translator();
        translator.set_mesh_defaults(defaults.clone());
        let files = texts(&round(&mut translator, annotations, file).0, &json!({})).expect("files");
        let mesh = support::compile(&files)
            .expect("valid files")
            .plan
            .mesh
            .expect("a mesh")
            .settings;
        assert_eq!(
            (mesh.is_strict, files["bellwether.yaml"].contains("otel.tracing")),
            (is_strict, is_traced),
            "{annotations} {file:?}"
        );
        assert_eq!(mesh.plain_text.join(","), "*.*");
    }
    assert!(
        Defaults::default()
            .with_tracing(&json!({ "otlp": "http://otel:4318" }))
            .is_ok()
    );
    let refusal = Defaults::default().with_tracing(&json!({ "otpl": "http://otel:4318" }));
    assert!(refusal.expect_err("a typo").contains("`otlp`"));
}

#[test]
fn a_mistake_leaves_the_last_good_rules_or_no_files() {
    let good = format!("{WHOLE_FILE}{RULE}");
    let bad = good.replace("allow", "alow");
    let mut running = translator();
    let (first, translation) = round(&mut running, "", Some(&good));
    assert!(translation.events.is_empty() && translation.wanted.contains(config_map("").key()));
    assert!(Arc::ptr_eq(&first, &round(&mut running, "", Some(&good)).0));
    let before = texts(&first, &json!({})).expect("files");
    let compiled = support::compile(&before).expect("valid files");
    assert!(
        compiled
            .snapshot
            .routes
            .iter()
            .any(|route| &*route.name == "refunds")
    );

    let (files, translation) = round(&mut running, "", Some(&bad));
    assert_eq!(texts(&files, &json!({})), Ok(before));
    assert_eq!(translation.events.len(), 1);

    let (restarted, _) = round(&mut translator(), "", Some(&bad));
    let refusal = texts(&restarted, &json!({})).expect_err("no files");
    assert!(
        refusal.contains("`routes[0]`") && refusal.contains("`allow`"),
        "{refusal}"
    );
    assert!(texts(&SidecarFiles::default(), &json!({})).is_err());
}

#[test]
fn additions_reach_nothing_of_the_controller_and_keep_the_sidecar_working() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    for (text, message) in [
        (
            "routes: [{ direct_response: { body: '${file:FILE}' } }]",
            "cannot name files",
        ),
        (
            "routes: [{ direct_response: { body_file: FILE } }]",
            "cannot name files",
        ),
        ("routes: [{ files: . }]", "cannot name files"),
        ("include: FILE", "cannot name files"),
        ("routes: [{ direct_response: { body: '${PATH}' } }]", "PATH"),
        ("routes:\n  - allow:\n", "`routes.allow` has no value"),
        ("", "block of keys"),
        ("mesh: off", "`mesh.mode`"),
        ("admin: off", "must stay on"),
        ("telemetry: { metrics: off }", "`telemetry.metrics.address`"),
        ("listeners: { web: ':8080' }", "another proxy"),
    ] {
        let text = text.replace("FILE", &file.path().to_string_lossy());
        let refusal = Additions::read(&config_map(&text)).expect_err(&text);
        assert!(refusal.contains(message), "{text}: {refusal}");
    }
}

#[test]
fn a_rule_for_no_account_gets_a_warning() {
    let additions = Additions::read(&config_map(RULE)).expect("valid");
    assert_eq!(additions.warnings(Some(&["shop/orders".to_owned()])), [""; 0]);
    assert_eq!(additions.warnings(Some(&["shop/order".to_owned()])).len(), 1);
}
