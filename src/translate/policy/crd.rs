//! The CustomResourceDefinition of `BellwetherPolicy`, made from the tables of the configuration.

use serde_json::{Value, json};

use super::egress::{MAX_ENTRIES, MAX_RULES, ROUTE_KEYS};
use super::permitted;
use crate::kind::Kind;
use crate::yaml::{Keys, to_yaml};

/// The definition as YAML.
#[must_use]
pub fn policy_crd() -> String {
    let resource = Kind::BellwetherPolicy.resource(Kind::BellwetherPolicy.versions()[0]);
    let name = |description: &str| json!({ "type": "string", "maxLength": 253, "description": description });
    let target = json!({
        "type": "object",
        "required": ["group", "kind", "name"],
        "properties": {
            "group": name("The target's API group: empty for a Service or Namespace, networking.k8s.io for an Ingress, and otherwise gateway.networking.k8s.io."),
            "kind": {
                "type": "string",
                "enum": ["Gateway", "HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "Ingress", "Service", "Namespace"],
            },
            "name": name("The target's name. The target must be in the policy's namespace, or be that namespace."),
            "sectionName": name("Limits the policy to the route rule or Service port with this name."),
        },
        // A target that nothing can match would be left unprotected without a word.
        "x-kubernetes-validations": [{
            "rule": "self.group == (self.kind in ['Service', 'Namespace'] ? '' : self.kind == 'Ingress' ? 'networking.k8s.io' : 'gateway.networking.k8s.io')",
            "message": "group must be empty for a Service or Namespace, networking.k8s.io for an Ingress, and otherwise gateway.networking.k8s.io",
        }],
    });
    let spec = json!({
        "type": "object",
        "required": ["targetRefs"],
        "properties": {
            "targetRefs": { "type": "array", "minItems": 1, "maxItems": 16, "items": target },
            "route": block(
                "Traffic settings for a Gateway, route or Ingress or, in a mesh, a Service or Namespace.",
                &["policy", "listener.tcp"],
                permitted::outer_keys(permitted::ROUTE),
            ),
            "cluster": block("Settings for a Service's endpoints, such as load balancing and health checks.", &["cluster"], permitted::outer_keys(permitted::CLUSTER)),
            "postgres": block(
                "In a mesh, makes the callers' sidecars act as PostgreSQL proxies for the Service.",
                &["listener.postgres"],
                permitted::outer_keys(permitted::POSTGRES),
            ),
            "egress": egress(),
            "secrets_for": {
                "type": "array",
                "description": "The service accounts whose pods receive the passwords that `cluster` and `postgres` refer to. Other callers are refused.",
                "maxItems": 256,
                "items": name("A service account as NAMESPACE/ACCOUNT, where either part can be `*`."),
            },
        },
    });
    let status = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    to_yaml(&json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {
            "name": format!("{}.{}", resource.plural, resource.group),
            "labels": { "gateway.networking.k8s.io/policy": "Inherited" },
        },
        "spec": {
            "group": resource.group,
            "names": {
                "kind": resource.kind,
                "plural": resource.plural,
                "singular": resource.kind.to_lowercase(),
                "categories": ["gateway-api"],
            },
            "scope": "Namespaced",
            "versions": [{
                "name": resource.version,
                "served": true,
                "storage": true,
                "subresources": { "status": {} },
                "additionalPrinterColumns": [
                    { "name": "Status", "type": "string", "jsonPath": ".status.ancestors[0].conditions[0].reason" },
                    { "name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp" },
                    { "name": "Warning", "type": "string", "jsonPath": ".status.ancestors[*].conditions[?(@.type==\"Enforced\")].reason" },
                    { "name": "Leader", "type": "string", "jsonPath": ".status.leaders[?(@.confirmed==true)].pod" },
                ],
                "schema": { "openAPIV3Schema": {
                    "type": "object",
                    "description": "Applies Bellwether settings to the objects listed in `targetRefs`.",
                    "required": ["spec"],
                    "properties": { "spec": spec, "status": status },
                } },
            }],
        },
    }))
}

/// Unknown keys are kept here too: a rule whose misspelled `ports` were dropped would allow every port.
fn egress() -> Value {
    let list = |most: usize, description: &str, items: Value| json!({ "type": "array", "description": description, "maxItems": most, "items": items });
    let text = || json!({ "type": "string", "maxLength": 255 });
    let mut rule = json!({
        "type": "object",
        "required": ["hosts"],
        "x-kubernetes-preserve-unknown-fields": true,
        "properties": {
            "hosts": list(MAX_ENTRIES, "Names, wildcards such as `*.example.com`, addresses, address blocks, or `*` for everything.", text()),
            "ports": list(MAX_ENTRIES, "The destination ports. By default, the rule applies to all.", json!({ "type": "integer", "minimum": 1, "maximum": 65_535 })),
        },
    });
    let deny = list(
        MAX_RULES,
        "Hosts that must not be called, even if they are allowed.",
        rule.clone(),
    );
    rule["properties"]["route"] = block(
        "Settings for plain HTTP to these hosts.",
        &["policy"],
        ROUTE_KEYS.into_iter(),
    );
    json!({
        "type": "object",
        "description": "In a mesh, allows and denies hosts outside the cluster for the pods of the targeted Namespace.",
        "x-kubernetes-preserve-unknown-fields": true,
        "properties": {
            "mode": { "type": "string", "enum": ["enforce", "audit"], "description": "`audit` only reports what would be denied. The default is `enforce`." },
            "workloads": list(MAX_RULES, "Limits the policy to the pods of these Deployments, StatefulSets, DaemonSets or Jobs. A name can end with `*`.", text()),
            "allow": list(MAX_RULES, "The only hosts that may be called. An empty list allows none.", rule),
            "deny": deny,
        },
    })
}

/// Most keys take a word or a block, which a structural schema cannot say, so the controller checks the values. Unknown keys
/// are kept for it: if the API server dropped a misspelled `allow`, the route would be open.
fn block(description: &str, tables: &[&str], permitted: impl Iterator<Item = &'static str>) -> Value {
    let all = bellwether_config::tables();
    let meaning = |key: &str| {
        let named = tables
            .iter()
            .filter_map(|name| all.iter().find(|table| table.name == *name));
        let row = named.flat_map(|table| &table.rows).find(|row| row.key == key);
        let own = match key {
            "rules" => {
                "Per-request access rules for a Service or Namespace, each with a `match` and an `allow`."
            }
            "users_secret" => "The name of a Secret that maps each database role to its password.",
            _ => "",
        };
        row.map_or(own, |row| row.doc.trim())
    };
    let property = |key| json!({ "description": meaning(key), "nullable": true, "x-kubernetes-preserve-unknown-fields": true });
    json!({
        "type": "object",
        "description": description,
        "x-kubernetes-preserve-unknown-fields": true,
        "properties": permitted.map(|key| (key.to_owned(), property(key))).collect::<Keys>(),
    })
}
