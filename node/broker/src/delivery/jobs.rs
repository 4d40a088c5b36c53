//! Reads the records of jobs that were assigned to a group member or to a pull request.

use std::{io, sync::Arc};

use wiber_protocol::{
    jobs::DeferScope,
    line::HandedOut,
    work::backoff_after,
    work_op::{Receipt, Verdict, WorkAction},
};
use wiber_state::{
    Committed, Consumer, DeliveryGrant, Key, State,
    mutant::{self, Mutant},
};

use super::{ReceiptText, Receipts};
use crate::{read::fetch::FetchError, replica::Replica};

/// A callback that must run when a page of jobs is sent to the client. Only then does each job's delivery count as an
/// attempt.
pub type OnSend = Box<dyn FnOnce() + Send + Sync>;

/// A delivered record.
pub struct Job {
    pub committed: Committed,
    /// The delivery attempt, from 1.
    pub attempt: u32,
    pub receipt: ReceiptText,
    pub ack_timeout_ms: u64,
    /// How long the job waits for its retry if this attempt fails.
    pub backoff_ms: Option<u64>,
    /// Whether this is the last attempt, so that the job is dead if the attempt fails.
    pub is_last: bool,
    pub has_steps: bool,
}

impl Job {
    /// Appends this job to `out` as a `RECORD` line of the line protocol.
    pub fn write(&self, group: &str, out: &mut Vec<u8>) {
        let how = HandedOut {
            group: Some((group, self.attempt)),
            late: false,
        };
        self.committed.view().write_attempt(
            how,
            &self.receipt,
            (self.ack_timeout_ms, self.backoff_ms),
            [self.is_last, self.has_steps],
            out,
        );
    }
}

/// Turns one group's deliveries into `Job`s by reading their records from the log.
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

    /// Reads the records of the first `grants`, about `max_bytes` in all, and removes those grants from the list.
    /// Returns `(jobs, last read error)`.
    ///
    /// A job whose record was deleted goes back to the group. A job whose record is unreadable is deferred.
    pub(super) async fn read(
        &self,
        grants: &mut &[DeliveryGrant],
        ack_timeout_ms: u64,
        max_bytes: usize,
    ) -> Result<(Vec<Job>, Option<io::Error>), FetchError> {
        let offsets: Vec<_> = grants.iter().map(|grant| grant.offset).collect();
        let loaded = self.replica.load_each(&self.key, &offsets, max_bytes).await?;
        let (read, unread) = grants.split_at(loaded.len());
        *grants = unread;
        let (definition, marks): (_, Vec<_>) = {
            let state = self.replica.state.read();
            let (group, may_have_steps) = (self.group(&state), self.key.is_queue());
            let marks = read.iter().map(|grant| {
                let most = group.and_then(|group| group.max_attempts(grant.offset));
                // If the job has ended since it was delivered, it is no longer known whether it has steps. Assume that
                // it does. A wrong guess is harmless: the worker asks for the steps, and is told that the job has
                // ended.
                let has_steps = may_have_steps
                    && group.is_none_or(|group| {
                        group.attempts(grant.offset) == 0 || group.has_steps(grant.offset)
                    });
                (
                    most.is_some_and(|most| grant.attempt >= most),
                    has_steps && !mutant::is_broken(Mutant::StepsNotAnnounced),
                )
            });
            (group.map(|group| group.definition.clone()), marks.collect())
        };
        let backoff_ms = definition.as_ref().map_or(&[][..], |of| &of.settings.backoff_ms);
        let (mut jobs, mut unreadable) = (Vec::with_capacity(read.len()), None);
        for ((grant, found), (is_last, has_steps)) in read.iter().zip(loaded).zip(marks) {
            match found {
                Ok(Some(committed)) => jobs.push(Job {
                    is_last,
                    has_steps,
                    committed,
                    attempt: grant.attempt.try_into().unwrap_or(u32::MAX),
                    receipt: self.receipts.text(self.receipt(grant)),
                    ack_timeout_ms,
                    backoff_ms: backoff_after(grant.attempt, backoff_ms),
                }),
                Ok(None) => self.give_back(grant),
                Err(error) => {
                    self.replica.defer_unreadable(&self.key, self.receipt(grant));
                    unreadable = Some(error);
                }
            }
        }
        Ok((jobs, unreadable))
    }

    pub(super) fn give_back(&self, grant: &DeliveryGrant) {
        self.replica
            .local_members
            .post(&self.key, self.answer_action(grant, Verdict::Unsent));
    }

    pub(super) fn answer_action(&self, grant: &DeliveryGrant, verdict: Verdict) -> WorkAction {
        WorkAction::Answer {
            receipt: self.receipt(grant),
            verdict,
        }
    }

    fn receipt(&self, grant: &DeliveryGrant) -> Receipt {
        Receipt {
            consumer: self.consumer,
            offset: grant.offset,
            delivery: grant.sequence,
        }
    }
}

impl Replica {
    /// Returns a job to its group because this node cannot read the record. The delivery does not count as an attempt.
    pub(crate) fn defer_unreadable(&self, key: &Key, receipt: Receipt) {
        let verdict = Verdict::Defer {
            delay_ms: self
                .read_failures
                .delay()
                .as_millis()
                .try_into()
                .unwrap_or(u64::MAX),
            scope: DeferScope::Job,
        };
        self.local_members
            .post(key, WorkAction::Answer { receipt, verdict });
    }
}
