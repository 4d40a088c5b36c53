//! Reads committed records of one topic, or of all topics that match a pattern. A strong read first waits until this
//! node has applied all committed records.

pub(crate) mod catch_up;
pub mod fetch;
pub(crate) mod live;
mod read_index;

pub use read_index::ReadIndexError;
mod sweeps;
