//! The problems of a service that gets more requests than it can answer in time, from a growing queue to an overload.

use bellwether_core::bulkhead::Overdue;
use bellwether_core::overload::{AbandonedOperation, GrowingQueue, Report};
use bellwether_core::status::words::{counted, listed, one_line, span};
use bellwether_core::status::{Finding, Impact};

use super::service::REQUESTS_FAIL;

/// Adds the problem of an overloaded service to `findings`, in the place of those that are its symptoms.
///
/// `service` is what people call it, which for an original destination is its address rather than the name of its cluster.
/// `queued` requests wait for it in the proxy.
pub(crate) fn add_overload(
    findings: &mut Vec<Finding>,
    cluster: &str,
    service: &str,
    report: &Report,
    queued: u32,
) {
    // A service that only hangs has a problem of its own, and one that keeps up again has none.
    let is_holding_back = report.is_draining || queued > 0 || report.shed > 0.0;
    if !is_holding_back {
        return;
    }
    if !report.is_overloaded {
        if let Some(hang) = hang_of(findings, service) {
            hang.does = does(report, queued);
        }
        return;
    }
    let impact = match report.is_draining || report.shed > 0.0 {
        true => Impact::Refusing,
        false => Impact::Waiting,
    };
    let mut overload = Finding::new("service_overloaded", service, impact, format!("{service} is overloaded"))
        .why(why(report))
        .does(does(report, queued))
        .you(format!(
            "Add endpoints or workers, or find out what has made the service slower or busier. {} To choose which requests \
             are shed first, give routes a `priority`.",
            limit_advice(cluster, service),
        ));
    overload.id = format!("service/{service}");
    overload.since = Some(report.since);
    overload = of_service(overload, cluster, service);
    // Timeouts, failed requests and an open breaker share this identity, and the overload is their cause.
    let symptom_ids = [format!("service/{cluster}"), format!("route/{cluster}")];
    for symptom in findings.extract_if(.., |finding| symptom_ids.contains(&finding.id)) {
        overload.routes = symptom.routes;
        overload.failed_before = symptom.failed_before;
        overload.explained_by = symptom.explained_by;
    }
    // Endpoints fail their checks while they work off a backlog. One that is still out afterwards is missing capacity.
    if !report.is_draining {
        for finding in findings
            .iter_mut()
            .filter(|finding| finding.cause == "endpoints_out")
        {
            finding.explained_by.retain(|id| *id != overload.id);
        }
    }
    findings.push(overload);
}

/// Adds the problem of a queue that keeps growing, unless it has already become an overload.
pub(crate) fn add_growing_queue(
    findings: &mut Vec<Finding>,
    cluster: &str,
    service: &str,
    queue: &GrowingQueue,
) {
    let overload = format!("service/{service}");
    if (findings.iter()).any(|finding| finding.id == overload && finding.cause == "service_overloaded") {
        return;
    }
    let title = format!("Requests are queueing up at {service}");
    let mut growing = Finding::new("queue_growing", service, Impact::Waiting, title)
        .why(format!(
            "Its response time has risen from {} to {}, and is still rising, while ever more requests wait for it. Either it \
             gets more requests than it can finish, or something that it depends on keeps getting slower.",
            span(queue.normal),
            span(queue.took),
        ))
        .does("Keeps sending every request, because clients are still being served.")
        .you(format!(
            "Add endpoints or workers, or find out what has made the service slower or busier. {}",
            limit_advice(cluster, service),
        ));
    growing.since = Some(queue.since);
    for hanging in findings
        .iter_mut()
        .filter(|finding| finding.cause == "requests_hang")
    {
        if hanging.cluster.as_deref() == Some(cluster) {
            hanging.explained_by.push(growing.id.clone());
        }
    }
    findings.push(of_service(growing, cluster, service));
}

/// Adds the problem of operations whose clients all give up, unless the whole service is known to fail.
pub(crate) fn add_abandoned(
    findings: &mut Vec<Finding>,
    cluster: &str,
    service: &str,
    operations: &[AbandonedOperation],
) {
    let Some((first, others)) = operations.split_first() else {
        return;
    };
    if let Some(hang) = hang_of(findings, service) {
        hang.you.push_str(
            " An overloaded service looks the same once every response is too late. If it has a fixed number of workers, set \
             `max_in_flight_per_endpoint` to that number in the cluster's `limits`.",
        );
    }
    let title = format!("Clients of {service} are giving up on {}", first.name);
    let more = match others.len() {
        0 => String::new(),
        count => format!(
            " The same is true of {}.",
            counted(count as u64, "other operation")
        ),
    };
    let mut abandoned = Finding::new("operation_abandoned", service, Impact::Refusing, title)
        .why(format!(
            "The last {} for it were given up or timed out, most recently after {}. It normally takes {}.{more}",
            counted(first.count.into(), "request"),
            span(first.waited),
            span(first.normal),
        ))
        .does("Keeps serving the operations that respond.")
        .you(
            "Find out what this operation waits for. If the service has a fixed number of workers, set `max_in_flight_per_endpoint` \
             to that number in the cluster's `limits`, so that the operation cannot occupy them all.",
        );
    abandoned.since = Some(first.since);
    abandoned.explained_by = vec![
        format!("leader/{cluster}"),
        format!("service/{service}"),
        format!("route/{cluster}"),
    ];
    findings.push(of_service(abandoned, cluster, service));
}

