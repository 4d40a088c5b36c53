//! Keeps the trace events of all nodes, and works out from them what happened to one message or in one election.
//! Does no I/O and reads no clock.

mod archive;
#[cfg(test)]
mod script;

pub(crate) use self::archive::{Archive, TracePage};
