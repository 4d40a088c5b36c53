//! Reads the records that the leader's coordinator assigns to a member, before log format 3.

use std::sync::Arc;

use wiber_protocol::line::HandedOut;
use wiber_state::{
    Key, Query, Start,
    mutant::{self, Mutant},
};

use super::feed::{JobPage, PAGE_BYTES};
use crate::{
    delivery::{
        MembershipEnd, News,
        compat::{DeliveredRecord, MemberHandle},
    },
    read::fetch::FetchError,
    replica::Replica,
};

/// Maximum number of records to read from the log at once, including records for other members.
const SPAN_OFFSETS: u64 = 64;

pub(super) struct Assignments {
    replica: Arc<Replica>,
    handle: MemberHandle,
    /// The assigned records that are not read yet, by offset.
    unread: Vec<DeliveredRecord>,
    /// The assigned offsets that the last read did not find.
    deleted: Vec<u64>,
}

impl Assignments {
    pub(super) fn new(replica: Arc<Replica>, handle: MemberHandle) -> Self {
        Self {
            replica,
            handle,
            unread: Vec::new(),
            deleted: Vec::new(),
        }
    }

    pub(super) async fn news(&mut self) -> Result<News, MembershipEnd> {
        for offset in std::mem::take(&mut self.deleted) {
            self.handle.report_deleted(offset).await;
        }
        while self.unread.is_empty() {
            let assignment = self.handle.next().await?;
            self.unread = assignment.delivered;
            if let Some((first, last)) = assignment.skipped {
                return Ok(News::Skipped(first, last));
            }
        }
        Ok(News::Jobs)
    }

    /// Reads the next records that are still assigned to this member. Call it after [`News::Jobs`].
    pub(super) async fn read(&mut self, key: &Key) -> Result<JobPage, FetchError> {
        let below = |end: u64| self.unread.partition_point(|assigned| assigned.offset < end);
        let first = self.unread[0].offset;
        let query = Query {
            end: self.unread[below(first + SPAN_OFFSETS) - 1].offset + 1,
            ..Query::new(&key.topic, Start::AtLeast(first))
        };
        let (page, rest) = self.replica.query(&query, PAGE_BYTES).await?;
        let count = below(if page.is_empty() {
            query.end
        } else {
            rest.next_offset()
        });
        let passed: Vec<_> = self.unread.drain(..count).collect();
        let (mut records, mut lines, state) = (Vec::new(), Vec::new(), self.replica.state.read());
        let group = state.groups.get(&key.topic, &key.name);
        for assigned in &passed {
            let Ok(at) = page.binary_search_by_key(&assigned.offset, |committed| committed.offset) else {
                self.deleted.push(assigned.offset);
                continue;
            };
            if group.is_some_and(|group| group.deliveries(assigned.offset) == assigned.delivery)
                || mutant::is_broken(Mutant::HandOutUnchecked)
            {
                let how = HandedOut {
                    group: Some((&key.name, assigned.delivery)),
                    late: false,
                };
                page[at].view().write_record_with(how, &mut lines);
                records.push(page[at].clone());
            }
        }
        let receipt = self.handle.receipt(&passed);
        Ok((records, lines, Box::new(move || receipt.confirm())))
    }
}
