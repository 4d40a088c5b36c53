//! Changes to a consumer group: acknowledge records, delete the group, move its position.
//!
//! Any node accepts these commands. If a node does not answer, the client resends an acknowledgement, but never a
//! deletion or a seek. Repeating those could undo changes that other clients have made meanwhile.

use std::{ops::RangeInclusive, time::Duration};

use tokio::time::Instant;
use wiber_protocol::{
    command::Command,
    line::{LineError, Reply},
};

use super::{MemberHandle, deliveries::Outdated};
use crate::{
    Client,
    attempts::{GaveUp, Idempotency, Outcome},
    dialer::ClusterId,
    link::Answer,
};

/// How long [`crate::Member::ack`] retries.
pub const DEFAULT_ACK_DEADLINE: Duration = Duration::from_secs(10);

/// Why an acknowledgement or another change to a group failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AckError {
    /// The group has not delivered this record, so it cannot be acknowledged. This error is also returned if the record's
    /// cluster or topic has been replaced since the delivery.
    #[error("the group has not delivered offset {offset}")]
    NotDelivered {
        /// The offset of the record that was not delivered.
        offset: u64,
    },
    /// The group does not exist, or was deleted.
    #[error("there is no such group")]
    NoSuchGroup,
    /// The request is invalid, for example because of an invalid topic name, or access was denied.
    #[error("{0}")]
    Rejected(String),
    /// It is unknown whether the group was changed, and the change can still happen later.
    ///
    /// An acknowledgement can safely be sent again. Before you repeat a seek or a deletion, check the group with
    /// [`Client::groups`].
    ///
    /// The text lists each node's error. The nodes that might have made the change come first.
    #[error("it is not known whether the group was changed: {0}")]
    Unknown(String),
    /// The deadline passed, and the group was certainly not changed. The text lists each node's error, and starts with
    /// the nodes that answered.
    #[error("no node could change the group: {0}")]
    Unavailable(String),
}

impl From<GaveUp> for AckError {
    fn from(why: GaveUp) -> Self {
        match why {
            GaveUp::Denied(reason) => Self::Rejected(reason),
            GaveUp::Unknown(reason) => Self::Unknown(reason),
            GaveUp::Unavailable(reason) => Self::Unavailable(reason),
        }
    }
}

impl From<LineError> for AckError {
    fn from(error: LineError) -> Self {
        Self::Rejected(error.to_string())
    }
}

impl From<Outdated> for AckError {
    fn from(Outdated { offset }: Outdated) -> Self {
        Self::NotDelivered { offset }
    }
}

impl MemberHandle {
    /// Acknowledges `offsets` in the cluster that delivered these records. `id` is the id of the last record, if the
    /// caller knows it.
    pub(super) async fn ack_delivered(
        &self,
        offsets: RangeInclusive<u64>,
        id: Option<&str>,
        deadline: Duration,
    ) -> Result<(), AckError> {
        let cluster = self.deliveries.cluster_for_ack(*offsets.end(), id)?;
        self.client
            .ack_in_cluster(cluster, &self.topic, &self.group, offsets, deadline)
            .await
    }
}

impl Client {
    /// Acknowledges the records with these offsets, with retries for up to `deadline`. Records that are already
    /// acknowledged are not changed.
    ///
    /// A member should use [`MemberHandle::ack_offsets`], which refuses the offsets of a cluster that was replaced.
    ///
    /// # Errors
    /// See [`AckError`].
    pub async fn ack(
        &self,
        topic: &str,
        group: &str,
        offsets: RangeInclusive<u64>,
        deadline: Duration,
    ) -> Result<(), AckError> {
        self.ack_in_cluster(self.inner.dialer.cluster(), topic, group, offsets, deadline)
            .await
    }

    async fn ack_in_cluster(
        &self,
        cluster: Option<ClusterId>,
        topic: &str,
        group: &str,
        offsets: RangeInclusive<u64>,
        deadline: Duration,
    ) -> Result<(), AckError> {
        let command = Command::Ack {
            topic,
            group,
            first: *offsets.start(),
            last: *offsets.end(),
        };
        tokio::select! {
            biased;
            () = self.inner.dialer.await_cluster_change(cluster.clone()) => Err(AckError::NotDelivered { offset: *offsets.start() }),
            acked = self.change_group(cluster.as_ref(), &command, deadline) => acked,
        }
    }

    /// Deletes a group and its position. Its members get [`crate::MemberEvent::Ended`].
    ///
    /// Retries for up to `deadline`, but not if a node may already have deleted the group: a second attempt could
    /// delete a new group of the same name.
    ///
    /// # Errors
    /// See [`AckError`]. [`AckError::Unknown`] is returned as soon as an attempt gets no answer.
    pub async fn delete_group(&self, topic: &str, group: &str, deadline: Duration) -> Result<(), AckError> {
        self.change_group(None, &Command::DeleteGroup { topic, group }, deadline)
            .await
    }

    /// Moves a group's position to an offset. The group then delivers all records from this offset on, even those that
    /// were already acknowledged. It skips records that retention has deleted. An offset beyond the topic's end moves
    /// the group to the next new record.
    ///
    /// In a queue, jobs that had already ended are redelivered without their unique names. So such a job can run at the
    /// same time as another job with the same unique name.
    ///
    /// Retries for up to `deadline`, but not if a node might already have moved the position: a second attempt would
    /// undo the acknowledgements made since then.
    ///
    /// # Errors
    /// See [`AckError`]. [`AckError::Unknown`] is returned as soon as an attempt gets no answer.
    pub async fn seek_group(
        &self,
        topic: &str,
        group: &str,
        next_offset: u64,
        deadline: Duration,
    ) -> Result<(), AckError> {
        let command = Command::SeekGroup {
            topic,
            group,
            next_offset,
        };
        self.change_group(None, &command, deadline).await
    }

    async fn change_group(
        &self,
        cluster: Option<&ClusterId>,
        command: &Command<'_>,
        deadline: Duration,
    ) -> Result<(), AckError> {
        let mut line = Vec::new();
        command.write(&mut line)?;
        let repeat = match command {
            Command::Ack { .. } => Idempotency::Idempotent,
            _ => Idempotency::NotIdempotent,
        };
        let judge = |answer: &Answer, may_be_done| match Reply::parse(&answer.reply) {
            Some(Reply::Acked { .. } | Reply::GroupDeleted { .. } | Reply::GroupMoved { .. }) => {
                Outcome::Done(Ok(()))
            }
            Some(Reply::NotDelivered { offset }) => Outcome::Done(Err(AckError::NotDelivered { offset })),
            Some(Reply::NoSuchGroup { .. }) => Outcome::Done(Err(AckError::NoSuchGroup)),
            // Report `Unknown`, because an earlier attempt may have succeeded before the user lost the access right.
            Some(Reply::Refused { .. }) if may_be_done => {
                Outcome::Done(Err(AckError::Unknown(answer.reply.clone())))
            }
            Some(Reply::Refused { .. }) => Outcome::Done(Err(AckError::Rejected(answer.reply.clone()))),
            _ => self.inner.judge_failure(&answer.reply),
        };
        let until = Instant::now() + deadline;
        self.inner
            .retry_in_cluster(cluster, &line.into(), repeat, until, judge)
            .await?
    }
}
