//! Rewrites of path and host for the service.
//!
//! Only the path is rewritten. The query stays unchanged, unless the substitution of an expression has one of its own, which is
//! then put in front. The result of an expression is normalised like the path of a request, so that no capture can create a path
//! that would have been refused in a request, and a capture that makes a dot segment is refused. `host` is a literal or contains the endpoint, which is known only after one has
//! been picked, so it is filled in for each attempt.

mod inverse;

pub use inverse::InverseRewrite;

use regex_automata::meta;
use regex_syntax::hir::{Hir, HirKind, Look};
use smallvec::SmallVec;

use super::escape::Syntax;
use super::path::{self, PathError, Spellings};
use super::request_field::{RequestField, RequestValues};
use super::reverse::{ReplacedPrefix, ReverseMode};
use super::template::{Template, TemplateBuilder, TemplateValues, UnknownField, ValueSource};

/// Rewrite of a route.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rewrite {
    path: Option<PathRewrite>,
    host: Option<Template>,
    responses: ReverseMode,
}

/// Rewrite of the path.
#[derive(Clone, Debug, PartialEq)]
pub struct PathRewrite(RewriteKind);

#[derive(Clone, Debug, PartialEq)]
enum RewriteKind {
    Prefix(String),
    Whole(String),
    Regex {
        regex: RewriteRegex,
        substitution: Template,
        /// Number of dot segments that the substitution itself has.
        written_dots: usize,
    },
}

/// A compiled pattern, which is compared by its text.
#[derive(Clone, Debug)]
pub(super) struct RewriteRegex {
    text: Box<str>,
    compiled: meta::Regex,
}

impl RewriteRegex {
    pub(super) fn new(pattern: &str) -> Result<Self, RewriteError> {
        let hir = regex_syntax::parse(pattern).map_err(|error| RewriteError::Pattern(error.to_string()))?;
        // Anchored in the syntax tree, because a pattern could escape from text around it.
        let hir = Hir::concat(vec![Hir::look(Look::Start), hir, Hir::look(Look::End)]);
        let compiled = meta::Builder::new()
            .configure(
                meta::Config::new()
                    .nfa_size_limit(Some(1 << 20))
                    .hybrid_cache_capacity(2 << 20),
            )
            .build_from_hir(&hir)
            .map_err(|error| RewriteError::Pattern(format!("too large once compiled: {error}")))?;
        Ok(Self {
            text: pattern.into(),
            compiled,
        })
    }

    /// Numbers of the groups that follow a slash, and so do not begin with one.
    fn groups_after_slash(&self) -> Vec<usize> {
        let Ok(HirKind::Concat(parts)) = regex_syntax::parse(&self.text).map(Hir::into_kind) else {
            return Vec::new();
        };
        let groups = parts
            .windows(2)
            .filter_map(|pair| match (pair[0].kind(), pair[1].kind()) {
                (HirKind::Literal(text), HirKind::Capture(group)) if text.0.ends_with(b"/") => {
                    Some(group.index as usize)
                }
                _ => None,
            });
        groups.collect()
    }

    /// Text of each group; none if the path does not match.
    pub(super) fn groups<'p>(&self, path: &'p str) -> Option<SmallVec<[&'p str; 8]>> {
        let mut captures = self.compiled.create_captures();
        self.compiled.captures(path, &mut captures);
        captures.is_match().then(|| {
            captures
                .iter()
                .map(|span| span.map_or("", |span| &path[span.range()]))
                .collect()
        })
    }
}

impl Eq for RewriteRegex {}

