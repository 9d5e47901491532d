//! `leader`: shows whom the callers of a Service follow, and gives an order to all of them.
//!
//! The order is an annotation of the policy, so Kubernetes decides who may give it. The controller only reports the receipts.

mod callers;

use std::io::Write as _;
use std::time::Duration;

use bellwether_remote::link::leaders::{Action, Order};
use bellwether_translate::mesh::{LeaderPolicy, ORDERS};
use bellwether_translate::{Kind, Name, Object};
use k8s_openapi::jiff::SignedDuration;
use serde::Deserialize as _;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};

use self::callers::Progress;
pub(crate) use self::callers::{Caller, Callers};
use crate::Result;
use crate::control::api::{self, Write};
use crate::edges::{Viewer, printable};

/// Followed by `NAMESPACE/NAME` of the Service.
pub(crate) const PATH: &str = "/v1/mesh/leaders/";
const MAX_PAUSE_SECONDS: u32 = 600;
/// For how long callers are awaited after another order than `pause`.
const PATIENCE: Duration = Duration::from_secs(15);
const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// Of an order whose policy others change at the same time.
const ATTEMPTS: usize = 5;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Name of a Service whose policy has `cluster.leader`
    service: String,
    /// Command to perform; without one, the leader that each caller uses is shown
    #[arg(value_enum)]
    order: Option<Verb>,
    /// Namespace of the Service; the default is the kubeconfig's current namespace
    #[arg(short, long)]
    namespace: Option<String>,
    /// Time after which a pause ends automatically
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = seconds)]
    max: u32,
    /// Pause the remaining callers even if some callers cannot be paused
    #[arg(long)]
    partial: bool,
    /// The controller's Service; the default is the one that the Helm chart created
    #[arg(long, value_name = "NAMESPACE/NAME")]
    controller: Option<String>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Verb {
    /// Hold the writes of all callers, and wait for their open transactions
    Pause,
    /// End the pause and forward the waiting writes
    Resume,
    /// Accept a leader whose epoch has gone backwards; writes made in later epochs are lost
    AcceptEpoch,
}

fn seconds(text: &str) -> Result<u32> {
    let whole = text
        .parse::<SignedDuration>()
        .ok()
        .filter(|time| time.subsec_nanos() == 0);
    whole
        .and_then(|time| u32::try_from(time.as_secs()).ok())
        .filter(|seconds| (1..=MAX_PAUSE_SECONDS).contains(seconds))
        .ok_or_else(|| "write whole seconds or minutes, from 1s to 10m".to_owned())
}

pub(crate) async fn run(options: Options) -> Result<()> {
    let client = api::client().await?;
    let namespace = options.namespace.as_deref().unwrap_or(client.default_namespace());
    let service = Service {
        name: Name::new(namespace, &options.service),
        viewer: Viewer::new(&client, options.controller).await?,
        client,
    };
    let (_, policy) = service.policy().await?;
    let callers = service.callers().await?;
    let lines = match options.order {
        None => {
            warn(&callers.gaps);
            callers.table()
        }
        Some(Verb::Pause) => {
            vec![Box::pin(service.pause(&policy, &callers, options.max, options.partial)).await?]
        }
        Some(Verb::Resume) => vec![Box::pin(service.resume(&policy, &callers)).await?],
        Some(Verb::AcceptEpoch) => {
            if service.pause_left(&policy, &callers).is_some() {
                return Err(format!("{} is paused; resume it first", service.name));
            }
            warn(&callers.gaps);
            let done = Box::pin(service.complete(Action::AcceptEpoch, callers.now, PATIENCE)).await?;
            vec![format!(
                "{}: the order has reached {}.",
                service.name,
                counted(done)
            )]
        }
    };
    drop(writeln!(std::io::stdout(), "{}", printable(&lines)));
    Ok(())
}

fn warn(lines: &[String]) {
    for line in lines {
        drop(writeln!(
            std::io::stderr(),
            "warning: {}",
            printable(std::slice::from_ref(line))
        ));
    }
}

fn counted(callers: usize) -> String {
    format!("{callers} caller{}", if callers == 1 { "" } else { "s" })
}

/// A line for each Gateway that uses the policy. Their pods have no sidecar.
fn gateways(policy: &LeaderPolicy) -> Vec<String> {
    let ancestors = policy.status["ancestors"].as_array().into_iter().flatten();
    let gateways = ancestors
        .map(|entry| &entry["ancestorRef"])
        .filter(|to| to["kind"] == "Gateway");
    let names = gateways.map(|to| {
        ["namespace", "name"]
            .map(|key| to[key].as_str().unwrap_or_default())
            .join("/")
    });
    names
        .map(|name| format!("Gateway {name}: run `bellwether leader CLUSTER pause` in its pods"))
        .collect()
}

struct Service {
    name: Name,
    client: kube::Client,
    viewer: Viewer,
}

impl Service {
    async fn pause(
        &self,
        policy: &LeaderPolicy,
        callers: &Callers,
        seconds: u32,
        is_partial: bool,
    ) -> Result<String> {
        let refusal = |what: &str, lines: &[String]| {
            format!(
                "{what}:\n{}\nTo pause the others all the same, add --partial.",
                printable(lines)
            )
        };
        let missed = [callers.gaps.clone(), gateways(policy)].concat();
        if !missed.is_empty() && !is_partial {
            return Err(refusal(
                "nothing is paused, because some callers cannot be",
                &missed,
            ));
        }
        let most = Duration::from_secs(seconds.into());
        let hold = callers.hold().unwrap_or(most);
        // As at one proxy: a pause that does not come about must end before the writes that it holds fail.
        let deadline = Instant::now() + most.min(hold).min(Duration::from_secs(60)) * 4 / 5;
        let order = self.give(Action::Pause, callers.now, most).await?;
        let (progress, out_of_reach) = self.wait(order, deadline, !is_partial).await;
        let missed = [progress.failed, progress.awaited, out_of_reach, gateways(policy)].concat();
        if !missed.is_empty() && !is_partial {
            self.give(Action::Resume, callers.now, most).await?;
            return Err(refusal(
                "the pause has ended, because some callers have not joined it",
                &missed,
            ));
        }
        warn(&[missed, progress.warnings].concat());
        if hold < most {
            warn(&[format!(
                "a write fails after it has waited for {hold:?}. Resume before that, or raise `leader.hold`."
            )]);
        }
        Ok(format!(
            "{}: {} paused, for {seconds}s at most.",
            self.name,
            counted(progress.done)
        ))
    }

