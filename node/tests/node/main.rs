//! Tests the node from outside, with real processes and raw sockets.

mod admin;
mod cluster;
mod console;
mod line;
mod protocol_doc;
mod released;
mod rpc;
mod start;
mod support;
