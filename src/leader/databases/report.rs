//! What a database or its Patroni has said: the observation, and the facts that relate it to the other members.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::lineage::Fork;
use bellwether_consistency::group::observation::{Member, Observation, Role};
use bellwether_consistency::group::position::PositionType;
use bellwether_consistency::group::succession::{Lock, Origin};
use bellwether_consistency::group::{Lineage, Position};
use bellwether_core::Moment;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde_json::Value;

use super::patroni::{self, MemberState, Version};
use bellwether_cluster::group::database::Failure;
use bellwether_cluster::group::presets;
use bellwether_cluster::group::question::{
    AnswerContent, AnswerRules, Language, MemberAnswer, Question, QuestionContext, Unreadable,
};

#[derive(Debug, Clone)]
pub(super) struct Report {
    /// Its member is set when it is passed to the group.
    pub(super) said: Observation,
    /// True if the server takes writes, whatever the proxy makes of that.
    pub(super) is_primary: bool,
    /// True for a primary whose Patroni does not hold the lock.
    pub(super) lacks_lock: bool,
    /// True if the server has gone since, and only the facts are left.
    pub(super) is_withdrawn: bool,
    pub(super) facts: Facts,
}

/// What tells one run of a server from the next.
#[derive(Debug, Clone)]
pub(super) struct Process {
    instance: Option<Arc<str>>,
    uptime: Duration,
    seen_at: Moment,
}

impl Process {
    /// MySQL names no instance, so its uptime has to tell. That is in whole seconds, and a brief probe repeats the last one.
    pub(super) fn is_successor_of(&self, before: &Self) -> bool {
        match (&self.instance, &before.instance) {
            (Some(own), Some(earlier)) => own != earlier,
            _ => {
                let unseen = self.seen_at.since(before.seen_at);
                self.uptime < before.uptime || self.uptime + Duration::from_secs(2) < unseen
            }
        }
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "facts that are true or not on their own"
)]
pub(super) struct Facts {
    /// Identity of the running server, under whichever address.
    pub(super) instance: Option<Arc<str>>,
    /// Seconds since its start.
    uptime: Option<u64>,
    pub(super) is_never_promoted: bool,
    /// True if a replica has a connection to its source.
    pub(super) is_linked: bool,
    /// Redis: true if it has had none since its start.
    pub(super) was_never_linked: bool,
    /// Redis: whether it stores anything.
    pub(super) has_keys: Option<bool>,
    /// Position at which a primary was promoted.
    forked_at: Option<u64>,
    /// Redis: the history before that.
    parent: Option<String>,
    /// PostgreSQL: false if a replica may be on a later timeline than it says.
    pub(super) is_timeline_exact: bool,
    /// PostgreSQL: its position including the commits that it has not flushed yet.
    pub(super) committed: Option<u64>,
    /// PostgreSQL: the position that a replica has received.
    pub(super) received: Option<u64>,
    /// PostgreSQL: its transactions are read-only by default.
    pub(super) is_fenced: bool,
    /// PostgreSQL and Redis: the number of replicas that it streams to.
    pub(super) senders: usize,
    /// Patroni: their names, and the member's own.
    pub(super) streams_to: Vec<String>,
    pub(super) name: Option<String>,
    /// Patroni: it says when it was last in contact with its registry.
    pub(super) is_dated: bool,
    /// Patroni: which lock it would hold after a promotion, if the answer shows that.
    #[serde(skip)]
    pub(super) next_lock: Option<Lock>,
    /// Patroni: its version.
    pub(super) version: Option<Version>,
    /// Patroni: it is not in contact with its registry, and would block on a request for its configuration.
    pub(super) is_cut_off: bool,
    /// MySQL: `read_only` is off.
    pub(super) is_writable: bool,
    /// MySQL: the `server_id` of the member, and of its source.
    pub(super) server_id: Option<String>,
    pub(super) source_id: Option<String>,
    /// MySQL: the number of `CHANGE MASTER` statements since its start.
    pub(super) source_changes: Option<u64>,
    /// MySQL, but not MariaDB: the `server_uuid`.
    pub(super) storage_id: Option<Arc<str>>,
    /// MySQL: its position with what was written on it.
    position_as_source: Option<String>,
    /// MySQL: its position without what was written on it.
    replicated: Option<String>,
    /// MariaDB: what it has applied as a replica, which a promotion leaves as it is.
    applied: Option<String>,
    /// MariaDB: the part of that which its source has not written itself.
    inherited: Option<String>,
    /// MariaDB: the rest of it.
    from_source: Option<String>,
    /// MariaDB: all transactions that it knows are its own.
    pub(super) is_only_writer: bool,
    /// PostgreSQL: a part of the question that fails.
    pub(super) lacks: Option<String>,
    /// PostgreSQL: a replica that cancels long reads.
    pub(super) lacks_feedback: bool,
    /// SQL: it has no connection for another client.
    pub(super) is_full: bool,
}

pub(super) fn context(max_age: Duration, host: &str, sent_at: Moment, now: Moment) -> QuestionContext<'_> {
    QuestionContext {
        language: Language::Http,
        member: Member(0),
        generation: 0,
        host,
        sent_at,
        received_at: now,
        ttl: max_age,
    }
}

