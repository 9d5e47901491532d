//! From reports as they are on the wire to the lines of `check`. In these meshes, `x/x` is a namespace, Service, workload and account.

use std::collections::BTreeMap;

use bellwether_remote::link::protocol::Report;
use bellwether_remote::link::traffic::TrafficReport;
use bellwether_translate::Name;
use serde_json::{Value, json};

use super::*;

#[derive(Default)]
struct Mesh {
    /// By pod, whose first letter is its workload.
    reports: BTreeMap<&'static str, Value>,
    without_pods: &'static str,
}

fn full(pod: &str) -> String {
    format!("{0}/{0}", &pod[..1])
}

/// A hundred calls, of which so many have ended in these ways.
fn hundred(kinds: &[&str], count: u64) -> Value {
    let mut outcomes = json!({ "requests": 100 });
    for kind in kinds {
        outcomes[*kind] = count.into();
    }
    json!({ "recent": { "outcomes": outcomes } })
}

fn failing() -> Value {
    hundred(&["failed"], 100)
}

fn taking(millis: u32) -> Value {
    json!({ "recent": { "outcomes": { "requests": 100 }, "latency": [[millis * 1000, millis * 2000, 100]] } })
}

impl Mesh {
    /// `w` calls `a`, `a` calls `b`, and `b` calls `c`, and all these calls fail.
    fn failing_chain() -> Self {
        let mut mesh = Self::default();
        for (from, to) in [("w", "a"), ("a", "b"), ("b", "c")] {
            mesh.call(from, to, &failing());
        }
        mesh
    }

    fn push(&mut self, pod: &'static str, list: &str, item: Value) -> &mut Value {
        let empty = || json!({ "seconds": 10, "outbound": [], "inbound": [], "problems": [], "overloaded_ports": [] });
        let items = self.reports.entry(pod).or_insert_with(empty)[list]
            .as_array_mut()
            .unwrap();
        items.push(item);
        items.last_mut().unwrap()
    }

    fn call(&mut self, from: &'static str, to: &str, activity: &Value) -> &mut Value {
        // This stands for the caller's `status`.
        let failed = activity["recent"]["outcomes"]["failed"].as_u64().unwrap_or(0);
        let verdict = match activity["ends_in_failure"] == true {
            true => "failed_last",
            false if failed >= 5 => "failing",
            false => "fine",
        };
        self.push(
            from,
            "outbound",
            json!({ "service": full(to), "port": 80, "activity": activity, "verdict": verdict }),
        )
    }

    fn call_outside(&mut self, from: &'static str, host: &str, activity: &Value) -> &mut Value {
        let row = self.call(from, "x", activity);
        row["service"] = host.into();
        row["addressed"] = "outside".into();
        row
    }

    fn denies(&mut self, pod: &'static str, peer: &str, percent: u64) {
        self.push(
            pod,
            "inbound",
            json!({ "peer": peer, "port": 8080, "activity": hundred(&["denied"], percent) }),
        );
    }

    fn view(&self) -> Traffic {
        let read = |(pod, report): (&&str, &Value)| {
            let report = TrafficReport::deserialize(report).unwrap();
            (Name::new(&pod[..1], pod), report)
        };
        let reports: Vec<_> = self.reports.iter().map(read).collect();
        let sidecars = reports.iter().map(|(pod, report)| Sidecar {
            pod,
            account: full(&pod.name),
            workload: full(&pod.name),
            is_gateway: false,
            report,
        });
        let targets = ["a", "b", "c", "d"].map(|name| {
            let mut target = Target::default();
            if name != self.without_pods {
                let backend = Backend {
                    workload: full(name),
                    ports: vec![(80, 8080)],
                };
                target.backends.insert(Name::new(name, name), backend);
                target.ready_pods = 1;
            }
            (full(name), target)
        });
        let mut targets = BTreeMap::from(targets);
        targets.insert(
            "pay.example".into(),
            Target {
                kind: Kind::Outside,
                ..Target::default()
            },
        );
        Traffic::merge(&Vec::from_iter(sidecars), &targets, |row| {
            Some(row.service.clone())
        })
    }

