//! Consumer groups, and what the broker does for the consumers of NATS clients.

pub mod consumer_groups;
pub(crate) mod consumer_summaries;
