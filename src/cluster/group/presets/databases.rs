//! Presets for databases. Their [clients](crate::group::database) answer with JSON of one form.

use bellwether_consistency::group::EpochKind;
use bellwether_consistency::group::position::PositionType;

use super::{epoch, get, json, nothing, one_of, position};
use crate::group::database::Engine;
use crate::group::question::{AnswerRules, Question};

impl Engine {
    /// Interpretation of the answers.
    pub fn rules(self) -> AnswerRules {
        AnswerRules {
            leader_when: vec![one_of("/role", &["primary"])],
            replica_when: Some(vec![one_of("/role", &["replica"])]),
            idle_when: Some(Vec::new()),
            epoch: epoch(EpochKind::Timeline, &["/timeline"]).filter(|_| self == Self::Postgres),
            // The type of Patroni's positions, so that sessions outlive a change of the preset.
            position: position(
                if self == Self::Mysql {
                    PositionType::Vector
                } else {
                    PositionType::U64
                },
                &["/position"],
            ),
            cluster_id: json(&["/cluster_id"]),
            timeline: json(&["/timeline"]),
            lag: json(if self == Self::Mysql { &["/lag_ms"] } else { &[] }),
            ..nothing()
        }
    }

    /// Question with these rules. Its fields for HTTP are not used.
    pub fn question(self) -> Question {
        get("/", self.rules())
    }
}
