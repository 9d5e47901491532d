//! `bellwether breaker` and `bellwether endpoint`: runtime overrides, which all expire by themselves.

use std::process::ExitCode;
use std::time::Duration;

use bellwether_core::status::words::span;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use super::client::{self, AdminArgs, AdminClient, CommandFailure, escaped};
use super::drain_wait;
use super::status::text;
use bellwether_config::units::Scalar as _;

/// Duration of a drain or a breaker override without `--for`.
pub(super) const DEFAULT_LENGTH: Duration = Duration::from_secs(600);
/// Time limit for `--wait` without `--max`, the same as that of `bellwether drain`.
pub(super) const DEFAULT_WAIT: Duration = Duration::from_secs(60);

/// Opens or closes a circuit breaker.
#[derive(Debug, Args)]
pub(crate) struct BreakerArgs {
    /// Name of the route, or of a shared breaker such as `cluster/NAME`
    name: String,
    /// What to do with the breaker
    #[arg(value_enum, value_name = "ACTION")]
    order: BreakerVerb,
    /// How long the override lasts: 10m by default, 24h at most
    #[arg(long = "for", value_name = "DURATION", value_parser = length)]
    length: Option<Duration>,
    /// A reason to show in `status` and in the log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BreakerVerb {
    /// Refuse all requests, or serve the route's fallback page; a fallback cluster gets nothing
    Open,
    /// Let requests pass again; with --for, keep the breaker closed even if they fail
    Close,
}

