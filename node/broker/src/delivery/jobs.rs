//! Reads the records that a holder has received.

use std::sync::Arc;

use wiber_protocol::{
    line::HandedOut,
    work::backoff_after,
    work_op::{Receipt, Verdict, WorkAction},
};
use wiber_state::{Committed, Consumer, Grant, Key, State};

use super::{ReceiptText, Receipts};
use crate::{read::fetch::FetchError, replica::Replica};

/// Must run when a page of jobs goes to the client. From then on, their delivery attempts are spent.
pub type OnSend = Box<dyn FnOnce() + Send + Sync>;

/// A delivered record.
pub struct Job {
    pub committed: Committed,
    /// The delivery attempt, from 1.
    pub attempt: u32,
    pub receipt: ReceiptText,
    pub ack_timeout_ms: u64,
    /// The group's backoff after this attempt.
    pub backoff_ms: Option<u64>,
}

impl Job {
    /// Appends the `RECORD` line.
    pub fn write(&self, group: &str, out: &mut Vec<u8>) {
        let how = HandedOut {
            group: Some((group, self.attempt)),
            late: false,
        };
        self.committed
            .view()
            .write_job(how, &self.receipt, (self.ack_timeout_ms, self.backoff_ms), out);
    }
}

/// Makes the jobs of one group.
pub(super) struct JobReader {
    pub replica: Arc<Replica>,
    pub key: Key,
    receipts: Receipts,
    /// The group's id.
    consumer: u64,
}

impl JobReader {
    pub(super) fn new(replica: &Arc<Replica>, key: &Key, consumer: u64) -> Self {
        Self {
            replica: replica.clone(),
            key: key.clone(),
            receipts: replica.receipts(&key.topic, &key.name),
            consumer,
        }
    }

    /// Returns the group, unless it was deleted.
    pub(super) fn group<'a>(&self, state: &'a State) -> Option<&'a Consumer> {
        state
            .consumers
            .get(&self.key)
            .filter(|group| group.id == self.consumer)
    }

    /// Reads the first of `grants`, up to about `max_bytes`, and removes them from the list. Gives back the deleted ones.
    pub(super) async fn read(
        &self,
        grants: &mut &[Grant],
        ack_timeout_ms: u64,
        max_bytes: usize,
    ) -> Result<Vec<Job>, FetchError> {
        let offsets: Vec<_> = grants.iter().map(|grant| grant.offset).collect();
        let loaded = self.replica.load(&self.key, &offsets, max_bytes).await?;
        let (read, unread) = grants.split_at(loaded.len());
        *grants = unread;
        let definition = self
            .group(&self.replica.state.read())
            .map(|group| group.definition.clone());
        let backoff_ms = definition.as_ref().map_or(&[][..], |of| &of.settings.backoff_ms);
        let mut jobs = Vec::with_capacity(read.len());
        for (grant, found) in read.iter().zip(loaded) {
            match found {
                Some(committed) => jobs.push(Job {
                    committed,
                    attempt: grant.attempt.try_into().unwrap_or(u32::MAX),
                    receipt: self.receipts.text(self.receipt(grant)),
                    ack_timeout_ms,
                    backoff_ms: backoff_after(grant.attempt, backoff_ms),
                }),
                None => self.give_back(grant),
            }
        }
        Ok(jobs)
    }

    pub(super) fn give_back(&self, grant: &Grant) {
        let action = WorkAction::Answer {
            receipt: self.receipt(grant),
            verdict: Verdict::Unsent,
        };
        self.replica.local_members.post(&self.key, action);
    }

    fn receipt(&self, grant: &Grant) -> Receipt {
        Receipt {
            consumer: self.consumer,
            offset: grant.offset,
            delivery: grant.sequence,
        }
    }
}