    fn causes(&self) -> String {
        let causes = self
            .view()
            .services
            .into_iter()
            .filter(|service| service.likely_cause);
        Vec::from_iter(causes.map(|service| format!("{} {}", service.name, service.summary))).join(", ")
    }
}

#[test]
fn the_deepest_failing_service_is_the_cause() {
    for (kind, expected) in [
        ("failed", "d/d fails with errors"),
        ("breaker_open", "d/d fails with errors"),
        ("shed", "d/d is overloaded"),
        ("timed_out", "d/d does not respond in time"),
        ("unreachable", "d/d cannot be reached"),
    ] {
        let mut mesh = Mesh::failing_chain();
        assert_eq!(mesh.causes(), "c/c fails with errors");
        mesh.call("c", "d", &hundred(&["failed", kind], 100));
        assert_eq!(mesh.causes(), expected);
        mesh.without_pods = "d";
        assert_eq!(
            mesh.view().findings()[..2],
            [
                "Service d/d has no ready pods (likely cause); 0.0% of 10.0 calls per second succeed; affected callers: c/c",
                "Service a/a fails because of d/d; 0.0% of 10.0 calls per second succeed; affected callers: w/w",
            ]
        );
    }
}

#[test]
fn overload_is_followed_to_where_the_time_goes() {
    let mut mesh = Mesh::default();
    let row = mesh.call("w", "a", &taking(500));
    row["pace"] = "overloaded".into();
    row["verdict"] = "failing".into();
    mesh.call("a", "b", &taking(500));
    mesh.call("b", "c", &taking(5));
    assert_eq!(mesh.causes(), "b/b is overloaded");
    let one =
        json!({ "recent": { "outcomes": { "requests": 1 }, "latency": [[30_000_000, 60_000_000, 1]] } });
    mesh.call("b", "d", &one);
    assert_eq!(mesh.causes(), "b/b is overloaded", "a long poll is no bottleneck");
    mesh.push("c", "overloaded_ports", 8080.into());
    assert_eq!(mesh.causes(), "c/c is overloaded");
}

#[test]
fn a_cycle_has_one_cause_unless_it_leads_to_a_deeper_one() {
    let mut mesh = Mesh::failing_chain();
    mesh.call("c", "a", &hundred(&["failed"], 50));
    mesh.call("c", "c", &hundred(&["failed"], 50));
    assert_eq!(mesh.causes(), "b/b fails with errors");
    mesh.call("a", "d", &failing());
    assert_eq!(mesh.causes(), "d/d fails with errors");
}

#[test]
fn old_failures_explain_only_a_service_that_a_breaker_has_cut_off() {
    let old =
        json!({ "earlier": { "requests": 10, "failed": 10 }, "ends_in_failure": true, "idle_seconds": 100 });
    let mut mesh = Mesh::default();
    mesh.call("a", "b", &old);
    mesh.call("b", "c", &old);
    assert_eq!(mesh.causes(), "");
    mesh.call("w", "a", &failing());
    assert_eq!(mesh.causes(), "a/a fails with errors");
    mesh.call("w2", "a", &failing())["open_breakers"] = 1.into();
    assert_eq!(mesh.causes(), "c/c fails with errors");
}

#[test]
fn a_policy_is_a_problem_if_it_serves_nobody_or_breaks_a_service() {
    for (protocol, seen) in [("http", hundred(&["denied"], 100)), ("tcp", failing())] {
        let mut mesh = Mesh::default();
        mesh.call("c", "d", &seen)["protocol"] = protocol.into();
        mesh.denies("d", "c/c", 100);
        assert_eq!(mesh.causes(), "d/d refuses callers by policy");
        mesh.denies("d", "a/a", 0);
        assert_eq!(mesh.causes(), "");
        assert_eq!(mesh.view().calls[0].figures.refusals_per_second, 10.0);
        mesh.call("b", "c", &failing());
        assert_eq!(mesh.causes(), "d/d refuses callers by policy");
    }
}

