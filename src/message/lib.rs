//! HTTP semantics of forwarded messages: hygiene, forwarding fields, bodies, and responses of the proxy itself.
//!
//! Each function works on one message and knows nothing of routes, clusters or connections. Functions take what they need and
//! change a head in place; those that run for every request cost nothing when there is nothing to change.

pub mod claims;
pub mod compression;
pub mod conditions;
pub mod cookie;
pub mod cors;
pub mod deadline;
pub mod direct_response;
pub mod edits;
mod escape;
pub mod etag;
pub mod fail;
pub mod forwarded;
pub mod grpc;
pub mod grpc_web;
pub mod hygiene;
pub mod jwt;
pub mod list;
pub mod log_field;
pub mod operation;
mod password_hash;
pub mod path;
pub mod propagation;
pub mod protobuf;
pub mod pushback;
pub mod readings;
pub mod redirect;
pub mod repeatable;
pub mod replay;
pub mod reply;
pub mod request_field;
pub mod request_id;
pub mod reverse;
pub mod rewrite;
pub mod session;
pub mod sign_in;
pub mod sticky;
pub mod template;
pub mod trace;
pub mod users;
mod verified;
