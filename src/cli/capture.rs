//! `bellwether capture`: nftables rules that redirect the TCP connections of a network namespace to the proxy.

use std::io;
use std::net::IpAddr;
use std::process::ExitCode;

use clap::{ArgGroup, Args, Subcommand};
use ipnet::IpNet;
use rustix::io::Errno;

use super::check::{complain, print};
use bellwether_net::capture::{self, CaptureRules, InstalledRule};

/// Greatest number of exceptions, so that all rules fit into one netlink message.
const MAX_EXCEPTIONS: usize = 128;

/// Changes or shows the capture rules of this network namespace.
#[derive(Debug, Args)]
pub struct CaptureArgs {
    #[command(subcommand)]
    action: CaptureAction,
}

#[derive(Debug, Subcommand)]
enum CaptureAction {
    /// Redirect new TCP connections of this whole network namespace; replaces earlier capture rules
    Install(InstallArgs),
    /// Delete the capture rules, if there are any
    Remove,
    /// List the capture rules with their packet counts; exit code 1 if there are none
    Show,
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
    /// Users whose connections are not captured; the proxy must run as one of them
    #[arg(long, value_name = "UID", value_delimiter = ',', value_parser = user, default_value = "64102")]
    except_user: Vec<u32>,
    /// Local ports that other hosts reach directly, for probes and metrics
    #[arg(long, value_name = "PORT", value_delimiter = ',', value_parser = port, requires = "inbound")]
    except_port: Vec<u16>,
    /// Remote ports that local processes reach directly
    #[arg(long, value_name = "PORT", value_delimiter = ',', value_parser = port, requires = "outbound")]
    except_outbound_port: Vec<u16>,
    /// Addresses or networks that local processes reach directly
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = network, requires = "outbound")]
    except_network: Vec<IpNet>,
}

/// Runs the command.
#[must_use]
pub fn run(args: &CaptureArgs) -> ExitCode {
    let (verb, done) = match &args.action {
        CaptureAction::Install(args) => match args.rules() {
            Ok(rules) => ("install", capture::install(&rules).and_then(|()| show())),
            Err(problem) => {
                complain(&format!("error: {problem}\n"));
                return ExitCode::from(2);
            }
        },
        CaptureAction::Remove => ("remove", capture::remove().map(|()| print(NO_RULES))),
        CaptureAction::Show => ("read", show()),
    };
    done.unwrap_or_else(|error| {
        let help = match Errno::from_io_error(&error) {
            Some(Errno::PERM | Errno::ACCESS) => "run this as root with the capability NET_ADMIN",
            _ => "this needs Linux 5.2 or later with the modules nf_tables, nft_chain_nat, nft_redir, nft_ct and nft_fib_inet",
        };
        complain(&format!("error: cannot {verb} the capture rules: {error}\nhelp: {help}\n"));
        ExitCode::from(4)
    })
}

impl InstallArgs {
    fn rules(&self) -> Result<CaptureRules, String> {
        if self.inbound == self.outbound {
            return Err(
                "--inbound and --outbound have the same port; each needs a listener of its own".to_owned(),
            );
        }
        let ports = self.except_port.len() + self.except_outbound_port.len();
        let count = ports + self.except_user.len() + self.except_network.len();
        if count > MAX_EXCEPTIONS {
            return Err(format!(
                "{count} exceptions are too many; at most {MAX_EXCEPTIONS} are possible"
            ));
        }
        Ok(CaptureRules {
            inbound: self.inbound,
            outbound: self.outbound,
            except_users: self.except_user.clone(),
            except_inbound_ports: self.except_port.clone(),
            except_outbound_ports: self.except_outbound_port.clone(),
            except_networks: self.except_network.clone(),
        })
    }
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
    text.trim()
        .parse()
        .or(Err("write the number that `id -u NAME` prints"))
}

fn network(text: &str) -> Result<IpNet, &'static str> {
    let text = text.trim();
    let parsed = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    parsed.or(Err(
        "write an address or a network, such as 10.96.0.1 or fd00::/8",
    ))
}

const NO_RULES: &str = "this network namespace has no capture rules\n";
