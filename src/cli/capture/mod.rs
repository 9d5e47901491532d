//! `bellwether capture`: nftables rules that redirect the TCP connections of a network namespace to the proxy.

mod agent;
mod chain;
mod executable;
pub(crate) mod plugin;
mod wait;

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::ExitCode;

use clap::{ArgGroup, Args, FromArgMatches as _, Subcommand};
use ipnet::IpNet;
use rustix::io::Errno;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::signal::unix::{SignalKind, signal};

use super::check::complain;
use super::client::print;
use bellwether_net::capture::{self, CaptureRules, InstalledRule};

/// Greatest number of exceptions, so that all rules fit into one netlink message.
const MAX_EXCEPTIONS: usize = 128;

/// User of the proxy, unless another one is named.
const PROXY_USER: u32 = 64102;

/// Changes or shows the capture rules of this network namespace.
#[derive(Debug, Args)]
pub(crate) struct CaptureArgs {
    #[command(subcommand)]
    action: CaptureAction,
}

#[derive(Debug, Subcommand)]
enum CaptureAction {
    /// Redirect all new TCP connections in this network namespace to the proxy, replacing any earlier capture rules
    Install(InstallArgs),
    /// Delete the capture rules, if there are any
    Remove,
    /// List the capture rules with their packet counts; the exit code is 1 if there are none
    Show,
    /// Wait inside a pod until its node has installed the capture rules; this needs no privileges
    Wait(wait::WaitArgs),
    /// Run the node agent, which installs the CNI plugin and the capture rules of waiting pods
    Agent(agent::AgentArgs),
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("direction").args(["inbound", "outbound"]).required(true).multiple(true)))]
struct InstallArgs {
    /// Redirect connections from other hosts to the listener on this port
    #[arg(long, value_name = "PORT", value_parser = port)]
    inbound: Option<u16>,
    /// Redirect connections of local processes to the listener on this port
    #[arg(long, value_name = "PORT", value_parser = port)]
    outbound: Option<u16>,
    /// Users whose connections are not captured; the proxy must run as one of them [default: 64102]
    #[arg(long, value_name = "UID,...", value_parser = list(user))]
    except_user: Vec<CommaList<u32>>,
    /// Local ports that other hosts reach directly, for probes and metrics
    #[arg(long, value_name = "PORT,...", value_parser = list(port))]
    except_port: Vec<CommaList<u16>>,
    /// Remote ports that local processes reach directly
    #[arg(long, value_name = "PORT,...", value_parser = list(port))]
    except_outbound_port: Vec<CommaList<u16>>,
    /// Addresses or networks that local processes reach directly
    #[arg(long, value_name = "CIDR,...", value_parser = list(network))]
    except_network: Vec<CommaList<IpNet>>,
    /// Allow the rules to be installed in the network namespace of a host or node, where they capture every process
    #[arg(long)]
    host_network: bool,
}

/// Values of one argument. There may be none, so that a manifest can pass on an annotation that is not set.
#[derive(Debug, Clone)]
struct CommaList<T>(Vec<T>);

/// Runs the command.
pub(crate) fn run(args: &CaptureArgs) -> ExitCode {
    let (verb, done) = match &args.action {
        CaptureAction::Install(args) => match args.rules().and_then(refuse_host) {
            Ok(rules) => ("install", install(&rules)),
            Err(problem) => return exit_code(Err(problem)),
        },
        CaptureAction::Remove => ("remove", capture::remove().map(|()| print(NO_RULES))),
        CaptureAction::Show => ("read", show()),
        CaptureAction::Wait(args) => return exit_code(wait::run(args)),
        CaptureAction::Agent(args) => return exit_code(agent::run(args)),
    };
    done.unwrap_or_else(|error| {
        complain(&format!("error: {}\n", kernel_error(verb, &error)));
        ExitCode::from(4)
    })
}

fn install(rules: &CaptureRules) -> io::Result<ExitCode> {
    capture::install(rules)?;
    if rules.copies_dns()
        && !capture::installed()?
            .iter()
            .any(|rule| rule.chain == capture::dns::COPY_CHAIN)
    {
        complain(
            "warning: the kernel cannot copy DNS answers, so egress policies with host names will not work\n\
             help: this needs the modules nft_dup_ipv4 and nft_dup_ipv6\n",
        );
    }
    show()
}

fn exit_code(done: Result<(), String>) -> ExitCode {
    let Err(problem) = done else {
        return ExitCode::SUCCESS;
    };
    complain(&format!("error: {problem}\n"));
    ExitCode::from(2)
}

fn kernel_error(verb: &str, error: &io::Error) -> String {
    let help = match Errno::from_io_error(error) {
        Some(Errno::PERM | Errno::ACCESS) => "run this as root with the capability NET_ADMIN",
        _ => {
            "this needs Linux 5.2 or later with the modules nf_tables, nft_chain_nat, nft_redir, nft_ct, nft_fib_inet and nft_reject_inet"
        }
    };
    format!("cannot {verb} the capture rules: {error}\nhelp: {help}")
}

/// Reads the options of `install` from the text with which a pod asks its node for rules.
fn pod_rules(words: &str) -> Result<CaptureRules, String> {
    let command = InstallArgs::augment_args(clap::Command::new("install").no_binary_name(true));
    let args = command
        .try_get_matches_from(words.split_whitespace())
        .and_then(|matches| InstallArgs::from_arg_matches(&matches))
        .map_err(|error| format!("the rules {words:?} are invalid\n{error}"))?;
    match args.host_network {
        true => Err("the rules of a pod cannot have --host-network".to_owned()),
        false => args.rules(),
    }
}

