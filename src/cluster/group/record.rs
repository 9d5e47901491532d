//! Record: what must not be forgotten of a group, in a form that files and other processes can read.

use std::sync::Arc;

use bellwether_consistency::group::bytes::{from_base64url, to_base64url};
use bellwether_consistency::group::state::Durable;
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
        let position = |position: &Position| {
            let mut bytes = Vec::new();
            position.encode(&mut bytes);
            to_base64url(&bytes)
        };
        let fork = |fork: &Fork| OfFork {
            parent: fork.parent.to_string(),
            child: fork.child.to_string(),
            sure: fork.sure.as_ref().map(position),
            most: position(&fork.most),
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
        let lineage = |text: &str| {
            let number = u32::from_str_radix(text, 16).ok()?;
            Some(Lineage::from_bytes(number.to_be_bytes()))
        };
        let position = |text: &str| {
            let bytes = from_base64url(text.as_bytes()).ok()?;
            let (position, length) = Position::decode(&bytes).ok()?;
            (length == bytes.len()).then_some(position)
        };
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
