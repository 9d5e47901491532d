//! `bellwether demo`: small services and a proxy in front of them in one process, without an installation.
//!
//! Three services without a state show retries and health checks; a `ledger` of three nodes shows the effect on reads and
//! writes when its leader is killed, frozen or cut off, by a key or by a script. The proxy is the real one, and knows the
//! services only from its configuration.

mod apps;
mod guide;
mod keys;
mod ledger;
mod load;
mod shop;
mod stage;
mod web;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bellwether_core::Prng;
use clap::{Args, ValueEnum};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::guide::Guide;
use self::keys::Keys;
use self::ledger::{Ledger, NodeCondition};
use self::load::{DemoClients, MAX_STALENESS};
use self::shop::DemoShop;
use self::stage::DemoStage;
use super::client;
use super::{check, run};
use bellwether_app::Signal;
use bellwether_config::read::ConfigReader;
use bellwether_net::SocketAddress;

/// Longest time for which the start waits for the first leader of the ledger.
const FIRST_ELECTION: Duration = Duration::from_secs(10);

/// Starts small services and the proxy in front of them, to try things out.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Address on which the proxy listens
    #[arg(long, default_value = "127.0.0.1:8080", value_name = "ADDRESS")]
    listen: SocketAddr,
    /// Address of the status page, the metrics and the admin API
    #[arg(long, default_value = "127.0.0.1:9900", value_name = "ADDRESS")]
    admin: String,
    /// Run a script without user input. The exit code is 0 if no client saw an error and no acknowledged write was
    /// lost, and 1 otherwise
    #[arg(long, value_name = "NAME")]
    script: Option<Script>,
    /// Refuse writes while the ledger has no leader, instead of holding them
    #[arg(long)]
    no_hold: bool,
    /// Time between two actions of the script
    #[arg(long, default_value = "2500ms", value_name = "DURATION", value_parser = client::duration, hide = true)]
    calm: Duration,
}

/// Scripts that run without user input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Script {
    /// Kill, freeze and cut off the leader of the ledger, one after the other, under load
    Chaos,
}

/// Source of the actions on the ledger.
#[derive(Debug)]
enum Player {
    Nobody,
    Keys(mpsc::Receiver<u8>),
    Script(Duration),
}

/// Message that the proxy is ready.
#[derive(Debug)]
struct ProxyReady {
    proxy: SocketAddr,
    signals: mpsc::Sender<Signal>,
}

/// Addresses of the services behind the proxy.
#[derive(Debug)]
struct Services {
    apps: Vec<SocketAddr>,
    ledger: Vec<SocketAddr>,
    /// None without a writable folder for the store of transactions.
    shop: Option<DemoShop>,
}

/// Runs the command.
pub(crate) fn run(args: &DemoArgs) -> ExitCode {
    let began = Instant::now();
    let given = match run::Given::receive() {
        Ok(given) => given,
        Err(code) => return code,
    };
    // Kept until the end, because dropping it restores the terminal.
    let (_keys, player) = match args.script {
        Some(Script::Chaos) => (None, Player::Script(args.calm)),
        None => match Keys::take() {
            Ok(Some((keys, pressed))) => (Some(keys), Player::Keys(pressed)),
            // The demo also works if the terminal does not support single keys.
            Ok(None) | Err(_) => (None, Player::Nobody),
        },
    };
    let has_keys = matches!(player, Player::Keys(_));
    let (ready, is_ready) = oneshot::channel();
    let verdict = Arc::new(OnceLock::new());
    let help = Arc::new(OnceLock::new());
    let services = match start(player, is_ready, Arc::clone(&verdict), Arc::clone(&help)) {
        Ok(services) => services,
        Err(error) => {
            check::complain(&format!(
                "error: the demo's services could not be started: {error}\n"
            ));
            return ExitCode::from(4);
        }
    };
    let text = configuration(args, &services);
    let document = match ConfigReader::new().read_bytes("the demo's configuration", text.as_bytes()) {
        Ok(document) => document,
        Err(diagnostics) => {
            let failure = check::RefusedConfig {
                diagnostics: Box::new(diagnostics),
                name: "demo".to_owned(),
                code: 3,
            };
            return failure.report(check::CheckFormat::Text, check::look(false));
        }
    };
    let source =
        Box::new(move || ConfigReader::new().read_bytes("the demo's configuration", text.as_bytes()));
    let greet = |running: &bellwether_app::RunningProxy, signals: &mpsc::Sender<Signal>| {
        // The kernel may have chosen the port.
        let proxy = match running.listeners.first() {
            Some((_, SocketAddress::Ip(address))) => *address,
            Some((_, SocketAddress::Unix(_))) | None => args.listen,
        };
        let admin = running
            .admin
            .as_ref()
            .map_or_else(String::new, ToString::to_string);
        let guide = Guide {
            proxy,
            admin: &admin,
            services: &services,
            has_keys,
        };
        help.get_or_init(|| guide.help(&program()));
        let signals = signals.clone();
        // The receiver is gone if there are no actions on the ledger.
        drop(ready.send(ProxyReady { proxy, signals }));
        let screen = match args.script {
            Some(Script::Chaos) => guide.before_script(),
            None => guide.first_screen(),
        };
        let version = env!("CARGO_PKG_VERSION");
        format!(
            "bellwether {version} demo, ready in {} ms\n\n{screen}\n",
            began.elapsed().as_millis()
        )
    };
    let code = run::serve(document, "demo".to_owned(), source, None, began, greet, given);
    if help.get().is_none() && code == ExitCode::from(4) {
        check::complain(
            "help: add `--listen 127.0.0.1:0 --admin 127.0.0.1:0` to let the demo pick free ports\n",
        );
    }
    match (args.script, verdict.get()) {
        (Some(_), Some(false) | None) => ExitCode::FAILURE,
        (Some(_), Some(true)) | (None, _) => code,
    }
}