/// Moves this thread into a network namespace.
fn enter(namespace: &Path) -> io::Result<()> {
    let namespace = std::fs::File::open(namespace)?;
    Ok(move_into_link_name_space(
        namespace.as_fd(),
        Some(LinkNameSpaceType::Network),
    )?)
}

/// None if the process is told to stop first. As process 1 of a container it would ignore the signal otherwise.
fn until_stopped<T>(work: impl Future<Output = T>) -> Result<Option<T>, String> {
    let runtime = bellwether_app::runtime().map_err(|error| format!("cannot start threads: {error}"))?;
    runtime.block_on(async {
        let mut terminate =
            signal(SignalKind::terminate()).map_err(|error| format!("cannot receive signals: {error}"))?;
        Ok(tokio::select! {
            done = work => Some(done),
            _ = terminate.recv() => None,
            _ = tokio::signal::ctrl_c() => None,
        })
    })
}

/// Prints a problem when it begins, changes or ends, and not at every attempt.
#[derive(Default)]
struct ProblemLog(Option<String>);

impl ProblemLog {
    fn note(&mut self, outcome: Result<(), String>) {
        let problem = outcome.err();
        if problem != self.0 {
            complain(&format!("{}\n", problem.as_deref().unwrap_or("that is solved")));
            self.0 = problem;
        }
    }
}

impl InstallArgs {
    fn rules(&self) -> Result<CaptureRules, String> {
        if self.inbound == self.outbound {
            return Err(
                "--inbound and --outbound have the same port; each needs a listener of its own".to_owned(),
            );
        }
        let mut rules = CaptureRules {
            inbound: self.inbound,
            outbound: self.outbound,
            except_users: joined(&self.except_user),
            except_inbound_ports: joined(&self.except_port),
            except_outbound_ports: joined(&self.except_outbound_port),
            except_networks: joined(&self.except_network),
            is_host: self.host_network,
        };
        if rules.except_users.is_empty() {
            rules.except_users.push(PROXY_USER);
        }
        if rules.inbound.is_none() && !rules.except_inbound_ports.is_empty() {
            return Err(
                "--except-port needs --inbound; for remote ports write --except-outbound-port".to_owned(),
            );
        }
        let of_outbound = rules.except_outbound_ports.len() + rules.except_networks.len();
        if rules.outbound.is_none() && of_outbound > 0 {
            return Err("--except-outbound-port and --except-network need --outbound".to_owned());
        }
        let count = of_outbound + rules.except_inbound_ports.len() + rules.except_users.len();
        if count > MAX_EXCEPTIONS {
            return Err(format!(
                "{count} exceptions are too many; at most {MAX_EXCEPTIONS} are possible"
            ));
        }
        Ok(rules)
    }
}

/// Refuses rules that would land on a host by mistake. They would outlive their pod, and cut the node off.
fn refuse_host(rules: CaptureRules) -> Result<CaptureRules, String> {
    if rules.is_host {
        return Ok(rules);
    }
    let pod = addresses("BELLWETHER_POD_IP")?;
    let node = addresses("BELLWETHER_NODE_IP")?;
    match capture::host_evidence(&pod, &node) {
        None => Ok(rules),
        Some(evidence) => Err(format!(
            "this is the network namespace of a host: {evidence}\n\
             note: the rules would capture all its processes, and refuse their connections while no proxy runs\n\
             help: leave a pod with `hostNetwork: true` without capture; to capture this host, add --host-network"
        )),
    }
}

fn addresses(variable: &str) -> Result<Vec<IpAddr>, String> {
    let address = |text: &str| text.parse().or(Err("write IP addresses, separated by commas"));
    let listed = list(address)(&std::env::var(variable).unwrap_or_default());
    listed
        .map(|list| list.0)
        .map_err(|problem| format!("{variable}: {problem}"))
}

fn list<T>(
    parse: fn(&str) -> Result<T, &'static str>,
) -> impl Fn(&str) -> Result<CommaList<T>, String> + Clone {
    move |text| {
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        let parsed = items.map(|item| parse(item).map_err(|advice| format!("{item:?}: {advice}")));
        parsed.collect::<Result<_, _>>().map(CommaList)
    }
}

fn joined<T: Copy>(lists: &[CommaList<T>]) -> Vec<T> {
    lists.iter().flat_map(|list| &list.0).copied().collect()
}

fn show() -> io::Result<ExitCode> {
    let rules = capture::installed()?;
    if rules.is_empty() {
        complain(NO_RULES);
        return Ok(ExitCode::from(1));
    }
    let lines: String = rules.iter().map(line).collect();
    Ok(print(&format!("{:<8} {:>9}  RULE\n{lines}", "CHAIN", "PACKETS")))
}

fn line(rule: &InstalledRule) -> String {
    let packets = rule
        .packets
        .map_or_else(|| "-".to_owned(), |count| count.to_string());
    let description = rule
        .description
        .as_deref()
        .unwrap_or("(added by another program)");
    format!("{:<8} {packets:>9}  {}\n", rule.chain, description.escape_debug())
}

fn port(text: &str) -> Result<u16, &'static str> {
    let port = text.trim().parse().ok().filter(|port| *port != 0);
    port.ok_or("write a port from 1 to 65535")
}

fn user(text: &str) -> Result<u32, &'static str> {
    text.parse().or(Err("write the number that `id -u NAME` prints"))
}

fn network(text: &str) -> Result<IpNet, &'static str> {
    let parsed = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    parsed.or(Err(
        "write an address or a network, such as 10.96.0.1 or fd00::/8",
    ))
}

const NO_RULES: &str = "this network namespace has no capture rules\n";
