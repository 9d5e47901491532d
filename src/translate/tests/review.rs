//! A policy before it is stored.

use bellwether_translate::PolicyReview;
use serde_json::Value;

use crate::service_policies::policy;
use crate::support;

const PASSWORD: &str = "
cluster: { leader: { preset: postgres, user: a, password_secret: { name: login, key: password } } }
postgres: { users_secret: roles }
secrets_for: [default/web]";

fn review(policy: &Value) -> Result<PolicyReview, String> {
    PolicyReview::new(support::object(policy).expect("a policy"))
}

/// In the cluster of the case `services`.
fn warnings(target: &str, spec: &str) -> Vec<String> {
    let review = review(&policy("young", target, spec)).expect("a valid policy");
    review.warnings(Some(
        review.surroundings(&support::objects(&support::case("services"))),
    ))
}

#[test]
fn a_mistake_is_refused_with_its_remedy_whatever_else_exists() {
    for (target, spec, message) in [
        (
            "Service/a",
            "route: { retries: 3 }",
            "`route.retries` is not permitted",
        ),
        ("Service/a", "route: { alow: off }", "did you mean `allow`?"),
        (
            "Service/a",
            "cluster: { circuit_breaker: off }",
            "move it to `route`",
        ),
        (
            "Service/a",
            "route: { retry: { max_body_size: 1GiB } }",
            "`route.retry.max_body_size` is not permitted",
        ),
        (
            "Service/a",
            "route: { operation: { grpc: api.pb } }",
            "`route.operation.grpc` must be a block",
        ),
        (
            "Service/a",
            "route: { timeout: { seconds: 1 } }",
            "`route.timeout` cannot have keys",
        ),
        ("Service/a", "route: { timeout: soon }", "`soon`"),
        ("Service/a", "cluster: { leader: ectd }", "`etcd`"),
        ("Service/a", "route: { allow: 10.0.0.0/8 }", "must have `peers`"),
        (
            "Service/a",
            "route: { rules: [{ match: { path: /a/* }, allow: off }] }",
            "no pattern",
        ),
        (
            "Service/a",
            "route: { rules: [{ match: { path_prefix: / }, allow: off }, { allow: off }] }",
            "no later rule is reached",
        ),
        ("Service/a", "{}", "needs `cluster`"),
        (
            "Service/a",
            &PASSWORD.replace("login", "../x"),
            "not the name of a Secret",
        ),
        (
            "HTTPRoute/a",
            "route: { rules: [{ allow: off }] }",
            "needs Services or a Namespace",
        ),
        ("TCPRoute/a", "route: { retry: 3 }", "is for HTTP"),
        ("Gateway/a/web", "route: { retry: 3 }", "remove `sectionName`"),
        ("Namespace/other", "route: { retry: 3 }", "only its own namespace"),
    ] {
        let refusal = review(&policy("any", target, spec)).expect_err(spec);
        assert!(refusal.contains(message), "{spec}: {refusal}");
    }
}

#[test]
fn a_policy_that_the_cases_accept_passes_alone_and_without_a_warning() {
    let mut count = 0;
    for case in ["policies", "services"] {
        let documents = support::case(case);
        let (_, translation) = crate::services::translate(&support::objects(&documents));
        for document in documents
            .iter()
            .filter(|document| document["kind"] == "BellwetherPolicy")
        {
            let key = support::object(document).expect("a policy").key().clone();
            let status = translation.statuses[&key].to_json().to_string();
            if status.contains("True") && !status.contains("False") {
                let warnings = review(document).map(|review| review.warnings(None));
                assert_eq!(warnings, Ok(Vec::new()), "{key}");
                count += 1;
            }
        }
    }
    assert!(count > 10, "{count}");
}

