//! The parameter `http3`.

use bellwether_translate::{ROOT_FILE, Translation};
use serde_json::json;

use crate::support;

fn with_parameters(data: &str) -> Translation {
    let mut documents = support::case("streams");
    for gateway in documents.iter_mut().filter(|json| json["kind"] == "Gateway") {
        gateway["spec"]["infrastructure"] =
            json!({ "parametersRef": { "group": "", "kind": "ConfigMap", "name": "own" } });
    }
    documents.extend(support::documents(&format!(
        "kind: ConfigMap\nmetadata: {{ name: own }}\ndata: {data}\n"
    )));
    support::translate(&documents)
}

#[test]
fn http3_is_served_and_exposed_only_on_ports_with_https() {
    let udp = json!({ "name": "udp-443", "protocol": "UDP", "port": 443, "targetPort": 443 });
    for (data, expected) in [("{ http3: 'true' }", vec![&udp]), ("{ http3: 'false' }", vec![])] {
        let translation = with_parameters(data);
        assert_eq!(support::compile_all(&translation), Ok(()));
        let output = support::edge(&translation);
        let files = support::texts(output);
        assert_eq!(files[ROOT_FILE].matches("http3").count(), expected.len());
        let ports = output.manifests[1]["spec"]["ports"]
            .as_array()
            .expect("a Service");
        let found: Vec<_> = ports.iter().filter(|port| port["protocol"] == "UDP").collect();
        assert_eq!(found, expected);
    }

    let refused = with_parameters("{ http3: 'true', proxy_protocol: required, trusted_proxies: 10.0.0.0/8 }");
    assert!(support::describe(&refused).contains("QUIC has no PROXY header"));
}
