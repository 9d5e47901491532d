//! Defaults in the output of `config show` that is read as a configuration.
//!
//! A written key displaces an automatic rule, even with the value of its default. So `config show` marks each default with a
//! comment, which other readers of YAML ignore, and likewise what a route or cluster inherits.
//! Here a marked key is left out again, if that gives it the value on its line.
//!
//! Invariant: a key has the value that its line shows, marked or not.

use std::collections::{HashMap, HashSet};

use super::diagnostic::{Diagnostics, FileId, SourceFiles, Span};
use super::read::ConfigReader;
use super::table::{Cx, Lower as _, ShownValue};
use super::yaml::{Key, Node, NodeKind};
use super::{Config, effective, show};

/// End of the comment, after one of `ORIGINS`.
pub(crate) const MARK: &str = ", unless changed";
const ORIGINS: [&str; 3] = ["# default", "# profile", INHERITED];
pub(crate) const INHERITED: &str = "# inherited";

/// The marked lines of a configuration.
pub(crate) struct MarkedLines {
    /// In ascending order, each with its origin.
    lines: Vec<(Span, &'static str)>,
    /// Marked keys whose value is not the default.
    changed: HashSet<Span>,
}

impl MarkedLines {
    /// None if there are none.
    pub(crate) fn of(sources: &SourceFiles) -> Option<Self> {
        let mut lines = Vec::new();
        for (file, source) in (0..).map(FileId).zip(sources.iter()) {
            for (at, _) in source.text.match_indices(MARK) {
                let (before, after) = (&source.text[..at], &source.text[at + MARK.len()..]);
                let after = after.trim_start_matches([' ', '\t', '\r']);
                if let Some(origin) = ORIGINS.into_iter().find(|origin| before.ends_with(origin))
                    && (after.is_empty() || after.starts_with('\n'))
                {
                    let start = before.rfind('\n').map_or(0, |end| end + 1);
                    lines.push((Span::new(file, start, at), origin));
                }
            }
        }
        let changed = HashSet::new();
        (!lines.is_empty()).then_some(Self { lines, changed })
    }

    /// The tree without the marked keys that have their default.
    pub(crate) fn leave_out(mut self, root: &Node, reader: &ConfigReader, out: &Diagnostics) -> Node {
        // A default can depend on a changed key, so the comparison is repeated.
        loop {
            let bare = self.without_defaults(root, false);
            let mut ignored = out.clone();
            let shown = Config::lower(&bare, &mut Cx::new(&mut ignored, reader)).map(|mut config| {
                effective::apply_profile(&mut config);
                let effective = effective::resolve(&config, &mut ignored);
                show::in_force(config, effective)
            });
            let known = self.changed.len();
            self.find_changed(root, shown.as_ref());
            if self.changed.len() == known {
                return bare;
            }
        }
    }

    /// Origin in the mark of a key, unless its value has been changed.
    fn mark(&self, key: &Key) -> Option<&'static str> {
        let next = self
            .lines
            .partition_point(|(line, _)| line.part(0, 0) <= key.span);
        let (line, origin) = self.lines[..next].last()?;
        (line.contains(key.span) && !self.changed.contains(&key.span)).then_some(*origin)
    }

    /// An inherited block with a changed key is written as a whole, because not every block is merged: then `keeps_inherited`.
    fn without_defaults(&self, node: &Node, keeps_inherited: bool) -> Node {
        let kind = match &node.kind {
            NodeKind::List(items) => NodeKind::List(
                items
                    .iter()
                    .map(|item| self.without_defaults(item, keeps_inherited))
                    .collect(),
            ),
            NodeKind::Map(entries) => {
                let kept = entries.iter().filter_map(|(key, value)| {
                    let mark = self
                        .mark(key)
                        .filter(|origin| !keeps_inherited || *origin != INHERITED);
                    let bare = self.without_defaults(value, keeps_inherited);
                    match (mark, has_keys(&bare)) {
                        (Some(_), false) => None,
                        (Some(INHERITED), true) => Some((key.clone(), self.without_defaults(value, true))),
                        _ => Some((key.clone(), bare)),
                    }
                });
                NodeKind::Map(kept.collect())
            }
            NodeKind::Empty | NodeKind::Scalar(_) => return node.clone(),
        };
        Node {
            span: node.span,
            kind,
        }
    }

    fn find_changed(&mut self, node: &Node, shown: Option<&ShownValue>) {
        match &node.kind {
            NodeKind::List(items) => {
                let shown = match shown {
                    Some(ShownValue::List(shown)) if shown.len() == items.len() => &shown[..],
                    _ => &[],
                };
                for (index, item) in items.iter().enumerate() {
                    self.find_changed(item, shown.get(index).map(|(item, _)| item));
                }
            }
            NodeKind::Map(entries) => {
                let rows = match shown {
                    Some(ShownValue::Map(rows)) => &rows[..],
                    _ => &[],
                };
                let by_key: HashMap<&str, _> = rows.iter().map(|(key, value, _)| (&**key, value)).collect();
                for (key, value) in entries.iter() {
                    let shown = by_key.get(&*key.name).copied();
                    if self.mark(key).is_some()
                        && !has_keys(value)
                        && shown.is_none_or(|shown| !is_same(value, shown))
                    {
                        self.changed.insert(key.span);
                    }
                    self.find_changed(value, shown);
                }
            }
            NodeKind::Empty | NodeKind::Scalar(_) => {}
        }
    }
}

