//! The webhooks of the mesh. The chart registers them, and its selectors decide which objects come to which path.
//!
//! The API server does not authenticate itself here, so no request changes anything.

mod policy;
mod trust;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_translate::mesh::{self, Additions, Identity, Injector, PodFacts, SidecarFiles};
use bellwether_translate::workload::PodSettings;
use bellwether_translate::{Kind, Name, Object};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body as _, Incoming};
use k8s_openapi::api::core::v1::{LimitRange, Service, ServiceAccount};
use kube::core::admission::{AdmissionRequest, AdmissionResponse, AdmissionReview};
use kube::core::{ApiResource, DynamicObject};
use kube::runtime::watcher::Config;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, mpsc, watch as latest};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::timeout;

use super::health::Health;
use super::watch::{self, Mirror};
use super::{Change, api};
use crate::{Context as _, Result};

/// Start of the paths of all webhooks.
pub(super) const PATH: &str = "/v1/admission/";

/// An object and its former version.
const MAX_REVIEW_BYTES: usize = 7 << 20;
/// Smaller reviews never wait for others, so that slow callers cannot hold up new pods.
const LARGE_REVIEW_BYTES: u64 = 128 << 10;
const PARALLEL_LARGE_REVIEWS: usize = 2;
/// Well below the time for which the API server waits.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
#[group(id = "admission")]
pub(super) struct Options {
    /// Container image of the sidecars [default: the image of the Gateways]
    #[arg(long, value_name = "IMAGE", requires = "mesh")]
    sidecar_image: Option<String>,
    /// Resource requests and limits of the sidecars, written like a container's `resources`
    #[arg(long, value_name = "JSON", value_parser = parse_json, requires = "mesh")]
    #[arg(default_value = r#"{"requests":{"cpu":"50m","memory":"32Mi"},"limits":{"memory":"256Mi"}}"#)]
    sidecar_resources: Value,
    /// Let `bellwether capture agent` on the nodes install the capture rules, so that pods need no privileges
    #[arg(long, requires = "mesh")]
    cni: bool,
    /// Get identities from the SPIFFE agent in this volume, written like a pod's volume but without `name`
    #[arg(long, value_name = "JSON", value_parser = parse_json, requires = "mesh")]
    spiffe_volume: Option<Value>,
    /// Name of the agent's socket in that volume
    #[arg(
        long,
        value_name = "NAME",
        default_value = "spire-agent.sock",
        requires = "spiffe_volume"
    )]
    spiffe_socket: String,
}

pub(super) fn parse_json(text: &str) -> serde_json::Result<Value> {
    serde_json::from_str(text)
}

impl Options {
    pub(super) fn identity(&self) -> Result<Identity> {
        let Some(volume) = &self.spiffe_volume else {
            return Ok(Identity::default());
        };
        Identity::of_agent(volume, &self.spiffe_socket).map_err(|error| format!("--spiffe-volume: {error}"))
    }

    fn injector(&self, pods: &PodSettings) -> Result<Injector> {
        let settings = PodSettings {
            image: self.sidecar_image.as_ref().unwrap_or(&pods.image).clone(),
            secret: None,
            ..pods.clone()
        };
        let mut injector = Injector::new(settings, &self.sidecar_resources, self.identity()?)
            .map_err(|error| format!("--sidecar-resources: {error}"))?;
        if self.cni {
            injector.enable_cni();
        }
        Ok(injector)
    }
}

pub(super) struct Admission {
    client: kube::Client,
    rounds: mpsc::Sender<Change>,
    injector: Injector,
    /// That of the controller, and its port.
    service: (Name, u16),
    /// The entries of each LimitRange.
    limits: latest::Receiver<Mirror<Vec<Value>>>,
    /// These two bound the memory and the time that callers can take.
    large_reviews: Semaphore,
    compilations: Semaphore,
}

impl Admission {
    /// `authority` has signed the certificate that the API server will see.
    pub(super) fn start(
        options: &super::Options,
        pods: &PodSettings,
        authority: &str,
        client: &kube::Client,
        rounds: &mpsc::Sender<Change>,
        health: &Arc<Health>,
        tasks: &mut JoinSet<()>,
    ) -> Result<Self> {
        trust::start(&options.name, authority, client, health, tasks);
        let (sender, limits) = latest::channel(None);
        tasks.spawn(watch::mirror(
            client.clone(),
            ApiResource::erase::<LimitRange>(&()),
            Config::default(),
            |range| range["spec"]["limits"].as_array().cloned().unwrap_or_default(),
            sender,
            Arc::clone(health),
        ));
        Ok(Self {
            client: client.clone(),
            rounds: rounds.clone(),
            injector: options.admission.injector(pods)?,
            service: (Name::new(client.default_namespace(), &options.name), options.port),
            limits,
            large_reviews: Semaphore::new(PARALLEL_LARGE_REVIEWS),
            compilations: Semaphore::new(1),
        })
    }

    pub(super) fn is_ready(&self) -> bool {
        self.limits.borrow().is_some()
    }