/// Configuration of the proxy. The services take turns, so that the responses visibly come from different ones. The drain has
/// no minimum time, so Ctrl-C ends the demo at once.
///
/// The rules for retries differ: the ledger recognises a repeated write by its key, so its route allows retries of all
/// methods, with a budget for as many requests as a frozen leader leaves without response. Changes of leader may follow each
/// other at any interval, because each key press can cause one. Clients, services and proxy share a machine, so the overload
/// guard is off: otherwise a busy machine would disable retries.
///
/// A plain read goes to the leader, so that it shows the write before it. The screen belongs to the demo's own lines, so
/// only errors are logged; the status page has the events.
fn configuration(args: &DemoArgs, services: &Services) -> String {
    // The labels let the status page use the names that the terminal does.
    let list = |kind: &str, addresses: &[SocketAddr]| {
        let each = addresses.iter().zip(1..).map(|(address, number)| {
            format!("{{ address: \"{address}\", labels: {{ name: {kind}-{number} }} }}")
        });
        each.collect::<Vec<_>>().join(", ")
    };
    let hold = match args.no_hold {
        true => "off",
        false => "{ max_wait: 10s, min_between: 0s }",
    };
    let retry = "retry:
      num_retries: 10
      retry_on: [connect_failure, refused_stream, reset, gateway_error, per_try_timeout]
      methods: [GET, HEAD, POST]
      per_try_timeout: 500ms";
    let [store, orders, shop] = services
        .shop
        .as_ref()
        .map(DemoShop::configuration)
        .unwrap_or_default();
    format!(
        "{store}listeners:
  web: \"{listen}\"
routes:
  - name: ledger-replicas
    match: {{ path: /ledger, query: {{ from: replica }} }}
    cluster: ledger
    timeout: 15s
    consistency: {{ policy: bounded_staleness, max_staleness: {staleness}s }}
    {retry}
  - name: ledger
    match: {{ path: /ledger }}
    cluster: ledger
    timeout: 15s
    consistency: leader
    {retry}
{orders}  - name: news
    match: {{ path: /news }}
    cluster: app
    cache: {{ ttl: 1s, stale_if_error: 1h }}
  - name: hello
    cluster: app
    circuit_breaker: {{ mode: enforce }}
clusters:
  ledger:
    endpoints: [{ledger}]
    leader:
      http:
        path: /replication
        leader_when: {{ json: /role, equals: leader }}
        epoch: /epoch
        position: /position
      interval: 200ms
      durability: quorum
      hold: {hold}
    retry_budget: {{ percent: 100%, min_per_second: 100 }}
  app:
    endpoints: [{apps}]
    load_balancing: round_robin
    health_check: {{ path: /healthz, interval: 1s, timeout: 500ms }}
{shop}admin:
  address: \"{admin}\"
telemetry:
  access_log: off
  log: {{ level: error, format: text }}
runtime:
  drain: {{ min: 0s, max: 5s }}
  overload: off
",
        listen = args.listen,
        staleness = MAX_STALENESS.as_secs(),
        ledger = list("node", &services.ledger),
        apps = list("app", &services.apps),
        admin = args.admin,
    )
}