#[test]
fn ordinary_events_are_no_problem() {
    let mut mesh = Mesh {
        without_pods: "d",
        ..Mesh::default()
    };
    mesh.call("v", "a", &hundred(&["denied"], 100));
    mesh.call("w", "a", &hundred(&["failed"], 4));
    mesh.call(
        "x",
        "a",
        &json!({ "recent": { "outcomes": { "requests": 1, "failed": 1 } } }),
    );
    mesh.call("y", "a", &hundred(&["limited", "cancelled"], 30));
    mesh.call("z", "d", &hundred(&[], 0));
    mesh.denies("b", "plain", 100);
    assert_eq!(mesh.view().findings(), [""; 0]);
    assert_eq!(
        mesh.view().calls[0].figures.success_rate,
        Some(1.0),
        "the application's own 403"
    );
    mesh.denies("b", "edge/gateway", 100);
    assert_eq!(mesh.causes(), "b/b refuses callers by policy");
}

#[test]
fn pods_with_different_windows_and_buckets_add_up() {
    let mut mesh = Mesh::default();
    mesh.call("w1", "a", &taking(100));
    mesh.call("w2", "a", &taking(1));
    mesh.call("w3", "a", &failing());
    mesh.reports.get_mut("w3").unwrap()["seconds"] = 5.into();
    let table = mesh.view().table();
    assert_eq!(
        Vec::from_iter(table[1].split_whitespace()).join(" "),
        "w/w a/a:80 HTTP 40.0 50.0% 2.0ms 190ms 198ms 0.0 0.0 0 0 0.0 - - -"
    );
}

#[test]
fn a_pod_speaks_only_for_itself() {
    let mut mesh = Mesh::default();
    mesh.call("c", "d", &hundred(&["denied"], 100));
    mesh.call("x", "d", &taking(1))["from"] = "c/c".into();
    mesh.call("x", "invented", &failing());
    mesh.denies("x", "c/c", 100);
    mesh.push("x", "overloaded_ports", 8080.into());
    mesh.push(
        "x",
        "problems",
        json!(["d/d", { "pod": "d/d", "title": "forged" }]),
    );
    let view = mesh.view();
    assert_eq!(
        Vec::from_iter(view.calls.iter().map(|call| (&*call.from, &*call.to))),
        [("c/c", "d/d"), ("x/x", "d/d")]
    );
    assert_eq!(view.services[0].problems[0].pod, "x/x");
    assert_eq!(mesh.causes(), "");
}

#[test]
fn a_huge_report_is_cut_down_and_keeps_its_failures() {
    let mut mesh = Mesh::default();
    let long = "ü".repeat(1000);
    for _ in 0..200 {
        mesh.call(
            "w",
            "b",
            &json!({ "recent": { "latency": vec![[9, 1, 1]; 200] } }),
        )["service"] = json!(long);
        mesh.denies("w", &long, 0);
        mesh.push("w", "problems", json!([long, { "why": long }]));
    }
    for _ in 0..2 {
        mesh.call(
            "w",
            "a",
            &hundred(&["requests", "failed", "limited", "shed"], u64::MAX),
        );
    }
    let mut report = TrafficReport::deserialize(&mesh.reports["w"]).unwrap();
    report.seconds = 0.0;
    report.bound();
    assert!(report.is_truncated && json!(report).to_string().len() < 100_000);
    mesh.reports.insert("w", json!(report));
    assert_eq!(mesh.causes(), "a/a is overloaded");
    assert!(Traffic::deserialize(json!(mesh.view())).is_ok());
}

#[test]
fn reports_without_traffic_and_those_of_newer_sidecars_are_read() {
    assert!(
        Report::deserialize(json!({ "calls": [] }))
            .unwrap()
            .traffic
            .is_none()
    );
    let newer = json!({ "traffic": { "more": 1, "outbound": [{ "protocol": "udp", "pace": "new" }] } });
    assert_eq!(
        Report::deserialize(newer)
            .unwrap()
            .traffic
            .unwrap()
            .outbound
            .len(),
        1
    );
}

