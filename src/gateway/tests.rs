//! The executable without a cluster. `tests/kubernetes/gateway.py` runs `control` and `follow` on a real node.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const CLASS: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: { name: bellwether }
spec: { controllerName: bellwether.dev/gateway }
";

fn deploy(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../deploy")
        .join(path)
}

fn example() -> String {
    fs::read_to_string(deploy("kubernetes/gateway/hello.yaml")).unwrap()
}

struct Run {
    code: Option<i32>,
    printed: String,
    folder: tempfile::TempDir,
}

impl Run {
    fn output(&self, file: &str) -> String {
        fs::read_to_string(self.folder.path().join("out").join(file)).unwrap()
    }
}

fn translate(documents: &[&str]) -> Run {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("in.yaml"), documents.join("\n---\n")).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_bellwether-gateway"));
    command
        .args(["translate", "in.yaml", "--output", "out"])
        .current_dir(&folder);
    let output = command.output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    Run {
        code: output.status.code(),
        printed,
        folder,
    }
}

fn with_parameters(data: &str) -> Run {
    let class = "gatewayClassName: bellwether";
    let reference = "infrastructure: { parametersRef: { group: '', kind: ConfigMap, name: web } }";
    let gateway = example().replace(class, &format!("{class}\n  {reference}"));
    let parameters =
        format!("{{ apiVersion: v1, kind: ConfigMap, metadata: {{ name: web }}, data: {data} }}");
    translate(&[CLASS, &gateway, &parameters])
}

#[test]
fn the_example_is_accepted_and_gets_files_and_manifests() {
    let run = translate(&[CLASS, &example()]);
    assert_eq!(run.code, Some(0), "{}", run.printed);
    assert!(run.printed.contains("HTTPRoute default/hello"), "{}", run.printed);
    assert!(
        run.output("default_web/bellwether.yaml")
            .contains("max_connections_per_ip")
    );
    let manifests = run.output("default_web.manifests.yaml");
    assert!(
        manifests.contains("web-bellwether") && !manifests.contains("replicas"),
        "{manifests}"
    );
}

#[test]
fn a_missing_service_fails_the_command() {
    let run = translate(&[
        CLASS,
        &example().replace("name: hello, port", "name: absent, port"),
    ]);
    assert_eq!(run.code, Some(3), "{}", run.printed);
    assert!(run.printed.contains("BackendNotFound"), "{}", run.printed);
}

#[test]
fn an_ingress_that_loses_something_fails_the_command() {
    const OURS: &str = "
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: { name: ours }
spec:
  controller: bellwether.dev/gateway
  parameters: { apiGroup: gateway.networking.k8s.io, kind: Gateway, namespace: default, name: web }
---
{ apiVersion: v1, kind: Service, metadata: { name: shop }, spec: { ports: [{ port: 80 }] } }
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: shop, annotations: { nginx.ingress.kubernetes.io/NAME: '1' } }
spec: { ingressClassName: CLASS, defaultBackend: { service: { name: shop, port: { number: 80 } } } }
";
    for (class, annotation, code, said) in [
        ("ours", "proxy-buffer-size", 0, "not needed"),
        ("ours", "limit-connections", 3, "not supported"),
        ("ours", "enable-modsecurity", 3, "500"),
        ("nginx", "proxy-buffer-size", 3, "left out"),
    ] {
        let run = translate(&[
            CLASS,
            &example(),
            &OURS.replace("NAME", annotation).replace("CLASS", class),
        ]);
        assert!(
            run.code == Some(code) && run.printed.contains(said),
            "{}",
            run.printed
        );
    }
}

#[test]
fn without_a_class_nothing_passes() {
    let run = translate(&[&example()]);
    assert_eq!(run.code, Some(1), "{}", run.printed);
    assert!(run.printed.contains("add a GatewayClass"), "{}", run.printed);
}

#[test]
fn an_empty_input_fails_beside_a_good_one() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(
        folder.path().join("good.yaml"),
        [CLASS, &example()].join("\n---\n"),
    )
    .unwrap();
    for (text, code) in [
        ("", 1),
        ("# nothing\n---\n", 1),
        ("{ apiVersion: v1, kind: List, items: [] }", 1),
        ("error: You must be logged in to the server", 1),
        (
            "{ apiVersion: apps/v1, kind: Deployment, metadata: { name: a } }",
            0,
        ),
    ] {
        fs::write(folder.path().join("piped.yaml"), text).unwrap();
        let output = Command::new(env!("CARGO_BIN_EXE_bellwether-gateway"))
            .args(["translate", "-", "good.yaml"])
            .stdin(fs::File::open(folder.path().join("piped.yaml")).unwrap())
            .current_dir(&folder)
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(code), "{text}: {output:?}");
    }
}