    pub(super) async fn respond(
        &self,
        request: Request<Incoming>,
        files: &SidecarFiles,
    ) -> Result<Vec<u8>, (StatusCode, String)> {
        let (head, body) = request.into_parts();
        let _place = match body.size_hint().exact() {
            Some(..LARGE_REVIEW_BYTES) => None,
            _ => Some(self.large_reviews.acquire().await),
        };
        let request = read(body).await.map_err(|text| (StatusCode::BAD_REQUEST, text))?;
        let decision = match head.uri.path().trim_start_matches(PATH) {
            "inject" => self.inject(&request, files).await,
            "check" => self.check(&request, false, files).await,
            "check-in-labelled-namespace" => self.check(&request, true, files).await,
            _ => return Err((StatusCode::NOT_FOUND, "there is no such webhook".to_owned())),
        };
        let response = decision.unwrap_or_else(|reason| AdmissionResponse::from(&request).deny(reason));
        serde_json::to_vec(&response.into_review())
            .map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
    }

    async fn inject(
        &self,
        request: &AdmissionRequest<DynamicObject>,
        files: &SidecarFiles,
    ) -> Result<AdmissionResponse> {
        let namespace = request.namespace.as_deref().unwrap_or_default();
        let limits: Vec<Value> = (self.limits.borrow().iter().flatten())
            .filter(|(name, _)| *name.namespace == *namespace)
            .flat_map(|(_, entries)| entries.clone())
            .collect();
        let pod = json!(request.object);
        let mut facts = PodFacts {
            // The API server draws it at random for each review.
            probe_key: Some(request.uid.clone()),
            ..PodFacts::default()
        };
        if matches!(pod["spec"]["dnsPolicy"].as_str(), Some("Default" | "None")) {
            let address = self.service_address().await;
            facts.controller = Some(address.ok_or("with this dnsPolicy a pod needs the cluster IP of the controller's Service, which cannot be read now")?);
        }
        let operations = self.injector.patch(&pod, namespace, files, &limits, &facts)?;
        let what = "cannot write the patch";
        let patch = serde_json::from_value(operations.into()).context(what)?;
        AdmissionResponse::from(request).with_patch(patch).context(what)
    }

    /// For a pod whose name servers may not know the Service.
    async fn service_address(&self) -> Option<SocketAddr> {
        let (name, port) = &self.service;
        let path = api::path(&ApiResource::erase::<Service>(&()), name);
        let service = timeout(PATIENCE, api::get(&self.client, &path))
            .await
            .ok()?
            .ok()??;
        Some(SocketAddr::new(
            service["spec"]["clusterIP"].as_str()?.parse().ok()?,
            *port,
        ))
    }

    async fn check(
        &self,
        request: &AdmissionRequest<DynamicObject>,
        is_labelled: bool,
        files: &SidecarFiles,
    ) -> Result<AdmissionResponse> {
        let namespace = request.namespace.as_deref().unwrap_or_default();
        let object = json!(request.object);
        let old = json!(request.old_object);
        let warnings = match request.kind.kind.as_str() {
            "Namespace" => {
                let controller = self.client.default_namespace();
                let mut warnings = self.injector.check_namespace(&object, &old, controller)?;
                warnings.extend(mesh::check_namespace_leaving(&object, &old, files));
                warnings
            }
            "Pod" => mesh::check_pod(&object, &old, is_labelled)?,
            "ConfigMap" if is_labelled || files.is_meshed(namespace) => {
                let _place = self.compilations.acquire().await;
                let additions = block_in_place(|| Additions::read(&Object::read(Kind::ConfigMap, &object)))?;
                additions.warnings(self.accounts(namespace, files).await.as_deref())
            }
            "ConfigMap" => Vec::new(),
            "BellwetherPolicy" => self.check_policy(&object, &request.user_info).await?,
            _ => {
                let mut warnings = mesh::check_workload(&object, &old, is_labelled)?;
                warnings.extend(mesh::check_workload_leaving(&object, &old, is_labelled, files));
                warnings
            }
        };
        let mut response = AdmissionResponse::from(request);
        response.warnings = Some(warnings);
        Ok(response)
    }

    /// As `NAMESPACE/ACCOUNT`.
    async fn accounts(&self, namespace: &str, files: &SidecarFiles) -> Option<Vec<String>> {
        // Only the name of a real namespace may become part of a request.
        if !files.is_meshed(namespace) {
            return None;
        }
        let path = api::path(
            &ApiResource::erase::<ServiceAccount>(&()),
            &Name::new(namespace, ""),
        );
        let list = timeout(PATIENCE, api::get(&self.client, &path))
            .await
            .ok()?
            .ok()??;
        let name = |account: &Value| Some(format!("{namespace}/{}", account["metadata"]["name"].as_str()?));
        list["items"].as_array()?.iter().map(name).collect()
    }
}

async fn read(body: Incoming) -> Result<AdmissionRequest<DynamicObject>> {
    let Ok(Ok(body)) = timeout(PATIENCE, Limited::new(body, MAX_REVIEW_BYTES).collect()).await else {
        return Err("the review is too large or incomplete".to_owned());
    };
    let what = "this is no AdmissionReview";
    let review: AdmissionReview<DynamicObject> = serde_json::from_slice(&body.to_bytes()).context(what)?;
    review.try_into().context(what)
}