#[test]
fn a_namespace_keeps_the_chain_down_to_its_cause() {
    let mut mesh = Mesh::failing_chain();
    mesh.call("x", "d", &failing());
    let kept = |namespace| {
        let mut view = mesh.view();
        view.keep_only(namespace);
        (
            Vec::from_iter(view.services.iter().map(|service| &*service.name)).join(" "),
            view.calls.len(),
        )
    };
    assert_eq!(kept("w"), ("a/a b/b c/c".to_owned(), 3));
    assert_eq!(kept("c"), ("c/c".to_owned(), 1));
    assert_eq!(kept("other"), (String::new(), 0));
}

#[test]
fn hidden_namespaces_leave_no_name_but_still_fail_the_check() {
    let mut mesh = Mesh::failing_chain();
    mesh.push("w", "problems", json!(["a/a", { "title": "a is failing" }]));
    mesh.denies("a", "w/w", 10);
    let mut view = mesh.view();
    let shown =
        |view: &Traffic| ["a/a", "b/b", "c/c", "w/w"].map(|name| json!(view).to_string().contains(name));
    assert_eq!(shown(&view), [true; 4]);
    view.hide_all_but(&["a".to_owned()].into());
    assert_eq!(shown(&view), [true, false, false, false]);
    view.hide_all_but(&BTreeSet::new());
    assert_eq!(
        view.findings(),
        ["Failing Services in namespaces where you may not list pods: 1"]
    );
}

#[test]
fn only_the_status_of_a_caller_says_whether_calls_fail() {
    let mut mesh = Mesh::default();
    mesh.call("w", "a", &failing())["verdict"] = "fine".into();
    assert_eq!(mesh.causes(), "");
    mesh.call("w", "b", &hundred(&["cancelled"], 1))["verdict"] = "failing".into();
    assert_eq!(mesh.causes(), "b/b does not respond in time");
}

#[test]
fn an_outside_host_is_a_cause_and_is_seen_only_with_one_of_its_callers() {
    let mut mesh = Mesh::failing_chain();
    mesh.call_outside("c", "pay.example", &failing());
    let mut view = mesh.view();
    assert!(view.findings()[0].starts_with("Outside host pay.example fails with errors (likely cause)"));
    view.hide_all_but(&["c".to_owned()].into());
    assert!(json!(view).to_string().contains("pay.example"));
    view.hide_all_but(&["a".to_owned()].into());
    assert!(!json!(view).to_string().contains("pay.example"));
}

#[test]
fn an_egress_denial_is_a_problem_only_if_it_breaks_a_service() {
    let mut mesh = Mesh::default();
    mesh.call_outside("a", "pay.example", &hundred(&["denied"], 100))["egress"] = "denied".into();
    assert_eq!(mesh.causes(), "");
    assert_eq!(
        mesh.view().objections(),
        ["An egress policy denies the calls of a/a to pay.example:80"]
    );
    mesh.call("w", "a", &failing());
    assert_eq!(mesh.causes(), "pay.example is denied by an egress policy");
}

#[test]
fn a_denial_or_a_long_wait_is_not_blamed_beside_a_dependency_that_fails() {
    let mut mesh = Mesh::default();
    mesh.call("w", "a", &hundred(&["failed", "timed_out"], 100));
    mesh.call_outside("a", "pay.example", &hundred(&["denied"], 100))["egress"] = "denied".into();
    mesh.call("a", "c", &json!({}))["waiting"] = 5.into();
    mesh.call("a", "b", &failing());
    assert_eq!(mesh.causes(), "b/b fails with errors");
}

