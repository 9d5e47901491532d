//! Capture of TCP connections: the kernel's rules that redirect them to the proxy, and facts about redirected sockets.
//! Further rules give the proxy a copy of each DNS answer.
//!
//! Rules are set through netlink, because the container image has neither `nft` nor `iptables`.

mod caller;
pub mod dns;
mod expression;
mod host;
mod netlink;
mod nftables;
mod rules;
mod socket;

pub use caller::{connect_as, hidden_public_caller};
pub use host::{HostEvidence, hardware_address, host_evidence};
pub use nftables::{InstalledRule, complete, install, installed, remove};
pub use rules::CaptureRules;
pub(crate) use rules::TO_SIDECAR;
pub(crate) use socket::find_socket;
pub use socket::{is_from_own_user, is_local, is_redirected_to, original_destination, own_user};
