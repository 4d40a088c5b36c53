//! Reads chats as people write them, and plans the steps of their import. The `wiber` command does that for a file, and a
//! node for the lines of one call. No I/O.

mod entry;
mod lines;
mod plan;
mod spool;
pub mod times;

pub use entry::Entry;
pub use lines::{END_LINE, START_LINE};
pub use plan::{CheckedLine, Plan, Steps};
pub use spool::Spool;
