//! Manifests in, and the proxy's view of the files out.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use bellwether_config::{ConfigReader, Diagnostics};
use bellwether_headers::Headers;
use bellwether_route::RequestView;
use bellwether_snapshot::compile::Compiled;
use bellwether_translate::workload::{self, PodSettings};
use bellwether_translate::{
    GatewayOutput, Key, Kind, Name, Object, Objects, Proxies, ROOT_FILE, Settings, Translation, Translator,
};
use proptest::test_runner::Config;
use serde_json::{Value, json};

pub(crate) const CONTROLLER: &str = "example.com/bellwether";

pub(crate) fn settings() -> Settings {
    Settings {
        controller_name: CONTROLLER.to_owned(),
        pods: PodSettings {
            secret: Some(b"secret".to_vec()),
            ..PodSettings::default()
        },
    }
}

/// `PROPTEST_CASES` replaces the number.
pub(crate) fn runs(cases: u32) -> Config {
    let usual = Config::default();
    Config {
        cases: std::env::var_os("PROPTEST_CASES").map_or(cases, |_| usual.cases),
        failure_persistence: None,
        ..usual
    }
}

pub(crate) fn folder_of_cases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cases")
}

/// A certificate and its key, the same for the same names.
pub(crate) fn certificate(names: &str) -> (String, String) {
    static MADE: Mutex<BTreeMap<String, (String, String)>> = Mutex::new(BTreeMap::new());
    let make = || {
        let names: Vec<String> = names.split(' ').map(str::to_owned).collect();
        let made = rcgen::generate_simple_self_signed(names).expect("a certificate");
        (made.cert.pem(), made.signing_key.serialize_pem())
    };
    let mut made = MADE.lock().unwrap_or_else(PoisonError::into_inner);
    made.entry(names.to_owned()).or_insert_with(make).clone()
}

/// The documents of a text. `certificate: NAMES` in a Secret and `authority: NAME` in a ConfigMap stand for their content.
pub(crate) fn documents(text: &str) -> Vec<Value> {
    let read = |text: &str| {
        let mut json = bellwether_config::yaml::values("manifest", text).expect("YAML");
        if let Some((chain, key)) = json["certificate"].as_str().map(certificate) {
            json["stringData"] = json!({ "tls.crt": chain, "tls.key": key });
        }
        if let Some((chain, _)) = json["authority"].as_str().map(certificate) {
            json["data"] = json!({ "ca.crt": chain });
        }
        json
    };
    text.split("\n---\n").map(read).collect()
}

/// The documents of a case, after those that all cases share.
pub(crate) fn case(name: &str) -> Vec<Value> {
    let read =
        |name| std::fs::read_to_string(folder_of_cases().join(format!("{name}.yaml"))).expect("a case");
    ["base", name]
        .into_iter()
        .flat_map(|name| documents(&read(name)))
        .collect()
}

/// None for a kind that the translator does not read. The tests leave out `apiVersion`.
pub(crate) fn object(json: &Value) -> Option<Object> {
    let kind = Kind::ALL.into_iter().find(|kind| json["kind"] == kind.name())?;
    Some(Object::read(kind, json))
}

pub(crate) fn objects(documents: &[Value]) -> Objects {
    let mut objects = Objects::default();
    documents
        .iter()
        .filter_map(object)
        .for_each(|object| _ = objects.put(object));
    objects
}

pub(crate) fn translate(documents: &[Value]) -> Translation {
    bellwether_translate::translate(&objects(documents), &settings())
}

/// Translates as when every Gateway has an address, and pods that have loaded its files.
pub(crate) fn settle(objects: &mut Objects) -> Translation {
    let mut translator = Translator::new(settings());
    let mut proxies = BTreeMap::new();
    for (name, output) in translator.translate(objects, &proxies).gateways {
        let service = json!({
            "metadata": { "namespace": name.namespace, "name": workload::name(&name.name) },
            "spec": { "type": "LoadBalancer" },
            "status": { "loadBalancer": { "ingress": [{ "ip": "192.0.2.10" }] } },
        });
        objects.put(Object::read(Kind::Service, &service));
        proxies.insert(name, Proxies::Confirmed(output.stamp));
    }
    translator.translate(objects, &proxies)
}

pub(crate) fn key(kind: Kind, name: &str) -> Key {
    Name::new("default", name).of(kind)
}

/// The output for the Gateway `edge`.
pub(crate) fn edge(translation: &Translation) -> &GatewayOutput {
    &translation.gateways[&Name::new("default", "edge")]
}

pub(crate) fn texts(output: &GatewayOutput) -> BTreeMap<String, String> {
    output
        .files
        .iter()
        .map(|(name, file)| (name.clone(), file.text.to_string()))
        .collect()
}

pub(crate) fn write(files: &BTreeMap<String, String>, folder: &Path) {
    for (name, text) in files {
        std::fs::write(folder.join(name), text).expect("a file can be written");
    }
}

