//! `bellwether explain METHOD URL`: shows the listener, the route, the reasons against earlier routes, and the endpoints
//! of a request.
//!
//! Without `--live` the configuration file is compiled and used, so no proxy is needed. With it, the running proxy
//! responds according to the configuration in force and the state of its endpoints.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::process::ExitCode;

use clap::Args;
use serde_json::{Value, json};

use super::OutputFormat;
use super::check;
use super::client::{self, AdminArgs, CommandFailure};
use super::status::text;
use bellwether_admin::{
    EndpointChoice, ExplainedRequest, Explanation, HeaderValues, Unresolved, explain, explain_statement,
};
use bellwether_config::check::is_workload;
use bellwether_config::cluster::{Discovery, Role};
use bellwether_config::units::{ConfigAddress, ConfigHost};
use bellwether_config::{Document, Mask};
use bellwether_snapshot::compile::{self as compile, Workload};

/// Shows how a request would be handled.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// HTTP method, such as `GET`, or `SQL` to explain a statement on a PostgreSQL listener
    method: String,
    /// URL, such as `https://shop.example/orders`, or the SQL statement
    url: String,
    /// Request header, written as `name: value`; may be repeated
    #[arg(short = 'H', long = "header", value_name = "HEADER")]
    headers: Vec<String>,
    /// IP address of the client; the default is this machine
    #[arg(long, value_name = "IP")]
    client_ip: Option<IpAddr>,
    /// SPIFFE ID of the client; by default the client has no certificate
    #[arg(long, value_name = "ID")]
    peer: Option<String>,
    /// Workload whose proxy receives the request, for routes with `workloads`; the default is the one that `run` would use
    #[arg(long, value_name = "NAMESPACE/ACCOUNT", conflicts_with = "live", value_parser = workload)]
    workload: Option<Workload>,
    /// Listener that receives the request; the default is the first one that matches the URL
    #[arg(long, value_name = "NAME")]
    listener: Option<String>,
    /// Request body, for routes that use it to tell reads from writes
    #[arg(
        short,
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    data: String,
    /// Database whose functions and tables the statement is checked against
    #[arg(long, value_name = "NAME", requires = "live")]
    database: Option<String>,
    /// Query the running proxy instead of reading the configuration file
    #[arg(long)]
    live: bool,
    /// Format of the output
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Text)]
    output: OutputFormat,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs the command.
pub(crate) fn run(args: &ExplainArgs) -> ExitCode {
    let question = match question(args) {
        Ok(question) => question,
        Err(wrong) => {
            check::complain(&format!("error: {wrong}\n"));
            return ExitCode::from(2);
        }
    };
    // A request may have any method.
    let is_address = args
        .url
        .parse::<http::Uri>()
        .is_ok_and(|uri| uri.path().starts_with('/'));
    let is_statement = args.method.eq_ignore_ascii_case("sql") && !is_address;
    if args.live {
        return client::run(&args.admin, async |client| {
            if is_statement {
                let content =
                    json!({ "statement": args.url, "listener": args.listener, "database": args.database });
                let answer = client
                    .send("POST", "/api/v1/explain/sql", Some(&content))
                    .await?
                    .done()?;
                return Ok(show_statement(&answer, args.output));
            }
            let content = serde_json::to_value(&question).unwrap_or_default();
            let answer = client
                .send("POST", "/api/v1/explain", Some(&content))
                .await?
                .done()?;
            let explanation = serde_json::from_value(answer).map_err(|error| CommandFailure {
                text: format!("error: the proxy's answer is not understood: {error}\n"),
                code: 1,
            })?;
            // The proxy has masked it.
            Ok(show(&explanation, args.output, &Mask::default()))
        });
    }
    let (document, name) = match check::load(args.admin.config.as_deref()) {
        Ok(loaded) => loaded,
        Err(failure) => return failure.report(check::CheckFormat::Text, check::look(false)),
    };
    let workload = args.workload.clone().unwrap_or_else(|| Workload::of(&document));
    if workload.is_missing(&document) {
        check::complain(
            "error: the routes depend on the workload: name it with `--workload NAMESPACE/ACCOUNT`\n",
        );
        return ExitCode::from(2);
    }
    let mut diagnostics = document.diagnostics.clone();
    let Some(compiled) = compile::dry_run_as(&document, &workload, &mut diagnostics) else {
        let refused = check::RefusedConfig {
            diagnostics: Box::new(diagnostics),
            name,
            code: 3,
        };
        return refused.report(check::CheckFormat::Text, check::look(false));
    };
    let shown = match is_statement {
        true => explain_statement(&compiled.snapshot, args.listener.as_deref(), &args.url)
            .map(|answer| show_statement(&answer, args.output)),
        false => explain(&compiled.snapshot, &unresolved(&document), &question, None)
            .map(|explanation| show(&explanation, args.output, &compiled.snapshot.mask))
            .map_err(|error| error.to_string()),
    };
    match shown {
        Ok(code) => code,
        Err(error) => {
            check::complain(&format!("error: {error}\n"));
            ExitCode::from(2)
        }
    }
}