/// Drains an endpoint, or simulates its failure.
#[derive(Debug, Args)]
pub(crate) struct EndpointArgs {
    /// Name of the cluster
    cluster: String,
    /// Address of the endpoint, as `bellwether status CLUSTER` shows it
    address: String,
    /// What to do with the endpoint
    #[arg(value_enum, value_name = "ACTION")]
    order: EndpointVerb,
    /// How long the override lasts. A drain: 10m by default, 24h at most. A drill: 1m by default, 1h at most
    #[arg(long = "for", value_name = "DURATION", value_parser = length)]
    length: Option<Duration>,
    /// A reason to show in `status` and in the log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Go ahead even if the cluster has no other healthy endpoint
    #[arg(long)]
    force: bool,
    /// With `drain`: wait until the endpoint's requests, streams and connections have finished
    #[arg(long)]
    wait: bool,
    /// Time limit for --wait: 60s by default
    #[arg(long, value_name = "DURATION", requires = "wait", value_parser = client::duration)]
    max: Option<Duration>,
    /// With `slow`: the delay to add to everything that the endpoint sends
    #[arg(long, value_name = "DURATION", required_if_eq("order", "slow"), value_parser = client::duration)]
    delay: Option<Duration>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum EndpointVerb {
    /// Send it no new requests, and let running ones finish
    Drain,
    /// End the drain
    Undrain,
    /// Start a drill in which its connections are refused, as if it had crashed
    Fail,
    /// Start a drill in which it receives requests, but its responses do not arrive
    Hang,
    /// Start a drill in which its responses arrive later, by --delay
    Slow,
    /// End the drill
    Recover,
}

/// Runs `breaker`.
pub(crate) fn breaker(args: &BreakerArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        let (length, reason) = (args.length.unwrap_or(DEFAULT_LENGTH), &args.reason);
        let order = |state| json!({ "state": state, "ttl": length.written(), "reason": reason });
        let (method, content, result) = match (args.order, args.length) {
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
            _ = client::print(&format!("breaker {id} is {result}\n"));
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
pub(crate) fn endpoint(args: &EndpointArgs) -> ExitCode {
    if let Some(mistake) = args.misplaced_flag() {
        return usage_error(mistake).report();
    }
    client::run(&args.admin, async |client| {
        let subject = format!("{} of {}", args.address, args.cluster);
        let result = match args.order {
            EndpointVerb::Drain => args.drain(&client, &subject).await?,
            EndpointVerb::Undrain => {
                args.send(&client, "DELETE", "override", None).await?;
                format!("{subject} is no longer drained")
            }
            EndpointVerb::Fail => args.drill(&client, &subject, "fail").await?,
            EndpointVerb::Hang => args.drill(&client, &subject, "hang").await?,
            EndpointVerb::Slow => args.drill(&client, &subject, "slow").await?,
            EndpointVerb::Recover => {
                args.send(&client, "DELETE", "drill", None).await?;
                format!("the drill on {subject} has ended")
            }
        };
        Ok(client::print(&(result + "\n")))
    })
}

pub(super) fn usage_error(mistake: &str) -> CommandFailure {
    CommandFailure {
        text: format!("error: {mistake}\n"),
        code: 2,
    }
}

impl EndpointArgs {
    /// Describes a flag that does not fit the action. Ignoring it would let a script believe that it had an effect.
    fn misplaced_flag(&self) -> Option<&'static str> {
        let has_terms = self.length.is_some() || self.reason.is_some() || self.force;
        if has_terms && matches!(self.order, EndpointVerb::Undrain | EndpointVerb::Recover) {
            Some("--for, --reason and --force apply only to `drain`, `fail`, `hang` and `slow`")
        } else if self.wait && self.order != EndpointVerb::Drain {
            Some("--wait applies only to `drain`")
        } else if self.delay.is_some() && self.order != EndpointVerb::Slow {
            Some("--delay applies only to `slow`")
        } else {
            None
        }
    }

    fn path(&self, resource: &str) -> String {
        let (cluster, address) = (escaped(&self.cluster), escaped(&self.address));
        format!("/api/v1/clusters/{cluster}/endpoints/{address}/{resource}")
    }

    /// Sends a command about the endpoint. Errors of the API name its fields and paths, so they are translated to flags and commands.
    async fn send(
        &self,
        client: &AdminClient,
        method: &str,
        resource: &str,
        content: Option<&Value>,
    ) -> Result<Value, CommandFailure> {
        let mut answer = client.send(method, &self.path(resource), content).await?;
        if answer.status == http::StatusCode::BAD_REQUEST {
            let detail = text(&answer.json["detail"]);
            for (field, flag) in [("`ttl`", "--for"), ("`delay`", "--delay")] {
                if let Some(rule) = detail.strip_prefix(field) {
                    return Err(usage_error(&format!("{flag}{rule}")));
                }
            }
        }
        match answer.json.get_mut("help") {
            Some(help) if text(help).contains("\"force\"") => *help = "add --force to do it anyway".into(),
            Some(help) if text(help).starts_with("GET /api/v1/clusters") => {
                *help = format!("`bellwether status {}` lists them", self.cluster).into();
            }
            _ => {}
        }
        answer.done()
    }

    async fn drain(&self, client: &AdminClient, subject: &str) -> Result<String, CommandFailure> {
        let length = self.length.unwrap_or(DEFAULT_LENGTH);
        let order =
            json!({ "action": "drain", "ttl": length.written(), "reason": self.reason, "force": self.force });
        self.send(client, "PUT", "override", Some(&order)).await?;
        let drained = format!("{subject} is drained for {}", span(length));
        if !self.wait {
            return Ok(drained);
        }
        _ = client::print(&(drained + "\n"));
        let limit = self.max.unwrap_or(DEFAULT_WAIT);
        drain_wait::until_idle(client, &self.path("override"), subject, limit).await?;
        Ok(format!("nothing is running at {subject} any more"))
    }

    async fn drill(
        &self,
        client: &AdminClient,
        subject: &str,
        fault: &str,
    ) -> Result<String, CommandFailure> {
        let order = json!({
            "fault": fault,
            "delay": self.delay.map(|delay| delay.written()),
            "ttl": self.length.map(|length| length.written()),
            "reason": self.reason,
            "force": self.force,
        });
        let answer = self.send(client, "PUT", "drill", Some(&order)).await?;
        let date = |name: &str| Duration::from_secs(answer["drill"][name].as_u64().unwrap_or(0));
        let length = self
            .length
            .unwrap_or_else(|| date("until").saturating_sub(date("since")));
        Ok(format!(
            "started the drill `{fault}` on {subject} for {}",
            span(length)
        ))
    }
}

pub(super) fn length(text: &str) -> Result<Duration, String> {
    let length = client::duration(text)?;
    match length.is_zero() || length > Duration::from_secs(86_400) {
        true => Err("an override lasts more than 0s and at most 24h".to_owned()),
        false => Ok(length),
    }
}
