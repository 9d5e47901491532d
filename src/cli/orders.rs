//! `bellwether breaker` and `bellwether endpoint`: orders that end by themselves.

use std::process::ExitCode;
use std::time::Duration;

use bellwether_core::status::words::span;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use super::client::{self, AdminArgs, AdminClient, CommandFailure, escaped};
use super::status::text;
use bellwether_config::units::Scalar as _;

/// Length of an order without `--for`.
const DEFAULT_LENGTH: Duration = Duration::from_secs(600);

/// Opens or closes a circuit breaker.
#[derive(Debug, Args)]
pub struct BreakerArgs {
    /// Name of the route, or of a shared breaker such as `cluster/NAME`
    name: String,
    /// Command to perform
    #[arg(value_enum)]
    order: BreakerVerb,
    #[command(flatten)]
    terms: OrderTerms,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BreakerVerb {
    /// Refuse all requests, or serve the fallback of the route
    Open,
    /// Let requests pass again; with --for, even if they fail
    Close,
}

/// Takes an endpoint out of service, or puts it back.
#[derive(Debug, Args)]
pub struct EndpointArgs {
    /// Name of the cluster
    cluster: String,
    /// Address of the endpoint, as `bellwether status CLUSTER` shows it
    address: String,
    /// Command to perform
    #[arg(value_enum)]
    order: EndpointVerb,
    #[command(flatten)]
    terms: OrderTerms,
    /// Drain it even if no other endpoint is in service
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum EndpointVerb {
    /// Send it no new requests
    Drain,
    /// End the drain
    Undrain,
}

#[derive(Debug, Args)]
struct OrderTerms {
    /// Time after which the order ends: 10m by default, 24h at most
    #[arg(long = "for", value_name = "DURATION", value_parser = length)]
    length: Option<Duration>,
    /// Reason, which the status and the log show
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// Runs `breaker`.
#[must_use]
pub fn breaker(args: &BreakerArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        let (length, reason) = (args.terms.length.unwrap_or(DEFAULT_LENGTH), &args.terms.reason);
        let order = |state| json!({ "state": state, "ttl": length.written(), "reason": reason });
        let (method, content, result) = match (args.order, args.terms.length) {
            (BreakerVerb::Open, _) => ("PUT", order("open"), format!("open for {}", span(length))),
            (BreakerVerb::Close, Some(_)) => (
                "PUT",
                order("closed"),
                format!("held closed for {}", span(length)),
            ),
            (BreakerVerb::Close, None) => ("DELETE", json!({ "reason": reason }), "closed".to_owned()),
        };
        for id in breakers_named(&args.name, &client).await? {
            client
                .send(
                    method,
                    &format!("/api/v1/breakers/{}", escaped(&id)),
                    Some(&content),
                )
                .await?
                .done()?;
            client::print(&format!("breaker {id} is {result}\n"));
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// The breaker with this name, or its two halves in a cluster with a leader. A breaker that the route shares is only
/// suggested, because an order would affect other routes.
async fn breakers_named(name: &str, client: &AdminClient) -> Result<Vec<String>, CommandFailure> {
    let mut named = Vec::new();
    for id in ["", "/write", "/read"].map(|half| format!("{name}{half}")) {
        let answer = client.get(&format!("/api/v1/breakers/{}", escaped(&id))).await?;
        if answer.status != http::StatusCode::NOT_FOUND {
            answer.done()?;
            named.push(id);
        }
    }
    if !named.is_empty() {
        return Ok(named);
    }
    let list = client.get("/api/v1/breakers").await?.done()?;
    let ids = |fits: &dyn Fn(&Value) -> bool| -> Vec<String> {
        let all = list["breakers"].as_array().into_iter().flatten();
        all.filter(|breaker| fits(breaker))
            .take(20)
            .map(|breaker| text(&breaker["id"]))
            .collect()
    };
    let used = ids(&|breaker| {
        breaker["routes"]
            .as_array()
            .is_some_and(|routes| routes.iter().any(|route| route == name))
    });
    let help = match (used.join(", "), ids(&|_| true).join(", ")) {
        (used, _) if !used.is_empty() => format!("this route uses: {used}"),
        (_, all) if !all.is_empty() => format!("breakers: {all}"),
        _ => "no route has a `circuit_breaker`".to_owned(),
    };
    let text = format!(
        "error: there is no breaker `{}`\n  = help: {help}\n",
        name.escape_default()
    );
    Err(CommandFailure { text, code: 1 })
}

/// Runs `endpoint`.
#[must_use]
pub fn endpoint(args: &EndpointArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        let EndpointArgs {
            cluster,
            address,
            terms,
            force,
            ..
        } = args;
        let path = format!(
            "/api/v1/clusters/{}/endpoints/{}/override",
            escaped(cluster),
            escaped(address)
        );
        if args.order == EndpointVerb::Undrain {
            if terms.length.is_some() || terms.reason.is_some() || *force {
                let text = "error: --for, --reason and --force belong to `drain`\n".to_owned();
                return Err(CommandFailure { text, code: 2 });
            }
            client.send("DELETE", &path, None).await?.done()?;
            return Ok(client::print(&format!(
                "{address} of {cluster} is no longer drained\n"
            )));
        }
        let length = terms.length.unwrap_or(DEFAULT_LENGTH);
        let order =
            json!({ "action": "drain", "ttl": length.written(), "reason": terms.reason, "force": force });
        let mut answer = client.send("PUT", &path, Some(&order)).await?;
        // The help of the API names its fields and paths.
        match answer.json.get_mut("help") {
            Some(help) if text(help).contains("\"force\"") => *help = "add --force to drain it anyway".into(),
            Some(help) if text(help).starts_with("GET ") => {
                *help = format!("`bellwether status {cluster}` lists them").into();
            }
            _ => {}
        }
        answer.done()?;
        Ok(client::print(&format!(
            "{address} of {cluster} is drained for {}\n",
            span(length)
        )))
    })
}

fn length(text: &str) -> Result<Duration, String> {
    let length = client::duration(text)?;
    match length.is_zero() || length > Duration::from_secs(86_400) {
        true => Err("an order lasts more than 0s and at most 24h".to_owned()),
        false => Ok(length),
    }
}
