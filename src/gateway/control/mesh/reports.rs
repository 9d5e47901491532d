//! What pods say in their polls. Each polls one replica, so a survey asks all of them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bellwether_remote::discovery::kubernetes::{ServicePort, members};
use bellwether_remote::link::protocol::{Report, SERVER_NAME};
use bellwether_translate::Name;
use bellwether_translate::mesh::INJECTED;
use futures_util::future::join_all;
use http::{Request, header};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::agents::Agents;
use super::ticket::{Holder, Replica};
use super::{Mesh, now};
use crate::client::exchange;
use crate::control::api;
use crate::control::health::MeshFigures;
use crate::control::workloads::Part;
use crate::edges::{Overview, PodProblem, SecretProblem};
use crate::traffic::Recorded;
use crate::{Context as _, Result};

pub(crate) const REPORTS_PATH: &str = "/v1/mesh/reports";
/// Returns only what concerns leaders.
pub(crate) const LEADER_REPORTS_PATH: &str = "/v1/mesh/reports/leaders";
/// It is followed by the name of a namespace, or by none for all of them.
pub(crate) const HISTORY_PATH: &str = "/v1/mesh/reports/history/";
/// Longer than a pod needs to give up on a replica that has vanished.
const KEPT: Duration = Duration::from_secs(40);
const REPLICA_TIMEOUT: Duration = Duration::from_secs(5);
/// Also covers clocks that differ.
const REPLICA_TICKET: Duration = Duration::from_secs(600);
/// How long before its end the issuer is a problem.
const ISSUER_NOTICE: Duration = Duration::from_secs(7 * 86_400);

/// How much of each report a survey needs.
#[derive(Clone, Copy)]
pub(crate) enum Detail {
    All,
    Leaders,
}

/// The parts of a [`Reported`].
type Received = (Instant, Holder, Vec<String>, Report);

/// By the UID of the pod.
#[derive(Default)]
pub(super) struct Reports(Mutex<BTreeMap<String, Received>>);

#[derive(Serialize, Deserialize)]
pub(super) struct Reported {
    age: Duration,
    holder: Holder,
    /// The Services with a leader that the pod follows.
    #[serde(default)]
    pub(super) led: Vec<String>,
    pub(super) report: Report,
}

impl Reports {
    /// Returns the time since the pod's previous report.
    pub(super) fn record(&self, holder: &Holder, led: Vec<String>, report: Report) -> Option<Duration> {
        let received = (Instant::now(), holder.clone(), led, report);
        let (at, ..) = self.0.lock().insert(holder.uid.clone(), received)?;
        Some(at.elapsed())
    }

    pub(super) fn forget_old(&self) {
        self.0.lock().retain(|_, (at, ..)| at.elapsed() < KEPT);
    }

    fn all(&self, detail: Detail) -> Vec<Reported> {
        let part = |led: &[String], whole: &Report| {
            let mut part = Report::default();
            match detail {
                Detail::All => part.clone_from(whole),
                Detail::Leaders if led.is_empty() => {}
                Detail::Leaders => {
                    part.groups.clone_from(&whole.groups);
                    part.orders.clone_from(&whole.orders);
                }
            }
            part
        };
        self.0
            .lock()
            .values()
            .map(|(at, holder, led, report)| Reported {
                age: at.elapsed(),
                holder: holder.clone(),
                led: led.clone(),
                report: part(led, report),
            })
            .collect()
    }
}

pub(super) struct Survey {
    /// The last report of each pod; none for a ready pod with an injected sidecar that is silent.
    pub(super) pods: BTreeMap<Name, Option<Reported>>,
    /// Of replicas that did not answer.
    pub(super) failures: Vec<String>,
}

impl Survey {
    pub(super) fn all_trust(&self, roots: u64) -> bool {
        self.failures.is_empty()
            && self
                .pods
                .values()
                .all(|last| last.as_ref().is_some_and(|last| last.report.roots == roots))
    }
}