impl Report {
    fn new(said: Observation, facts: Facts) -> Self {
        Self {
            is_primary: said.role == Role::Leader,
            lacks_lock: false,
            is_withdrawn: false,
            said,
            facts,
        }
    }

    pub(super) fn of_database(
        answer: Value,
        rules: &AnswerRules,
        asked: QuestionContext<'_>,
    ) -> Result<Self, Failure> {
        let facts = Facts::deserialize(&answer).map_err(Failure::not_understood)?;
        let without_epoch = (rules.epoch.is_some() && answer["timeline"].is_null()).then(|| AnswerRules {
            epoch: None,
            ..rules.clone()
        });
        let rules = without_epoch.as_ref().unwrap_or(rules);
        let answer = MemberAnswer {
            status: StatusCode::OK,
            headers: HeaderMap::new(),
            content: AnswerContent::Json(answer),
        };
        let said = rules.read(&answer, asked).map_err(Failure::not_understood)?;
        Ok(Self::new(said, facts))
    }

    pub(super) fn of_patroni(
        state: &MemberState,
        question: &Question,
        asked: QuestionContext<'_>,
    ) -> Result<Self, Unreadable> {
        let answer = &state.answer;
        let said = question.reading.read(answer, asked)?;
        let mut facts = Facts {
            is_never_promoted: presets::is_never_promoted(question, answer),
            ..Facts::default()
        };
        if let AnswerContent::Json(json) = &answer.content {
            let replicas = json["replication"].as_array().into_iter().flatten();
            let streaming = replicas.filter(|replica| replica["state"] == "streaming");
            facts.streams_to = streaming
                .filter_map(|replica| Some(replica["application_name"].as_str()?.to_owned()))
                .collect();
            facts.senders = facts.streams_to.len();
            facts.name = json["patroni"]["name"].as_str().map(str::to_owned);
            facts.received = json["xlog"]["received_location"].as_u64();
            facts.is_dated = json["dcs_last_seen"].is_number();
            facts.next_lock = match json["role"].as_str() {
                Some("standby_leader") => Some(Lock::OfStandbyCluster),
                // While it is being promoted, a standby leader calls itself a replica, but keeps its lock.
                Some("replica") if state.lacks_lock => Some(Lock::Ordinary),
                _ => None,
            };
            facts.version = json["patroni"]["version"].as_str().map(patroni::version);
            facts.is_linked = match facts.version >= Some(patroni::TELLS_STREAMING) {
                true => json["replication_state"] == "streaming",
                false => matches!(said.role, Role::Follower | Role::Reserved),
            };
            facts.is_cut_off = json["cluster_unlocked"] == true || json["failsafe_mode_is_active"] == true;
        }
        let mut report = Self::new(said, facts);
        if report.is_primary && state.lacks_lock {
            report.lacks_lock = true;
            report.said.role = Role::Reserved;
        }
        Ok(report)
    }

    pub(super) fn uptime(&self) -> Option<Duration> {
        self.facts.uptime.map(Duration::from_secs)
    }

    pub(super) fn process(&self) -> Option<Process> {
        Some(Process {
            instance: self.facts.instance.clone(),
            uptime: self.uptime()?,
            seen_at: self.said.sent_at,
        })
    }

    /// What a primary has from other servers.
    pub(super) fn origin(&self) -> Option<Origin> {
        let position = match (self.facts.forked_at, &self.facts.applied) {
            _ if !self.is_primary => return None,
            (Some(fork), _) => Position::U64(fork),
            (None, Some(applied)) => PositionType::Vector.parse(applied).ok()?,
            // The GTIDs of MySQL name the server that wrote them, so its whole position compares with that of any other.
            (None, None) if self.facts.server_id.is_some() => self.said.position.clone()?,
            (None, None) => return None,
        };
        let history = self.facts.parent.as_ref().map(|parent| Lineage::of("", parent));
        Some(Origin { history, position })
    }

    /// Puts the answer of a database under the authority of its Patroni: it leads only if both say so, and only for as long as
    /// Patroni's claim holds.
    pub(super) fn under(mut self, patroni: &Self) -> Self {
        let silence = self.said.sent_at.since(patroni.said.sent_at);
        self.said.age = patroni.said.age.saturating_add(silence);
        self.said.role = match (patroni.said.role, self.said.role) {
            (Role::Leader, Role::Leader) => {
                self.said.epoch = patroni.said.epoch;
                Role::Leader
            }
            (Role::Leader, _) | (_, Role::Leader) => Role::Reserved,
            (role, _) => role,
        };
        self.is_primary |= patroni.is_primary;
        self.keep_later_timeline(patroni);
        // Without its Patroni nobody promotes it.
        self.facts.is_never_promoted = patroni.facts.is_never_promoted || silence > patroni.said.ttl;
        self.facts.name.clone_from(&patroni.facts.name);
        self.facts.streams_to.clone_from(&patroni.facts.streams_to);
        self
    }

