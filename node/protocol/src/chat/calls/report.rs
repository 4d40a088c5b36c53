//! The request that reports a message.

use super::Caller;
use crate::{
    chat::{conversation::check_person, rooms::check_room},
    line::{LineError, check_topic, words::ensure},
};

const MAX_REASON_BYTES: usize = 1 << 10;

/// Adds a job with all versions of a message to a queue, where they outlive the message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    pub queue: String,
    pub channel: String,
    pub offset: u64,
    /// The epoch of `offset`. If it is empty, any history will do.
    pub epoch: String,
    /// At most 1 KiB.
    pub reason: String,
    /// Who reports. They must be able to see the message.
    pub caller: Caller,
}

/// The outcome of a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Reported {
    /// Whether this person's report of this version is in the queue already.
    pub duplicate: bool,
    /// The size of the job's data.
    #[serde(skip)]
    pub bytes: u64,
}

impl Reported {
    pub fn new(duplicate: bool, bytes: u64) -> Self {
        Self { duplicate, bytes }
    }
}

impl Report {
    /// A report's job has at most this much data.
    pub const MAX_JOB_BYTES: usize = 1 << 20;

    /// Reports the message at `offset` in the name of `person`.
    pub fn new(queue: &str, channel: &str, offset: u64, person: &str, reason: &str) -> Self {
        Self {
            queue: queue.to_owned(),
            channel: channel.to_owned(),
            offset,
            epoch: String::new(),
            reason: reason.to_owned(),
            caller: Caller::for_backend(person, channel),
        }
    }

    pub(super) fn check(&self) -> Result<(), LineError> {
        check_room(&self.queue).map_err(|_| LineError::Usage("`queue` must be the name of a queue"))?;
        check_topic(&self.channel)?;
        check_person(&self.caller.person)?;
        ensure(
            self.reason.len() <= MAX_REASON_BYTES,
            LineError::Usage("`reason` has at most 1024 bytes"),
        )
    }
}