#[test]
fn an_object_with_a_misspelled_kind_is_named() {
    for (version, kind, said) in [
        (
            "gateway.networking.k8s.io/v1",
            "HttpRoute",
            Some("`kind: HTTPRoute`"),
        ),
        ("gateway.networking.k8s.io/v1", "Route", Some("no kind `Route`")),
        (
            "gateway.networking.k8s.io/v1alpha2",
            "UDPRoute",
            Some("not supported"),
        ),
        (
            "gateway.bellwether.dev/v1alpha1",
            "BelwetherPolicy",
            Some("`kind: BellwetherPolicy`"),
        ),
        ("networking.k8s.io/v1", "Ingres", Some("`kind: Ingress`")),
        (
            "networking.k8s.io/v1",
            "HTTPRoute",
            Some("gateway.networking.k8s.io/v1"),
        ),
        (
            "gateway.netwroking.k8s.io/v1",
            "HTTPRoute",
            Some("gateway.networking.k8s.io/v1"),
        ),
        ("v1", "service", Some("`kind: Service`")),
        ("v1", "null", Some("no `kind`")),
        ("v1", "ServiceAccount", None),
        ("v1", "Endpoints", None),
        ("networking.k8s.io/v1", "NetworkPolicy", None),
        ("networking.istio.io/v1", "Gateway", None),
        ("serving.knative.dev/v1", "Service", None),
    ] {
        let object = format!("{{ apiVersion: {version}, kind: {kind}, metadata: {{ name: odd }} }}");
        let run = translate(&[CLASS, &example(), &object]);
        assert_eq!(
            run.code,
            Some(if said.is_some() { 3 } else { 0 }),
            "{object}: {}",
            run.printed
        );
        assert_eq!(run.printed.contains("odd"), said.is_some(), "{}", run.printed);
        assert!(run.printed.contains(said.unwrap_or_default()), "{}", run.printed);
    }
    let run = translate(&[&CLASS.replace("GatewayClass", "GatewayClas"), &example()]);
    assert!(run.printed.contains("`kind: GatewayClass`"), "{}", run.printed);
}

#[test]
fn a_syntax_error_names_its_file() {
    let run = translate(&[CLASS, "kind: ["]);
    assert_eq!(run.code, Some(1), "{}", run.printed);
    assert!(run.printed.starts_with("error: in.yaml"), "{}", run.printed);
}

#[test]
fn parameters_reach_manifests_and_listeners() {
    let run = with_parameters(
        "{ replicas: '3', service_type: NodePort, proxy_protocol: required, trusted_proxies: 10.0.0.0/8 }",
    );
    assert_eq!(run.code, Some(0), "{}", run.printed);
    let manifests = run.output("default_web.manifests.yaml");
    assert!(
        manifests.contains("NodePort") && manifests.contains("replicas"),
        "{manifests}"
    );
    let root = run.output("default_web/bellwether.yaml");
    assert!(
        root.contains("10.0.0.0/8") && !root.contains("max_connections_per_ip"),
        "{root}"
    );
}

#[test]
fn a_bad_parameter_is_named_with_what_is_expected() {
    for (data, expected) in [
        ("{ image: mine }", "`image` must be one of replicas"),
        ("{ replicas: '-1' }", "`replicas` must be a number"),
        ("{ memory_limit: 1GB }", "`memory_limit` must be a quantity"),
        (
            "{ trusted_proxies: '${HOME}' }",
            "`trusted_proxies` must be address blocks",
        ),
        ("{ proxy_protocol: required }", "needs `trusted_proxies`"),
    ] {
        let run = with_parameters(data);
        assert_eq!(run.code, Some(3), "{}", run.printed);
        assert!(run.printed.contains(expected), "{}", run.printed);
    }
}

#[test]
fn every_gateway_gets_a_name_of_its_own_that_a_service_can_have() {
    let long = "a".repeat(200);
    let gateways = ["a.b", "a-b", "1st", &long, &format!("{long}b")];
    let names = gateways.map(bellwether_translate::workload::name);
    for (index, name) in names.iter().enumerate() {
        assert!(
            name.len() <= 63 && name.starts_with(char::is_alphabetic) && !name.contains('.'),
            "{name}"
        );
        assert!(!names[..index].contains(name), "{name}");
    }
}

#[test]
fn the_chart_has_the_current_definition_of_policies() {
    let file = deploy("helm/bellwether-gateway/crds/bellwetherpolicies.yaml");
    let current = bellwether_translate::policy_crd();
    if std::env::var_os("BLESS").is_some() {
        fs::write(&file, &current).unwrap();
    }
    assert!(
        fs::read_to_string(file).unwrap() == current,
        "run this test with BLESS=1"
    );
}
