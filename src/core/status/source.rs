//! A member or registry whose answers about the leader are missing or of no use, for a known reason.

use std::fmt;

use super::finding::{Finding, Impact};

/// What is wrong with one source, and the remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceTrouble {
    source: String,
    what: String,
    remedy: &'static str,
}

impl SourceTrouble {
    /// `what` continues a sentence that begins with `source`; `remedy` is a sentence.
    #[must_use]
    pub fn new(source: &str, what: &str, remedy: &'static str) -> Self {
        Self {
            source: source.to_owned(),
            what: super::words::one_line(what.trim_end_matches(['.', ' '])),
            remedy,
        }
    }

    /// The problem for `status`. It affects users as much as the lack of a leader does, if that is among `others`.
    #[must_use]
    pub(crate) fn finding(&self, cluster: &str, others: &[Finding]) -> Finding {
        let Self { source, what, remedy } = self;
        let no_leader = format!("leader/{cluster}");
        let no_leader = others.iter().find(|other| other.id == no_leader);
        let impact = no_leader.map_or(Impact::Covered, |finding| finding.impact);
        let summary = what.split_once(": ").map_or(&**what, |(summary, _)| summary);
        let title = format!("{source} of {cluster} {summary}");
        let mut finding = Finding::new("leader_source", &format!("{cluster}/{source}"), impact, title);
        finding.cluster = Some(cluster.to_owned());
        finding
            .why(format!("{source} {what}."))
            .does("Keeps probing it at regular intervals.")
            .you(remedy.replace(
                "leader CLUSTER",
                &format!("leader {}", super::words::shell_word(cluster)),
            ))
            .command(&["leader", cluster])
    }

    /// Adds the problem, and merges it with those that only show its consequences.
    pub fn add_to(&self, all: &mut Vec<Finding>, cluster: &str) {
        let mut own = self.finding(cluster, all);
        let last_leader = format!("The last leader was {}.", self.source);
        let is_down = self.what.starts_with("is down");
        for other in all.iter_mut().filter(|other| other.cluster == own.cluster) {
            match other.cause {
                "no_leader" if is_down && other.why.contains(&last_leader) => {
                    other.why = format!("{} {}", other.why, own.why);
                    other.you.clone_from(&own.you);
                    own.explained_by.push(other.id.clone());
                }
                "stale_leader" if self.what.contains("accepts writes") => {
                    other.explained_by.push(own.id.clone());
                }
                "endpoints_out"
                    if other.impact >= own.impact && other.endpoint.as_ref() == Some(&self.source) =>
                {
                    other.explained_by.push(own.id.clone());
                }
                _ => {}
            }
        }
        all.push(own);
    }
}

impl fmt::Display for SourceTrouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}. {}",
            self.source,
            self.what,
            self.remedy.trim_end_matches('.')
        )
    }
}
