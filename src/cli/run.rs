//! `bellwether run`: serves in the foreground until a signal ends it.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::check::{self, CheckFormat, RefusedConfig};
use bellwether_app::sockets::Sockets;
use bellwether_app::systemd::Activated;
use bellwether_app::upgrade::{Inherited, Successor};
use bellwether_app::{self as app, ProcessEnd, RunningProxy, Signal, Source, StartOptions};
use bellwether_config::Document;
use bellwether_config::read::ConfigReader;
use bellwether_remote::link::{PodFiles, SidecarLink};
use bellwether_snapshot::compile;
use bellwether_telemetry::diagnostics;

/// Starts the proxy in the foreground, watches its file, drains on SIGTERM.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Configuration file; `-` reads standard input
    #[arg(short, long, env = "BELLWETHER_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Seed for all random choices, to repeat a run
    #[arg(long, env = "BELLWETHER_SEED", value_name = "NUMBER", hide = true)]
    seed: Option<u64>,
}

/// Runs the command.
pub(crate) fn run(args: &RunArgs) -> ExitCode {
    let began = Instant::now();
    // Done first, so that the previous process learns of every later failure.
    let mut given = match Given::receive() {
        Ok(given) => given,
        Err(code) => return code,
    };
    given.link = match link(args.config.as_deref()) {
        Ok(link) => link,
        Err(error) => return machine(&error),
    };
    let named = args.config.clone();
    let (loaded, heap) = app::scratch::on_held_heap(move || check::load(named.as_deref()));
    let (document, name) = match loaded {
        Ok(loaded) => loaded,
        Err(failure) => return refuse(given.inherited, &failure),
    };
    let source = source(args.config.as_deref(), &name, &document);
    let greet = |running: &RunningProxy, _: &mpsc::Sender<Signal>| {
        drop(heap);
        running.banner.clone()
    };
    serve(document, name, source, args.seed, began, greet, given)
}

/// Gets the files of a sidecar that a controller has added to its pod.
fn link(config: Option<&Path>) -> Result<Option<(SidecarLink, PodFiles)>, String> {
    let Ok(controller) = std::env::var("BELLWETHER_MESH_CONTROLLER") else {
        return Ok(None);
    };
    let folder = config
        .and_then(Path::parent)
        .filter(|folder| folder.is_absolute());
    let folder = folder.ok_or(
        "with BELLWETHER_MESH_CONTROLLER, `--config` needs the absolute path that the file will have",
    )?;
    let runtime = app::runtime().map_err(|error| error.to_string())?;
    let opened = runtime.block_on(Box::pin(SidecarLink::open(&controller, folder)));
    runtime.shutdown_background();
    opened.map(Some)
}

/// Sockets and state that other processes have passed to this one.
pub(super) struct Given {
    inherited: Option<Inherited>,
    activated: Activated,
    link: Option<(SidecarLink, PodFiles)>,
}

impl Given {
    /// Takes over the sockets. Changes the environment and adopts descriptors, so it must be called before any thread exists.
    ///
    /// # Errors
    /// The exit code, after the reason has been printed.
    pub(super) fn receive() -> Result<Self, ExitCode> {
        match (Inherited::receive_from_env(), Activated::receive()) {
            (Ok(inherited), Ok(activated)) => Ok(Self {
                inherited,
                activated,
                link: None,
            }),
            (Err(error), _) | (_, Err(error)) => {
                Err(machine(&format!("sockets cannot be taken over: {error}")))
            }
        }
    }
}

/// Reports why this process does not start: to the previous process, if there is one, so that it appears in its log,
/// otherwise on standard error.
fn refuse(inherited: Option<Inherited>, failure: &RefusedConfig) -> ExitCode {
    if let Some(inherited) = inherited {
        let why = bellwether_config::render::for_log(&failure.diagnostics);
        if inherited.report_failed(&why).is_ok() {
            return ExitCode::from(failure.code);
        }
    }
    failure.report(CheckFormat::Text, check::look(false))
}