impl PartialEq for RewriteRegex {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

/// Reason why a rewrite is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RewriteError {
    /// A path is invalid.
    #[error("not a path: {0}")]
    Path(#[from] PathError),
    /// The pattern is invalid or too large; with the engine's own text.
    #[error("{0}")]
    Pattern(String),
    /// `$7` or `${name}` where the pattern has no such group.
    #[error("the pattern has no group {0:?}")]
    Group(String),
    /// A dollar sign without a group.
    #[error("`$` stands before a number or a name in braces; in a file, write `$$$$` for a dollar sign")]
    Dollar,
    /// The host names an unknown field.
    #[error(transparent)]
    Field(#[from] UnknownField),
}

impl Rewrite {
    /// Creates a rewrite of path, host or both.
    ///
    /// # Errors
    /// The host is not a valid template.
    pub fn new(path: Option<PathRewrite>, host: Option<&str>) -> Result<Self, RewriteError> {
        Ok(Self {
            path,
            host: host
                .map(Template::for_route)
                .transpose()?
                .map(|host| host.in_syntax(Syntax::Host)),
            responses: ReverseMode::Auto,
        })
    }

    /// Chooses the addresses in responses that are changed back.
    #[must_use]
    pub fn with_responses(self, responses: ReverseMode) -> Self {
        Self { responses, ..self }
    }

    /// The prefix that this rewrite replaces in a path that the route has matched by `matched_prefix`.
    pub fn replaced_prefix<'a>(&'a self, matched_prefix: Option<&'a str>) -> Option<ReplacedPrefix<'a>> {
        match &self.path.as_ref()?.0 {
            RewriteKind::Prefix(new) => Some(ReplacedPrefix::new(matched_prefix?, new)),
            RewriteKind::Whole(_) | RewriteKind::Regex { .. } => None,
        }
    }

    /// How responses are changed back; none if they are not, or if the rewrite of the path has no reverse.
    pub fn reverse<'a>(
        &'a self,
        matched_prefix: Option<&'a str>,
    ) -> Option<(ReverseMode, ReplacedPrefix<'a>)> {
        let prefix = match self.path {
            Some(_) => self.replaced_prefix(matched_prefix)?,
            None => ReplacedPrefix::default(),
        };
        (self.responses != ReverseMode::Off).then_some((self.responses, prefix))
    }

    /// True if the path is rewritten, and not only the host.
    pub const fn changes_path(&self) -> bool {
        self.path.is_some()
    }

    /// True if the host is rewritten.
    pub const fn changes_host(&self) -> bool {
        self.host.is_some()
    }

    /// New target (path and query), or `None` where the path stays unchanged. `matched_prefix` is the prefix by which the route
    /// matched.
    ///
    /// # Errors
    /// The result of an expression is not a valid path; the request is to be answered with 400.
    pub fn target(
        &self,
        path: Spellings<'_>,
        query: Option<&str>,
        matched_prefix: Option<&str>,
    ) -> Result<Option<String>, PathError> {
        let Some(rewrite) = &self.path else {
            return Ok(None);
        };
        let mut target = match &rewrite.0 {
            RewriteKind::Prefix(new) => replace_prefix(path, matched_prefix.unwrap_or_default(), new),
            RewriteKind::Whole(new) => new.clone(),
            RewriteKind::Regex {
                regex,
                substitution,
                written_dots,
            } => {
                match substitute(regex, substitution, &path.with_slashes())
                    .or_else(|| substitute(regex, substitution, path.one))
                {
                    None => return Ok(None),
                    Some(text) if dot_segments(&text)? > *written_dots => {
                        return Err(PathError::RewrittenDots);
                    }
                    Some(text) => checked(&text)?,
                }
            }
        };
        append_query(&mut target, query);
        Ok(Some(target))
    }

    /// Fields that [`Self::host`] needs.
    pub fn request_fields(&self) -> impl Iterator<Item = &RequestField> {
        self.host.iter().flat_map(Template::request_fields)
    }

    /// Host for the service, or `None` for the client's. Also `None` if all fields of the template are empty, because no service
    /// accepts an empty host.
    #[must_use]
    pub fn host(&self, values: &TemplateValues<'_>, more: &RequestValues) -> Option<String> {
        let host = self.host.as_ref()?.render_with(values, more, &[]);
        (!host.is_empty()).then_some(host)
    }
}

impl PathRewrite {
    /// Replaces the matched prefix.
    ///
    /// # Errors
    /// The replacement is not a path.
    pub fn prefix(new: &str) -> Result<Self, RewriteError> {
        Ok(Self(RewriteKind::Prefix(path::normalise(new)?.into_owned())))
    }