    async fn resume(&self, policy: &LeaderPolicy, callers: &Callers) -> Result<String> {
        let left = self.pause_left(policy, callers);
        match left {
            Some(left) => {
                // Others must not pay with failed writes for a caller that is slow or gone.
                let deadline = Instant::now() + PATIENCE.min(left).min(callers.hold().unwrap_or(left)) / 3;
                let order = self.give(Action::PrepareToResume, callers.now, left).await?;
                self.wait(order, deadline, false).await;
            }
            None => warn(&["no pause was in force any more".to_owned()]),
        }
        // It must also reach a caller that is cut off until the pause is nearly over.
        let done = self
            .complete(Action::Resume, callers.now, left.unwrap_or_default() + PATIENCE)
            .await?;
        Ok(format!("{}: {} resumed.", self.name, counted(done)))
    }

    fn last_order(&self, policy: &LeaderPolicy) -> Option<Order> {
        Order::deserialize(&policy.orders[&*self.name.name]).ok()
    }

    fn pause_left(&self, policy: &LeaderPolicy, callers: &Callers) -> Option<Duration> {
        self.last_order(policy)
            .filter(Order::holds_writes)?
            .left(callers.now)
    }

    /// Gives an order, and returns the number of callers when all have carried it out.
    async fn complete(&self, action: Action, now: Duration, lasts: Duration) -> Result<usize> {
        let order = self.give(action, now, lasts).await?;
        let (progress, _) = self.wait(order, Instant::now() + PATIENCE, false).await;
        warn(&progress.warnings);
        match [progress.failed, progress.awaited].concat().as_slice() {
            [] => Ok(progress.done),
            missed => Err(format!(
                "the order is given, but some callers have not carried it out:\n{}",
                printable(missed)
            )),
        }
    }

    /// Returns the ID of the order.
    async fn give(&self, action: Action, now: Duration, lasts: Duration) -> Result<u64> {
        for _ in 0..ATTEMPTS {
            let (object, policy) = self.policy().await?;
            let after = self
                .last_order(&policy)
                .map_or(0, |last| last.id.saturating_add(1));
            let order = Order::new(after.max(now.as_millis() as u64), action, lasts.as_secs() as u32);
            let mut orders = policy.orders.as_object().cloned().unwrap_or_default();
            orders.insert(self.name.name.to_string(), json!(order));
            let annotations = json!({ ORDERS: json!(orders).to_string() });
            let patch = json!({ "metadata": { "resourceVersion": object.resource_version(), "annotations": annotations } });
            match api::write(
                &self.client,
                Write::MergePatch,
                &api::policy_path(&object.key().name),
                &patch,
            )
            .await
            {
                Ok(_) => return Ok(order.id),
                Err(error) if error.is_conflict() => {}
                Err(error) => return Err(format!("cannot write the order into {}: {error}", object.key())),
            }
        }
        Err("the policy changes all the time; try again".to_owned())
    }

    /// Waits for the receipts. Also returns the callers that are out of reach by then.
    async fn wait(&self, order: u64, deadline: Instant, ends_at_failure: bool) -> (Progress, Vec<String>) {
        let mut progress = Progress::default();
        progress.awaited.push("the controller does not answer".to_owned());
        let mut out_of_reach = Vec::new();
        let looking = async {
            while !progress.awaited.is_empty() && (progress.failed.is_empty() || !ends_at_failure) {
                sleep(LOOK_AGAIN).await;
                match self.callers().await {
                    Ok(callers) => {
                        progress = callers.progress(order);
                        out_of_reach = callers.gaps;
                    }
                    Err(error) => progress.awaited = vec![error],
                }
            }
        };
        drop(timeout_at(deadline, looking).await);
        (progress, out_of_reach)
    }

    async fn callers(&self) -> Result<Callers> {
        self.viewer.get(&format!("{PATH}{}", self.name)).await
    }

    /// The first by name that gives this Service a leader.
    async fn policy(&self) -> Result<(Object, LeaderPolicy)> {
        let listed = api::get(
            &self.client,
            &api::policy_path(&Name::new(&self.name.namespace, "")),
        )
        .await;
        let listed = listed
            .map_err(|error| format!("cannot list the policies: {error}"))?
            .unwrap_or_default();
        let found = listed["items"].as_array().into_iter().flatten().find_map(|item| {
            let object = Object::read(Kind::BellwetherPolicy, item);
            let policy = LeaderPolicy::of(&object).filter(|policy| policy.services.contains(&self.name))?;
            Some((object, policy))
        });
        found.ok_or_else(|| {
            format!(
                "no BellwetherPolicy gives Service {} a `cluster.leader`; check its name and -n",
                self.name
            )
        })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_pause_lasts_whole_seconds_up_to_ten_minutes() {
        assert_eq!(["45s", "10m"].map(super::seconds), [Ok(45), Ok(600)]);
        for bad in ["60", "0s", "-5s", "1500ms", "11m", ""] {
            assert!(super::seconds(bad).is_err(), "{bad}");
        }
    }
}
