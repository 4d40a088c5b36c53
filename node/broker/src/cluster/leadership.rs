//! Leadership: which node leads, how a lost leader is replaced, and how a leader hands leadership over.

pub(crate) mod elections;
pub(crate) mod failover;
pub(crate) mod full_disk;
pub(crate) mod majority;
mod transfer;

pub(crate) use transfer::hand_over;