/// Compiles files as the proxy would, without any variable.
pub(crate) fn compile(files: &BTreeMap<String, String>) -> Result<Compiled, String> {
    let folder = tempfile::tempdir().expect("a folder");
    write(files, folder.path());
    let errors = |found: &Diagnostics| {
        let errors = found.iter().filter(|problem| problem.is_error());
        let place = |span| found.sources.slice(span).chars().take(200).collect::<String>();
        errors
            .map(|error| {
                format!(
                    "{} {}: {} at {}\n",
                    error.code,
                    error.message,
                    error.label(),
                    place(error.span())
                )
            })
            .collect::<String>()
    };
    let reader = ConfigReader::new().with_variables::<&str, &str>([]);
    let document = reader
        .read(&folder.path().join(ROOT_FILE))
        .map_err(|found| errors(&found))?;
    let mut found = document.diagnostics.clone();
    bellwether_snapshot::compile::dry_run(&document, &mut found).ok_or_else(|| errors(&found))
}

pub(crate) fn compile_all(translation: &Translation) -> Result<(), String> {
    let one = |(name, output)| {
        compile(&texts(output))
            .map(drop)
            .map_err(|errors| format!("Gateway {name}: {errors}"))
    };
    translation.gateways.iter().try_for_each(one)
}

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) port: u16,
    pub(crate) method: &'static str,
    pub(crate) host: &'static str,
    pub(crate) path: &'static str,
    pub(crate) headers: Vec<(&'static str, &'static str)>,
    pub(crate) query: Vec<(&'static str, &'static str)>,
}

/// The name of the route that the proxy's table finds.
pub(crate) fn route_of(compiled: &Compiled, request: &Request) -> Option<String> {
    let listener = compiled.snapshot.listener(&format!("port-{}", request.port))?;
    let mut headers = Headers::new();
    for (name, value) in &request.headers {
        headers.append(
            http::HeaderName::from_static(name),
            http::HeaderValue::from_static(value),
        );
    }
    let query: Vec<String> = request
        .query
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let view = RequestView {
        host: request.host,
        path: request.path,
        query: Some(&query.join("&")),
        method: &request.method.parse().expect("a method"),
        headers: &headers,
        client_ip: Ipv4Addr::LOCALHOST.into(),
        is_https: false,
        connection: &listener.described_facts(&http::Uri::default(), None),
    };
    let route = listener.route_at(&compiled.snapshot, listener.table.find(&view))?;
    Some(route.name.to_string())
}

/// Conditions in one line. Those that say no more than "fine" are only named.
fn conditions(status: &Value) -> String {
    let one = |condition: &Value| {
        let [kind, status, reason, message] =
            ["type", "status", "reason", "message"].map(|field| condition[field].as_str().expect("a text"));
        match (reason, message) {
            ("NoConflicts", _) => None,
            (_, "") if reason == kind => Some(kind.to_owned()),
            _ => Some(format!("{kind}={status} {reason} ({message})")),
        }
    };
    let all = status["conditions"].as_array().into_iter().flatten();
    all.filter_map(one).collect::<Vec<_>>().join(", ")
}

/// Status and Events, in a few lines for each object.
pub(crate) fn describe(translation: &Translation) -> String {
    let mut text = String::new();
    for (key, status) in &translation.statuses {
        let status = status.to_json();
        let list = |field: &str| status[field].as_array().cloned().unwrap_or_default();
        let mut own = conditions(&status);
        for field in ["attachedListenerSets", "loadBalancer"]
            .into_iter()
            .filter(|field| !status[field].is_null())
        {
            _ = write!(own, " {field}={}", status[field]);
        }
        _ = writeln!(text, "{}", format!("{key}: {}", own.trim()).trim_end());
        for listener in list("listeners") {
            let kinds = listener["supportedKinds"].as_array().into_iter().flatten();
            let kinds: Vec<&str> = kinds.filter_map(|kind| kind["kind"].as_str()).collect();
            let name = listener["name"].as_str().unwrap_or_default();
            _ = writeln!(
                text,
                "    {name} {} of [{}]: {}",
                listener["attachedRoutes"],
                kinds.join(" "),
                conditions(&listener)
            );
        }
        for entry in list("parents").into_iter().chain(list("ancestors")) {
            let parent = entry.get("parentRef").unwrap_or(&entry["ancestorRef"]);
            let parts: Vec<&str> = ["name", "sectionName"]
                .iter()
                .filter_map(|field| parent[field].as_str())
                .collect();
            _ = writeln!(text, "    {}: {}", parts.join("/"), conditions(&entry));
        }
    }
    for event in &translation.events {
        _ = writeln!(
            text,
            "Event for {}: {} ({})",
            event.object, event.reason, event.message
        );
    }
    text
}
