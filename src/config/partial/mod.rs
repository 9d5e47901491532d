//! Partial reloads: a large configuration is read again without the routes and clusters that no change can affect.
//!
//! A [`Layout`] has a hash of each route and cluster, and the names that tie it to others. The next reading compares these, and
//! yields an ordinary [`Document`] with only the changed items and those tied to them. `snapshot::compile` takes the others from the
//! running snapshot. Any other change, and any error, leads to a complete reading.
//!
//! Invariant: both readings give the same snapshot, but for the order of its clusters, and the same diagnostics. So a check or a
//! compilation that relates two items needs a tie between them in `links`.

mod changes;
mod layout;
mod links;

use std::collections::HashSet;
use std::sync::Arc;

pub(crate) use layout::{FileSummary, hash};
pub use layout::{Layout, Section};

use crate::read::ConfigRecording;
use crate::{Diagnostics, Document, Span};

/// A configuration in force, with which the next reading is compared.
#[derive(Debug, Clone)]
pub struct Baseline {
    recording: Arc<ConfigRecording>,
    /// For each item of the layout, true if it is read even when nothing has changed.
    is_pinned: Box<[bool]>,
}

impl Baseline {
    /// None for a configuration that is always read completely. `diagnostics` are those after compilation, and `has_tasks` tells
    /// by its index in the snapshot whether a cluster has left more than itself there.
    pub fn of(
        document: &Document,
        diagnostics: &Diagnostics,
        has_tasks: impl Fn(usize) -> bool,
    ) -> Option<Self> {
        let layout = document.recording.layout.as_ref()?;
        // A named file can change, and a warning is repeated at every reload.
        let labels = (diagnostics.iter()).flat_map(|found| found.primary.iter().chain(&found.secondary));
        let paths = diagnostics.sources.noted.paths.iter().copied();
        let marks = Marks::new(labels.map(|label| label.span).chain(paths));
        if layout.defaults.is_some_and(|extent| marks.any_within(extent)) {
            return None;
        }
        let policies = (layout.policies.iter()).filter(|(_, extent)| marks.any_within(*extent));
        let policies: HashSet<u64> = policies.map(|(name, _)| *name).collect();
        let secrets = Marks::new(diagnostics.secrets.places());
        let is_pinned = layout.items.iter().map(|item| {
            item.kept.is_none()
                && (item.is_filled_in
                    || item.links.is_always_read
                    || marks.any_within(item.extent)
                    || secrets.any_within(item.extent)
                    || item.links.policy.is_some_and(|name| policies.contains(&name))
                    || (item.section == Section::Clusters && has_tasks(item.index as usize)))
        });
        Some(Self {
            recording: Arc::clone(&document.recording),
            is_pinned: is_pinned.collect(),
        })
    }
}

/// Sorted positions.
struct Marks(Vec<Span>);

impl Marks {
    fn new(spans: impl Iterator<Item = Span>) -> Self {
        let mut spans: Vec<Span> = spans.collect();
        spans.sort_unstable();
        Self(spans)
    }

    /// True if one begins within `extent`.
    fn any_within(&self, extent: Span) -> bool {
        let first = self.0.partition_point(|mark| *mark < extent.part(0, 0));
        (self.0.get(first)).is_some_and(|mark| extent.contains(mark.part(0, 0)))
    }
}
