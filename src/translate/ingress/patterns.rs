//! Paths and regexes as nginx matches them, and what can be said about their overlap.

use std::cmp::Reverse;

use bellwether_route::{Pattern, PatternInput};
use regex_syntax::escape;
use regex_syntax::hir::Look;
use regex_syntax::hir::literal::Extractor;

use super::annotations::Annotations;
use super::snippet::Condition;
use crate::api::IngressPath;
use crate::route::share::{Class, Match, Rank};

pub(super) const ANY: &str = ".*";
/// Stands for whatever follows the known start of a path. Only a wildcard matches it.
const ANY_REST: &str = "\u{1}/.\u{1}";

pub(super) fn text(path: &IngressPath) -> &str {
    if path.path.is_empty() { "/" } else { &path.path }
}

pub(super) fn rewrite_target<'a>(path: &IngressPath, annotations: Annotations<'a>) -> Option<&'a str> {
    annotations
        .text("rewrite-target")
        .filter(|target| *target != text(path))
}

/// A path as ingress-nginx reads it on a host with regexes: without case, and anchored only at the start.
pub(super) fn as_regex(path: &IngressPath) -> Match {
    let text = text(path);
    by_length(
        Match::regex(&format!("(?i)(?:{}).*", text.trim_start_matches('^'))),
        text.len(),
    )
}

pub(super) fn path_match(path: &IngressPath, has_regexes: bool) -> Match {
    let text = text(path);
    match path.path_type.as_str() {
        "Exact" => Match::exact(text),
        _ if has_regexes && text != "/" => as_regex(path),
        // A star stays in a prefix, where it is recognised as a wildcard that a restriction would need.
        "ImplementationSpecific" if !text.ends_with('/') && !text.contains('*') => starting_with(text),
        _ => Match::prefix(text),
    }
}

/// True if the Ingress turns the paths of its host into regexes because of this one.
pub(super) fn is_meant_as_regex(path: &IngressPath, annotations: Annotations<'_>) -> bool {
    annotations.is_on("use-regex") || rewrite_target(path, annotations).is_some()
}

/// What a restriction covers beside [`path_match`] on a host with regexes: ingress-nginx reads even an exact path as one, and
/// the author of `/c++/` has not meant one.
pub(super) fn other_reading(path: &IngressPath, annotations: Annotations<'_>) -> Option<Match> {
    let regex = as_regex(path);
    match text(path).trim_end_matches('/') {
        "" => None,
        _ if path.path_type == "Exact" => Some(regex),
        text if is_meant_as_regex(path, annotations)
            || Target::starting(text, true).surely_matches(&of(&regex)) =>
        {
            None
        }
        _ => Some(path_match(path, false)),
    }
}

/// For nginx `/api` takes `/api.php` too.
pub(super) fn starting_with(text: &str) -> Match {
    match text {
        "/" => Match::prefix(text),
        _ => by_length(Match::regex(&format!("{}.*", escape(text))), text.len()),
    }
}

/// The longest path wins, whether it is a regex or not.
fn by_length(mut matched: Match, length: usize) -> Match {
    matched.rank.class = Class::Prefix;
    matched.rank.path = Reverse(length);
    matched
}

/// The first wins.
pub(super) fn in_order(mut matched: Match, class: Class, index: usize) -> Match {
    matched.rank = Rank {
        class,
        path: Reverse(usize::MAX - index),
        ..Rank::default()
    };
    matched
}

/// The text of a path up to its first sign of a regex.
fn plain_text(path: &str) -> &str {
    let text = path.trim_start_matches('^');
    let (plain, rest) = text.split_at(
        text.find(|sign| "\\$.|?*+()[]{}".contains(sign))
            .unwrap_or(text.len()),
    );
    // These signs make the character before them optional.
    plain
        .strip_suffix(|_| rest.starts_with(['?', '*', '{']))
        .unwrap_or(plain)
}

/// Takes the paths that begin as a regex does which cannot be used, so that they do not fall to a wider path.
pub(super) fn plain_start(path: &str) -> Match {
    let plain = plain_text(path);
    let mut matched = Match::regex(&format!("(?i){}.*", escape(plain)));
    // In the place of the regex, unless that would close the whole host.
    let length = if plain.len() > 1 { path.len() } else { plain.len() };
    (matched.rank.class, matched.rank.path) = (Class::Prefix, Reverse(length));
    matched
}