    /// Replaces the whole path, with an optional query.
    ///
    /// # Errors
    /// The replacement is not a path.
    pub fn whole(new: &str) -> Result<Self, RewriteError> {
        Ok(Self(RewriteKind::Whole(checked(new)?)))
    }

    /// Replaces a path that matches a pattern as a whole by a substitution (`$1`, `${name}`, `$$`).
    ///
    /// # Errors
    /// The pattern does not compile, or the substitution has an unknown group.
    pub fn regex(pattern: &str, substitution: &str) -> Result<Self, RewriteError> {
        let regex = RewriteRegex::new(pattern)?;
        let substitution = cut(substitution, &regex, |pieces, text| {
            pieces.text(text);
            Ok(())
        })?;
        let mut sample = String::new();
        substitution.fill(&mut sample, |_| "x");
        let written_dots = dot_segments(&sample).unwrap_or(0);

        Ok(Self(RewriteKind::Regex {
            regex,
            substitution,
            written_dots,
        }))
    }

    /// Why a substitution makes no valid path of ordinary captures.
    pub fn fault(&self) -> Option<PathError> {
        let RewriteKind::Regex {
            regex, substitution, ..
        } = &self.0
        else {
            return None;
        };
        let after_slash = regex.groups_after_slash();
        let mut sample = String::new();
        substitution.fill(&mut sample, |source| match source {
            ValueSource::Capture(index) if after_slash.contains(index) => "x",
            _ => "/x",
        });
        checked(&sample).err()
    }
}

/// Splits a substitution into text and groups.
pub(super) fn cut(
    substitution: &str,
    regex: &RewriteRegex,
    add_text: fn(&mut TemplateBuilder, &str) -> Result<(), UnknownField>,
) -> Result<Template, RewriteError> {
    let groups = regex.compiled.group_info();
    let first = regex_automata::PatternID::ZERO;
    let group = |name: &str| {
        let index = match name.parse::<usize>() {
            Ok(number) => (number < groups.group_len(first)).then_some(number),
            Err(_) => groups.to_index(first, name),
        };
        index
            .map(ValueSource::Capture)
            .ok_or_else(|| RewriteError::Group(name.to_owned()))
    };
    let mut pieces = TemplateBuilder::default();
    let mut rest = substitution;
    while let Some((text, after)) = rest.split_once('$') {
        add_text(&mut pieces, text)?;
        let digits = after.find(|c: char| !c.is_ascii_digit()).unwrap_or(after.len());
        if let Some(after) = after.strip_prefix('$') {
            pieces.text("$");
            rest = after;
        } else if digits > 0 {
            pieces.value(group(&after[..digits])?);
            rest = &after[digits..];
        } else if let Some((name, after)) = after.strip_prefix('{').and_then(|braced| braced.split_once('}'))
        {
            pieces.value(group(name)?);
            rest = after;
        } else {
            return Err(RewriteError::Dollar);
        }
    }
    add_text(&mut pieces, rest)?;
    Ok(pieces.finish().in_syntax(Syntax::Url))
}

fn substitute(regex: &RewriteRegex, substitution: &Template, path: &str) -> Option<String> {
    let groups = regex.groups(path)?;
    let mut out = String::with_capacity(path.len() + 32);
    substitution.fill(&mut out, |source| match source {
        ValueSource::Capture(index) => groups[*index],
        ValueSource::Field(_) | ValueSource::Request(_) => "",
    });
    Some(out)
}

/// Number of dot segments in the path of a target.
fn dot_segments(target: &str) -> Result<usize, PathError> {
    let path = target.split_once('?').map_or(target, |(path, _)| path);
    match path::is_simple(path) {
        true => Ok(0),
        false => path::dot_segments(path),
    }
}

/// Validates and normalises a path with or without query, for forwarding.
fn checked(target: &str) -> Result<String, PathError> {
    let (path, query) = match target.split_once('?') {
        Some((path, query)) => (path, Some(query)),
        None => (target, None),
    };
    query.map_or(Ok(()), path::check_query)?;
    let mut out = path::forwardable(path)?.into_owned();
    append_query(&mut out, query);
    Ok(out)
}

/// Appends the client's query, after an existing one.
pub(super) fn append_query(target: &mut String, query: Option<&str>) {
    let Some(query) = query else { return };
    match target.find('?') {
        None => target.push('?'),
        Some(at) if at + 1 < target.len() && !query.is_empty() => target.push('&'),
        Some(_) => {}
    }
    target.push_str(query);
}

/// Replaces a matched prefix, without adding or losing a slash between the new prefix and the rest.
pub(super) fn replace_prefix(path: Spellings<'_>, matched: &str, new: &str) -> String {
    let rest = path.behind(matched);
    if rest.is_empty() {
        return new.to_owned();
    }
    let rest = rest.strip_prefix('/').unwrap_or(rest);
    path::single_start(format!("{}/{rest}", new.trim_end_matches('/')))
}

#[cfg(test)]
mod tests {
    use super::super::template::tests::values;
    use super::*;

