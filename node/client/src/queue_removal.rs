//! Purges and deletes a queue. Each takes several commits, because dead and delayed jobs are stored separately from the
//! queue's other jobs.

use wiber_protocol::{
    job::{JobFilter, JobStatus},
    jobs::QUEUE_GROUP,
    queue_list::QueueRow,
    topic_op::TopicAction,
};

use crate::{Client, ReadError, TopicChange, TopicError, WorkError};

/// Why a queue was not purged or deleted, or only in part.
#[derive(Debug, thiserror::Error)]
pub enum RemovalError {
    /// No queue has this name. A topic of this name stays as it is.
    #[error("there is no such queue")]
    NoQueue,
    /// The queue could not be looked up. Nothing was deleted.
    #[error(transparent)]
    Lookup(#[from] WorkError),
    /// Another consumer group would lose its records.
    #[error(
        "nothing was deleted, because the group {group} also reads {topic}; delete that group first, or purge or delete the topic for all groups"
    )]
    OtherReader {
        /// The queue's topic, or its dead-letter topic.
        topic: String,
        /// The other group.
        group: String,
    },
    /// Topics or groups could not be listed. Nothing was deleted.
    #[error(transparent)]
    Listing(#[from] ReadError),
    /// The queue's topic was not changed, or that is unknown.
    #[error(transparent)]
    Change(#[from] TopicError),
    /// The queue's topic is purged, but the other jobs were not cancelled.
    #[error("the queue is purged, but running, delayed or dead jobs may be left, so purge it again: {0}")]
    JobsLeft(WorkError),
    /// The queue is deleted, but its dead-letter topic was not.
    #[error(
        "the queue is deleted, but its dead jobs may be left in the topic {topic} ({error}); to remove them, delete the queue again"
    )]
    DeadTopicLeft {
        /// The dead-letter topic.
        topic: String,
        /// Why the topic was not deleted.
        error: TopicError,
    },
}

/// Cancels all jobs of `queue`, including the running, delayed and dead ones, and deletes the done ones.
pub async fn purge(client: &Client, queue: &str) -> Result<(), RemovalError> {
    client.find_queue(queue).await?.ok_or(RemovalError::NoQueue)?;
    refuse_other_readers(client, queue, Some(QUEUE_GROUP)).await?;
    client.change_topic(&TopicChange::purge_with_jobs(queue)).await?;
    cancel_remaining(client, queue)
        .await
        .map_err(RemovalError::JobsLeft)
}

/// Cancels the jobs that the purge leaves, which are the dead ones. Dead jobs come last, because a running job can die meanwhile.
async fn cancel_remaining(client: &Client, queue: &str) -> Result<(), WorkError> {
    for state in [JobStatus::Running, JobStatus::Delayed, JobStatus::Dead] {
        let left = client.find_queue(queue).await?.unwrap_or_default();
        if QueueRow::new(left, None).counts.of(state) > 0 {
            let mut filter = JobFilter::default();
            filter.state = Some(state);
            client.cancel_matching(queue, &filter).await?;
        }
    }
    Ok(())
}

/// Deletes `queue` with its jobs, settings and schedules, and then its dead-letter topic `dead_topic`. If only that
/// topic is left, deletes it, so a repeated call completes an interrupted one.
pub async fn delete(client: &Client, queue: &str, dead_topic: &str) -> Result<(), RemovalError> {
    let exists = client.find_queue(queue).await?.is_some();
    if !exists && (client.topic(queue).await?.is_some() || client.topic(dead_topic).await?.is_none()) {
        return Err(RemovalError::NoQueue);
    }
    refuse_other_readers(client, dead_topic, None).await?;
    let deletion = |topic| TopicChange::new(topic, TopicAction::Delete);
    if exists {
        refuse_other_readers(client, queue, Some(QUEUE_GROUP)).await?;
        client.change_topic(&deletion(queue)).await?;
    }
    // Skip a missing topic, because the user may lack the right to delete it. If the lookup fails, try the deletion.
    if client.topic(dead_topic).await != Ok(None) {
        let deleted = client.change_topic(&deletion(dead_topic)).await;
        deleted.map_err(|error| RemovalError::DeadTopicLeft {
            topic: dead_topic.to_owned(),
            error,
        })?;
    }
    Ok(())
}

/// Fails if `topic` has a consumer group other than `own`.
async fn refuse_other_readers(client: &Client, topic: &str, own: Option<&str>) -> Result<(), RemovalError> {
    let groups = client.groups(Some(topic)).await?;
    let other = groups
        .iter()
        .find(|of| of.topic == topic && Some(&*of.group) != own);
    other.map_or(Ok(()), |other| {
        Err(RemovalError::OtherReader {
            topic: topic.to_owned(),
            group: other.group.clone(),
        })
    })
}
