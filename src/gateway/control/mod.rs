//! `control`: watches send [`Change`]s to one loop, which translates, publishes files for `serve`, and starts writes.
//!
//! Every replica translates and serves, but only once all its lists are complete. Only the holder of the Lease writes.

mod admission;
pub(crate) mod api;
mod authority;
mod health;
mod last_good;
mod lease;
mod mesh;
mod nodes;
mod pods;
mod referenced;
mod rounds;
mod serve;
mod watch;
mod workloads;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bellwether_remote::discovery::kubernetes::Pod;
use bellwether_translate::workload::PodSettings;
use bellwether_translate::{Key, Kind, Name, Object, Objects, PolicyReview, Settings};
use kube::core::ApiResource;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch as latest};
use tokio::task::JoinSet;

use self::admission::Admission;
use self::health::Health;
use self::last_good::LastGood;
use self::lease::{Election, Holder};
use self::pods::Report;
use self::rounds::Rounds;
use self::watch::Update;
use self::workloads::Part;
use crate::protocol::SERVER_NAME;
use crate::{Context as _, DEFAULT_CONTROLLER_NAME, DEFAULT_IMAGE, Result, until_stopped};

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The `controllerName` of the GatewayClasses to serve
    #[arg(long, default_value = DEFAULT_CONTROLLER_NAME, value_name = "NAME")]
    controller_name: String,
    /// Image of the Gateways' pods
    #[arg(long, default_value = DEFAULT_IMAGE)]
    image: String,
    /// Secret for pulling that image, in the namespace of each Gateway
    #[arg(long = "image-pull-secret", value_name = "NAME")]
    image_pull_secrets: Vec<String>,
    /// Name of the controller's Service, Lease and Secret, in its own namespace
    #[arg(long, default_value = "bellwether-gateway")]
    name: String,
    /// IP address at which pods can reach this replica of the controller
    #[arg(long, env = "POD_IP", value_name = "IP")]
    address: IpAddr,
    /// Port of the Service
    #[arg(long, default_value_t = 8443)]
    port: u16,
    /// Port on which this replica listens [default: the port of the Service]
    #[arg(long, value_name = "PORT")]
    listen_port: Option<u16>,
    /// Also run a service mesh: inject sidecars, sign their certificates, and send them their configuration
    #[arg(long)]
    mesh: bool,
    #[command(flatten)]
    admission: admission::Options,
    #[command(flatten)]
    signing: mesh::MeshOptions,
}

impl Options {
    /// At which pods and other replicas reach this one.
    fn replica(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.listen_port.unwrap_or(self.port))
    }
}

/// None for a pod that is gone.
type PodChanges = Vec<(Name, Option<Arc<Pod>>)>;

/// What the loop is told.
#[expect(clippy::large_enum_variant, reason = "most changes are objects")]
enum Change {
    Objects(Kind, Update<Object>),
    /// Of Secrets or ConfigMaps, only the `resourceVersion`.
    Versions(Kind, Update<(Key, String)>),
    /// The version of a kind that the API server serves.
    Served(Kind, ApiResource),
    Parts(Part, Update<(Name, Value)>),
    /// The addresses of all nodes, and the zone of each node that has one.
    Nodes(BTreeSet<String>, BTreeMap<String, String>),
    /// Pods that have come or gone, or whose change may matter to a translation. The first has all pods.
    Pods(PodChanges),
    /// Asks for the objects around a policy that is about to be stored.
    Review(Arc<PolicyReview>, oneshot::Sender<Objects>),
    Report(Report),
    Holder(Holder),
}

pub(crate) async fn run(options: Options) -> Result<()> {
    // Each pod has a connection, and containers may begin with 1,024 descriptors.
    if let Err(error) = bellwether_net::tcp::raise_descriptor_limit() {
        tracing::warn!("the limit of open files stays as it is: {error}");
    }
    let client = api::client().await?;
    let election = Election::new(&client, &options.name, options.replica());
    let ended = until_stopped(Box::pin(control(client, &options, &election))).await;
    election.resign().await;
    ended
}

async fn control(client: kube::Client, options: &Options, election: &Election) -> Result<()> {
    let any: IpAddr = match options.address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let port = options.replica().port();
    let listener = TcpListener::bind((any, port)).await;
    let listener = listener.context(format_args!("cannot listen on port {port}"))?;
    let authority = authority::load_or_create(&client, &options.name, SERVER_NAME).await?;
    let service = format!("{}.{}.svc", options.name, client.default_namespace());
    let for_webhooks = match options.mesh {
        true => {
            Some(authority::load_or_create(&client, &format!("{}-webhook", options.name), &service).await?)
        }
        false => None,
    };
    let tls = authority::acceptor(&authority, for_webhooks.as_ref(), &service)?;
    let health = Arc::new(Health::new());
    let mesh = options
        .mesh
        .then(|| mesh::Mesh::new(options, client.default_namespace(), &authority, &health))
        .transpose()?;
    let settings = Settings {
        controller_name: options.controller_name.clone(),
        pods: PodSettings {
            image: options.image.clone(),
            image_pull_secrets: options.image_pull_secrets.clone(),
            controller_address: format!("{service}:{}", options.port),
            controller_authority: authority.certificate,
            secret: Some(authority.key),
        },
    };

    let (changes, inbox) = mpsc::channel(1024);
    let (publisher, published) = latest::channel(None);
    let mut ready = published.clone();

    let mut tasks = JoinSet::new();
    watch::start_all(&mut tasks, &client, &options.controller_name, &changes, &health);
    tasks.spawn(nodes::run(client.clone(), changes.clone(), Arc::clone(&health)));
    let admission = for_webhooks
        .map(|own| {
            Admission::start(
                options,
                &settings.pods,
                &own.certificate,
                &client,
                &changes,
                &health,
                &mut tasks,
            )
        })
        .transpose()?;
    let server = serve::Server::new(
        client.clone(),
        published,
        changes.clone(),
        Arc::clone(&health),
        admission,
        mesh.clone(),
    );
    tasks.spawn(Arc::new(server).accept(listener, tls));
    let last_good = LastGood::load(&client, &options.name).await;
    let mut rounds = Rounds::new(client.clone(), settings, last_good, publisher);
    if let Some(mesh) = mesh {
        mesh.start(&mut tasks, &client, &changes);
        rounds.enable_mesh(mesh, options.admission.identity()?, options.signing.defaults()?);
    }
    tasks.spawn(rounds.run(inbox, Arc::clone(&health)));

    let campaign = async {
        drop(ready.wait_for(Option::is_some).await);
        tracing::info!("all objects are read; serving {}", options.controller_name);
        election.campaign(&changes, &health).await;
    };
    // None of them ends. With one missing, pods would get old files for ever.
    tokio::select! {
        () = campaign => Err("the election has ended".to_owned()),
        ended = tasks.join_next() => Err(format!("a task has ended: {ended:?}")),
    }
}

/// Since 1970.
fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
