//! The proxy through real sockets, one file per subject.
//!
//! Every test starts the built binary with a configuration of its own on ports the kernel chooses, puts scripted
//! upstreams behind it and a strict client in front, and claims one thing. Nothing here knows the proxy's types: what is
//! tested is what goes over the wire, what stands in `/metrics` and the log, and how the process ends.
//!
//! A peer that receives something it must not (two lengths, a bare line feed, a field of one hop) fails the test that
//! started it, whatever that test was about.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stderr,
    reason = "a test says what went wrong by failing"
)]
#![allow(unreachable_pub, reason = "one binary; nothing is public")]

mod accept_queues;
mod acme;
mod acme_dns;
mod admission;
mod agreement;
mod attempts;
mod balancing;
mod blame;
mod breaker;
mod broken;
mod bulkheads;
mod cache;
mod capture;
mod claims;
mod commands;
mod consul;
mod containment;
mod databases;
mod demo;
mod discovery;
mod drills;
mod early_ends;
mod edge;
mod effects;
mod ejection;
mod election_registries;
mod elections;
mod etcd;
mod fallbacks;
mod fast_paths;
mod fleet;
mod floods;
mod growth;
mod grpc;
mod grpc_web;
mod guesses;
mod h1;
mod h2;
mod h2_peers;
mod h3;
mod h3_lifecycle;
mod h3_limits;
mod health;
mod health_http2;
mod health_options;
mod hold;
mod hostile;
mod hygiene;
mod identity;
mod input_limits;
mod kubernetes;
mod late_uploads;
mod leader_members;
mod leaders;
mod leaders_seen;
mod least_loaded;
mod library;
mod lifecycle;
mod limits;
mod listeners;
mod long_lists;
mod meanings;
mod memory;
mod migrations;
mod monitoring;
mod nginx;
mod observability;
mod open_at_members;
mod ordinary_clients;
mod outages;
mod overload;
mod partial_faults;
mod peer_names;
mod permissions;
mod placement;
mod pools;
mod postgres_listener;
mod promise;
mod protocols;
mod raft;
mod recipes;
mod redis;
mod refusals;
mod registries;
mod rejections;
mod reload;
mod replication;
mod retries;
mod routing;
mod secrets;
mod sessions;
mod shared_connections;
mod shares;
mod shortages;
mod sidecar_trust;
mod smuggling;
mod sni;
mod spare_connections;
mod spiffe;
mod static_leader;
mod status;
mod status_causes;
mod status_incidents;
mod stranded_replicas;
mod streaming;
mod strong;
mod support;
mod surroundings;
mod tap;
mod tcp;
mod tls;
mod tracing;
mod transactions;
mod unknown_sessions;
mod websocket;
mod workers;
mod written;
mod zones;