    fn with(path: Result<PathRewrite, RewriteError>) -> Rewrite {
        Rewrite::new(Some(path.unwrap()), None).unwrap()
    }

    #[test]
    fn a_prefix_is_replaced_with_one_slash_between() {
        let cases = [
            ("/search", "/", "/search", "/"),
            ("/search", "/", "/search/", "/"),
            ("/search", "/", "/search/x/y", "/x/y"),
            ("/v1", "/v2", "/v1", "/v2"),
            ("/v1", "/v2", "/v1/", "/v2/"),
            ("/v1", "/v2/", "/v1", "/v2/"),
            ("/v1", "/v2/", "/v1/a", "/v2/a"),
            ("", "/app", "/a", "/app/a"),
            ("", "/app", "/", "/app/"),
        ];
        for (matched, new, path, expected) in cases {
            let rewrite = with(PathRewrite::prefix(new));
            let target = rewrite
                .target(path.into(), Some("q=a"), Some(matched))
                .unwrap()
                .unwrap();
            assert_eq!(target, format!("{expected}?q=a"), "{matched} -> {new}: {path}");
        }
    }

    #[test]
    fn an_expression_takes_the_whole_path_or_leaves_it() {
        let rewrite = with(PathRewrite::regex(
            "/export/([0-9]{4})/(?<rest>.*)",
            "/reports/$1?file=${rest}",
        ));
        let target = |path: &str, query| rewrite.target(path.into(), query, None).unwrap();
        assert_eq!(
            target("/export/2024/a.csv", None).unwrap(),
            "/reports/2024?file=a.csv"
        );
        assert_eq!(
            target("/export/2024/a", Some("x=1")).unwrap(),
            "/reports/2024?file=a&x=1"
        );
        assert_eq!(target("/x/export/2024/a", None), None);
        let dollar = with(PathRewrite::regex("/(.*)", "/$$$1"));
        assert_eq!(
            dollar.target("/a".into(), Some(""), None).unwrap().unwrap(),
            "/$a?"
        );
    }

