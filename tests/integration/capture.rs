//! Capture with the real kernel. The scenarios are in `tests/capture/try.py`, which gives each its own namespaces.

use std::path::Path;
use std::process::Command;

fn run(script: &str, arguments: &[&str]) {
    // Root is needed for a second user, and containers often forbid namespaces even then.
    let namespaces = ["--net", "--pid", "--fork", "--mount-proc", "true"];
    let probe = Command::new("unshare").args(namespaces).output();
    if !probe.is_ok_and(|probe| probe.status.success()) {
        return eprintln!("left out: capture needs root and network namespaces");
    }
    let done = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join(script))
        .args(["--binary", crate::support::binary()])
        .args(arguments)
        .output()
        .expect("the script starts");
    let output = [done.stdout, done.stderr].concat();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&output));
}

#[test]
fn an_unchanged_client_and_server_talk_with_mutual_tls() {
    run("examples/capture/run.sh", &[]);
}

macro_rules! scenarios {
    ($($name:ident,)+) => {$(
        #[test]
        fn $name() {
            run("tests/capture/try.py", &[stringify!($name)]);
        }
    )+};
}

scenarios! {
    rules_are_replaced_shown_and_removed,
    requests_take_their_route_or_their_original_destination,
    http2_and_grpc_reach_a_server_without_http1,
    other_ports_pass_before_the_client_has_sent_anything,
    only_exceptions_go_directly,
    lists_of_exceptions_may_be_empty,
    a_node_is_captured_only_on_request,
    a_pod_that_is_its_own_endpoint_reaches_its_sidecar,
    tls_from_the_inbound_listener_reaches_the_application,
    a_forward_proxy_gets_its_requests_and_tunnels,
    passed_paths_stay_as_sent_unless_a_route_closes_them,
    a_loop_ends_at_its_third_connection,
    a_source_port_that_the_proxy_also_uses_is_no_loop,
    inbound_rules_relay_nothing_and_fail_closed,
    a_source_port_of_an_unanswered_attempt_does_not_pass_the_proxy,
    the_proxy_and_loopback_stay_private,
    open_connections_survive_changes_of_the_rules,
    an_invalid_packet_causes_no_reset,
    rules_by_identity_hold_for_bytes_and_open_connections,
    postgresql_and_mariadb_work_through_two_sidecars,
}

mod mesh {
    use super::run;

    scenarios! {
        a_service_is_balanced_with_mutual_tls_where_there_is_a_sidecar,
        a_dead_application_fails_no_request_and_no_connection,
        a_pod_must_show_the_identity_of_its_service_account,
        plain_text_is_named_and_then_refused_on_every_port,
        only_the_probes_of_the_node_pass_a_strict_sidecar,
        a_probe_that_only_connects_keeps_the_sidecar_unready,
        a_throttled_read_is_no_reason_for_plain_text,
        without_rights_a_strict_caller_is_unready_and_sends_no_plain_text,
        written_routes_and_clusters_refine_the_mesh,
        streams_that_nobody_reads_stop_no_others,
        services_keep_their_meaning_in_their_rarer_forms,
        the_services_of_a_pod_say_which_of_its_ports_are_http,
        a_port_that_takes_both_http_and_tls_keeps_its_own_tls,
        the_headers_of_an_ingress_controller_reach_the_application_unchanged,
        the_key_of_the_kubelet_shows_another_address_of_the_node,
        a_pod_is_found_by_its_second_address,
        a_probe_that_asks_the_sidecar_has_its_port_tested,
        a_client_whose_pod_is_gone_loses_its_connection,
        an_excepted_port_stays_plain_and_a_drain_sends_callers_away,
    }
}

mod callers {
    use super::run;

    scenarios! {
        the_application_sees_its_caller_and_never_loopback,
        without_their_chains_callers_appear_as_the_pod_and_status_says_so,
        an_ingress_controller_leads_outsiders_to_strict_pods,
        callers_are_counted_and_probes_are_not,
        a_route_belongs_to_its_service_under_every_name,
        only_an_exception_opens_a_rule_below_it,
        a_rule_may_have_the_port_of_the_service,
        a_backslash_passes_unless_it_could_evade_a_rule,
        a_liveness_probe_leaves_the_sidecar_ready,
        a_service_without_pods_is_an_outage_only_while_it_is_called,
    }
}

mod cni {
    use super::run;

    scenarios! {
        a_pod_waits_until_the_agent_has_captured_it,
        the_agent_adds_the_copies_of_dns_answers_to_a_captured_pod,
        the_agent_serves_only_the_user_of_the_proxy,
        the_plugin_needs_nothing_of_its_node_and_fails_no_pod,
        the_list_names_the_plugin_only_while_it_can_run,
    }
}

mod egress {
    use super::run;

    scenarios! {
        a_policy_allows_names_wildcards_ports_and_blocks,
        an_audit_only_reports_and_enforcing_ends_open_connections,
        a_forward_proxy_is_judged_as_itself,
        a_late_name_is_judged_before_it_is_passed_on,
        an_allowed_host_gets_the_timeout_and_the_breaker_of_its_route,
        outgoing_calls_have_their_own_series_and_their_own_findings,
        a_reset_is_a_failure_only_before_the_first_byte_of_the_server,
        connections_to_the_application_end_with_their_caller,
    }
}

mod names {
    use super::run;

    scenarios! {
        an_address_has_the_names_under_which_the_pod_received_it,
        answers_count_over_tcp_and_ipv6_and_from_the_hosts_file,
        a_shown_name_decides_among_the_names_of_a_shared_address,
        the_application_cannot_give_an_address_a_name,
        the_dns_of_the_cluster_counts_at_any_of_its_addresses,
        lookups_do_not_depend_on_the_sidecar_and_its_record_outlasts_it,
        a_zero_downtime_upgrade_keeps_the_names,
        without_the_copies_names_allow_nothing_and_the_sidecar_says_why,
        an_audit_objects_to_the_calls_that_enforcement_denies,
        a_pod_that_only_dns_knows_is_no_outside_host_while_the_cluster_cannot_be_asked,
        a_host_that_no_longer_resolves_counts_as_failing,
    }
}

mod services {
    fn run(script: &str, arguments: &[&str]) {
        match std::path::Path::new(&format!("{}-gateway", crate::support::binary())).exists() {
            true => super::run(script, arguments),
            false => eprintln!("left out: bellwether-gateway is not built; add --workspace"),
        }
    }

    scenarios! {
        a_route_holds_for_its_service_from_the_first_call,
        a_policy_decides_who_may_call_beside_the_rules_of_the_file,
        the_probes_of_the_node_pass_a_policy,
        requests_and_connections_reach_the_leader,
        redis_is_written_at_the_primary_that_sentinel_names,
        postgresql_is_written_at_the_primary_and_read_at_a_replica,
    }
}

#[tokio::test]
async fn a_test_of_the_configuration_fails_for_a_port_that_is_not_parsed() {
    let config = "listeners: { in: { address: '127.0.0.1:0', original_destination: true } }\n\
        routes: [{ match: { path: /metrics }, direct_response: { status: 403 } }]\n\
        tests:\n\
        - { request: 'GET http://10.0.0.2:8080/metrics', listener: in, expect: { status: 403 } }\n\
        - { request: 'GET http://10.0.0.2:5000/metrics', listener: in, expect: { status: 403 } }\n";
    let said = crate::support::proxy::Start::new(config).fail().await.stderr;
    assert!(
        said.contains("port 5000 is not parsed") && !said.contains("port 8080"),
        "{said}"
    );
}
