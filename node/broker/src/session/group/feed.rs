//! Reads the jobs of a group's member, one small page at a time.

use std::sync::Arc;

use wiber_protocol::event::EventKind;
use wiber_state::{Committed, Key};

use crate::{
    budget::output::Account,
    delivery::{DeliveryFeed, Job, MemberOutput, MembershipEnd, OnSend},
    observe::counters::increment_by,
    platform::pauses::yield_if_slice_used,
    read::fetch::FetchError,
    session::{ReadError, Session},
};

/// Maximum size of a page, in bytes of record bodies.
const PAGE_BYTES: usize = 256 << 10;
/// The typical overhead of a job's `RECORD` line, in bytes: the line's size minus the record's size.
const LINE_OVERHEAD_BYTES: usize = 384;

/// The next output for a member's client.
pub enum MemberNews {
    /// The first and last offset of records that were deleted before their delivery.
    Skipped(u64, u64),
    /// The `RECORD` lines of some jobs.
    Jobs(Vec<u8>, OnSend),
}

/// Why a member gets no further jobs.
pub enum FeedError {
    Ended(MembershipEnd),
    Read(ReadError),
}

/// The receiving half of a group membership. It yields the member's jobs.
pub struct MemberFeed {
    pub(super) session: Session,
    pub(super) key: Key,
    pub(super) deliveries: DeliveryFeed,
    pub(super) has_redelivered: bool,
}

impl MemberFeed {
    /// Returns the next output for the member's client. Waits until there is output, and until the output budget has
    /// space for it.
    pub async fn next(&mut self, account: &Arc<Account>) -> Result<MemberNews, FeedError> {
        loop {
            let news = self.deliveries.next_output().await;
            if let MemberOutput::Skipped(first, last) = news.map_err(FeedError::Ended)? {
                return Ok(MemberNews::Skipped(first, last));
            }
            yield_if_slice_used().await;
            let _room = account.reserve_page().await;
            let (records, lines, on_send) = match self.read().await {
                Ok(page) => page,
                Err(FetchError::Incomplete) => continue,
                Err(error) => return Err(FeedError::Read(error.into())),
            };
            let allowed = self.session.check_keys(&self.key.topic, None);
            allowed.map_err(|error| FeedError::Read(error.into()))?;
            if let Some((first, last)) = records.first().zip(records.last()) {
                self.count_and_trace_delivery(first, last, records.len());
                return Ok(MemberNews::Jobs(lines, on_send));
            }
        }
    }

    /// Returns whether the page that was read last contains a redelivered job.
    pub fn has_redelivered(&self) -> bool {
        self.has_redelivered
    }

    /// Returns the records, their `RECORD` lines, and what to run when the lines are sent.
    async fn read(&mut self) -> Result<(Vec<Committed>, Vec<u8>, OnSend), FetchError> {
        let (jobs, on_send) = self.deliveries.read(PAGE_BYTES).await?;
        self.has_redelivered = jobs.iter().any(|job| job.attempt > 1);
        let bytes = |job: &Job| job.committed.record.size_bytes() + LINE_OVERHEAD_BYTES;
        let mut lines = Vec::with_capacity(jobs.iter().map(bytes).sum());
        for job in &jobs {
            job.write(&self.key.name, &mut lines);
        }
        let records = jobs.into_iter().map(|job| job.committed).collect();
        Ok((records, lines, on_send))
    }

    fn count_and_trace_delivery(&self, first: &Committed, last: &Committed, count: usize) {
        let (Key { topic, name, .. }, trace) = (&self.key, self.session.trace());
        increment_by(&self.session.counters().delivered, count);
        let is_followed = trace.is_any_entry_followed(&(first.log_id.index..=last.log_id.index));
        if trace.allow_step(EventKind::Deliver, is_followed) {
            trace.record_local_event(EventKind::Deliver, last.log_id.term, |event| {
                event.log_index = Some(last.log_id.index);
                event.topic = Some(topic.to_string());
                event.offset = Some(last.offset);
                event.record_lamports = Some([first.lamport, last.lamport]);
                event.records = u32::try_from(count).ok();
                event.detail = Some(format!("{topic} to {name} up to offset {}", last.offset));
            });
        }
    }
}
