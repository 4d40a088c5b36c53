//! The tasks that make a node part of a cluster: membership, leadership, answering peers, repairs and measuring clocks.

pub(crate) mod divergence;
pub(crate) mod hung_disk;
pub(crate) mod leadership;
pub(crate) mod membership;
pub mod new_cluster;
pub(crate) mod peer;
mod refusal;
pub(crate) mod repair;
pub(crate) mod time;
