//! `bellwether leader [CLUSTER] [pause|resume|move|accept-epoch]`: shows the leader of a cluster and the evidence for it, and
//! performs commands of operators.
//!
//! Without a cluster, there is one line for each cluster with a leader. With one, the claims of all members are listed,
//! because a contradiction between two of them is the usual problem.

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use bellwether_consistency::group::hold::HoldRefusal;
use bellwether_core::status::words::counted;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use super::OutputFormat;
use super::client::{self, AdminArgs, AdminClient, CommandFailure, understood};
use bellwether_admin::{GroupMemberView, GroupView, Leaders, epoch_number};
use bellwether_config::units::Scalar as _;

/// Shows the leader of a cluster and the evidence for it.
#[derive(Debug, Args)]
pub(crate) struct LeaderArgs {
    /// Name of the cluster; by default, every cluster that has a leader is shown
    cluster: Option<String>,
    /// Command to perform
    #[arg(value_enum, requires = "cluster")]
    order: Option<LeaderOrder>,
    /// Time after which a pause ends automatically
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = client::duration)]
    max: Duration,
    /// Reason to record in the event log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Format of the output
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Text)]
    output: OutputFormat,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Commands of operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum LeaderOrder {
    /// Hold writes during a planned switchover
    Pause,
    /// End the pause and forward the waiting writes
    Resume,
    /// Stop renewing the leader's lease so that another endpoint takes over; only for leaders that the proxies elect
    Move,
    /// Accept a leader whose epoch has gone backwards; writes made in later epochs are lost
    AcceptEpoch,
}

/// Runs the command.
pub(crate) fn run(args: &LeaderArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        let answer = ask(args, &client).await?;
        if args.output == OutputFormat::Json {
            let json = serde_json::to_string_pretty(&answer).unwrap_or_default();
            return Ok(client::print(&(json + "\n")));
        }
        if args.cluster.is_none() {
            let all: Leaders = understood(answer)?;
            return Ok(client::print(&list(&all)));
        }
        let open = answer["open_connections"].as_u64().filter(|open| *open > 0);
        let unpaused = open.map_or_else(String::new, |open| {
            format!(
                "\n{} cannot be paused, and can still write\n",
                counted(open, "open connection")
            )
        });
        let ending = answer["ending_sessions"].as_array().filter(|all| !all.is_empty());
        let ending = ending.map_or_else(String::new, |all| {
            format!(
                "\n{} will end in a switchover. To keep them, resume instead.\n{}",
                counted(all.len() as u64, "session"),
                super::sessions::table(all, "bond_in_pause")
            )
        });
        let max_wait = answer["max_wait_seconds"].as_f64();
        if let Some(seconds) = max_wait.filter(|seconds| *seconds < args.max.as_secs_f64()) {
            super::check::complain(&format!(
                "warning: a write fails after it has waited for {}. Resume before that, or raise `leader.hold`.\n",
                span(seconds)
            ));
        }
        let group: GroupView = understood(answer)?;
        let printed = client::print(&(text(&group) + &unpaused + &ending));
        // Exit code 7 means that there is no leader. It is not used after a command, which was successful.
        if group.leader.is_none() && args.order.is_none() {
            return Ok(ExitCode::from(7));
        }
        Ok(printed)
    })
}

async fn ask(args: &LeaderArgs, client: &AdminClient) -> Result<Value, CommandFailure> {
    let Some(cluster) = &args.cluster else {
        return client.get("/api/v1/leaders").await?.done();
    };
    let path = format!("/api/v1/leaders/{cluster}");
    let mut content = json!({});
    if let Some(reason) = &args.reason {
        content["reason"] = json!(reason);
    }
    let order = match args.order {
        None => return client.get(&path).await?.done(),
        Some(LeaderOrder::Pause) => {
            content["max"] = json!(args.max.written());
            "pause"
        }
        Some(LeaderOrder::Resume) => {
            content = json!({});
            "resume"
        }
        Some(LeaderOrder::Move) => "move",
        Some(LeaderOrder::AcceptEpoch) => "accept-epoch",
    };
    client
        .send("POST", &format!("{path}/{order}"), Some(&content))
        .await?
        .done()
}

/// List with a line per cluster.
fn list(all: &Leaders) -> String {
    if all.leaders.is_empty() {
        return "no cluster has a `leader` block\n".to_owned();
    }
    let width = all
        .leaders
        .iter()
        .map(|group| group.cluster.len())
        .max()
        .unwrap_or(0);
    let lines = all
        .leaders
        .iter()
        .map(|group| format!("{:<width$}  {}\n", group.cluster, standing(group)));
    lines.collect()
}

/// Leader of a cluster, in one line.
fn standing(group: &GroupView) -> String {
    let mut line = match &group.leader {
        Some(leader) => format!(
            "{} has been the leader for {}, in epoch {}",
            leader.endpoint.as_deref().unwrap_or("one that has left"),
            span(leader.leads_seconds),
            epoch_number(&leader.epoch)
        ),
        None => {
            let why = group.waits.as_ref().map_or(&group.phase, |waits| &waits.reason);
            format!("no leader for {} ({})", span(group.phase_seconds), words(why))
        }
    };
    if group.hold.paused {
        line.push_str("; writes are paused");
    }
    if group.hold.waiting > 0 {
        // Writing into a String cannot fail, here and below.
        _ = write!(
            line,
            "; {} waiting",
            counted(group.hold.waiting.into(), "request")
        );
    }
    line
}