impl Mesh {
    /// The reports here, for another replica.
    pub(in super::super) fn reports_for(
        &self,
        ticket: &str,
        detail: Detail,
    ) -> Option<impl Serialize + use<>> {
        self.tickets
            .verify(ticket, now())
            .map(|Replica| self.reports.all(detail))
    }

    /// The history here, for another replica.
    pub(in super::super) fn history_for(&self, ticket: &str, namespace: &str) -> Option<Recorded> {
        let Replica = self.tickets.verify(ticket, now())?;
        Some(self.history.lock().part(namespace, now()))
    }

    /// The answer of each other replica, with its address.
    async fn ask_others<T: DeserializeOwned>(&self, path: &str) -> Vec<(SocketAddr, Result<T>)> {
        let slices = self
            .view
            .borrow()
            .directory
            .entries()
            .slices(&self.name.namespace, &self.name.name);
        let replicas = members(slices.iter().collect(), &ServicePort::Kept(self.address.port()));
        let others = replicas
            .iter()
            .filter_map(|replica| replica.address.ip())
            .filter(|address| *address != self.address);
        let asked = Vec::from_iter(others.map(|address| async move {
            let answer = timeout(REPLICA_TIMEOUT, self.ask(address, path)).await;
            (address, answer.context("no answer").flatten())
        }));
        join_all(asked).await
    }

    /// The history of all replicas.
    async fn past(&self, namespace: &str) -> Recorded {
        let others = self.ask_others(&format!("{HISTORY_PATH}{namespace}")).await;
        let mut all = self.history.lock().part(namespace, now());
        for (_, answer) in others {
            match answer {
                Ok(part) => all.extend(part),
                Err(_) => all.is_incomplete = true,
            }
        }
        all
    }

    pub(super) async fn survey(&self, detail: Detail) -> Survey {
        let path = match detail {
            Detail::All => REPORTS_PATH,
            Detail::Leaders => LEADER_REPORTS_PATH,
        };
        let answers = self.ask_others::<Vec<Reported>>(path).await;
        let (mut all, mut failures) = (self.reports.all(detail), Vec::new());
        for (address, answer) in answers {
            match answer {
                Ok(reports) => all.extend(reports),
                Err(why) => failures.push(format!("the pods of the replica at {address} are missing: {why}")),
            }
        }
        let view = self.view.borrow();
        let expected = view
            .pods
            .iter()
            .filter(|(_, pod)| pod.is_ready() && pod.has_sidecar() && pod.annotation(INJECTED).is_some());
        let mut pods: BTreeMap<_, _> = expected.map(|(name, _)| (name.clone(), None)).collect();
        all.sort_by_key(|reported| std::cmp::Reverse(reported.age));
        for reported in all {
            let name = Name::new(&reported.holder.namespace, &reported.holder.pod);
            if view
                .pods
                .get(&name)
                .is_some_and(|pod| pod.uid() == reported.holder.uid)
            {
                pods.insert(name, Some(reported));
            }
        }
        Survey { pods, failures }
    }

    async fn ask<T: DeserializeOwned>(&self, replica: SocketAddr, path: &str) -> Result<T> {
        let ticket = self.tickets.issue(&Replica, now() + REPLICA_TICKET);
        let request = Request::get(path)
            .header(header::HOST, SERVER_NAME)
            .header(header::AUTHORIZATION, format!("Ticket {ticket}"));
        let (status, body) =
            exchange(&mut self.replicas.connect(replica).await?, request, Vec::new()).await?;
        serde_json::from_slice(&body).context(status)
    }

