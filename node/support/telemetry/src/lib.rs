//! The formats in which the node and the gateway report to operators: Prometheus metrics and log lines.

pub mod audit;
pub mod log;
pub mod metrics;
