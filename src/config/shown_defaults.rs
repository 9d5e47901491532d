//! Defaults and inherited values in the output of `config show` that is read as a configuration.
//!
//! A written key displaces an automatic rule and what `defaults` say, even with the value that it would have anyway. So
//! `config show` marks the keys that were not written with a comment, which other readers of YAML ignore, and they are left out
//! again here. The comment has a checksum, which tells an edit of the value from a change of its default.
//!
//! A mark that no longer holds is reported: a secret that is still masked, or a value of a policy that its route does not use.
//!
//! Invariant: a key counts as written unless it is as `config show` has marked it.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;

use bellwether_core::hash;

use super::diagnostic::{Diagnostic, FileId, SourceFiles, Span};
use super::secrets::STARS;
use super::yaml::{Key, Node, NodeKind};

/// The comment between the origin of a value and its checksum.
const MARK: &str = ", unless changed (";
const DIGITS: usize = 6;
/// The end of the origin of a value that a route has from its policy, up to the name of that.
pub(crate) const FROM_POLICY: &str = "inherited from policy ";
/// The comment on a line with stars in place of a secret.
pub(crate) const MASKED: &str = "# masked: write the real value";
pub(crate) const STILL_MASKED: &str = "W0644";

/// The warning for a value that has the stars of `config show` in place of a secret.
pub(crate) fn still_masked(span: Span) -> Diagnostic {
    Diagnostic::warning(STILL_MASKED, "this value has stars in place of a secret")
        .at(span, "masked by `config show`")
        .help("write the secret, or a `${…}` that stands for it")
}

/// What a credential is that consists of those stars: nobody can guess it, and it has no valid format.
pub(crate) fn unknown_credential() -> String {
    static RANDOM: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    format!("{STARS}{:016x}{:016x}", RANDOM.hash_one(0), RANDOM.hash_one(1))
}

/// Checksum of the texts in a value, which does not depend on quotes and layout.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Checksum(u64);

impl Checksum {
    pub(crate) const fn of_text(text: &str) -> Self {
        Self(hash::of_key(text.as_bytes()))
    }

    pub(crate) fn of_parts(parts: impl IntoIterator<Item = Self>) -> Self {
        let bytes: Vec<u8> = parts.into_iter().flat_map(|part| part.0.to_le_bytes()).collect();
        Self(hash::of_key(&bytes))
    }

    /// A key of a block that loses its mark changes the block.
    pub(crate) fn with_key(self, key: &str, is_marked: bool) -> Self {
        Self::of_parts([Self::of_text(key), Self(is_marked.into()), self])
    }

    const fn short(self) -> u64 {
        self.0 >> (64 - 4 * DIGITS)
    }

    /// The comment for a value with this origin.
    pub(crate) fn comment(self, origin: &str) -> String {
        format!("  # {origin}{MARK}{:0DIGITS$x})", self.short())
    }
}

/// What the comment of `config show` says about a line.
enum Mark {
    NotWritten { checksum: u64, policy: Option<String> },
    Masked,
}

impl Mark {
    fn of(line: &str) -> Option<Self> {
        let Some((origin, rest)) = line.rsplit_once(MARK) else {
            return line.contains(MASKED).then_some(Self::Masked);
        };
        Some(Self::NotWritten {
            checksum: u64::from_str_radix(rest.get(..DIGITS)?, 16).ok()?,
            policy: origin.rsplit_once(FROM_POLICY).map(|(_, name)| name.to_owned()),
        })
    }
}

/// The marked lines of a configuration in ascending order.
pub(crate) struct MarkedLines(Vec<(Span, Mark)>);

impl MarkedLines {
    /// None if there are none.
    pub(crate) fn of(sources: &SourceFiles) -> Option<Self> {
        let mut marked = Vec::new();
        for (file, source) in (0..).map(FileId).zip(sources.iter()) {
            if !source.text.contains(MARK) && !source.text.contains(MASKED) {
                continue;
            }
            let mut start = 0;
            for line in source.text.split_inclusive('\n') {
                if let Some(mark) = Mark::of(line) {
                    marked.push((Span::new(file, start, start + line.len()), mark));
                }
                start += line.len();
            }
        }
        (!marked.is_empty()).then_some(Self(marked))
    }

