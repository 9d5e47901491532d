//! Tests of the translator, without a cluster.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stderr,
    reason = "a helper of a test fails the test, and a test says why it was left out"
)]

mod cases;
mod egress;
mod gaps;
mod http3;
mod ingress;
mod injection;
mod leaving;
mod meshed_gateways;
mod permitted;
mod precedence;
mod properties;
mod requests;
mod review;
mod rounds;
mod route_guards;
mod service_policies;
mod services;
mod sidecar_files;
mod status;
mod suite;
mod support;
mod unprotected;
mod workloads;
