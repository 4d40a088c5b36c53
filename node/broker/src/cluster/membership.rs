//! How a node becomes a member of a cluster, and how the membership changes.

mod admission;
pub(crate) mod awaited;
pub(crate) mod bootstrap;
pub(crate) mod changes;
pub(crate) mod discovery;
pub(crate) mod joining;
pub(crate) mod moves;
pub(crate) mod operator;
pub(crate) mod other_clusters;
mod plan;
mod readiness;
pub(crate) mod rejoin;
