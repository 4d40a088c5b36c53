//! Read-only queries on a consumer, for listings, reports and the node that sends its jobs.

mod hindrance;
mod jobs;
mod lanes;
mod life;
mod report;
pub(super) mod signs;
