//! Checks of `mesh.egress`. A rule that could never match is an error, because in `deny` it would leave a host open.

use bellwether_core::egress::HostPattern;

use crate::advice;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::mesh::{EgressRule, Mesh};

pub(super) fn check(mesh: &Mesh, out: &mut Diagnostics) {
    for policy in mesh.egress.iter() {
        for rule in policy.allow.iter().flat_map(|rules| rules.iter()) {
            check_rule(rule, out);
            if rule.http.value && rule.ports.is_none() {
                let problem = Diagnostic::error("E0202", "`http` needs `ports`");
                out.push(problem.at(
                    rule.http.key,
                    "list the ports on which these hosts serve plain HTTP",
                ));
            }
        }
        for rule in policy.deny.iter() {
            check_rule(rule, out);
            if rule.http.value {
                let problem = Diagnostic::error("E0209", "`http` has no meaning in `deny`");
                out.push(problem.at(rule.http.key, advice!("remove " Remove("http"))));
            }
        }
    }
}

fn check_rule(rule: &EgressRule, out: &mut Diagnostics) {
    if rule.hosts.is_empty() && !out.has_errors_within(rule.hosts.span) {
        out.push(
            Diagnostic::error("E0209", "`hosts` is empty").at(rule.hosts.span, "list at least one host"),
        );
    }
    for host in rule.hosts.iter() {
        if let Err(advice) = host.parse::<HostPattern>() {
            let message = format!("`{}` is not a host or a block of addresses", host.value);
            out.push(Diagnostic::error("E0620", message).at(host.span, advice));
        }
    }
    let Some(ports) = &rule.ports else { return };
    if ports.is_empty() && !out.has_errors_within(ports.span) {
        let problem = Diagnostic::error("E0209", "`ports` is empty");
        out.push(problem.at(
            ports.span,
            "list at least one port, or leave the key out for all ports",
        ));
    }
    for port in ports.iter().filter(|port| !(1..=65_535).contains(&port.value)) {
        let problem = Diagnostic::error("E0312", format!("a port cannot be {}", port.value));
        out.push(problem.at(
            port.span,
            advice!("write a number from " Bound("1") " to " Bound("65535")),
        ));
    }
}
