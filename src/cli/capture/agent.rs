//! `capture agent`: keeps the CNI plugin on a node, and captures the pods that the plugin has missed.
//!
//! A plugin misses pods while its node starts, and whenever the main plugin has rewritten its file. These pods run `capture wait`,
//! and say themselves which rules they need. So the agent has no access to the API server.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use bellwether_net::capture;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use tokio::net::UnixStream;
use tokio::time::sleep;

use super::chain::Chain;
use super::{PROXY_USER, ProblemLog, enter, kernel_error, pod_rules, until_stopped, wait};
use crate::check::complain;

/// The network namespace of the main thread, which stays that of the node.
const OWN: &str = "/proc/self/ns/net";
const INTERVAL: Duration = Duration::from_secs(1);
/// The kubelet shifts the users of a pod with `hostUsers: false` by a multiple of this.
const USERS_PER_POD: u32 = 1 << 16;

#[derive(Debug, clap::Args)]
pub(super) struct AgentArgs {
    /// Folder in which the container runtime mounts the network namespaces of pods
    #[arg(long, value_name = "FOLDER")]
    netns_dir: PathBuf,
    /// Add the plugin to the CNI configuration in this folder for as long as the agent runs
    #[arg(long, value_name = "FOLDER", requires = "bin_dir")]
    conf_dir: Option<PathBuf>,
    /// Folder with the node's CNI plugins, at the same path as on the node
    #[arg(long, value_name = "FOLDER", requires = "conf_dir")]
    bin_dir: Option<PathBuf>,
}

pub(super) fn run(args: &AgentArgs) -> Result<(), String> {
    let node = in_namespace(Path::new(OWN), || fs::metadata(OWN)).flatten().map_err(|error| {
        format!("cannot enter network namespaces: {error}\nhelp: run this as root with SYS_ADMIN and NET_ADMIN")
    })?;
    let folders = args.conf_dir.as_deref().zip(args.bin_dir.as_deref());
    let mut chain = folders.map(|(conf, bin)| Chain::new(conf, bin)).transpose()?;
    until_stopped(async {
        // On another thread, so that no pod waits for the node's disk.
        tokio::spawn(serve_pods(args.netns_dir.clone(), node.ino()));
        let mut log = ProblemLog::default();
        loop {
            let kept = chain.as_mut().map_or(Ok(()), Chain::keep);
            log.note(
                kept.map_err(|why| {
                    format!("the plugin is not in use, so this agent captures new pods: {why}")
                }),
            );
            sleep(INTERVAL).await;
        }
    })?;
    chain.as_ref().map_or(Ok(()), Chain::leave)
}

/// `node` is the inode of the node's namespace, which some runtimes mount there too.
async fn serve_pods(namespaces: PathBuf, node: u64) {
    let mut log = ProblemLog::default();
    let mut known = BTreeSet::new();
    loop {
        let listed = fs::read_dir(&namespaces).map(|entries| {
            let before = std::mem::take(&mut known);
            for path in entries.flatten().map(|entry| entry.path()) {
                if !fs::metadata(&path).is_ok_and(|namespace| namespace.ino() != node) {
                    continue;
                }
                // An upgrade replaces the agents node by node. Meanwhile a new sidecar can get its rules from an earlier plugin,
                // and would then never see a DNS answer.
                if !before.contains(&path) {
                    drop(in_namespace(&path, capture::complete));
                }
                known.insert(path.clone());
                // Its error is no news: most pods do not wait, and any may end meanwhile.
                tokio::spawn(serve_pod(path));
            }
        });
        log.note(listed.map_err(|error| format!("cannot read {}: {error}", namespaces.display())));
        sleep(INTERVAL).await;
    }
}

async fn serve_pod(namespace: PathBuf) -> io::Result<()> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let open = || rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None);
    let socket = in_namespace(&namespace, open)??;
    rustix::net::connect(
        &socket,
        &SocketAddrUnix::new_abstract_name(wait::SOCKET.as_bytes())?,
    )?;
    let mut pod = UnixStream::from_std(socket.into())?;
    // An application must not be able to redirect the other containers of its pod.
    if pod.peer_cred()?.uid() % USERS_PER_POD != PROXY_USER {
        return Ok(());
    }
    let words = wait::receive(&mut pod).await?;
    match in_namespace(&namespace, || install(&words))? {
        Ok(()) => complain(&format!("captured the waiting pod in {}\n", namespace.display())),
        Err(problem) => wait::send(&mut pod, &problem).await?,
    }
    Ok(())
}

fn in_namespace<T>(namespace: &Path, work: impl FnOnce() -> T) -> io::Result<T> {
    enter(namespace)?;
    let done = work();
    enter(Path::new(OWN))?;
    Ok(done)
}

fn install(words: &str) -> Result<(), String> {
    let rules = pod_rules(words)?;
    if !capture::installed()
        .map_err(|error| kernel_error("read", &error))?
        .is_empty()
    {
        return Err("the pod has capture rules already, and they are never replaced".to_owned());
    }
    capture::install(&rules).map_err(|error| kernel_error("install", &error))
}