fn text(group: &GroupView) -> String {
    let mut text = format!(
        "{}: {}\nwhy       {}\n",
        group.cluster,
        standing(group),
        group.why
    );
    let width = group
        .endpoints
        .iter()
        .map(|endpoint| endpoint.address.len())
        .max()
        .unwrap_or(0);
    for (index, endpoint) in group.endpoints.iter().enumerate() {
        let title = if index == 0 { "members" } else { "" };
        _ = writeln!(
            text,
            "{title:<10}{:<width$}  {}",
            endpoint.address,
            member(endpoint, group.phase == "conflict")
        );
    }
    _ = writeln!(
        text,
        "hold      requests waiting for a leader: {} now, {} in total",
        group.hold.waiting, group.hold.held
    );
    for (reason, count) in group.hold.refused.iter().filter(|(_, count)| **count > 0) {
        let known = HoldRefusal::ALL.into_iter().find(|known| known.name() == reason);
        let why = known.map_or_else(|| words(reason), |known| known.words().to_owned());
        _ = writeln!(text, "{:<10}{count} failed because {why}", "");
    }
    for (index, fork) in group.forks.iter().enumerate() {
        let title = if index == 0 { "forks" } else { "" };
        _ = writeln!(
            text,
            "{title:<10}{} left {} at {}",
            fork.child, fork.parent, fork.most
        );
    }
    for (index, change) in group.history.iter().rev().enumerate() {
        let title = if index == 0 { "history" } else { "" };
        _ = writeln!(
            text,
            "{title:<10}{} ago  {} -> {}  {}, epoch {}, without a leader for {}",
            span(change.seconds_ago),
            change.from.as_deref().unwrap_or("none"),
            change.to.as_deref().unwrap_or("one that has left"),
            words(&change.reason),
            epoch_number(&change.epoch),
            span(change.gap_seconds)
        );
    }
    text
}

/// Role and position of a member. In a conflict, no claim is presented as better than another.
fn member(endpoint: &GroupMemberView, is_conflict: bool) -> String {
    let mut line = endpoint.role.clone();
    if is_conflict && endpoint.role == "leader" && !endpoint.foreign {
        line.push_str(" (disputed)");
    } else if endpoint.stale_claimant || endpoint.foreign {
        let why = if endpoint.foreign {
            "of another cluster"
        } else {
            "not trusted"
        };
        _ = write!(line, " ({why})");
    }
    if let Some(position) = &endpoint.position {
        _ = write!(line, ", at {position}");
    }
    if let Some(behind) = endpoint.behind.filter(|behind| *behind > 0) {
        _ = write!(line, " ({behind} behind)");
    }
    if let Some(age) = endpoint.staleness_seconds {
        _ = write!(line, ", at most {} old", span(age));
    }
    for said in &endpoint.said {
        _ = write!(
            line,
            "; {} {} ago: {}",
            words(&said.source),
            span(said.age_seconds),
            said.role
        );
        if let Some(epoch) = &said.epoch {
            _ = write!(line, " in epoch {}", epoch_number(epoch));
        }
    }
    if endpoint.said.is_empty() {
        line.push_str("; not heard");
    }
    line
}

/// A word of the API as ordinary words.
fn words(word: &str) -> String {
    word.replace('_', " ")
}

/// Duration with a readable precision.
fn span(seconds: f64) -> String {
    if seconds < 10.0 {
        return format!("{seconds:.1}s");
    }
    // Times in the output are finite and not negative.
    Duration::from_secs(Duration::try_from_secs_f64(seconds).map_or(0, |span| span.as_secs())).written()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_labels_both_leaders_alike() {
        for (is_stale, otherwise) in [(false, "leader"), (true, "leader (not trusted)")] {
            let view = json!({ "address": "a", "role": "leader", "stale_claimant": is_stale, "foreign": false, "said": [] });
            let view = serde_json::from_value(view).unwrap();
            assert_eq!(member(&view, true), "leader (disputed); not heard");
            assert_eq!(member(&view, false), format!("{otherwise}; not heard"));
        }
    }

    #[test]
    fn the_text_has_plain_words_for_those_of_the_api() {
        let said = json!({
            "source": "http_probe", "authority": "self_claim", "role": "leader", "epoch": "application;2",
            "age_seconds": 0.1, "believed_seconds": 1.0,
        });
        let group = json!({
            "cluster": "db", "phase": "steady", "phase_seconds": 3.0, "why": "it says so",
            "leader": { "endpoint": "b", "epoch": "application;2", "leads_seconds": 3.0, "usable_seconds": 1.0 },
            "sources": [], "highest": [], "forks": [],
            "endpoints": [{ "address": "b", "role": "leader", "stale_claimant": false, "foreign": false, "said": [said] }],
            "hold": { "waiting": 0, "bytes": 0, "held": 16, "paused": false, "refused": { "window_exceeded": 3, "shutdown": 0 } },
            "history": [{
                "seconds_ago": 3.0, "from": "a", "to": "b", "epoch": "application;2", "reason": "higher_epoch",
                "gap_seconds": 0.5,
            }],
        });
        assert_eq!(
            text(&serde_json::from_value(group).unwrap()),
            "\
db: b has been the leader for 3.0s, in epoch 2
why       it says so
members   b  leader; http probe 0.1s ago: leader in epoch 2
hold      requests waiting for a leader: 0 now, 16 in total
          3 failed because no leader came in time
history   3.0s ago  a -> b  higher epoch, epoch 2, without a leader for 0.5s
"
        );
    }
}
