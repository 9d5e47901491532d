//! Progress through a URL in a template, which tells the part that a value stands in.

use super::{Spot, UrlPart, VALUE};

/// Position in a URL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum UrlState {
    #[default]
    Start,
    /// Before any slash.
    FirstSegment,
    /// After `scheme:`.
    Scheme,
    /// After `scheme:/`.
    SchemeSlash,
    /// After nothing but a slash.
    Root,
    /// After a slash and values, which may be empty.
    RootAndValues,
    Authority,
    Path,
    /// In the query or the fragment.
    Query,
}

impl UrlState {
    pub(super) fn after(self, byte: u8) -> Self {
        match (self, byte) {
            (Self::Query, _) | (_, b'?' | b'#') => Self::Query,
            // Browsers skip these.
            (Self::Start, b' ') | (_, b'\t' | b'\n' | b'\r') => self,
            (Self::Start, b'/') => Self::Root,
            (Self::Scheme, b'/') => Self::SchemeSlash,
            (Self::Root | Self::SchemeSlash, b'/') => Self::Authority,
            (_, b'/') => Self::Path,
            (Self::Start | Self::FirstSegment | Self::Scheme, b':') => Self::Scheme,
            (Self::Start | Self::FirstSegment | Self::Scheme, _) => Self::FirstSegment,
            (Self::Root | Self::RootAndValues, VALUE) => Self::RootAndValues,
            (Self::Authority, _) => self,
            _ => Self::Path,
        }
    }

    pub(super) fn part(self, spot: Spot<'_>) -> UrlPart {
        match self {
            Self::Query => UrlPart::Query,
            _ if spot.is_path => UrlPart::Path {
                is_at_root: matches!(self, Self::Root | Self::RootAndValues),
                has_suffix: goes_on(spot.after),
            },
            Self::Start | Self::FirstSegment | Self::Scheme => UrlPart::FirstSegment {
                is_required: self == Self::Start && (spot.after == "/" || spot.after.starts_with("//")),
            },
            Self::Authority => host_part(spot.after),
            Self::Root | Self::RootAndValues => UrlPart::Segment {
                is_required: spot.after.starts_with('/'),
            },
            Self::SchemeSlash | Self::Path => UrlPart::Segment { is_required: false },
        }
    }
}

pub(super) fn host_part(after: &str) -> UrlPart {
    match goes_on(after) {
        true => UrlPart::Labels,
        false => UrlPart::Host,
    }
}

/// True if text follows that belongs to the same host or segment.
fn goes_on(after: &str) -> bool {
    after.starts_with(|next: char| next.is_ascii_alphanumeric() || "-._~:%".contains(next))
}

/// Position in a word of other text that may be a URL. A value could change it after `?name=`, and after its first slash.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum EmbeddedUrl {
    #[default]
    Start,
    Root,
    Other,
    QueryName,
    QueryValue,
}

impl EmbeddedUrl {
    pub(super) fn after(self, c: char) -> Self {
        match (self, c) {
            _ if c.is_whitespace() || "\"'`<>".contains(c) => Self::Start,
            (Self::QueryName, '=') => Self::QueryValue,
            (Self::QueryName | Self::QueryValue, _) => self,
            (_, '?') => Self::QueryName,
            (_, '=' | '(') => Self::Start,
            (Self::Start, '/') => Self::Root,
            _ => Self::Other,
        }
    }

    pub(super) fn part(self, spot: Spot<'_>) -> Option<UrlPart> {
        match self {
            Self::QueryValue => Some(UrlPart::Query),
            Self::Root if spot.is_path => Some(UrlState::Root.part(spot)),
            _ => None,
        }
    }
}
