//! Fetches the view, and narrows it to the namespace that a user has asked for and to those that they may see.
//!
//! The API server does not tell the controller who is asking, so the command reviews the user's rights itself. That keeps other
//! teams' traffic off the screen. What guards the data is the viewer Role, which is valid for the whole mesh.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use serde_json::json;

use super::Traffic;
use crate::Result;
use crate::control::api::{self, Write};
use crate::edges::{HISTORY_QUERY, Overview, PATH, Viewer, find_controller};

const PARALLEL_REVIEWS: usize = 16;

/// Whether the history and the outside hosts are wanted, which make the response much larger.
#[derive(Clone, Copy)]
pub(crate) enum Past {
    Omitted,
    Included,
}

/// A namespace that can be put into a query as it is.
fn checked(namespace: &str) -> Result<&str> {
    match namespace
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    {
        true => Ok(namespace),
        false => Err(format!(
            "{namespace:?} is not the name of a namespace; `kubectl get namespaces` lists them"
        )),
    }
}

/// A controller, which is queried with the user's Kubernetes rights.
pub(crate) struct Source {
    client: kube::Client,
    controller: String,
}

impl Source {
    /// `controller` is its Service, as `NAMESPACE/NAME`.
    pub(crate) async fn new(client: &kube::Client, controller: Option<String>) -> Result<Self> {
        let controller = match controller {
            Some(named) => named,
            None => find_controller(client).await?,
        };
        Ok(Self {
            client: client.clone(),
            controller,
        })
    }

    /// The view with its history.
    pub(crate) async fn fetch(&self, namespace: Option<&str>) -> Result<Traffic> {
        Ok(self.overview(namespace, Past::Included).await?.traffic)
    }

    /// Neither the token nor the rights are kept, so a right that is withdrawn ends with the next call.
    pub(crate) async fn overview(&self, namespace: Option<&str>, past: Past) -> Result<Overview> {
        let viewer = Viewer::new(&self.client, Some(self.controller.clone())).await?;
        let path = match past {
            Past::Omitted => PATH.to_owned(),
            Past::Included => format!(
                "{PATH}?{HISTORY_QUERY}{}",
                checked(namespace.unwrap_or_default())?
            ),
        };
        let mut overview: Overview = viewer.get(&path).await?;
        if let Some(namespace) = namespace {
            overview.keep_only(namespace);
        }
        if !self.may_list_pods("").await? {
            let traffic = &mut overview.traffic;
            let mut visible = BTreeSet::new();
            for some in Vec::from_iter(traffic.namespaces()).chunks(PARALLEL_REVIEWS) {
                let reviews = Vec::from_iter(some.iter().map(|namespace| self.may_list_pods(namespace)));
                let answers = try_join_all(reviews).await?;
                let allowed = some.iter().zip(answers).filter(|(_, is_allowed)| *is_allowed);
                visible.extend(allowed.map(|(namespace, _)| namespace.clone()));
            }
            traffic.hide_all_but(&visible);
        }
        Ok(overview)
    }

    /// An empty name stands for all namespaces.
    pub(crate) async fn may_list_pods(&self, namespace: &str) -> Result<bool> {
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SelfSubjectAccessReview",
            "spec": { "resourceAttributes": { "namespace": namespace, "verb": "list", "resource": "pods" } },
        });
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        let answer = api::write(&self.client, Write::Create, path, &review).await;
        let answer =
            answer.map_err(|error| format!("cannot find out which namespaces you may see: {error}"))?;
        Ok(answer["status"]["allowed"] == true)
    }
}

fn namespace_of(name: &str) -> &str {
    name.split_once('/').map_or("", |(namespace, _)| namespace)
}

impl Traffic {
    /// Keeps the calls from and to a namespace, and the chain from its Services in trouble down to their likely causes.
    pub(crate) fn keep_only(&mut self, namespace: &str) {
        let is_in = |name: &str| namespace_of(name) == namespace;
        let troubled = || self.services.iter().filter(|service| service.trouble.is_some());
        let troubled_names: BTreeSet<String> = troubled().map(|service| service.name.clone()).collect();
        let own = self
            .services
            .iter()
            .map(|service| &service.name)
            .filter(|name| is_in(name));
        let mut kept: BTreeSet<String> = own.cloned().collect();
        let (mut calls, mut others): (Vec<_>, Vec<_>) = std::mem::take(&mut self.calls)
            .into_iter()
            .partition(|call| is_in(&call.from) || is_in(&call.to) || call.via.as_deref().is_some_and(is_in));
        let mut followed = 0;
        while followed < calls.len() {
            kept.extend(calls[followed..].iter().map(|call| call.to.clone()));
            followed = calls.len();
            let symptoms = troubled().filter(|service| !service.likely_cause && kept.contains(&service.name));
            let workloads: BTreeSet<_> = symptoms.flat_map(|service| &service.workloads).collect();
            calls.extend(others.extract_if(.., |call| {
                workloads.contains(&call.from) && troubled_names.contains(&call.to)
            }));
        }
        let shown = BTreeSet::from_iter(calls.iter().map(|call| (&call.from, &call.to)));
        self.history
            .retain(|edge| is_in(&edge.from) || is_in(&edge.to) || shown.contains(&(&edge.from, &edge.to)));
        self.calls = calls;
        self.services.retain(|service| kept.contains(&service.name));
    }

    fn namespaces(&self) -> BTreeSet<String> {
        let of_services = self.services.iter().flat_map(|service| {
            let pods = service.problems.iter().map(|problem| &problem.pod);
            pods.chain(&service.refused_callers).chain([&service.name])
        });
        let of_history = self.history.iter().flat_map(|edge| [&edge.from, &edge.to]);
        let names = of_services
            .chain(self.calls.iter().map(|call| &call.from))
            .chain(of_history);
        let namespaces = names
            .map(|name| namespace_of(name))
            .filter(|namespace| !namespace.is_empty());
        namespaces.map(str::to_owned).collect()
    }

    /// Removes every name of another namespace. Only numbers remain, so that `check` does not pass for lack of rights.
    pub(super) fn hide_all_but(&mut self, visible: &BTreeSet<String>) {
        // An outside host belongs to no namespace, and may be seen by those who may see one of its callers.
        let ends = self.calls.iter().map(|call| (&call.from, &call.to));
        let ends = ends.chain(self.history.iter().map(|edge| (&edge.from, &edge.to)));
        let outside = ends.filter(|(from, to)| !to.contains('/') && visible.contains(namespace_of(from)));
        let hosts = BTreeSet::from_iter(outside.map(|(_, to)| to.clone()));
        let is_visible = |name: &String| visible.contains(namespace_of(name)) || hosts.contains(name);
        self.calls.retain(|call| {
            [&call.from, &call.to]
                .into_iter()
                .chain(&call.via)
                .all(is_visible)
        });
        self.history.retain(|edge| {
            [&edge.from, &edge.to]
                .into_iter()
                .chain(&edge.via)
                .all(is_visible)
        });
        for hidden in self.services.extract_if(.., |service| !is_visible(&service.name)) {
            self.hidden_services += 1;
            self.hidden_causes += usize::from(hidden.likely_cause);
        }
        for service in &mut self.services {
            service.caused_by.retain(is_visible);
            service.unreadable_dependencies.retain(is_visible);
            service.refused_callers.retain(is_visible);
            service.problems.retain(|problem| is_visible(&problem.pod));
        }
    }
}
