//! A node among the others: members, leadership, answers to peers, repairs and clocks.

pub(crate) mod divergence;
pub(crate) mod hung_disk;
pub(crate) mod leadership;
pub(crate) mod membership;
pub mod new_cluster;
pub(crate) mod peer;
mod refusal;
pub(crate) mod repair;
pub(crate) mod time;