    /// Makes a MySQL server that has a source the primary.
    pub(super) fn lead(&mut self) {
        (self.said.role, self.is_primary) = (Role::Leader, true);
        self.said.position = self.position_as_source();
    }

    /// MySQL: all transactions that the server has, including those that were written on it.
    pub(super) fn position_as_source(&self) -> Option<Position> {
        (PositionType::Vector.parse(self.facts.position_as_source.as_ref()?)).ok()
    }

    /// MySQL: the transactions that the server has from other servers.
    pub(super) fn replicated(&self) -> Option<Position> {
        (PositionType::Vector.parse(self.facts.replicated.as_ref()?)).ok()
    }

    /// Names the history of MySQL after the server that writes it, because a successor uses the numbers of lost writes again.
    pub(super) fn name_history(&mut self, of_source: Option<Lineage>) {
        if let (Some(own), Some(_)) = (&self.facts.server_id, &self.said.position) {
            let writer = self
                .facts
                .source_id
                .as_ref()
                .filter(|_| !self.is_primary)
                .unwrap_or(own);
            self.said.lineage = of_source
                .filter(|_| !self.is_primary)
                .or(Some(Lineage::of("", writer)));
        }
    }

    /// True unless both name their histories, and these differ.
    pub(super) fn shares_history(&self, other: &Self) -> bool {
        (self.said.lineage.zip(other.said.lineage)).is_none_or(|(own, theirs)| own == theirs)
    }

    /// True if it has gone on from the history of `other` to a later one.
    pub(super) fn has_left(&self, other: &Self) -> bool {
        let parent = self.facts.parent.as_ref().map(|parent| Lineage::of("", parent));
        (other.said.epoch.is_some() && self.said.epoch > other.said.epoch)
            || (parent.is_some() && parent == other.said.lineage)
    }

    /// True unless both have a position, and the other is not within its own.
    pub(super) fn covers(&self, other: &Self) -> bool {
        (self.said.position.as_ref().zip(other.said.position.as_ref()))
            .is_none_or(|(own, theirs)| own.covers(theirs))
    }

    /// True for a replica with writes of a former primary that this one lacks, and whose numbers it gives out again. The replica
    /// may report a sound link all the same.
    pub(super) fn has_inherited_more_than(&self, primary: &Self) -> bool {
        let inherited =
            (self.facts.inherited.as_ref()).and_then(|text| PositionType::Vector.parse(text).ok());
        self.facts.source_id == primary.facts.server_id
            && primary.facts.source_id.is_none()
            && (inherited.zip(primary.said.position.as_ref()))
                .is_some_and(|(inherited, own)| !own.covers(&inherited))
    }

    /// True for a replica whose source has lost data, and which has not discarded its own copy yet.
    pub(super) fn has_what_source_lost(&self, primary: &Self) -> bool {
        let is_empty =
            primary.facts.has_keys == Some(false) && primary.said.position == Some(Position::U64(0));
        let from_source =
            (self.facts.from_source.as_ref()).and_then(|text| PositionType::Vector.parse(text).ok());
        let has_gone_back = (from_source.zip(primary.said.position.as_ref()))
            .is_some_and(|(applied, own)| !own.covers(&applied));
        !self.facts.is_linked
            && self.facts.source_id == primary.facts.server_id
            && (has_gone_back || (is_empty && self.facts.has_keys == Some(true)))
    }

    pub(super) fn is_replica(&self) -> bool {
        matches!(self.said.role, Role::Follower | Role::Reserved)
    }

    /// Takes the timeline from another report about this replica, if that is a later one.
    pub(super) fn keep_later_timeline(&mut self, other: &Self) {
        if other.is_replica() && self.may_be_on_timeline_of(other) {
            self.take_timeline_of(other);
        }
    }

    pub(super) fn may_be_on_timeline_of(&self, other: &Self) -> bool {
        self.is_replica()
            && !self.facts.is_timeline_exact
            && self.said.cluster_id == other.said.cluster_id
            && self.said.epoch < other.said.epoch
    }

    pub(super) fn take_timeline_of(&mut self, other: &Self) {
        self.said.epoch = other.said.epoch;
        self.said.lineage = other.said.lineage;
    }

    /// The exact point of a promotion. PostgreSQL knows it only until it restarts.
    pub(super) fn fork(&self, before: Option<&Self>) -> Option<Fork> {
        if let Some(applied) = self.facts.applied.as_ref().filter(|_| self.is_primary) {
            let parent = before.filter(|before| !before.is_primary)?.said.lineage?;
            let own = Lineage::of("", self.facts.server_id.as_ref()?);
            let at = PositionType::Vector.parse(applied).ok()?;
            return (parent != own).then(|| Fork::exact(parent, own, at));
        }
        let at = Position::U64(self.facts.forked_at?);
        let parent = match &self.facts.parent {
            Some(parent) => Lineage::of("", parent),
            None => {
                let before = before.filter(|before| before.facts.instance == self.facts.instance)?;
                let is_next = before.said.epoch?.term + 1 == self.said.epoch?.term;
                before.said.lineage.filter(|_| is_next)?
            }
        };
        Some(Fork::exact(parent, self.said.lineage?, at))
    }
}
