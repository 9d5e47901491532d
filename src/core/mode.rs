//! Mode: whether a policy acts or only reports what it would have done.
//!
//! Operators enable a policy more readily after they have watched it, so every policy that can refuse a request or remove
//! an endpoint has this switch. A policy that observes goes through exactly the states that it would go through if it
//! acted.

/// Mode of a policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Mode {
    /// Counts and reports what the policy would have done.
    Observe,
    /// Acts.
    #[default]
    Enforce,
}

impl Mode {
    /// Name in the configuration, metrics and explanations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Observe => "observe",
            Self::Enforce => "enforce",
        }
    }

    /// True if the policy acts.
    #[must_use]
    pub const fn enforces(self) -> bool {
        matches!(self, Self::Enforce)
    }
}
