//! Overload protection: servers with a fixed number of workers, clients that give up and retry, and one or more proxies between
//! them.
//!
//! Clients arrive when they like and do not wait for each other, as users do. The proxies have all default policies, and a
//! control has all of them except the protection. In an overload that control has to collapse, and in a harmless situation the
//! protection must not lose a request that the control serves. To see the figures:
//!
//! ```text
//! cargo test -p bellwether-core --test simulation overload:: -- --nocapture
//! ```

mod harmless;
mod overloads;
mod situation;
mod steps;