/// Adds `holders`, the sentences that say who holds most slots of a cluster, to the problem of its failing requests.
pub(crate) fn name_holders(findings: &mut [Finding], cluster: &str, service: &str, holders: &str) {
    let ids = [
        format!("service/{service}"),
        format!("route/{cluster}"),
        format!("operation_abandoned/{service}"),
    ];
    for finding in findings.iter_mut().filter(|finding| ids.contains(&finding.id)) {
        finding.why = one_line(&format!("{} {holders}", finding.why));
    }
}

/// The sentence that names the overdue operations of a cluster with a limit.
pub(crate) fn overdue_holders(overdue: &Overdue) -> String {
    format!(
        "Overdue operations hold {}: {}.",
        counted(overdue.slots.into(), "slot"),
        listed(overdue.names.iter().cloned(), ", "),
    )
}

/// Corrects the advice for a cluster whose limit is what makes requests wait or fail. `queued` requests wait for a slot.
pub(crate) fn explain_full_limit(findings: &mut [Finding], cluster: &str, queued: u32, has_overdue: bool) {
    let id = format!("service/{cluster}");
    let is_symptom =
        |finding: &&mut Finding| finding.id == id && [REQUESTS_FAIL, "queue"].contains(&finding.cause);
    for finding in findings.iter_mut().filter(is_symptom) {
        let queued = counted(queued.into(), "request");
        if has_overdue {
            finding.does = format!(
                "Holds {queued} in a queue. Overdue operations get only half of the slots while others are being served."
            );
            finding.you = "Find out what the overdue operations wait for. A higher limit would only let them occupy more workers.".to_owned();
        } else {
            finding.does =
                format!("Holds {queued} in the queue of the concurrency limit, and serves the newest first.");
            finding.you =
                format!("Add endpoints, or raise the concurrency limit if {cluster} can handle more load.");
        }
    }
}

/// The problem of a service that does not respond at all.
fn hang_of<'a>(findings: &'a mut [Finding], service: &str) -> Option<&'a mut Finding> {
    let id = format!("service/{service}");
    (findings.iter_mut()).find(|finding| finding.cause == "hanging" && finding.id == id)
}

/// An original destination has no cluster of its own, and so no page in the status.
fn of_service(finding: Finding, cluster: &str, service: &str) -> Finding {
    if service != cluster {
        return finding;
    }
    Finding {
        cluster: Some(cluster.to_owned()),
        ..finding.command(&["status", cluster])
    }
}

/// The advice has no number, because the proxy sees only how many requests a server has accepted, and not how many it works on.
fn limit_advice(cluster: &str, service: &str) -> String {
    let setting = match service == cluster {
        true => "`max_in_flight_per_endpoint` in the cluster's `limits`",
        false => "`max_in_flight` on an inbound route",
    };
    format!(
        "If each endpoint has a fixed number of workers, set {setting} to that number to keep its queue short. Do not limit \
         an asynchronous service that only waits for a slow dependency, because that would refuse requests which it can serve."
    )
}

fn why(report: &Report) -> String {
    let patience = span(report.patience);
    if report.is_draining || report.served == 0.0 {
        return format!(
            "Its responses got slower until most clients gave up, after about {patience}. Its capacity will be measured once it \
             has finished the requests that those clients left behind."
        );
    }
    let offered = report.served + report.shed;
    format!(
        "Its measured capacity is about {} requests per second, and it is being sent about {}. Clients were giving up after \
         about {patience}.",
        rate(report.served),
        rate(offered),
    )
}

fn does(report: &Report, queued: u32) -> String {
    let limit = counted(report.limit.into(), "request");
    let queued = counted(queued.into(), "request");
    if report.is_draining {
        return format!(
            "Overload protection sends it only occasional probes, so that it can work off any backlog, and holds {queued} in a queue."
        );
    }
    if report.served == 0.0 {
        return format!("Overload protection limits it to {limit} at a time, and holds {queued} in a queue.");
    }
    let share = 100.0 * report.shed / (report.served + report.shed).max(f32::MIN_POSITIVE);
    format!(
        "Overload protection limits it to {limit} at a time, holds {queued} in a queue, and sheds about {} per second \
         ({share:.0} %) with 503. It stops by itself when the service keeps up again.",
        rate(report.shed),
    )
}

fn rate(per_second: f32) -> String {
    match per_second < 10.0 {
        true => format!("{per_second:.1}"),
        false => format!("{per_second:.0}"),
    }
}
