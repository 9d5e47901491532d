//! Record: what must not be forgotten of a group, in a form that files and other processes can read.

use std::sync::Arc;

use bellwether_consistency::group::bytes::{from_base64url, to_base64url};
use bellwether_consistency::group::state::Durable;
use bellwether_consistency::group::succession::{Exclusion, Remembered, Standing};
use bellwether_consistency::group::{Epoch, Fork, Forks, Lineage, Position};
use serde::{Deserialize, Serialize};

/// Saved state of one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupRecord {
    epochs: Vec<String>,
    forks: Vec<OfFork>,
    cluster_id: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    abandoned: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct OfFork {
    parent: String,
    child: String,
    sure: Option<String>,
    most: String,
}

impl GroupRecord {
    /// As it is written.
    pub fn of(durable: &Durable) -> Self {
        let fork = |fork: &Fork| OfFork {
            parent: fork.parent.to_string(),
            child: fork.child.to_string(),
            sure: fork.sure.as_ref().map(position_text),
            most: position_text(&fork.most),
        };
        Self {
            epochs: durable.epochs.iter().map(ToString::to_string).collect(),
            forks: durable.forks.known().iter().map(fork).collect(),
            cluster_id: durable.cluster_id.clone(),
            abandoned: durable.abandoned.iter().map(ToString::to_string).collect(),
        }
    }

    /// As it was; none where it is damaged.
    pub fn read(&self) -> Option<Durable> {
        let epochs =
            |texts: &[String]| -> Option<Vec<Epoch>> { texts.iter().map(|text| text.parse().ok()).collect() };
        let mut forks = Forks::new();
        for fork in &self.forks {
            forks.record(Fork {
                parent: lineage(&fork.parent)?,
                child: lineage(&fork.child)?,
                sure: match &fork.sure {
                    Some(text) => Some(position(text)?),
                    None => None,
                },
                most: position(&fork.most)?,
            });
        }
        Some(Durable {
            epochs: epochs(&self.epochs)?,
            forks,
            cluster_id: self.cluster_id.clone(),
            abandoned: epochs(&self.abandoned)?,
        })
    }
}

/// Saved standing of one server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServerRecord {
    #[serde(with = "StandingRecord")]
    standing: Standing,
    downstream: Option<usize>,
    cluster_id: Option<Arc<str>>,
    epoch: Option<String>,
    history: Option<String>,
    position: Option<String>,
    storage_id: Option<Arc<str>>,
    has_keys: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replicated: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Standing", rename_all = "snake_case")]
enum StandingRecord {
    Unheard,
    Newcomer,
    Follower,
    Promoted,
    Leader,
    Interrupted,
    Replaced,
    Excluded(#[serde(with = "ExclusionRecord")] Exclusion),
    Disputed,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Exclusion", rename_all = "snake_case")]
enum ExclusionRecord {
    Started,
    Promoted,
    Replaced,
    OtherLock,
}

impl ServerRecord {
    /// As it is written.
    pub fn of(known: Remembered) -> Self {
        Self {
            standing: known.standing,
            downstream: known.downstream,
            cluster_id: known.cluster_id,
            epoch: known.epoch.as_ref().map(ToString::to_string),
            history: known.history.as_ref().map(ToString::to_string),
            position: known.position.as_ref().map(position_text),
            storage_id: known.storage_id,
            has_keys: known.has_keys,
            replicated: known.replicated.as_ref().map(position_text),
        }
    }

    /// As it was, without any part that is damaged.
    pub fn read(&self) -> Remembered {
        Remembered {
            standing: self.standing,
            downstream: self.downstream,
            cluster_id: self.cluster_id.clone(),
            epoch: self.epoch.as_deref().and_then(|text| text.parse().ok()),
            history: self.history.as_deref().and_then(lineage),
            position: self.position.as_deref().and_then(position),
            storage_id: self.storage_id.clone(),
            has_keys: self.has_keys,
            replicated: self.replicated.as_deref().and_then(position),
        }
    }
}

fn position_text(position: &Position) -> String {
    let mut bytes = Vec::new();
    position.encode(&mut bytes);
    to_base64url(&bytes)
}

fn position(text: &str) -> Option<Position> {
    let bytes = from_base64url(text.as_bytes()).ok()?;
    let (position, length) = Position::decode(&bytes).ok()?;
    (length == bytes.len()).then_some(position)
}

fn lineage(text: &str) -> Option<Lineage> {
    let number = u32::from_str_radix(text, 16).ok()?;
    Some(Lineage::from_bytes(number.to_be_bytes()))
}
