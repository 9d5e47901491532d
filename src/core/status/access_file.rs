//! A file of users, keys or addresses that is not in force as it is written.

use std::fmt;

use super::finding::{Finding, Impact};
use super::words::one_line;

/// What the proxy does about the unusable part of an access file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessFallback {
    /// The other lines apply, and the unusable ones admit nobody.
    SkipsLines,
    /// The file admits nobody.
    AdmitsNobody,
    /// The addresses that the file listed before still count, because dropping them could let clients in.
    KeepsAddresses,
    /// The change could not be applied, so the previous content is in force.
    KeepsContent,
}

/// The trouble with one access file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessFileProblem {
    file: String,
    why: String,
    remedy: &'static str,
    fallback: AccessFallback,
}

impl AccessFileProblem {
    /// `why` names the place and has no full stop. It must not quote the file, which may contain passwords. `remedy` is a sentence.
    #[must_use]
    pub fn new(file: &str, why: &str, remedy: &'static str, fallback: AccessFallback) -> Self {
        Self {
            file: one_line(file),
            why: one_line(why),
            remedy,
            fallback,
        }
    }

    /// The problem for `status`.
    #[must_use]
    pub fn finding(&self) -> Finding {
        let file = &self.file;
        let title = match self.fallback {
            AccessFallback::SkipsLines => format!("Some lines of {file} cannot be used"),
            AccessFallback::AdmitsNobody => format!("{file} admits nobody"),
            AccessFallback::KeepsAddresses => format!("Addresses that are no longer in {file} still count"),
            AccessFallback::KeepsContent => format!("A change of {file} is not in force"),
        };
        // Unlike a rule that turns clients away, damage is never intended, so it has to make `status` fail.
        Finding::new("access_file", file, Impact::Refusing, title)
            .why(format!("{}.", self.why))
            .does(self.reaction())
            .you(self.remedy)
    }

    const fn reaction(&self) -> &'static str {
        match self.fallback {
            AccessFallback::SkipsLines => "Applies the rest of the file. The unusable lines admit nobody.",
            AccessFallback::AdmitsNobody => "Refuses every client that depends on this file.",
            AccessFallback::KeepsAddresses => {
                "Keeps the earlier addresses in blocklists and `trusted_proxies`, and adds the valid lines. All other lists \
                 have only the valid lines."
            }
            AccessFallback::KeepsContent => {
                "Keeps the previous content, so clients that you have removed still get in. Keeps trying to read the file."
            }
        }
    }
}

impl fmt::Display for AccessFileProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {} {}", self.why, self.reaction(), self.remedy)
    }
}
