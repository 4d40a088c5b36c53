//! Reads committed records of one topic, or of all topics that match a pattern. A strong read first waits until this
//! node has applied all committed records.

pub(crate) mod catch_up;
pub(crate) mod chat;
pub mod cursor;
pub(crate) mod delayed;
pub mod fetch;
mod find;
pub(crate) mod live;
pub(crate) mod old_markers;
pub mod own_writes;
mod read_index;
pub mod render;
mod rounds;
pub(crate) mod standing;
pub mod start;
mod subjects;
mod sweeps;
pub(crate) mod topics;
pub(crate) mod visit;

pub use crate::replica::ReadIndexError;