#[test]
fn all_secrets_of_a_policy_are_named_and_none_needs_to_exist() {
    let sentinel = "
cluster: { leader: { preset: sentinel, sentinel: { name: a, service: s, port: 1, password_secret: { name: watch, key: k } } } }
secrets_for: ['*/*']";
    let users = "route: { allow: [{ users_secret: staff }, { users_secret: guests }, { jwt: { jwks_config_map: keys, issuer: a, audience: b } }] }";
    for (target, spec, secrets) in [
        ("Service/db", PASSWORD, "default/login default/roles"),
        ("Service/db", sentinel, "default/watch"),
        ("Gateway/edge", users, "default/guests default/staff"),
        ("Service/db", "cluster: { leader: redis }", ""),
    ] {
        let review = review(&policy("any", target, spec)).expect(spec);
        assert_eq!(
            Vec::from_iter(review.secrets().iter().map(ToString::to_string)).join(" "),
            secrets
        );
    }
}

#[test]
fn a_rule_that_would_leave_its_paths_open_gets_a_warning() {
    for (conditions, message) in [
        ("path: /closed", ""),
        ("path: /open/closed", "`rules/1` can never match"),
        ("path_prefix: /open", "match the same requests"),
        ("path: '/closed/{id}'", "not a pattern"),
        ("path: '/closed/:id'", "not a pattern"),
        ("path_regex: ^/closed", "the whole path"),
    ] {
        let open = "{ match: { path_prefix: /open }, allow: off }";
        let closed = format!("{{ match: {{ {conditions} }}, allow: {{ peers: '@web' }} }}");
        let spec = format!("route: {{ rules: [{open}, {closed}, {{ allow: off }}] }}");
        let review = review(&policy("any", "Service/a", &spec)).expect("a valid policy");
        let said = review.warnings(None).join("; ");
        assert_eq!(said.is_empty(), message.is_empty(), "{conditions}: {said}");
        assert!(said.contains(message), "{conditions}: {said}");
    }
}

#[test]
fn what_check_warns_of_or_other_objects_cause_is_a_warning() {
    let allow = "route: { allow: { peers: '@web' } }";
    for (target, spec, message) in [
        ("Service/later", allow, "Service default/later does not exist"),
        ("Service/orders/htpp", allow, "`htpp` is no rule or port"),
        ("HTTPRoute/canary/refnuds", allow, "closed until this is mended"),
        ("HTTPRoute/canary/refunds", allow, "an older policy"),
        (
            "HTTPRoute/canary",
            "route: { allow: 10.0.0.0/8 }",
            "must have `peers`",
        ),
        (
            "Service/db",
            "route: { retry: 3 }",
            "only `allow` and `rules` have an effect",
        ),
        (
            "GRPCRoute/calls",
            "route: { retry: { retry_on: grpc:unavailable } }",
            "gRPC calls are POSTs",
        ),
    ] {
        let warnings = warnings(target, spec);
        assert!(
            warnings.len() == 1 && warnings[0].contains(message),
            "{target}: {warnings:?}"
        );
    }
    for (target, spec) in [
        ("Service/orders-v2", allow),
        ("Namespace/default", allow),
        ("HTTPRoute/public", "route: { allow: 10.0.0.0/8 }"),
        (
            "GRPCRoute/calls",
            "route: { retry: { retry_on: connect_failure } }",
        ),
    ] {
        assert_eq!(warnings(target, spec), [""; 0], "{target}");
    }
}

#[test]
fn a_limit_that_each_caller_counts_separately_gets_a_warning() {
    let rate = "route: { rate_limit: { rate: 5/m } }";
    for (target, spec, key) in [
        ("Service/later", rate, Some("route.rate_limit")),
        (
            "Namespace/default",
            "route: { max_in_flight: 5 }",
            Some("route.max_in_flight"),
        ),
        ("HTTPRoute/canary", rate, Some("route.rate_limit")),
        (
            "Service/orders",
            "cluster: { limits: { max_in_flight: 5 } }",
            Some("cluster.limits.max_in_flight"),
        ),
        ("HTTPRoute/public", rate, None),
        ("Service/orders", "route: { rate_limit: off }", None),
        (
            "Service/orders",
            "cluster: { limits: { queue_timeout: 1s } }",
            None,
        ),
    ] {
        let warnings = warnings(target, spec);
        let named = warnings
            .iter()
            .find_map(|text| text.strip_prefix("each calling pod applies `")?.split('`').next());
        assert_eq!(named, key, "{target} {spec}: {warnings:?}");
    }
}