/// Function by which a reload reads the configuration.
fn source(named: Option<&Path>, name: &str, document: &Document) -> Source {
    if named == Some(Path::new("-")) {
        // Standard input can be read only once, so a reload uses the same text, but reads included files again.
        let main = document.diagnostics.sources.iter().next();
        let text = main.map_or_else(String::new, |source| source.text.clone());
        return Box::new(move || ConfigReader::new().read_bytes("standard input", text.as_bytes()));
    }
    let path = PathBuf::from(name);
    Box::new(move || ConfigReader::new().read(&path))
}

/// Serves a configuration until a signal ends the process. When the proxy is ready, the text from `greet` is printed;
/// `greet` can keep the sender as another way to send signals.
pub(super) fn serve(
    document: Document,
    name: String,
    source: Source,
    seed: Option<u64>,
    began: Instant,
    greet: impl FnOnce(&RunningProxy, &mpsc::Sender<Signal>) -> String,
    given: Given,
) -> ExitCode {
    let _flush = diagnostics::FlushOnExit;
    let log = compile::log_settings(&document);
    let log = match diagnostics::install(log.level, log.format) {
        Ok(log) => log,
        Err(error) => return machine(&error.to_string()),
    };
    let successor = match Successor::capture() {
        Ok(successor) => successor,
        Err(error) => return machine(&error.to_string()),
    };
    let runtime = match app::runtime() {
        Ok(runtime) => runtime,
        Err(error) => return machine(&error.to_string()),
    };
    let seed = seed.unwrap_or_else(entropy);
    let ended = runtime.block_on(async move {
        let (send, signals) = mpsc::channel(8);
        if let Err(error) = listen_to_signals(&send) {
            return Err(machine(&error.to_string()));
        }
        let sockets = Sockets::given(given.inherited, given.activated);
        let options = StartOptions {
            document,
            source,
            log,
            seed,
            sockets,
            successor,
            signals,
            began,
        };
        let started = Box::pin(app::start(options, given.link)).await;
        let mut running = started.map_err(|refused| {
            let failure = RefusedConfig {
                diagnostics: Box::new(refused.diagnostics),
                name,
                code: refused.code,
            };
            refuse(refused.inherited, &failure)
        })?;
        check::complain(&bellwether_config::render::text(
            &std::mem::take(&mut running.diagnostics),
            check::look(false),
        ));
        check::complain(&greet(&running, &send));
        running.report_ready();
        Ok(Box::pin(running.supervisor.run()).await)
    });
    runtime.shutdown_background();
    ended.map_or_else(|code| code, exit_code)
}

fn exit_code(end: ProcessEnd) -> ExitCode {
    match end {
        ProcessEnd::Drained => ExitCode::SUCCESS,
        ProcessEnd::Cut(_) => ExitCode::from(8),
        // Convention of shells for a process that was ended by a signal.
        ProcessEnd::Forced(signal) => ExitCode::from(u8::try_from(128 + signal).unwrap_or(1)),
    }
}

fn machine(error: &str) -> ExitCode {
    check::complain(&format!("error: {error}\n"));
    ExitCode::from(4)
}

/// Unpredictable number, from the random state of this process.
pub(super) fn entropy() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(std::process::id())
}

fn listen_to_signals(send: &mpsc::Sender<Signal>) -> io::Result<()> {
    let wanted = [
        (SignalKind::terminate(), Signal::Stop(15)),
        (SignalKind::interrupt(), Signal::Stop(Signal::INTERRUPT)),
        (SignalKind::hangup(), Signal::Reload),
        (SignalKind::user_defined1(), Signal::Reopen),
        (SignalKind::user_defined2(), Signal::Upgrade),
    ];
    for (kind, meaning) in wanted {
        let mut signals = signal(kind)?;
        let send = send.clone();
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                if send.send(meaning).await.is_err() {
                    return;
                }
            }
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standard_input_is_found_again_at_a_reload() {
        let text = "listeners: { web: \":1\" }\nroutes: [{ cluster: app }]\nclusters: { app: { endpoints: [127.0.0.1:1] } }\n";
        let document = ConfigReader::new()
            .read_bytes("standard input", text.as_bytes())
            .unwrap();
        let again = source(Some(Path::new("-")), "standard input", &document)().unwrap();
        let listeners = |document: &Document| document.config.listeners.iter().count();
        assert_eq!((listeners(&document), listeners(&again)), (1, 1));
    }
}
