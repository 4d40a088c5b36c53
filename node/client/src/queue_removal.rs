//! Purges and deletes a queue. Each takes several commits, because dead and delayed jobs are stored separately from the
//! queue's other jobs.

use wiber_protocol::{
    job::{JobFilter, JobStatus},
    jobs::QUEUE_GROUP,
    topic_op::TopicAction,
};

use crate::{Client, ReadError, TopicChange, TopicError, WorkError};

/// Why a queue was not purged or deleted, or only in part.
#[derive(Debug, thiserror::Error)]
pub enum RemovalError {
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
    /// The topic's groups could not be listed. Nothing was deleted.
    #[error(transparent)]
    Listing(#[from] ReadError),
    /// The queue's topic was not changed, or that is unknown.
    #[error(transparent)]
    Change(#[from] TopicError),
    /// The queue's topic is purged, but the other jobs were not cancelled.
    #[error("the queue is purged, but delayed or dead jobs may be left, so purge it again: {0}")]
    JobsLeft(WorkError),
    /// The queue is deleted, but its dead-letter topic was not.
    #[error("the queue is deleted, but its dead jobs may be left, so delete the topic {topic}: {reason}")]
    DeadTopicLeft {
        /// The dead-letter topic.
        topic: String,
        /// Why the topic was not deleted.
        reason: String,
    },
}

/// Cancels all jobs of `queue`, including the delayed and dead ones, and deletes the done ones.
pub async fn purge(client: &Client, queue: &str) -> Result<(), RemovalError> {
    refuse_other_readers(client, queue, Some(QUEUE_GROUP)).await?;
    let all = TopicAction::Purge {
        before: None,
        key: None,
    };
    client.change_topic(&TopicChange::new(queue, all)).await?;
    cancel_delayed_and_dead(client, queue)
        .await
        .map_err(RemovalError::JobsLeft)
}

async fn cancel_delayed_and_dead(client: &Client, queue: &str) -> Result<(), WorkError> {
    let left = client.find_queue(queue).await?.unwrap_or_default();
    for (state, count) in [
        (JobStatus::Delayed, left.scheduled),
        (JobStatus::Dead, left.counts.dead),
    ] {
        if count > 0 {
            let mut filter = JobFilter::default();
            filter.state = Some(state);
            client.cancel_matching(queue, &filter).await?;
        }
    }
    Ok(())
}

/// Deletes `queue` with its jobs, settings and schedules, and then its dead-letter topic `dead_topic`.
pub async fn delete(client: &Client, queue: &str, dead_topic: &str) -> Result<(), RemovalError> {
    refuse_other_readers(client, queue, Some(QUEUE_GROUP)).await?;
    refuse_other_readers(client, dead_topic, None).await?;
    let deletion = |topic| TopicChange::new(topic, TopicAction::Delete);
    let deleted = client.change_topic(&deletion(queue)).await;
    deleted.map_err(|error| match error {
        TopicError::Unknown(reason) => TopicError::Unknown(format!(
            "{reason}; if the queue is gone, also delete the topic {dead_topic}"
        )),
        other => other,
    })?;
    let left = |reason: String| RemovalError::DeadTopicLeft {
        topic: dead_topic.to_owned(),
        reason,
    };
    // Delete the dead-letter topic only if it exists, because the user might lack the right to delete it.
    let found = client.topic(dead_topic).await;
    if found.map_err(|error| left(error.to_string()))?.is_some() {
        let deleted = client.change_topic(&deletion(dead_topic)).await;
        deleted.map_err(|error| left(error.to_string()))?;
    }
    Ok(())
}

/// Fails if `topic` has a consumer group other than `own`.
async fn refuse_other_readers(client: &Client, topic: &str, own: Option<&str>) -> Result<(), RemovalError> {
    let groups = client.groups_detailed(Some(topic)).await?;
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
