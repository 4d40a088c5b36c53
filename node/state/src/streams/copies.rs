//! Tracks the streams that are imported from another NATS server, called *copies*. An import can run several times;
//! each run is a *pass*. A copy becomes an ordinary stream as soon as a client publishes to it.

use std::sync::Arc;

use wiber_protocol::{codec::Compact, rpc::PublishOutcome, stream_op::StreamRefusal};

use super::{ChangeResult, Streams, require};
use crate::Topics;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamCopy {
    /// The last offset that the import has written. The stream's own last offset can be higher, because the leader's
    /// background work also appends messages.
    pub last: u64,
    /// Whether an import is copying into the stream right now. Meanwhile, the leader's background work on the stream
    /// waits.
    pub is_open: bool,
}

wiber_protocol::wire! { Compact: struct StreamCopy { last, is_open } }

impl Streams {
    pub fn import_state(&self, name: &str) -> Option<StreamCopy> {
        self.copies.get(name).copied()
    }

    pub(crate) fn begin_import_pass(
        &mut self,
        name: &Arc<str>,
        created_us: i64,
        topics: &mut Topics,
    ) -> ChangeResult {
        let stream = self.by_name.get_mut(name).ok_or(PublishOutcome::NoSuchTopic)?;
        let last = topics.high_watermark(name);
        if let Some(copy) = self.copies.get(name) {
            require(
                copy.last == last && stream.created_us == created_us,
                StreamRefusal::Outdated,
            )?;
        } else {
            let is_empty = topics.get(name).is_some_and(|topic| topic.records() == 0);
            require(is_empty && stream.last_us.is_none(), StreamRefusal::Outdated)?;
            stream.created_us = created_us;
            topics.edit(name, 0, |topic| topic.allow_old_records(self.time.downtime_ms));
        }
        self.copies
            .insert(name.clone(), StreamCopy { last, is_open: true });
        Ok(())
    }

    pub(crate) fn record_imported_offset(&mut self, name: &Arc<str>, last: u64) {
        self.copies
            .insert(name.clone(), StreamCopy { last, is_open: true });
    }

    pub(crate) fn end_import_pass(&mut self, name: &str, last_us: Option<i64>) {
        if let Some((copy, stream)) = self.copies.get_mut(name).zip(self.by_name.get_mut(name)) {
            (copy.is_open, stream.last_us) = (false, last_us.or(stream.last_us));
        }
    }
}