    #[test]
    fn no_capture_builds_what_was_refused_at_the_door() {
        let rewrite = with(PathRewrite::regex("/a/(.*)", "/b/.$1"));
        for path in ["/a/./admin", "/a/", "/a/%2E"] {
            assert_eq!(
                rewrite.target(path.into(), None, None),
                Err(PathError::RewrittenDots),
                "{path}"
            );
        }
        let written = with(PathRewrite::regex("/a-(.*)", "/b/../c/$1"));
        assert_eq!(
            written.target("/a-x".into(), None, None).unwrap().unwrap(),
            "/c/x"
        );
        assert_eq!(
            written.target("/a-..".into(), None, None),
            Err(PathError::RewrittenDots)
        );
        let cut = with(PathRewrite::regex("/a(.*)", "/b%$1"));
        assert_eq!(cut.target("/a00".into(), None, None), Err(PathError::Nul));
        let relative = with(PathRewrite::regex("/(.*)", "$1"));
        assert_eq!(relative.target("/a".into(), None, None), Err(PathError::NoSlash));
    }

    #[test]
    fn a_whole_path_keeps_the_query_of_the_client() {
        let rewrite = with(PathRewrite::whole("/fixed?a=1"));
        assert_eq!(
            rewrite.target("/x".into(), Some("b=2"), None).unwrap().unwrap(),
            "/fixed?a=1&b=2"
        );
        assert_eq!(
            rewrite.target("/x".into(), None, None).unwrap().unwrap(),
            "/fixed?a=1"
        );
        assert_eq!(Rewrite::default().target("/x".into(), Some("b"), None), Ok(None));
    }

    #[test]
    fn what_is_not_rewritten_stays_as_it_was_sent() {
        let sent = |one, sent| Spellings { one, sent };
        let image = sent("/img/300/https:/a/%C3%A9", "/img/300/https://a/%c3%a9");
        let prefix = with(PathRewrite::prefix("/"));
        assert_eq!(
            prefix.target(image, None, Some("/img")).unwrap().unwrap(),
            "/300/https://a/%c3%a9"
        );
        let regex = with(PathRewrite::regex("/img/([0-9]+)/(.*)", "/$1/x/$2"));
        assert_eq!(
            regex.target(image, None, None).unwrap().unwrap(),
            "/300/x/https://a/%C3%A9"
        );
        // Some parsers read the text after two leading slashes as a host.
        let hidden = sent("/img/host/admin", "/img//host/admin");
        assert_eq!(
            prefix.target(hidden, None, Some("/img")).unwrap().unwrap(),
            "/host/admin"
        );
        let whole = with(PathRewrite::regex("/img(.*)", "$1"));
        assert_eq!(whole.target(hidden, None, None).unwrap().unwrap(), "/host/admin");
    }

    #[test]
    fn a_host_may_name_the_endpoint() {
        let rewrite = Rewrite::new(None, Some("{endpoint}")).unwrap();
        assert_eq!(
            rewrite.host(&values(), RequestValues::none()).unwrap(),
            "10.0.0.11:8080"
        );
        assert_eq!(Rewrite::default().host(&values(), RequestValues::none()), None);
    }

    #[test]
    fn a_rewrite_that_cannot_work_is_refused() {
        let refused = |path: Result<PathRewrite, RewriteError>| path.unwrap_err();
        assert_eq!(
            refused(PathRewrite::prefix("v2")),
            RewriteError::Path(PathError::NoSlash)
        );
        assert!(matches!(
            refused(PathRewrite::regex("(", "/")),
            RewriteError::Pattern(_)
        ));
        assert_eq!(
            refused(PathRewrite::regex("/(a)", "/$2")),
            RewriteError::Group("2".into())
        );
        assert_eq!(
            refused(PathRewrite::regex("/(a)", "/${b}")),
            RewriteError::Group("b".into())
        );
        assert_eq!(refused(PathRewrite::regex("/(a)", "/$b")), RewriteError::Dollar);
        assert!(matches!(
            Rewrite::new(None, Some("{nobody}")),
            Err(RewriteError::Field(_))
        ));
    }
}