    fn on_line_of(&self, span: Span) -> Option<&Mark> {
        let next = self.0.partition_point(|(line, _)| line.part(0, 0) <= span);
        let (line, mark) = self.0[..next].last()?;
        line.contains(span).then_some(mark)
    }

    /// Checksum in the comment on the line of a key.
    fn mark(&self, key: &Key) -> Option<u64> {
        match self.on_line_of(key.span)? {
            Mark::NotWritten { checksum, .. } => Some(*checksum),
            Mark::Masked => None,
        }
    }

    fn checksum(&self, node: &Node) -> Checksum {
        match &node.kind {
            NodeKind::Empty => Checksum(0),
            NodeKind::Scalar(scalar) => Checksum::of_text(&scalar.text),
            NodeKind::List(items) => Checksum::of_parts(items.iter().map(|item| self.checksum(item))),
            NodeKind::Map(entries) => Checksum::of_parts(
                (entries.iter())
                    .map(|(key, value)| self.checksum(value).with_key(&key.name, self.mark(key).is_some())),
            ),
        }
    }

    fn is_unchanged(&self, key: &Key, value: &Node) -> bool {
        self.mark(key)
            .is_some_and(|mark| mark == self.checksum(value).with_key(&key.name, true).short())
    }

    /// The error for a key that is left out, if it is from another policy than the one that is `used` there.
    fn misplaced(&self, key: &Key, used: Option<&str>) -> Option<Diagnostic> {
        let Some(Mark::NotWritten {
            policy: Some(policy), ..
        }) = self.on_line_of(key.span)
        else {
            return None;
        };
        (used != Some(policy)).then(|| {
            let message = format!(
                "`{}` is from the policy `{policy}`, which is not used here",
                key.name
            );
            Diagnostic::error("E0210", message)
                .at(
                    key.span,
                    "its comment says that it is inherited, so it would have no effect",
                )
                .help("delete the comment to keep the value, or delete the key")
        })
    }

    /// The tree without the keys that are as they were marked. `policy` is that of the route that the node is a part of.
    pub(crate) fn leave_out(&self, node: &Node, policy: Option<&str>, found: &mut Vec<Diagnostic>) -> Node {
        let kind = match &node.kind {
            NodeKind::List(items) => {
                let kept = items
                    .iter()
                    .map(|item| self.leave_out(item, policy_of(item).or(policy), found));
                NodeKind::List(kept.collect())
            }
            NodeKind::Map(entries) => {
                let mut kept = Vec::new();
                for (key, value) in entries.iter() {
                    match self.is_unchanged(key, value) {
                        true => found.extend(self.misplaced(key, policy)),
                        false => kept.push((key.clone(), self.leave_out(value, policy, found))),
                    }
                }
                NodeKind::Map(kept.into_iter().collect())
            }
            NodeKind::Scalar(scalar)
                if scalar.text.contains(STARS)
                    && matches!(self.on_line_of(node.span), Some(Mark::Masked)) =>
            {
                found.push(still_masked(node.span));
                return node.clone();
            }
            NodeKind::Empty | NodeKind::Scalar(_) => return node.clone(),
        };
        Node {
            span: node.span,
            kind,
        }
    }
}

