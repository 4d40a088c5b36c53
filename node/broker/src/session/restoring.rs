//! Commits the records that `wiber restore --topic` sends to restore topics (`wiber_protocol::restore`).
//!
//! These records set the internal state of groups and jobs, and can name any user as a job's owner. So a restore needs
//! all rights for all topics.

use tokio::time::Instant;
use wiber_protocol::{
    job_op::{JobOutcome, NOTES_TOPIC},
    line::check_topic,
    record::{Batch, LARGEST_BODY_BYTES, Record},
    restore::{Request, Restored, Standing},
    rpc::PublishOutcome,
};
use wiber_telemetry::audit::{Entry, Outcome};

use super::{Session, streams::LEADER_TIMEOUT};
use crate::{
    broker::Route,
    refusal::AccessError,
    rights::{ClusterRight, Forbidden, TopicRight},
    write::{BATCH_BYTES, BATCH_RECORDS, PublishResult},
};

/// Why the node did not carry out a restore request.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("{0}")]
    Forbidden(String),
    /// The same request may succeed later, or at another node.
    #[error("{0}")]
    NotNow(String),
    #[error("{0}")]
    Refused(String),
}

impl<E: Into<AccessError>> From<E> for RestoreError {
    fn from(error: E) -> Self {
        match error.into() {
            AccessError::Forbidden(reason) => Self::Forbidden(reason.to_string()),
            other => Self::NotNow(other.to_string()),
        }
    }
}

const RECORDS_MISMATCH_MESSAGE: &str = "the records do not fit the restore; use a `wiber` of the nodes' version, and restore a dead-letter topic that is in use under another name";

impl Session {
    /// Fails unless the user has the rights to restore topics. A port calls this before it reads the request's body, so
    /// that it does not read a large request only to refuse it.
    pub fn check_restorer(&self) -> Result<(), Forbidden> {
        let checked = self
            .rights
            .check_cluster(ClusterRight::Backup)
            .and_then(|()| self.rights.check_topic(TopicRight::Publish, ">"));
        checked.inspect_err(|error| self.audit("restore topic", "-").end(Outcome::refused(error)))
    }

    /// Commits the batches of records in a restore request.
    pub async fn restore(&self, request: Request) -> Result<Standing, RestoreError> {
        self.check_restorer()?;
        let batches: Option<Vec<_>> = request
            .batches
            .into_iter()
            .map(|bytes| self.stamped_batch(bytes))
            .collect();
        let batches = batches.ok_or_else(|| RestoreError::Refused(RECORDS_MISMATCH_MESSAGE.to_owned()))?;
        let first = batches.first().and_then(|batch| batch.first());
        let restored = first.and_then(|record| record.extras().restored.as_deref().cloned());
        let entry = self.audit_restore(
            first.map_or("-", |record| &record.topic),
            restored.as_ref().map(|of| of.number),
        );
        let result = Box::pin(self.commit_restored(batches, restored)).await;
        entry.end(match &result {
            Ok(_) => Outcome::Done(None),
            Err(RestoreError::NotNow(_)) => Outcome::Unknown,
            Err(error) => Outcome::refused(error),
        });
        result
    }

    fn audit_restore(&self, topic: &str, number: Option<u64>) -> Entry {
        let mut entry = self.audit(
            if number == Some(Restored::ABORT) {
                "give up restore"
            } else {
                "restore topic"
            },
            topic,
        );
        if !matches!(number, Some(0 | Restored::ABORT)) {
            entry.mark_routine();
        }
        entry
    }