/// Path of this program, which need not be in `PATH`.
fn program() -> String {
    std::env::current_exe().map_or_else(|_| "bellwether".to_owned(), |path| path.display().to_string())
}

/// Starts all services on ports that the kernel chooses, and the actions on the ledger, all on a separate thread.
fn start(
    player: Player,
    ready: oneshot::Receiver<ProxyReady>,
    verdict: Arc<OnceLock<bool>>,
    help: Arc<OnceLock<String>>,
) -> io::Result<Services> {
    let apps = (0..3)
        .map(|_| {
            let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            listener.set_nonblocking(true)?;
            Ok(listener)
        })
        .collect::<io::Result<Vec<_>>>()?;
    let (shop, shop_sockets) = DemoShop::bind().ok().unzip();
    let ledger = Arc::new(Ledger::bind(&mut Prng::new(run::entropy()))?);
    let services = Services {
        apps: apps
            .iter()
            .map(std::net::TcpListener::local_addr)
            .collect::<io::Result<_>>()?,
        ledger: ledger.addresses(),
        shop,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let (elected, has_leader) = std::sync::mpsc::channel();
    std::thread::Builder::new()
        .name("demo".to_owned())
        .spawn(move || {
            runtime.block_on(async move {
                let failing = apps::Failing::default();
                for (index, listener) in apps.into_iter().enumerate() {
                    match TcpListener::from_std(listener) {
                        Ok(listener) => {
                            let (failing, help) = (Arc::clone(&failing), Arc::clone(&help));
                            drop(tokio::spawn(apps::serve(listener, index + 1, failing, help)));
                        }
                        Err(error) => tracing::error!(%error, "a demo service could not be started"),
                    }
                }
                shop_sockets.into_iter().flatten().for_each(shop::spawn);
                for node in 0..ledger::NODES {
                    if let Err(error) = ledger.make(node, NodeCondition::Well).await {
                        tracing::error!(%error, "a node of the demo's ledger could not be started");
                    }
                }
                ledger.call_first_election();
                // Without a leader the demo starts all the same, and its status page says what is wrong.
                drop(tokio::time::timeout(FIRST_ELECTION, ledger.elected(0)).await);
                elected.send(()).unwrap_or(());
                if let Ok(ready) = ready.await {
                    play(
                        player,
                        ledger,
                        ready,
                        &verdict,
                        help.get().map_or("", String::as_str),
                    )
                    .await;
                }
                std::future::pending::<()>().await;
            });
        })?;
    // A proxy that started first would begin with the problem that the ledger has no leader.
    has_leader.recv().map_err(io::Error::other)?;
    Ok(services)
}

/// Performs the actions on the ledger, and then ends the process.
async fn play(player: Player, ledger: Arc<Ledger>, ready: ProxyReady, verdict: &OnceLock<bool>, help: &str) {
    let stage = || DemoStage::new(ledger, DemoClients::new(ready.proxy));
    let playing = async {
        match player {
            Player::Nobody => std::future::pending().await,
            Player::Keys(keys) => stage().play(keys, help).await,
            Player::Script(calm) => {
                let is_well = stage().chaos(calm).await;
                verdict.get_or_init(|| is_well);
            }
        }
    };
    tokio::select! {
        () = playing => {
            // If the receiver is gone, the process is already ending.
            let stop = Signal::Stop(Signal::INTERRUPT);
            ready.signals.send(stop).await.unwrap_or(());
        }
        // The proxy receives this signal too, and then has no clients left.
        _interrupted = tokio::signal::ctrl_c() => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn services() -> Services {
        let three = |first: u16| (first..first + 3).map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        Services {
            shop: None,
            apps: three(40_123).collect(),
            ledger: three(40_126).collect(),
        }
    }

    #[test]
    fn the_configuration_has_nothing_to_complain_about() {
        for (script, no_hold) in [(None, false), (Some(Script::Chaos), true)] {
            let arguments = DemoArgs {
                listen: SocketAddr::from(([127, 0, 0, 1], 8080)),
                admin: "127.0.0.1:9900".to_owned(),
                script,
                no_hold,
                calm: Duration::ZERO,
            };
            let text = configuration(&arguments, &services());
            let document = ConfigReader::new().read_bytes("demo", text.as_bytes()).unwrap();
            let said = bellwether_config::render::text(
                &document.diagnostics,
                bellwether_config::render::Look::default(),
            );
            assert_eq!(said, "");
        }
    }
}