/// The regex for a whole value in which nginx would find `pattern`.
pub(super) fn search(pattern: &str, ignores_case: bool) -> Result<String, String> {
    let hir = regex_syntax::parse(pattern)
        .ok()
        .ok_or_else(|| format!("the regex `{pattern}` is not supported"))?;
    let flags = if ignores_case { "(?i)" } else { "" };
    let before = if hir.properties().look_set_prefix().contains(Look::Start) {
        ""
    } else {
        ".*?"
    };
    let after = if hir.properties().look_set_suffix().contains(Look::End) {
        ""
    } else {
        ".*"
    };
    Ok(format!("{flags}{before}(?:{pattern}){after}"))
}

/// The regex for the paths of a match.
pub(super) fn of(matched: &Match) -> String {
    let key = |name: &str| matched.keys.get(name)?.as_str();
    match (key("path"), key("path_prefix")) {
        (Some(path), _) => escape(path),
        (_, Some(prefix)) => format!("{}(?:/.*)?", escape(prefix.trim_end_matches('/'))),
        _ => key("path_regex").unwrap_or(ANY).to_owned(),
    }
}

/// The match of a condition alone.
pub(super) fn of_condition(when: &Condition) -> Match {
    let mut matched = when
        .path
        .as_deref()
        .map_or_else(|| Match::prefix("/"), Match::regex);
    matched.keys.extend(when.keys.clone());
    matched
}

/// A path that is known whole, or only by its start.
pub(super) struct Target {
    start: String,
    is_whole: bool,
}

impl Target {
    /// From a path with a query, or with groups such as `$1`.
    pub(super) fn new(text: &str) -> Self {
        let (start, rest) = text.split_at(text.find(['$', '?']).unwrap_or(text.len()));
        Self::starting(start, !rest.starts_with('$'))
    }

    fn starting(start: &str, is_whole: bool) -> Self {
        Self {
            start: if start.is_empty() { "/" } else { start }.to_owned(),
            is_whole,
        }
    }

    /// Every match of the pattern is one of these, apart from case.
    fn all_of(pattern: &str) -> Vec<Self> {
        let found =
            regex_syntax::parse(&pattern.replace("(?i)", "")).map(|hir| Extractor::new().extract(&hir));
        match found.as_ref().ok().and_then(|found| found.literals()) {
            Some(all) => all
                .iter()
                .map(|one| Self::starting(&String::from_utf8_lossy(one.as_bytes()), one.is_exact()))
                .collect(),
            None => vec![Self::starting("/", false)],
        }
    }

    pub(super) fn surely_matches(&self, pattern: &str) -> bool {
        Pattern::for_input(pattern, PatternInput::Path).is_ok_and(|pattern| {
            pattern.matches(self.start.as_bytes())
                && (self.is_whole || pattern.matches([&self.start, ANY_REST].concat().as_bytes()))
        })
    }

    /// A first test that compiles nothing, because each Ingress of a host may ask about the paths of all others.
    pub(super) fn is_far_from(&self, path: &IngressPath) -> bool {
        let plain = plain_text(text(path)).trim_end_matches('/');
        let differs = plain
            .bytes()
            .zip(self.start.bytes())
            .any(|(a, b)| !a.eq_ignore_ascii_case(&b));
        // An alternative may begin with anything, unless it is the usual end of a segment.
        differs && !text(path).replace("(/|$)", "").contains('|')
    }

    pub(super) fn may_match(&self, pattern: &str) -> bool {
        if self.is_whole {
            return self.surely_matches(pattern);
        }
        let own = self.start.to_ascii_lowercase();
        Self::all_of(pattern).iter().any(|other| {
            let start = other.start.to_ascii_lowercase();
            start.starts_with(&own) || (!other.is_whole && own.starts_with(&start))
        })
    }

    pub(super) fn may_meet(&self, when: &Condition) -> bool {
        when.path.as_ref().is_none_or(|pattern| self.may_match(pattern))
    }
}

/// The requests of a location that meet a condition.
pub(super) enum Overlap {
    None,
    Exactly(Match),
    /// A route has one regex for the path, and this would need two.
    Unknown,
}

/// With `needs_groups`, the match must have the regex of the condition.
pub(super) fn overlap(location: &Match, when: &Condition, needs_groups: bool) -> Overlap {
    let mut whole = location.clone();
    whole.keys.extend(when.keys.clone());
    let Some(pattern) = &when.path else {
        return Overlap::Exactly(whole);
    };
    let own = of(location);
    let targets = Target::all_of(pattern);
    if targets.iter().all(|target| target.surely_matches(&own)) {
        Overlap::Exactly(Match {
            rank: location.rank,
            ..of_condition(when)
        })
    } else if !needs_groups
        && Target::all_of(&own)
            .iter()
            .all(|target| target.surely_matches(pattern))
    {
        Overlap::Exactly(whole)
    } else if targets
        .iter()
        .any(|target| target.may_match(&format!("(?i){own}")))
    {
        Overlap::Unknown
    } else {
        Overlap::None
    }
}
