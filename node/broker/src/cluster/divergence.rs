//! Compares this node's committed log with those of the other members. Depending on the result, a conflict takes this
//! node out of service or blocks Raft messages to the other member. [`crate::history`] describes the method.

pub(crate) mod conflict;
pub(crate) mod monitor;
mod report;
