//! What a node counts and records while it works.

pub mod counters;
mod problems;
pub(crate) mod progress;
pub(crate) mod rates;
pub mod trace;
pub mod troubles;
