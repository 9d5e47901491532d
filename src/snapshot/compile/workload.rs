//! The workload behind the proxy, which decides about the routes that it has.
//!
//! Invariant: a proxy does not serve without knowing its workload if a route depends on it, because that route may be the one
//! that keeps callers out.

use bellwether_core::spiffe;

use bellwether_config::check::{is_workload, misspelled_workloads};
use bellwether_config::diagnostic::{Diagnostic, Diagnostics, Span};
use bellwether_config::route::Route;
use bellwether_config::{Document, advice};

const VARIABLE: &str = "BELLWETHER_WORKLOAD";

/// The proxy for which a configuration is compiled.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Workload {
    /// That of this `NAMESPACE/ACCOUNT`.
    Named(String),
    /// One that no route names.
    Other,
    /// Any: all routes are compiled, to find their mistakes. Not for serving.
    Unknown,
}

impl Workload {
    /// The workload that the file or the environment names.
    pub fn of(document: &Document) -> Self {
        let written = document.config.runtime.workload.as_ref();
        let name = written
            .map(|name| name.value.clone())
            .or_else(|| std::env::var(VARIABLE).ok());
        name.filter(|name| is_workload(name))
            .map_or(Self::Unknown, Self::Named)
    }

    /// True if the proxy has this route.
    pub(crate) fn has(&self, route: &Route) -> bool {
        route.workloads.as_ref().is_none_or(|patterns| match self {
            Self::Named(name) => patterns
                .iter()
                .any(|pattern| spiffe::matches(pattern, name, b'/')),
            Self::Other => false,
            Self::Unknown => true,
        })
    }

    /// True if the routes depend on a workload, and this is none.
    pub fn is_missing(&self, document: &Document) -> bool {
        *self == Self::Unknown && first_use(document).is_some()
    }

    /// Reports that the workload is missing, or that a rule seems to misspell it.
    pub(crate) fn require(&self, document: &Document, out: &mut Diagnostics) {
        if let Self::Named(own) = self {
            misspelled_workloads(&document.config, own, out);
        }
        let (Self::Unknown, Some(at)) = (self, first_use(document)) else {
            return;
        };
        let label = match std::env::var(VARIABLE) {
            Ok(value) => format!("{VARIABLE} is {value:?}, not NAMESPACE/ACCOUNT"),
            Err(_) => format!("{VARIABLE} is not set"),
        };
        out.push(
            Diagnostic::error(
                "E0622",
                "a route has `workloads`, but this proxy does not know its own workload",
            )
            .at(at, label)
            .help(advice!(
                "set it to the namespace and the service account of the pod, or write "
                Set("runtime: {{ workload: shop/orders }}")
            )),
        );
    }
}

/// Position of the first `workloads` of a route.
pub(crate) fn first_use(document: &Document) -> Option<Span> {
    let mut routes = document.config.routes.iter();
    routes.find_map(|route| Some(route.workloads.as_ref()?.key))
}