/// The host names and the sources of discovery in a file. They are not looked up, because they often resolve only where the
/// proxy runs, such as in a container.
fn unresolved(document: &Document) -> Unresolved {
    let mut unresolved = Unresolved::default();
    for (name, cluster) in document.config.clusters.iter() {
        if let Some(discovery) = &cluster.discovery {
            unresolved.sources.insert(name.value.clone(), source(discovery));
        }
        let endpoints = cluster.endpoints.iter().flat_map(|endpoints| endpoints.iter());
        for endpoint in endpoints {
            let ConfigAddress::Tcp {
                host: Some(ConfigHost::Name(host)),
                port,
            } = &endpoint.address.value
            else {
                continue;
            };
            let is_witness = (endpoint.role.as_ref()).is_some_and(|role| role.value == Role::Witness);
            unresolved.names.push(EndpointChoice {
                cluster: name.value.clone(),
                address: format!("{host}:{port}"),
                weight: if is_witness { 0 } else { endpoint.weight.value },
                priority: u8::try_from(endpoint.priority.value).unwrap_or(u8::MAX),
                excluded: None,
            });
        }
    }
    unresolved
}

fn source(discovery: &Discovery) -> String {
    if let Some(dns) = &discovery.dns {
        format!("the DNS name {}", dns.name.value)
    } else if let Some(file) = &discovery.file {
        format!("the file {}", file.path.written)
    } else if let Some(kubernetes) = &discovery.kubernetes {
        format!("the Kubernetes Service {}", kubernetes.service.value)
    } else if let Some(consul) = &discovery.consul {
        format!("the Consul service {}", consul.service.value)
    } else if let Some(http) = &discovery.http {
        format!("the list at {}", http.url.0)
    } else {
        "service discovery".to_owned()
    }
}

fn workload(text: &str) -> Result<Workload, &'static str> {
    let named = is_workload(text).then(|| Workload::Named(text.to_owned()));
    named.ok_or("write a namespace and a service account, such as shop/orders")
}

fn question(args: &ExplainArgs) -> Result<ExplainedRequest, String> {
    let mut headers: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for header in &args.headers {
        let (name, value) = header
            .split_once(':')
            .ok_or_else(|| format!("`{header}` is not a header: write `name: value`"))?;
        let values = headers.entry(name.trim().to_ascii_lowercase()).or_default();
        values.push(value.trim().to_owned());
    }
    Ok(ExplainedRequest {
        method: args.method.clone(),
        url: args.url.clone(),
        headers: headers
            .into_iter()
            .map(|(name, values)| (name, HeaderValues::Many(values)))
            .collect(),
        client_ip: args.client_ip,
        peer: args.peer.clone(),
        listener: args.listener.clone(),
        body: args.data.clone(),
    })
}

fn show_statement(answer: &Value, form: OutputFormat) -> ExitCode {
    let first = format!(
        "listener {}: {}\n",
        text(&answer["listener"]),
        text(&answer["result"])
    );
    let notes = answer["notes"].as_array().into_iter().flatten();
    client::print(&match form {
        OutputFormat::Text => notes.fold(first, |lines, note| lines + "  " + &text(note) + "\n"),
        OutputFormat::Json => format!("{answer:#}\n"),
    })
}

fn show(explanation: &Explanation, form: OutputFormat, mask: &Mask) -> ExitCode {
    let text = match form {
        OutputFormat::Text => mask.text(&explanation.text()).into_owned(),
        OutputFormat::Json => {
            let json = serde_json::to_string_pretty(explanation).unwrap_or_default();
            mask.json(&json) + "\n"
        }
    };
    let printed = client::print(&text);
    // Exit code 7 means that no route matches.
    if explanation.route.is_none() {
        ExitCode::from(7)
    } else {
        printed
    }
}
