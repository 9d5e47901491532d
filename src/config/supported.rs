//! Settings that a build can read but not perform are refused at their line instead of being ignored.

use super::Config;
use super::diagnostic::Diagnostics;

/// Code of these errors.
pub const CODE: &str = "E0610";

/// Refuses nothing: only `compile` knows what a build lacks.
#[deprecated = "every block is performed"]
pub const fn check(_: &Config, _: &mut Diagnostics) {}