fn has_keys(node: &Node) -> bool {
    matches!(&node.kind, NodeKind::Map(entries) if !entries.is_empty())
}

fn is_same(node: &Node, shown: &ShownValue) -> bool {
    match (&node.kind, shown) {
        (NodeKind::Scalar(scalar), ShownValue::Text(text) | ShownValue::Verbatim(text)) => {
            *scalar.text == **text
        }
        (NodeKind::List(items), ShownValue::List(shown)) => {
            items.len() == shown.len()
                && items
                    .iter()
                    .zip(shown)
                    .all(|(item, (shown, _))| is_same(item, shown))
        }
        (NodeKind::Map(entries), ShownValue::Map(rows)) => entries.is_empty() && rows.is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::{Document, read_bytes, show};

    const FILE: &str = "\
listeners: { web: ':8080' }
routes: [{ cluster: app, circuit_breaker: { scope: endpoint } }]
clusters: { app: { endpoints: [127.0.0.1:1], slow_start: 10s } }
";

    fn read(text: &str) -> Document {
        read_bytes("x.yaml", text.as_bytes()).unwrap_or_else(|found| panic!("{:?}", found.sorted()))
    }

    /// The output for `FILE`, read again after one replacement.
    fn edited(from: &str, to: &str) -> Document {
        let shown = show::yaml(&read(FILE), None, false).unwrap();
        assert!(shown.contains(from), "{shown}");
        read(&shown.replace(from, to))
    }

    #[test]
    fn a_shown_default_stays_a_default_and_a_written_one_written() {
        for (from, to) in [("\n", "\n"), ("\n", " \r\n"), ("  #", " #")] {
            let document = edited(from, to);
            let cluster = &document.effective.clusters[0].1;
            assert!(cluster.slow_start.is_written());
            assert!(!cluster.panic.is_written() && !cluster.limits.queue_timeout.is_written());
            // This default follows from the scope.
            let breaker = document.effective.policies[0]
                .circuit_breaker
                .value
                .as_ref()
                .unwrap();
            assert_eq!(breaker.open_duration.value, Duration::from_secs(5));
            assert!(!breaker.open_duration.is_written());
        }
    }

    #[test]
    fn a_changed_value_is_written_although_its_mark_is_left() {
        let document = edited("threshold: 0%", "threshold: 30%");
        let cluster = &document.effective.clusters[0].1;
        let panic = cluster.panic.value.as_ref().unwrap();
        assert!(cluster.panic.is_written() && panic.threshold.is_written() && !panic.to.is_written());
        assert_eq!(panic.threshold.ppm, 300_000);
    }

    #[test]
    fn a_line_keeps_its_value_when_its_default_changes() {
        let document = edited("scope: endpoint", "scope: route");
        let breaker = document.effective.policies[0]
            .circuit_breaker
            .value
            .as_ref()
            .unwrap();
        assert_eq!(breaker.open_duration.value, Duration::from_secs(5));
        assert_eq!(breaker.consecutive_failures.value, Some(5));
    }

    #[test]
    fn an_inherited_value_stays_inherited_until_its_block_is_changed() {
        let file = format!(
            "{FILE}defaults: {{ route: {{ timeout: 3s, retry: {{ backoff: {{ base: 25ms, max: 1s }} }} }} }}"
        );
        let shown = show::yaml(&read(&file), None, false).unwrap();
        let own = &read(&shown).config.routes[0].policy;
        assert!(!own.timeout.is_written() && !own.retry.is_written());
        let changed = read(&shown.replacen("max: 1s", "max: 2s", 1));
        let backoff = &changed.effective.policies[0]
            .retry
            .value
            .as_ref()
            .unwrap()
            .backoff;
        assert!(backoff.base.is_written() && !backoff.min.is_written());
        assert_eq!(backoff.max.value, Duration::from_secs(2));
    }

    #[test]
    fn another_comment_marks_nothing() {
        for comment in ["", "# default", "# default, unless changed by us"] {
            let document = edited(
                "queue_timeout: 1s  # default, unless changed",
                &format!("queue_timeout: 1s  {comment}"),
            );
            assert!(
                document.effective.clusters[0].1.limits.queue_timeout.is_written(),
                "{comment}"
            );
        }
    }

    #[test]
    fn a_mistake_on_a_marked_line_is_reported() {
        let shown = show::yaml(&read(FILE), None, false).unwrap();
        for mistake in ["queue_timeout: soon", "queue_timeuot: 1s", "queue_timeout:"] {
            let text = shown.replace("queue_timeout: 1s", mistake);
            let found = read_bytes("x.yaml", text.as_bytes()).unwrap_err();
            assert!(
                mistake.contains(found.sources.slice(found.sorted()[0].span())),
                "{mistake}"
            );
        }
    }
}
