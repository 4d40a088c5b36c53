//! How a checkpoint encodes the *sweeps*: work, such as a large purge, that is spread over many log entries. All
//! numbers are varints.
//!
//! In the grammar, `·` separates consecutive fields, `{ }*` repeats, and `[ ]` marks a field that only some kinds have.
//! A word after a field's name is its type. The indented lines list the fields of each kind of task.
//!
//! ```text
//! sweeps = count · { topic bytes · log_index · uncounted option · task }*
//! task   = kind: u8 · by kind:
//!          all, key, filter    [text bytes] · next · before · keep · has_consumers flag
//!          pending             consumer bytes · offset · subjects option
//!          unwanted            offset · again flag
//!          jobs                group bytes · offset · end
//!          redriven            consumer · keys · next · before
//!          ended               offset · consumer option
//!          cancellation        next offset · end offset · next delayed · end delayed
//!          deleted rooms       last room bytes
//!          deletion, schedules
//! ```

use bytes::BytesMut;
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader, Variants, Wire},
    put, wire,
};

use super::{EarlierJobs, Sweep, SweepTask, Sweeps};
use crate::topic::{Keys, Purge};

const PENDING_TAG: u8 = 3;
const DELETION_TAG: u8 = 4;
const UNWANTED_TAG: u8 = 5;
const SCHEDULES_TAG: u8 = 6;
const JOBS_TAG: u8 = 7;
const ENDED_TAG: u8 = 8;
const REDRIVEN_TAG: u8 = 9;
/// From log format 7 on.
const CANCELLATION_TAG: u8 = 10;
/// From log format 8 on.
const DELETED_ROOMS_TAG: u8 = 11;

wire! { Compact:
    struct EarlierJobs { next_offset, end_offset, next_delayed, end_delayed }
}

wire! { Compact:
    struct Sweep { topic, log_index, uncounted, task }
    enum Keys { 0 => All, 1 => One(key), 2 => Matching(filter) }
}

impl Sweeps {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        self.queue.put(out);
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut sweeps = Self::default();
        for _ in 0..reader.count("sweeps")? {
            sweeps.push(reader.get("sweep")?);
        }
        Ok(sweeps)
    }
}

impl Wire for SweepTask {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Records(purge, has_consumers) => {
                put!(
                    out,
                    purge.keys,
                    purge.next,
                    purge.before,
                    purge.keep,
                    *has_consumers
                );
            }
            Self::Pending(consumer, offset, purged) => put!(out, PENDING_TAG, *consumer, *offset, *purged),
            Self::Jobs(group, offset, end) => put!(out, JOBS_TAG, *group, *offset, *end),
            Self::Ended(offset, owner) => put!(out, ENDED_TAG, *offset, *owner),
            Self::Redriven(key, purge) => put!(out, REDRIVEN_TAG, *key, purge.keys, purge.next, purge.before),
            Self::Deletion => put!(out, DELETION_TAG),
            Self::Unwanted(offset, again) => put!(out, UNWANTED_TAG, *offset, *again),
            Self::Cancellation(jobs) => put!(out, CANCELLATION_TAG, *jobs),
            Self::DeletedRooms(after) => put!(out, DELETED_ROOMS_TAG, *after),
            Self::Schedules => put!(out, SCHEDULES_TAG),
        }
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        Ok(match reader.u8(what)? {
            PENDING_TAG => Self::Pending(reader.get(what)?, reader.get(what)?, reader.get(what)?),
            JOBS_TAG => Self::Jobs(reader.get(what)?, reader.get(what)?, reader.get(what)?),
            ENDED_TAG => Self::Ended(reader.get(what)?, reader.get(what)?),
            REDRIVEN_TAG => Self::Redriven(
                reader.get(what)?,
                Purge {
                    keys: reader.get(what)?,
                    next: reader.get(what)?,
                    before: reader.get(what)?,
                    keep: 0,
                },
            ),
            DELETION_TAG => Self::Deletion,
            UNWANTED_TAG => Self::Unwanted(reader.get(what)?, reader.get(what)?),
            CANCELLATION_TAG => Self::Cancellation(reader.get(what)?),
            DELETED_ROOMS_TAG => Self::DeletedRooms(reader.get(what)?),
            SCHEDULES_TAG => Self::Schedules,
            tag => {
                let purge = Purge {
                    keys: Keys::read_fields(tag, reader)?,
                    next: reader.get("sweep start")?,
                    before: reader.get("sweep end")?,
                    keep: reader.get("kept records")?,
                };
                Self::Records(purge, reader.get("sweep has consumers")?)
            }
        })
    }
}
