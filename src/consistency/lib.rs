//! The rules about replicated data: which endpoint leads, what may be read where, and when a write is complete.
//!
//! Like [`bellwether_core`], this crate only decides. Time and randomness are arguments, so its simulations run the code that
//! ships.
//!
//! * [`group`] is about endpoints that replicate the same data: which one leads, and what may be read where.
//! * [`copies`] and [`register`] are about data that the proxy replicates itself.
//! * [`transaction`] completes a chain of requests, or undoes it.

#![warn(missing_docs)]

pub mod copies;
pub mod group;
pub mod register;
pub mod transaction;
