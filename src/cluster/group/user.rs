//! A user of etcd, with the token of the last login.

use bellwether_core::Moment;
use http::HeaderValue;
use parking_lot::Mutex;

/// User of etcd.
pub struct Login {
    pub(super) name: Box<str>,
    pub(super) password: Box<str>,
    pub(super) state: Mutex<LoginState>,
}

#[derive(Default)]
pub(super) struct LoginState {
    pub(super) token: Option<HeaderValue>,
    pub(super) last: Option<Moment>,
}