fn policy_of(route: &Node) -> Option<&str> {
    let NodeKind::Map(entries) = &route.kind else {
        return None;
    };
    match &entries.iter().find(|(key, _)| &*key.name == "policy")?.1.kind {
        NodeKind::Scalar(name) => Some(&name.text),
        _ => None,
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
        for (from, to) in [
            ("\n", "\n"),
            ("\n", " \r\n"),
            ("  #", " #"),
            (")\n", ") and more\n"),
        ] {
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
    fn a_guard_that_is_added_to_or_changed_in_the_defaults_holds() {
        let admitted = |text: &str| format!("{:?}", read(text).effective.policies[0].allow.0[0].client_ip);
        let open = show::yaml(&read(FILE), None, false).unwrap();
        assert!(admitted(&(open + "defaults: { route: { allow: 10.1.0.0/16 } }")).contains("10.1.0.0"));
        let file = format!("{FILE}defaults: {{ route: {{ allow: [10.1.0.0/16, 10.2.0.0/16] }} }}");
        let shown = show::yaml(&read(&file), None, false).unwrap();
        let (routes, defaults) = shown.split_at(shown.find("\ndefaults:").unwrap());
        let edit = |text: &str| text.replace("10.1.0.0", "10.3.0.0");
        for text in [routes.to_owned() + &edit(defaults), edit(routes) + defaults] {
            assert!(admitted(&text).contains("10.3.0.0"), "{text}");
        }
    }

    #[test]
    fn an_alias_of_a_value_in_a_policy_is_not_inherited() {
        let file = "listeners: { web: ':8080' }\npolicies: { p: { allow: &own 10.1.0.0/16 } }\nroutes: [{ allow: *own, direct_response: {} }]";
        let shown = show::yaml(&read(file), None, false).unwrap();
        assert_eq!(read(&shown).effective.policies[0].allow.0.len(), 1);
    }

    #[test]
    fn a_page_that_keeps_the_status_of_its_error_shows_none() {
        let file =
            format!("{FILE}defaults: {{ route: {{ fallback: {{ direct_response: {{ body: sorry }} }} }} }}");
        let shown = show::yaml(&read(&file), None, false).unwrap();
        assert!(
            shown.contains("body: sorry") && !shown.contains(" status: 200"),
            "{shown}"
        );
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

    fn codes(text: &str) -> Vec<&'static str> {
        let found = read_bytes("x.yaml", text.as_bytes()).map_or_else(|found| found, |read| read.diagnostics);
        found.sorted().iter().map(|one| one.code).collect()
    }

    #[test]
    fn a_guard_of_a_policy_is_not_dropped_silently_where_that_is_not_used() {
        let file = "listeners: { web: ':8080' }\npolicies: { office: { allow: 10.1.0.0/16 }, open: {} }\n\
                    routes: [{ policy: office, direct_response: {} }]";
        let shown = show::yaml(&read(file), None, false).unwrap();
        assert_eq!(read(&shown).effective.policies[0].allow.0.len(), 1);
        for other in ["policy: open", "name: none"] {
            let moved = shown.replacen("policy: office", other, 1);
            assert!(codes(&moved).contains(&"E0210"), "{moved}");
            let kept = read(&moved.replace(", unless changed", ""));
            assert_eq!(kept.effective.policies[0].allow.0.len(), 1);
        }
    }

    #[test]
    fn the_stars_of_a_secret_are_not_taken_for_it() {
        let shown = |rest: &str, origin| {
            let document = read(&format!("listeners: {{ web: ':8080' }}\n{rest}"));
            show::yaml(&document, None, origin).unwrap()
        };
        let token =
            "routes: [{ direct_response: {} }]\nadmin: { auth: { bearer_token: 0123456789abcdef0123 } }";
        let query = "routes: [{ redirect: { url: 'https://a.test/?key=value' } }]";
        for (rest, origin) in [(token, false), (token, true), (query, false), (query, true)] {
            let shown = shown(rest, origin);
            assert!(codes(&shown).contains(&"W0644"), "{shown}");
            assert!(!codes(&shown.replace("***", "0123456789abcdef0123")).contains(&"W0644"));
        }
        let bare = shown(token, false).replace(super::MASKED, "");
        assert!(codes(&bare).contains(&"W0644"));
        let admin = read(&bare).config.admin.value.unwrap();
        let token = admin.auth.as_ref().unwrap().bearer_token.as_ref().unwrap();
        assert_ne!(token.reveal(), "***");
        let own = shown("routes: [{ direct_response: { body: '***' } }]", false);
        assert!(!codes(&own).contains(&"W0644"));
    }

    #[test]
    fn another_comment_marks_nothing() {
        let shown = show::yaml(&read(FILE), None, false).unwrap();
        let line = shown
            .lines()
            .find(|line| line.contains("queue_timeout"))
            .unwrap()
            .trim();
        for comment in ["", "# default", "# default, unless changed (by us)"] {
            let document = edited(line, &format!("queue_timeout: 15s  {comment}"));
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
            let text = shown.replace("queue_timeout: 15s", mistake);
            let found = read_bytes("x.yaml", text.as_bytes()).unwrap_err();
            assert!(
                mistake.contains(found.sources.slice(found.sorted()[0].span())),
                "{mistake}"
            );
        }
    }
}
