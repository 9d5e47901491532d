//! The egress policies of a sidecar, and their verdict about a call by the names that the pod has received.
//!
//! Invariant: a call goes where the application has sent it, or nowhere. Enforcement and the audit use the same function, with
//! different policies.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::egress::{Call, Denial, Policies};
use bellwether_core::status::words::listed;

use super::{DirectCall, Mesh};

/// The kernel delivers the copy of a DNS answer just after the original. On a busy node, a quick application can get in between.
const LATE_COPY: Duration = Duration::from_millis(50);

/// The value of `mesh.egress`.
#[derive(Debug, PartialEq, Eq)]
pub struct Egress {
    /// The policies that are not in audit mode.
    pub enforced: Policies,
    /// Those together with the others.
    pub all: Policies,
}

/// The reason why a call is denied, if it is.
pub type Clearance = Result<(), Arc<str>>;

impl Egress {
    /// True if some policy is in audit mode.
    pub const fn is_audited(&self) -> bool {
        self.all.0.len() > self.enforced.0.len()
    }
}

impl Mesh {
    /// Decides about a new call that shows this name. Only a denial takes any time.
    pub async fn clear_new(&self, policies: &Policies, call: &DirectCall, shown: Option<&str>) -> Clearance {
        let clearance = self.clear(policies, call, shown);
        if clearance.is_ok() || !policies.allows_names(call.address.port()) {
            return clearance;
        }
        tokio::time::sleep(LATE_COPY).await;
        self.clear(policies, call, shown)
    }

    /// Decides about a call that shows this name. The names with which its connection began are enough to allow it, so neither a
    /// later lookup nor the loss of an entry cuts a connection.
    ///
    /// # Errors
    /// Why it is denied.
    pub fn clear(&self, policies: &Policies, call: &DirectCall, shown: Option<&str>) -> Clearance {
        if call.is_allowed(policies, shown) {
            return Ok(());
        }
        self.update_names(call);
        let names = call.names.borrow();
        let facts = Call {
            address: call.address,
            received: &names.received,
            shown,
        };
        let Err(denial) = policies.judge(facts) else {
            return Ok(());
        };
        let subject = match shown.or(names.label.as_deref()) {
            Some(name) => format!("{name}:{} ({})", call.address.port(), call.address.ip()),
            None => call.address.to_string(),
        };
        let is_listed = matches!(denial, Denial::Listed { .. });
        let is_unknown = |shown: &str| names.received.iter().all(|each| *each.name != *shown);
        let hint = match &*names.received {
            _ if is_listed => String::new(),
            [] if !self.state.names.sees_answers() => {
                "; the sidecar does not see this pod's DNS answers, so check its capture rules".to_owned()
            }
            // As when nginx sends the name of its `upstream` block as the `Host`.
            [_, ..] if shown.is_some_and(is_unknown) => {
                let own = names.received.iter().filter(|each| each.alias.is_none());
                format!(
                    "; a policy must allow both the shown name and one of the address's own: {}",
                    listed(Vec::from_iter(own).iter().map(|each| each.name.to_string()), ", ")
                )
            }
            _ => String::new(),
        };
        Err(format!("{subject} {denial}{hint}").into())
    }
}

impl DirectCall {
    /// True if the names that it has now allow it.
    pub fn is_allowed(&self, policies: &Policies, shown: Option<&str>) -> bool {
        let facts = Call {
            address: self.address,
            received: &self.names.borrow().received,
            shown,
        };
        policies.judge(facts).is_ok()
    }

    /// True if it is denied without a name, but could still choose an allowed one among those of its address.
    pub fn needs_shown_name(&self, policies: &Policies) -> bool {
        let names = self.names.borrow();
        let mut received = names.received.iter();
        !self.is_allowed(policies, None) && received.any(|each| self.is_allowed(policies, Some(&each.name)))
    }
}
