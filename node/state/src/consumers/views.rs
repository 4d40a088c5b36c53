//! Read-only queries on a consumer. They are used by listings, by reports, and by the node that sends the consumer's
//! jobs.

mod hindrance;
mod jobs;
mod lanes;
mod life;
mod report;
pub(super) mod signs;
