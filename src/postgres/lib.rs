//! The protocol of PostgreSQL as a proxy needs it: messages are framed and passed on, never rebuilt.
//!
//! Nothing here reads a socket or a clock. [`Session`] takes the bytes of a client and its servers, and says what it needs next.

mod catalog;
mod effects;
pub mod frame;
pub mod password;
mod pool;
mod report;
mod session;
mod sql;
pub mod startup;

pub use catalog::Catalog;
pub use pool::Affinity;
pub use pool::{Grant, Pool, Wish};
pub use report::Report;
pub use session::{
    Backend, Bond, Conditions, Demand, Greeting, Hindrance, LoginValues, Loss, News, Offer, Peer, Role,
    Session, Step,
};
pub use sql::Signal;
pub use sql::{Obstacle, Verdict, judge};
