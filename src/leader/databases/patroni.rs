//! Requests to Patroni: who holds its lock, and for how long.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::status::SourceTrouble;
use http::{StatusCode, Uri};

use super::server::Turn;
use crate::keeper;
use bellwether_cluster::group::question::{AnswerContent, FactLocation, MemberAnswer, Question};
use bellwether_cluster::probe::{CheckOutcome, CheckTarget};

/// The `ttl` of a Patroni whose configuration has none.
const DEFAULT_TTL: Duration = Duration::from_secs(30);
/// The least `ttl` that Patroni applies, and the first version that raises a shorter one to it.
const LEAST_TTL: Duration = Duration::from_secs(20);
const HAS_LEAST_TTL: Version = [3, 2, 0];
/// The first version that reports `replication_state`.
pub(super) const TELLS_STREAMING: Version = [3, 0, 4];
/// Writes stop this long before the lock can expire, and a replica is given this long to take it afterwards.
const MARGIN: Duration = Duration::from_secs(5);
/// Interval at which the configuration is read.
pub(super) const CONFIG_INTERVAL: Duration = Duration::from_secs(30);

pub(super) type Version = [u32; 3];

pub(super) fn version(text: &str) -> Version {
    let mut numbers = text.split(|letter: char| !letter.is_ascii_digit());
    [(); 3].map(|()| numbers.next().and_then(|number| number.parse().ok()).unwrap_or(0))
}

/// The state of one member.
pub(super) struct MemberState {
    pub(super) answer: MemberAnswer,
    /// The host that was asked.
    pub(super) host: Option<Arc<str>>,
    /// The `role` in the answer only says whether PostgreSQL is in recovery, which anybody can change behind Patroni's back.
    pub(super) lacks_lock: bool,
}

/// What is known about the lock of the cluster.
#[derive(Debug, Default)]
pub(super) struct Lock {
    pub(super) configured_ttl: Option<Duration>,
    pub(super) holder_version: Option<Version>,
    pub(super) turn: Turn,
}

impl Lock {
    fn ttl(&self) -> Option<Duration> {
        let is_raised = self.holder_version >= Some(HAS_LEAST_TTL);
        (self.configured_ttl).map(|ttl| if is_raised { ttl.max(LEAST_TTL) } else { ttl })
    }

    /// Time after a renewal for which the holder can safely get writes.
    pub(super) fn max_age(&self) -> Option<Duration> {
        // The whole margin would leave a short lock too little time for its renewal.
        self.ttl().map(|ttl| ttl.saturating_sub(MARGIN.min(ttl / 4)))
    }

    /// Time after the last renewal by which another member would have been promoted.
    pub(super) fn failover_time(&self, max_age: Duration) -> Duration {
        self.ttl().unwrap_or(DEFAULT_TTL.max(max_age + MARGIN)) + MARGIN
    }

    pub(super) fn trouble(&self, max_age: Duration) -> Option<SourceTrouble> {
        let ttl = self.ttl().filter(|ttl| *ttl < max_age)?;
        Some(SourceTrouble::new(
            "Patroni",
            &format!(
                "has a `ttl` of {} s: that is shorter than `leader.max_age`",
                ttl.as_secs()
            ),
            "Remove `leader.max_age`, so that it follows the `ttl`. Otherwise a primary whose Patroni has died still gets \
             writes after its lock has expired, and those writes are lost.",
        ))
    }
}

/// `/leader` has the same content as `/patroni`, and tells by its status whether the member holds the lock.
pub(super) async fn member_state(
    target: CheckTarget,
    question: &Question,
    timeout: Duration,
) -> Result<MemberState, CheckOutcome> {
    if let Some(for_lock) = beside(question, "leader") {
        let mut answer = keeper::put(&target, &for_lock, None, timeout).await?;
        // Something that merely imitates Patroni may only have the configured path.
        if answer.at(&FactLocation::json("/state")).is_some() {
            let lacks_lock = answer.status == StatusCode::SERVICE_UNAVAILABLE;
            if lacks_lock {
                answer.status = StatusCode::OK;
            }
            return Ok(MemberState {
                answer,
                host: target.host,
                lacks_lock,
            });
        }
    }
    Ok(MemberState {
        answer: keeper::put(&target, question, None, timeout).await?,
        host: target.host,
        lacks_lock: false,
    })
}

/// Reads the `ttl` from `/config`. Returns none if that is not to be had.
pub(super) async fn ttl(
    target: CheckTarget,
    question: &Question,
    timeout: Duration,
) -> Result<Option<Duration>, CheckOutcome> {
    let Some(question) = beside(question, "config") else {
        return Ok(None);
    };
    let answer = keeper::put(&target, &question, None, timeout).await?;
    if !answer.status.is_success() || !matches!(answer.content, AnswerContent::Json(_)) {
        return Ok(None);
    }
    let seconds = answer
        .at(&FactLocation::json("/ttl"))
        .and_then(|ttl| ttl.parse::<u32>().ok());
    Ok(Some(seconds.map_or(DEFAULT_TTL, |seconds| {
        Duration::from_secs(seconds.into())
    })))
}

/// The same request for another resource of Patroni's API. None if the operator has configured some other path.
fn beside(question: &Question, resource: &str) -> Option<Question> {
    let prefix = question.path.path().strip_suffix("/patroni")?;
    Some(Question {
        path: Uri::try_from(format!("{prefix}/{resource}")).ok()?,
        ..question.clone()
    })
}
