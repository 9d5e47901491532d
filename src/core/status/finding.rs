//! A problem in sentences, and its impact on users.

use super::words::{one_line, shell_word};
use crate::moment::Moment;

/// Effect of a problem on users, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impact {
    /// Users get errors.
    Refusing,
    /// Users wait.
    Waiting,
    /// Users got errors until a moment ago, or fewer and fewer do.
    Recovering,
    /// Rules turn many clients away, which may be intended.
    Rejecting,
    /// The proxy makes up for the problem.
    Covered,
    /// Users will be affected if nothing is done.
    Later,
}

impl Impact {
    /// Name in the API and the log.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Refusing => "refusing",
            Self::Waiting => "waiting",
            Self::Recovering => "recovering",
            Self::Rejecting => "rejecting",
            Self::Covered => "covered",
            Self::Later => "later",
        }
    }

    /// Description for people.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::Refusing => "users get errors",
            Self::Waiting => "users wait",
            Self::Recovering => "getting better",
            Self::Rejecting => "some clients are turned away",
            Self::Covered => "users notice nothing",
            Self::Later => "no effect yet",
        }
    }

    /// True if users notice the problem.
    #[must_use]
    pub fn hurts(self) -> bool {
        self <= Self::Recovering
    }

    /// Refusing if users get errors, and otherwise covered.
    pub const fn refusing_if(is_noticed: bool) -> Self {
        if is_noticed { Self::Refusing } else { Self::Covered }
    }
}

/// A problem at one moment. No text contains a control character.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Identity, which stays the same while the problem lasts.
    pub id: String,
    /// Kind of the problem, for programs.
    pub cause: &'static str,
    /// Effect on users.
    pub impact: Impact,
    /// The problem in a few words.
    pub title: String,
    /// Evidence.
    pub why: String,
    /// Reaction of the proxy. `{until}` stands for the time left to `until`.
    pub does: String,
    /// Advice for the operator.
    pub you: String,
    /// Command that shows more, or ends the problem.
    pub command: Option<String>,
    /// Start, if it is known more exactly than by the first judgement that found the problem.
    pub since: Option<Moment>,
    /// Time of the proxy's next step.
    pub until: Option<Moment>,
    /// Affected cluster.
    pub cluster: Option<String>,
    /// Affected endpoint, if there is exactly one.
    pub endpoint: Option<String>,
    /// Affected route, if its failures do not belong to the problem.
    pub route: Option<String>,
    /// Routes whose failures are counted as the damage.
    pub routes: Vec<String>,
    /// Failures before this judgement's second that count too if the problem is new.
    pub failed_before: u64,
    /// False if the evidence is only enough to keep a known problem open.
    pub may_begin: bool,
    /// Problems whose text covers this one, which is hidden while any of them is open.
    pub explained_by: Vec<String>,
}

impl Finding {
    /// The cause of a failure drill.
    pub const DRILL: &'static str = "drill";

    /// A problem with its title and no further text.
    pub fn new(cause: &'static str, subject: &str, impact: Impact, title: impl AsRef<str>) -> Self {
        Self {
            id: one_line(&format!("{cause}/{subject}")),
            cause,
            impact,
            title: one_line(title.as_ref()),
            why: String::new(),
            does: String::new(),
            you: String::new(),
            command: None,
            since: None,
            until: None,
            cluster: None,
            endpoint: None,
            route: None,
            routes: Vec::new(),
            failed_before: 0,
            may_begin: true,
            explained_by: Vec::new(),
        }
    }

    /// What the problem is about: its cluster, else its route, else what its identity names.
    #[must_use]
    pub fn subject(&self) -> &str {
        let named = self.cluster.as_deref().or(self.route.as_deref());
        named.unwrap_or_else(|| self.id.split_once('/').map_or(&self.id, |(_, subject)| subject))
    }

    /// Effect on users, for people.
    #[must_use]
    pub fn effect(&self) -> &'static str {
        match self.cause {
            super::harm::LEVEL_LOWERED | super::harm::CACHE_STALE => "users may get old data",
            Self::DRILL => "this is a simulation",
            _ => self.impact.words(),
        }
    }

    /// Adds the evidence.
    pub fn why(mut self, text: impl AsRef<str>) -> Self {
        self.why = one_line(text.as_ref());
        self
    }

    /// Adds what the proxy does about it.
    pub fn does(mut self, text: impl AsRef<str>) -> Self {
        self.does = one_line(text.as_ref());
        self
    }

    /// Adds what the operator can do.
    pub fn you(mut self, text: impl AsRef<str>) -> Self {
        self.you = one_line(text.as_ref());
        self
    }

    /// Sets the command from its arguments, which are quoted for a shell.
    pub fn command(mut self, arguments: &[&str]) -> Self {
        let words: Vec<String> = arguments.iter().map(|word| shell_word(word)).collect();
        self.command = Some(format!("bellwether {}", words.join(" ")));
        self
    }
}
