//! `wiber queues purge` and `delete`. Each takes several commits, because dead and delayed jobs are stored separately
//! from the queue's other jobs.

use anyhow::{Context as _, bail};
use wiber_client::{Client, JobFilter, JobStatus, QUEUE_GROUP, Steering, TopicAction, TopicChange};
use wiber_state::dead_letter_topic;

pub(super) async fn purge(client: &Client, name: &str) -> anyhow::Result<()> {
    refuse_other_readers(client, name, Some(QUEUE_GROUP)).await?;
    let all = TopicAction::Purge {
        before: None,
        key: None,
    };
    client.change_topic(&TopicChange::new(name, all)).await?;
    let left = client.find_queue(name).await?.unwrap_or_default();
    for (state, count) in [
        (JobStatus::Delayed, left.scheduled),
        (JobStatus::Dead, left.counts.dead),
    ] {
        if count > 0 {
            cancel(client, name, state)
                .await
                .with_context(|| format!("{name} is purged, but {} jobs are left", state.word()))?;
        }
    }
    Ok(())
}

async fn cancel(client: &Client, name: &str, state: JobStatus) -> anyhow::Result<()> {
    let mut filter = JobFilter::default();
    filter.state = Some(state);
    loop {
        filter.next = client.steer_step(name, &filter, Steering::Cancel).await?.next;
        if filter.next.is_none() {
            return Ok(());
        }
    }
}

pub(super) async fn delete(client: &Client, name: &str) -> anyhow::Result<()> {
    let dead = dead_letter_topic(name, QUEUE_GROUP);
    refuse_other_readers(client, name, Some(QUEUE_GROUP)).await?;
    refuse_other_readers(client, &dead, None).await?;
    client
        .change_topic(&TopicChange::new(name, TopicAction::Delete))
        .await?;
    let left =
        || format!("{name} is deleted, but its dead jobs may be left; run `wiber topics delete {dead}`");
    if client.topic(&dead).await.with_context(left)?.is_some() {
        client
            .change_topic(&TopicChange::new(&dead, TopicAction::Delete))
            .await
            .with_context(left)?;
    }
    Ok(())
}

/// Fails if `topic` has a consumer group other than `own`, because that group would lose its records.
async fn refuse_other_readers(client: &Client, topic: &str, own: Option<&str>) -> anyhow::Result<()> {
    let groups = client.groups_detailed(Some(topic)).await?;
    if let Some(other) = groups
        .iter()
        .find(|of| of.topic == topic && Some(&*of.group) != own)
    {
        bail!(
            "nothing was deleted, because the group {} also reads {topic}; `wiber topics` purges or deletes a topic for all groups",
            other.group
        );
    }
    Ok(())
}