#[test]
fn an_old_egress_denial_explains_nothing() {
    let mut mesh = Mesh::default();
    mesh.call("w", "a", &failing())["open_breakers"] = 1.into();
    let old =
        json!({ "idle_seconds": 180, "ends_in_failure": true, "earlier": { "requests": 10, "denied": 10 } });
    mesh.call_outside("a", "pay.example", &old)["egress"] = "denied".into();
    assert_eq!(mesh.causes(), "a/a fails with errors");
}

#[test]
fn a_failing_canary_is_the_cause_of_its_services_trouble() {
    let mut mesh = Mesh::default();
    mesh.call("w", "a", &hundred(&["failed"], 30));
    mesh.call("w", "b", &hundred(&[], 0))["via"] = "a/a".into();
    assert_eq!(mesh.causes(), "a/a fails with errors");
    mesh.call("w", "c", &failing())["via"] = "a/a".into();
    assert_eq!(mesh.causes(), "c/c fails with errors");
}

#[test]
fn a_database_that_status_cannot_judge_is_blamed_only_when_its_caller_suffers() {
    let idle = json!({ "idle_seconds": 600 });
    for (activity, more, without_pods, expected) in [
        (
            hundred(&["cancelled"], 30),
            json!({}),
            "",
            "b/b does not respond in time",
        ),
        (
            json!({}),
            json!({ "waiting": 10 }),
            "",
            "b/b does not respond in time",
        ),
        (
            idle.clone(),
            json!({ "addressed": "pod_of_service" }),
            "b",
            "b/b has no ready pods",
        ),
        (
            idle,
            json!({ "addressed": "pod_of_service" }),
            "",
            "a/a does not respond in time",
        ),
        (
            hundred(&["cancelled"], 1),
            json!({ "waiting": 1 }),
            "",
            "a/a does not respond in time",
        ),
    ] {
        let mut mesh = Mesh {
            without_pods,
            ..Mesh::default()
        };
        let row = mesh.call("a", "b", &activity).as_object_mut().unwrap();
        row.insert("protocol".into(), "tcp".into());
        row.extend(more.as_object().unwrap().clone());
        assert_eq!(mesh.causes(), "");
        mesh.call("w", "a", &hundred(&["failed", "timed_out"], 30));
        assert_eq!(mesh.causes(), expected);
    }
}

#[test]
fn calls_whose_responses_cannot_be_read_have_no_success_rate_and_are_named_beside_their_caller() {
    let mut mesh = Mesh::default();
    mesh.call("w", "a", &failing());
    mesh.call("a", "b", &hundred(&[], 0));
    mesh.call_outside("a", "pay.example", &hundred(&["failed"], 1))["protocol"] = "tcp".into();
    let mut view = mesh.view();
    let rates = Vec::from_iter(view.services.iter().map(|service| service.figures.success_rate));
    assert_eq!(rates, [Some(0.0), Some(1.0), None]);
    assert!(
        view.findings()[0].ends_with("; also check pay.example, whose responses its sidecar cannot read")
    );

    mesh.call("a", "c", &hundred(&[], 0))["protocol"] = "tcp".into();
    view = mesh.view();
    assert!(view.findings()[0].contains("c/c, pay.example"));
    view.hide_all_but(&["a".to_owned(), "w".to_owned()].into());
    assert!(!view.findings()[0].contains("c/c"));
}

#[test]
fn a_service_that_only_unmeshed_pods_call_is_judged_by_its_own_counts() {
    let called_by = |callers: &[(&str, u64)]| {
        let mut mesh = Mesh::default();
        for (peer, failed) in callers {
            let row = json!({ "peer": peer, "port": 8080, "activity": hundred(&["failed"], *failed) });
            mesh.push("a", "inbound", row);
        }
        mesh
    };
    assert_eq!(called_by(&[("plain", 4)]).causes(), "");
    assert_eq!(called_by(&[("plain", 100), ("w/w", 0)]).causes(), "");
    let mut mesh = called_by(&[("plain", 100)]);
    assert_eq!(mesh.causes(), "a/a fails with errors");
    mesh.call("a", "b", &failing());
    assert_eq!(mesh.causes(), "b/b fails with errors");
}