    pub(super) fn figures(&self, is_issuer_failing: bool) -> MeshFigures {
        let view = self.view.borrow();
        let roots = view.trust.as_ref().map(|trust| trust.roots.0);
        let reports = self.reports.0.lock();
        let with_problems = reports
            .values()
            .filter(|(.., report)| !problems(report, roots).is_empty());
        MeshFigures {
            pods: reports.len(),
            pods_with_problems: with_problems.count(),
            pods_without_sidecar: view.pods.values().filter(|pod| view.lacks_sidecar(pod)).count(),
            policies_not_in_force: self.policies.len(),
            is_issuer_failing,
            issuer_end: view
                .trust
                .as_ref()
                .map(|trust| trust.signer.end)
                .unwrap_or_default(),
        }
    }

    /// None also if the controller has no Deployment of its name.
    async fn missing_replicas(&self, client: &kube::Client) -> Option<String> {
        let path = api::path(&Part::Deployment.resource(), &self.name);
        let deployment = timeout(REPLICA_TIMEOUT, api::get(client, &path))
            .await
            .ok()?
            .ok()??;
        let wanted = deployment["spec"]["replicas"].as_u64()?;
        let ready = deployment["status"]["readyReplicas"].as_u64().unwrap_or(0);
        (ready < wanted).then(|| format!("only {ready} of {wanted} replicas are ready"))
    }

    /// Who calls whom, and what needs a look. `past` is the namespace whose history is wanted, which is empty for all.
    pub(in super::super) async fn overview(&self, client: &kube::Client, past: Option<&str>) -> Overview {
        let (survey, missing) = tokio::join!(self.survey(Detail::All), self.missing_replicas(client));
        // Adding up a large mesh takes a while, and must not hold up the polls on this thread.
        let mut traffic = tokio::task::block_in_place(|| self.traffic(&survey));
        let mut outside = None;
        if let Some(namespace) = past {
            let recorded = self.past(namespace).await;
            traffic.history = recorded.edges(now());
            outside = Some(recorded.outside());
            if recorded.is_incomplete {
                traffic.notes.push(
                    "The history is incomplete, because it has too many edges or a replica did not answer."
                        .to_owned(),
                );
            }
        }
        let Survey { pods, mut failures } = survey;
        failures.extend(missing);
        let view = self.view.borrow();
        failures.extend(view.issuer_problem.clone());
        failures.extend(
            view.trust
                .as_ref()
                .and_then(|trust| issuer_notice(trust.signer.end, now())),
        );
        let agents = Agents::among(view.pods.values().map(|pod| &**pod));
        let mut found = Vec::new();
        for (name, pod) in &view.pods {
            let mut problems = match pods.get(name) {
                Some(Some(Reported { report, .. })) => {
                    problems(report, view.trust.as_ref().map(|trust| trust.roots.0))
                }
                Some(None) => vec!["does not poll the controller; see the log of its sidecar".to_owned()],
                None if pod.is_ready() && pod.has_sidecar() => {
                    vec!["has a sidecar without the controller, so calls to it are not shown".to_owned()]
                }
                None if view.lacks_sidecar(pod) => {
                    vec!["has no sidecar, so it admits any caller; restart it".to_owned()]
                }
                None => match agents.problem_of(pod) {
                    Some(problem) => vec![problem],
                    None => continue,
                },
            };
            let files = view
                .translated
                .as_ref()
                .filter(|_| pod.annotation(INJECTED).is_some());
            problems.extend(
                files
                    .and_then(|translated| translated.files.of(pod).err())
                    .map(|why| format!("gets no new file: {why}")),
            );
            found.extend(problems.into_iter().map(|problem| PodProblem {
                pod: name.to_string(),
                problem,
            }));
        }
        let reports = pods.iter().filter_map(|(name, last)| {
            let Reported { holder, report, .. } = last.as_ref()?;
            let account = format!("{}/{}", holder.namespace, holder.account);
            Some((account, view.pods.get(name)?.workload(), report))
        });
        Overview {
            edges: crate::edges::sum(&Vec::from_iter(reports)),
            pods: found,
            policies: self.policies.problems(),
            routes: self.gateways.lock().problems(),
            problems: failures,
            secrets: self.deleted_secrets.lock().iter().map(deleted_secret).collect(),
            traffic,
            outside,
        }
    }
}

