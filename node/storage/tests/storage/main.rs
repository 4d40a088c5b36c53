//! Tests the log through its public interface.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod crash;
mod disk_space;
mod endings;
mod log;
mod marks;
mod preallocation;
mod prefetching;
mod races;
mod recovery;
mod repairs;
mod summaries;
mod support;
mod truncation;
