//! Tests the built gateway binary with real processes and raw sockets.
//!
//! The nodes are fakes ([`fake_node`]), which can also fail on request. The tests write and parse HTTP and WebSocket
//! messages themselves, so that they notice mistakes in the gateway's own code.

#![expect(
    clippy::unwrap_used,
    clippy::format_push_string,
    reason = "a test fails by panicking, and simple code matters more than fast code"
)]

mod access;
mod events;
mod fake_node;
mod faults;
mod files;
mod functions;
mod groups;
mod home;
mod http;
mod http_doc;
mod jobs;
mod limits;
mod live;
mod members;
mod monitoring;
mod openapi;
mod processes;
mod reach;
mod records;
mod refusals;
mod rendering;
mod rest;
mod socket;
mod sockets;
mod start;
mod tools;
mod topics;
