//! Reads the records that a holder has received.

use wiber_protocol::{
    line::HandedOut,
    work_op::{Receipt, Verdict, WorkAction},
};
use wiber_state::{Committed, Filter, Grant, Key, Query, Start};

use super::{ReceiptText, Receipts, letter};
use crate::{read::fetch::FetchError, replica::Replica};

/// Maximum number of records of one read.
pub(super) const PAGE_RECORDS: usize = 1_024;

/// A delivered record.
pub struct Job {
    pub committed: Committed,
    /// The delivery attempt, from 1.
    pub attempt: u32,
    pub receipt: ReceiptText,
    pub ack_timeout_ms: u64,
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
            .write_job(how, &self.receipt, self.ack_timeout_ms, out);
    }
}

/// Makes the jobs of one group.
pub(super) struct JobReader<'a> {
    pub replica: &'a Replica,
    pub key: &'a Key,
    pub receipts: Receipts,
    /// The group's id.
    pub consumer: u64,
    pub ack_timeout_ms: u64,
}

impl JobReader<'_> {
    /// Reads the first of `grants`, up to about `max_bytes`, and removes them from the list. Gives back the deleted ones.
    pub(super) async fn read(&self, grants: &mut &[Grant], max_bytes: usize) -> Result<Vec<Job>, FetchError> {
        let rising = grants
            .chunk_by(|a, b| a.offset < b.offset)
            .next()
            .unwrap_or_default();
        let offsets: Vec<_> = rising
            .iter()
            .take(PAGE_RECORDS)
            .map(|grant| grant.offset)
            .collect();
        let Some((&first, &last)) = offsets.first().zip(offsets.last()) else {
            return Ok(Vec::new());
        };
        let is_dense = last - first + 1 == offsets.len() as u64;
        let query = Query {
            filter: if is_dense {
                Filter::All
            } else {
                Filter::Offsets(&offsets)
            },
            end: last + 1,
            ..Query::new(&self.key.topic, Start::AtLeast(first))
        };
        let (page, unread) = self.replica.query(&query, max_bytes).await?;
        let end = if page.is_empty() {
            query.end
        } else {
            unread.next_offset().min(query.end)
        };
        let (mut page, mut jobs, mut restored_bytes) = (page.into_iter().peekable(), Vec::new(), 0);
        for grant in rising.iter().take_while(|grant| grant.offset < end) {
            let mut found = page.next_if(|committed| committed.offset == grant.offset);
            if found.is_none() {
                if restored_bytes >= max_bytes {
                    break;
                }
                found = self.replica.restore(self.key, grant.offset).await?;
                restored_bytes += found.as_ref().map_or(0, |committed| committed.record.body.len());
            }
            *grants = &grants[1..];
            match found {
                Some(committed) => jobs.push(Job {
                    committed,
                    attempt: grant.attempt.try_into().unwrap_or(u32::MAX),
                    receipt: self.receipts.text(self.receipt(grant)),
                    ack_timeout_ms: self.ack_timeout_ms,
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
        self.replica.local_members.post(self.key, action);
    }

    fn receipt(&self, grant: &Grant) -> Receipt {
        Receipt {
            consumer: self.consumer,
            offset: grant.offset,
            delivery: grant.sequence,
        }
    }
}

impl Replica {
    /// Reads a redriven record from its dead letter.
    pub async fn restore(&self, key: &Key, offset: u64) -> Result<Option<Committed>, FetchError> {
        let copy = self
            .state
            .read()
            .consumers
            .get(key)
            .and_then(|consumer| consumer.copy_of(offset));
        let Some(copy) = copy else { return Ok(None) };
        let letter = self.read_one(&key.dead_topic(), copy).await?;
        Ok(letter
            .and_then(|letter| letter::restored(letter, key))
            .filter(|original| original.offset == offset))
    }

    pub(super) async fn read_one(&self, topic: &str, offset: u64) -> Result<Option<Committed>, FetchError> {
        let query = Query {
            end: offset + 1,
            ..Query::new(topic, Start::AtLeast(offset))
        };
        Ok(self.query(&query, 1).await?.0.pop())
    }
}
