//! One view of each leader: from the reports of callers into the status of its policy, and from there into the directory.
//!
//! The policy is the only store, for leaders and for orders. So all replicas say the same, also after a restart.

mod vote;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bellwether_remote::discovery::kubernetes::{Entry, EntryKind};
use bellwether_remote::link::leaders::{GroupReport, KnownLeader, Order, ServiceLeaders};
use bellwether_translate::mesh::LeaderPolicy;
use bellwether_translate::{Kind, Name, Objects};
use serde::Deserialize as _;
use serde_json::json;

use self::vote::Record;
use super::reports::{Detail, Survey};
use super::{Mesh, View, now};
use crate::Problem;
use crate::control::api;
use crate::control::write::Job;
use crate::leader::{Caller, Callers};

const TURN: Duration = Duration::from_secs(2);
/// Of an epoch or a cluster's ID, which a pod has written and every sidecar gets.
const MAX_TEXT: usize = 256;

/// A policy with `cluster.leader`.
pub(super) struct Stored {
    name: Name,
    version: String,
    policy: LeaderPolicy,
    records: Vec<Record>,
}

impl Mesh {
    /// Takes the policies after one has changed.
    pub(in super::super) fn publish_leaders(&self, objects: &Objects) {
        let all = Vec::from_iter(objects.of(Kind::BellwetherPolicy).filter_map(|object| {
            let policy = LeaderPolicy::of(object)?;
            Some(Stored {
                name: object.key().name.clone(),
                version: object.resource_version().to_owned(),
                records: Vec::deserialize(&policy.status["leaders"]).unwrap_or_default(),
                policy,
            })
        }));
        let mut services = BTreeMap::<&Name, ServiceLeaders>::new();
        for stored in &all {
            for service in &stored.policy.services {
                let shared = services.entry(service).or_default();
                let records = stored
                    .records
                    .iter()
                    .filter(|record| *record.service == *service.name);
                shared
                    .ports
                    .extend(records.map(|record| (record.port, record.leader.clone())));
                let order = Order::deserialize(&stored.policy.orders[&*service.name]);
                shared.order = order.into_iter().chain(shared.order).max_by_key(|order| order.id);
            }
        }
        let entries = (services.iter())
            .map(|(name, shared)| Entry::new(EntryKind::Leaders, &name.namespace, &name.name, shared))
            .collect();
        self.view.send_if_modified(|view| {
            let before = view.directory.entries().digest();
            view.directory.replace(EntryKind::Leaders, entries);
            view.leaders = all;
            view.directory.entries().digest() != before
        });
    }

    /// For `bellwether-gateway leader`.
    pub(in super::super) async fn callers(&self, service: &Name) -> Callers {
        let survey = self.survey(Detail::Leaders).await;
        let view = self.view.borrow();
        let silent = survey
            .pods
            .iter()
            .filter(|(pod, last)| last.is_none() && view.may_call(pod, service));
        let silent =
            silent.map(|(pod, _)| format!("{pod} does not poll the controller, and may be a caller"));
        Callers {
            now: now(),
            pods: view.callers(&survey, service),
            gaps: survey.failures.iter().cloned().chain(silent).collect(),
        }
    }
}

impl View {
    /// `service` is `NAMESPACE/NAME`.
    pub(super) fn leaders_of(&self, service: &str) -> Option<ServiceLeaders> {
        (self.directory.entries()).read(&format!("{}{service}", EntryKind::Leaders.prefix()))
    }

    /// False for a pod that has ended, or that lacks the password with which the members are asked.
    fn may_call(&self, pod: &Name, service: &Name) -> bool {
        let known = self.pods.get(pod).zip(self.translated.as_ref());
        known
            .is_some_and(|(pod, translated)| !pod.has_ended() && !translated.services.withholds(service, pod))
    }

    fn callers(&self, survey: &Survey, service: &Name) -> Vec<Caller> {
        let name = service.to_string();
        let callers = survey.pods.iter().filter_map(|(pod, last)| {
            let last = last
                .as_ref()
                .filter(|last| last.led.contains(&name) && self.may_call(pod, service))?;
            let groups = last.report.groups.iter().filter(|group| group.service == name);
            Some(Caller {
                pod: pod.to_string(),
                orders: last.report.orders.clone().unwrap_or_default(),
                groups: groups.cloned().collect(),
            })
        });
        callers.collect()
    }

    fn records(&self, survey: &Survey, service: &Name) -> Vec<Record> {
        let callers = self.callers(survey, service);
        let before = self.leaders_of(&service.to_string()).unwrap_or_default().ports;
        let slices = self.directory.entries().slices(&service.namespace, &service.name);
        let is_member = |leader: &KnownLeader| {
            let mut pods = slices.iter().flat_map(|slice| slice.named_pods());
            pods.any(|(address, _, pod)| leader.address == Some(address) && leader.pod == pod)
                && leader
                    .epoch
                    .iter()
                    .chain(&leader.cluster_id)
                    .all(|text| text.len() <= MAX_TEXT)
        };
        // A policy that is invalid for a while must not lose its epochs.
        let mut ports: BTreeSet<u16> = before.keys().copied().collect();
        ports.extend(
            self.translated
                .iter()
                .flat_map(|translated| translated.services.ports_with_leader(service)),
        );
        let records = ports.into_iter().filter_map(|port| {
            let is_for_port = |group: &&GroupReport| group.port == Some(port);
            let votes = Vec::from_iter(
                callers
                    .iter()
                    .filter_map(|caller| caller.groups.iter().find(is_for_port)),
            );
            let (leader, confirmed) = vote::decide(before.get(&port), &votes, is_member)?;
            Some(Record {
                service: service.name.to_string(),
                port,
                leader: leader.clone(),
                confirmed,
            })
        });
        records.collect()
    }

    fn writes(&self, survey: &Survey) -> Vec<Job> {
        // A patch cannot add to a status that the rounds have not written yet.
        let with_status = self
            .leaders
            .iter()
            .filter(|stored| stored.policy.status["ancestors"].is_array());
        let jobs = with_status.filter_map(|stored| {
            let services = stored.policy.services.iter();
            let records = Vec::from_iter(services.flat_map(|service| self.records(survey, service)));
            (records != stored.records).then(|| Job::Set {
                path: api::policy_path(&stored.name) + "/status",
                version: stored.version.clone(),
                field: "/status/leaders",
                value: json!(records),
            })
        });
        jobs.collect()
    }
}

/// Keeps `status.leaders` current while this replica is the writer.
pub(super) async fn record(mesh: Arc<Mesh>, client: kube::Client) {
    let mut problem = Problem::default();
    loop {
        tokio::time::sleep(TURN).await;
        if !mesh.health.is_writer() || mesh.view.borrow().leaders.is_empty() {
            continue;
        }
        let survey = mesh.survey(Detail::Leaders).await;
        // A part of the callers could have another majority.
        if !survey.failures.is_empty() {
            continue;
        }
        let jobs = mesh.view.borrow().writes(&survey);
        for job in jobs {
            match Box::pin(job.run(&client)).await {
                Ok(()) => problem.end(),
                Err(error) => problem.report(format!("cannot write a leader into its policy: {error}")),
            }
        }
    }
}
