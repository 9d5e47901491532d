//! What the default breaker costs and saves: a service, those who call it, and a breaker between them, in virtual time.
//!
//! Callers come when they like and do not wait for each other, as users do, so a service that cannot keep up falls further
//! behind. Each situation says how many of them may suffer, and each has a control: the same without the rule that it is
//! about, which must fail. The numbers are printed:
//!
//! ```text
//! cargo test -p bellwether-core --test outage -- --nocapture
//! ```

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test says what went wrong by failing"
)]
#![allow(unreachable_pub, reason = "one binary; nothing is public")]
#![cfg(not(loom))]

mod situations;
mod world;
