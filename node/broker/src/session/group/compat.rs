//! Reads the records that the leader assigns to a member of a group. Used only while the log format is below 3.

use std::sync::Arc;

use wiber_protocol::line::HandedOut;
use wiber_state::{
    Key,
    mutant::{self, Mutant},
};

use super::page::{JobPage, PAGE_BYTES};
use crate::{
    delivery::{
        MemberOutput, MembershipEnd,
        compat::{DeliveredRecord, MemberHandle},
    },
    read::fetch::FetchError,
    replica::Replica,
};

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

    pub(super) async fn next_output(&mut self) -> Result<MemberOutput, MembershipEnd> {
        for offset in std::mem::take(&mut self.deleted) {
            self.handle.report_deleted(offset).await;
        }
        while self.unread.is_empty() {
            let assignment = self.handle.next().await?;
            self.unread = assignment.delivered;
            if let Some((first, last)) = assignment.skipped {
                return Ok(MemberOutput::Skipped(first, last));
            }
        }
        Ok(MemberOutput::Jobs)
    }

    pub(super) fn has_redelivery(&self) -> bool {
        self.unread.iter().any(|assigned| assigned.delivery > 1)
    }

    /// Reads the next records that are still assigned to this member. Call it after [`MemberOutput::Jobs`].
    pub(super) async fn read(&mut self, key: &Key) -> Result<JobPage, FetchError> {
        let offsets: Vec<_> = self.unread.iter().map(|assigned| assigned.offset).collect();
        let page = self.replica.load(key, &offsets, PAGE_BYTES).await?;
        let passed: Vec<_> = self.unread.drain(..page.len()).collect();
        let (mut records, mut lines, state) = (Vec::new(), Vec::new(), self.replica.state.read());
        let group = state.groups.get(&key.topic, &key.name);
        for (assigned, found) in passed.iter().zip(page) {
            let Some(committed) = found else {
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
                committed.view().write_record_with(how, &mut lines);
                records.push(committed);
            }
        }
        Ok((records, lines, self.handle.on_send(passed)))
    }
}
