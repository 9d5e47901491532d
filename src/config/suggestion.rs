//! Advice as data: the changes that a diagnostic suggests, and the sentence that is printed from them.
//!
//! [`advice!`](crate::advice!) makes both at once, so the text that is tried is the text that is printed, and the words around it can
//! change without changing a fix. `advice/suggested.rs` turns suggestions into edits.

use std::fmt;

/// A change that may mend a problem. It is tried before it is shown as a fix.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Suggestion {
    /// Value in place of the marked text: a correction if it only spells that text differently, otherwise an example.
    Replace(String),
    /// Word that the marked text is a misspelling of.
    Meant(String),
    /// Example in place of the marked text.
    Sample(String),
    /// Correction of the marked text in YAML, with its quotes or brackets.
    Yaml(String),
    /// Example in place of the marked text in YAML.
    YamlSample(String),
    /// End of a range, or one of the allowed numbers. Only the one nearest to the marked number is tried.
    Bound(String),
    /// `key: value` for the nearest block that can have the key.
    Set(String),
    /// Like [`Self::Set`], unless the key has a value already.
    Add(String),
    /// Path of the block for the keys of this diagnostic, such as `clusters.app`.
    Within(String),
    /// `key: value` to set together with the replacement before it.
    Also(String),
    /// `{ key: value }` to merge into the marked block, or to put in place of the marked value.
    Block(String),
    /// `key: value` in place of the marked entry.
    Instead(String),
    /// Key of a block under which the marked entry belongs.
    MoveUnder(String),
    /// Key of the nearest entry to remove.
    Remove(String),
    /// Removal of the marked entry, with the words for that entry, such as "it".
    RemoveMarked(String),
}

impl fmt::Display for Suggestion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Yaml(text) | Self::YamlSample(text) | Self::Bound(text) | Self::RemoveMarked(text) => {
                f.write_str(text)
            }
            Self::Replace(text)
            | Self::Meant(text)
            | Self::Sample(text)
            | Self::Set(text)
            | Self::Add(text)
            | Self::Within(text)
            | Self::Also(text)
            | Self::Block(text)
            | Self::Instead(text)
            | Self::MoveUnder(text)
            | Self::Remove(text) => write!(f, "`{text}`"),
        }
    }
}

/// A fact about a problem that `advice/remedies.rs` needs to find an edit, where no single suggestion says it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Cause {
    /// A file does not exist.
    NoFile,
    /// An environment variable is not set.
    NoVariable,
    /// The line should be indented by this many spaces.
    Indent(usize),
    /// This closing quote or bracket is missing.
    Unclosed(char),
    /// A sign of a regex may be meant literally.
    Unescaped,
    /// A list stands in the place of something else.
    List,
    /// The name must be in lower case.
    UpperCase,
    /// The key of another proxy has this name here.
    OtherName(&'static str),
    /// The key of another proxy is not needed here.
    Needless,
    /// No key is similar to this one.
    Unknown,
    /// The block needs one of these keys.
    NeedsOneOf(Vec<&'static str>),
    /// A section at the top of the file is missing.
    NoSection,
}

/// A label, help or note, with the changes that it suggests. A plain text suggests none.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Advice {
    pub(crate) text: String,
    pub(crate) suggestions: Vec<Suggestion>,
    pub(crate) otherwise: Option<String>,
    pub(crate) cause: Option<Cause>,
}

impl Advice {
    /// Asks for one of these keys.
    pub(crate) fn one_of(keys: &[&'static str]) -> Self {
        let listed = match keys {
            [init @ .., last] if !init.is_empty() => format!("{} or {last}", init.join(", ")),
            _ => keys.join(", "),
        };
        Self::from(format!("add one of {listed}")).because(Cause::NeedsOneOf(keys.to_vec()))
    }

    /// Asks whether a word was meant; empty without one. The question is not shown if the word does not help.
    pub(crate) fn did_you_mean(word: Option<&str>) -> Self {
        word.map_or_else(Self::default, |word| {
            crate::advice!("did you mean " Meant("{word}") "?").or_say("")
        })
    }

    /// Sets the label to show instead if no suggestion mends the problem.
    #[must_use]
    pub fn or_say(mut self, text: impl Into<String>) -> Self {
        self.otherwise = Some(text.into());
        self
    }

    /// Sets the cause of the problem.
    #[must_use]
    pub(crate) fn because(mut self, cause: Cause) -> Self {
        self.cause = Some(cause);
        self
    }

    /// Adds suggestions that the text names in its own way.
    #[must_use]
    pub(crate) fn with(mut self, suggestions: impl IntoIterator<Item = Suggestion>) -> Self {
        self.suggestions.extend(suggestions);
        self
    }

    /// Takes the sentence of a parser outside this crate, and suggests those of the samples that it names.
    pub fn with_samples(text: &str, samples: &[&str]) -> Self {
        let named = samples.iter().filter(|sample| text.contains(**sample));
        Self::from(text).with(named.map(|sample| Suggestion::Sample((*sample).to_owned())))
    }

    /// Appends words, and the suggestion that follows them.
    pub fn push(&mut self, words: fmt::Arguments<'_>, suggestion: Option<Suggestion>) {
        self.text.push_str(&words.to_string());
        self.text.extend(suggestion.as_ref().map(Suggestion::to_string));
        self.suggestions.extend(suggestion);
    }
}

impl<T: Into<String>> From<T> for Advice {
    fn from(text: T) -> Self {
        Self {
            text: text.into(),
            ..Self::default()
        }
    }
}

/// Makes an [`Advice`] of words and variants of [`Suggestion`], in the order in which they are printed:
/// `advice!("write " Replace("{number}s") ", or remove " RemoveMarked("it"))`. All literals are format strings.
#[macro_export]
macro_rules! advice {
    ($($words:literal $($kind:ident($($text:tt)+))?)+) => {{
        let mut advice = $crate::Advice::default();
        $(advice.push(format_args!($words), None$(.or(Some($crate::Suggestion::$kind(format!($($text)+)))))?);)+
        advice
    }};
}
