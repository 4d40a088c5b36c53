//! Tests the built gateway binary with real processes and raw sockets.
//!
//! Messages go through real nodes. Tests of processes and of scripted failures use fakes ([`fake_node`]). The tests write
//! and parse HTTP and WebSocket messages themselves, so that they notice mistakes in the gateway's own code.

#![expect(
    clippy::unwrap_used,
    clippy::format_push_string,
    reason = "a test fails by panicking, and simple code matters more than fast code"
)]

mod access;
mod all_queues;
mod app_port;
mod causality;
mod ellipsis;
mod events;
mod fake_node;
mod faults;
mod feeds;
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
mod panics;
mod processes;
mod queue_jobs;
mod queue_workers;
mod queues;
mod reach;
mod recording;
mod records;
mod refusals;
mod rendering;
mod rest;
mod results;
mod resuming;
mod rooms;
mod scenes;
mod schedules;
mod slow_readers;
mod socket;
mod sockets;
mod start;
mod steps;
mod tools;
mod topics;
mod waiting;
