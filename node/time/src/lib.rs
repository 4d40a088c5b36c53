//! Cluster time, without I/O: turns clock probes between nodes into one shared time with an error bound.
//!
//! The caller passes clock readings, probes and answers to [`ClockSync`]. [`ClockSync`] returns which peers to probe,
//! what to answer, and a [`ClockModel`] from which every timestamp is computed. This crate reads no clock, no socket
//! and no random numbers. So recorded traces and simulated clusters run the same code as a node.
//!
//! The modules, from the bottom up:
//!
//! - [`interval`], [`filter`] and [`drift`] turn the four timestamps of a probe into an interval that contains the
//!   other clock's offset.
//! - [`marzullo`] finds the clocks that agree.
//! - [`clock_sync`] computes cluster time and the error bound of this node's reading.
//! - [`phi`] computes how strongly a silent peer is suspected to have failed.
//!
//! `docs/topics/time.md` gives the reasons.
//!
//! Variables name three clocks, all in nanoseconds: `mono` is a process's monotonic clock, `wall` is the machine's time
//! of day, and `cluster` is the time that the nodes share. An offset is *the other clock minus this clock*.

pub mod clock_model;
pub mod clock_sync;
pub mod drift;
pub mod filter;
pub mod interval;
pub mod marzullo;
mod now;
pub mod peer;
pub mod phi;
mod report;

pub use self::{
    clock_model::{ClockModel, Stamp},
    clock_sync::{ClockSync, SyncEvent, format_duration},
    interval::Interval,
    now::Now,
    peer::VoterSets,
};

/// One microsecond in nanoseconds.
pub const US: i64 = 1_000;
pub const MS: i64 = 1_000 * US;
pub const SECOND: i64 = 1_000 * MS;

/// Maximum difference between the rates of two monotonic clocks, in parts per 10⁹. This is an assumption: real clocks
/// differ far less, and injected drifts are less than half of it.
pub const MAX_RATE_PPB: i64 = 2_500_000;
/// Maximum change of a clock's rate within one minute (the window of the rate measurement), in parts per 10⁹. Like
/// `MAX_RATE_PPB`, this is an assumption.
pub const MAX_WANDER_PPB: i64 = 5_000;

/// Returns how far two clocks drift apart in `span_ns`, if their rates differ by `rate_ppb` parts per billion.
pub fn drift_offset_ns(span_ns: i64, rate_ppb: i64) -> i64 {
    let ns = i128::from(span_ns) * i128::from(rate_ppb) / 1_000_000_000;
    i64::try_from(ns).unwrap_or(if ns < 0 { i64::MIN } else { i64::MAX })
}
