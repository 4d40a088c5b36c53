//! Test support: a cluster of this crate's nodes, and raw connections to them.
//!
//! This module writes commands and parses answers itself, without Wiber's codecs and client library. So a change of the
//! codecs or the library cannot change what the tests check.

pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod conn;
pub(crate) mod publisher;
pub(crate) mod rows;

pub(crate) use wiber_testkit::{TIMEOUT, node_id, wait_for};

/// The executable of the nodes.
pub(crate) const NODE: &str = env!("CARGO_BIN_EXE_wiber-node");