fn deleted_secret((name, until): &(Name, u64)) -> SecretProblem {
    let left = until.saturating_sub(now().as_secs());
    SecretProblem {
        secret: name.to_string(),
        problem: format!(
            "is deleted but still in use; restore it before its last content is dropped in {left} s"
        ),
    }
}

fn issuer_notice(end: Duration, now: Duration) -> Option<String> {
    let when = match end.checked_sub(now) {
        Some(left) if left >= ISSUER_NOTICE => return None,
        Some(left) if left.as_secs() >= 7200 => format!("ends in {} hours", left.as_secs() / 3600),
        Some(left) => format!("ends in {} minutes", left.as_secs() / 60),
        None => "has ended".to_owned(),
    };
    Some(format!(
        "the issuer {when}, and mutual TLS depends on it; renew its Secret"
    ))
}

/// What to tell the operator of a pod whose version is older than 0.5.0. It begins with a verb.
pub(super) fn unsupported_version(report: &Report) -> Option<String> {
    let version = &report.version;
    let minor: u32 = version.strip_prefix("0.")?.split('.').next()?.parse().ok()?;
    (minor < 5).then(|| {
        format!(
            "runs {version}, but the controller supports only 0.5.0 and later, so egress policies and other settings may not \
             apply to it; upgrade through each version in turn, and restart the pods after each step"
        )
    })
}

fn problems(report: &Report, roots: Option<u64>) -> Vec<String> {
    let mut problems = report.problems.clone();
    let version = env!("CARGO_PKG_VERSION");
    if report.version != version {
        problems.push(unsupported_version(report).unwrap_or_else(|| {
            format!(
                "runs {}, and the controller {version}; restart it",
                report.version
            )
        }));
    }
    problems.extend((report.roots != 0 && Some(report.roots) != roots).then(|| "has older roots".to_owned()));
    problems
}

#[cfg(test)]
mod tests {
    use bellwether_remote::discovery::kubernetes::Pod;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_is_named_after_its_workload() {
        for (name, labels, expected) in [
            (
                "web-api-68d5c87f57-8rhrs",
                json!({ "pod-template-hash": "68d5c87f57" }),
                "web-api",
            ),
            (
                "db-main-0",
                json!({ "controller-revision-hash": "db-main-5f" }),
                "db-main",
            ),
            ("backup-x7k2p", json!({ "job-name": "backup" }), "backup"),
            ("by-hand-1", json!({}), "by-hand-1"),
        ] {
            let pod: Pod =
                serde_json::from_value(json!({ "metadata": { "name": name, "labels": labels } })).unwrap();
            assert_eq!(pod.workload(), expected);
        }
    }

    #[test]
    fn only_a_pod_before_0_5_0_is_told_to_upgrade_through_each_version() {
        for (version, is_told) in [
            ("0.2.0", true),
            ("0.4.0", true),
            ("0.5.0", false),
            ("0.10.0", false),
            ("1.0.0", false),
        ] {
            let report = Report::deserialize(json!({ "version": version })).unwrap();
            let told = problems(&report, None).concat();
            assert_eq!(told.contains("each version in turn"), is_told, "{version}");
        }
    }

    #[test]
    fn the_end_of_the_issuer_is_told_a_week_before() {
        let end = ISSUER_NOTICE * 2;
        let before = |seconds| issuer_notice(end, end - Duration::from_secs(seconds));
        assert_eq!(before(7 * 86_400), None);
        assert!(before(6 * 86_400).unwrap().contains("ends in 144 hours"));
        assert!(before(540).unwrap().contains("ends in 9 minutes"));
        assert!(issuer_notice(end, end * 2).unwrap().contains("has ended"));
    }
}