    /// Decodes a batch, and stamps its records with the arrival time and a Lamport time. Messages keep their original
    /// publish times. Returns `None` if the batch is invalid, or has a record that does not belong in a restore.
    fn stamped_batch(&self, bytes: bytes::Bytes) -> Option<Vec<Record>> {
        let fits = bytes.len() <= LARGEST_BODY_BYTES + 2 * BATCH_BYTES
            && Batch::count(bytes.clone()).ok()? <= BATCH_RECORDS as u64;
        let (stamper, mut records) = (
            self.broker.stamper(),
            fits.then(|| Batch::decode(bytes).ok())??.records,
        );
        let moment = stamper.moment();
        for record in &mut records {
            let extras = record.extras();
            let is_part = !(extras.is_change() || extras.with_next)
                && (record.group_op.is_none() && extras.schedule_op.is_none())
                && (extras.job_op.is_none() || extras.terms().is_some())
                && (check_topic(&record.topic).is_ok() || *record.topic == *NOTES_TOPIC);
            is_part.then_some(())?;
            record.extras.as_mut()?.restored.as_mut()?.arrived_us = moment.corrected_us;
            record.lamport = stamper.stamped(&moment, record.topic.clone()).lamport;
        }
        (!records.is_empty()).then_some(records)
    }

    async fn commit_restored(
        &self,
        batches: Vec<Vec<Record>>,
        first: Option<Restored>,
    ) -> Result<Standing, RestoreError> {
        self.strong_replica().await?;
        let Some(first) = first else {
            return Ok(Standing::Absent);
        };
        for records in batches {
            let _memory = self
                .input_budget()
                .reserve_for_publishes(records.iter().map(Record::size_bytes).sum())
                .await;
            let outcomes = match self
                .commit(records, Route::Working(Instant::now() + LEADER_TIMEOUT))
                .await
            {
                PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) => outcomes,
                PublishResult::NoRoom => {
                    return Err(RestoreError::NotNow(
                        "a disk is full; `wiber status` names it".to_owned(),
                    ));
                }
                _ => {
                    return Err(RestoreError::NotNow(
                        "no leader has confirmed the records".to_owned(),
                    ));
                }
            };
            if outcomes.first() == Some(&PublishOutcome::TopicExists) {
                let taken = self
                    .strong_replica()
                    .await?
                    .state
                    .read()
                    .topic_blocking_restore(&first);
                return Err(RestoreError::Refused(format!(
                    "the cluster has `{}` with messages, jobs or schedules; restore under another name with --as, or delete them with --replace",
                    taken.as_deref().unwrap_or("that name")
                )));
            }
            outcomes.into_iter().try_for_each(check_restore_outcome)?;
        }
        Ok(self
            .strong_replica()
            .await?
            .state
            .read()
            .restores
            .restore_status(first.token))
    }
}

fn check_restore_outcome(outcome: PublishOutcome) -> Result<(), RestoreError> {
    let reason = match outcome {
        PublishOutcome::Published { .. }
        | PublishOutcome::TopicChanged { .. }
        | PublishOutcome::Duplicate { .. }
        | PublishOutcome::Job(JobOutcome::NoteDropped) => return Ok(()),
        PublishOutcome::TopicBusy => {
            return Err(RestoreError::NotNow(
                "the topic is still being deleted".to_owned(),
            ));
        }
        PublishOutcome::NoSuchTopic => {
            "the topic was deleted meanwhile, or another restore has taken it over"
        }
        PublishOutcome::DeleteDenied => {
            "a topic of that name has the setting deny-delete; turn it off, or restore under another name with --as"
        }
        PublishOutcome::TooManyTopics => {
            "the cluster has the maximum number of topics; delete some or raise the limit"
        }
        PublishOutcome::TooManyTracked => {
            "the cluster takes no more records with a key or a time to live; purge some or raise the limit"
        }
        PublishOutcome::TooManyDelayed => {
            "the cluster takes no more delayed messages; cancel some or raise the limit"
        }
        PublishOutcome::TooManyGroups => "the cluster would have too many groups; delete some",
        PublishOutcome::Schedule(_) => "the cluster would have too many schedules; delete some",
        PublishOutcome::Job(_) => {
            "the cluster would have too many sleeping jobs, steps or children; cancel some"
        }
        PublishOutcome::TopicFull => {
            "too many restores are unfinished, or the groups take more than 256 MiB; restore fewer topics at once"
        }
        _ => RECORDS_MISMATCH_MESSAGE,
    };
    Err(RestoreError::Refused(reason.to_owned()))
}
