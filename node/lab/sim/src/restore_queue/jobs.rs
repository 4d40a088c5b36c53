//! The users of the queue. Before the backup, they put jobs into every state. After the restore, they process the
//! restored jobs. No faults are injected meanwhile, so they can predict exactly which jobs must run.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use tokio::time::sleep;
use wiber_client::{
    Client, JobFailure, JobValue, NewJob, Order, Piece, QUEUE_GROUP, QueueChanges, Step, WorkerInfo,
};

use super::QUEUE;
use crate::{clients::Clients, cluster::Cluster, dice::Dice};

/// No simulation lasts this long.
const NEVER_MS: u64 = 3_600_000;
/// A queue that delivers nothing for this long counts as drained.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PlannedState {
    Done,
    Dead,
    Retrying,
    Running,
    /// The job sleeps until its children have ended.
    Parent,
    Waiting,
    Cancelled,
    Delayed,
    /// Cancelled during its delay.
    Withdrawn,
}

/// The jobs by their ids.
#[derive(Default)]
pub(super) struct Jobs {
    fates: BTreeMap<String, PlannedState>,
    children: BTreeMap<String, Vec<String>>,
}

fn client(cluster: &Cluster, number: u64) -> anyhow::Result<Client> {
    let (clients, mut worker) = (Clients::without_tasks(cluster, 0), WorkerInfo::default());
    clients.winding_down.store(true, Relaxed);
    (worker.name, worker.knows_steps) = ("mailer".to_owned(), true);
    Ok(clients.library_client("mailer", number).as_worker(worker)?)
}

impl Jobs {
    pub(super) fn ids(&self) -> Vec<String> {
        self.fates.keys().cloned().collect()
    }

    pub(super) async fn make(cluster: &Cluster, dice: &Dice) -> anyhow::Result<Self> {
        let (client, mut jobs, mut changes) = (client(cluster, 0)?, Self::default(), QueueChanges::default());
        changes.keep_done_ms = Some(NEVER_MS);
        let group = &mut changes.group;
        (group.ack_timeout_ms, group.backoff_ms) = (Some(NEVER_MS), Some(vec![NEVER_MS]));
        (group.lanes, group.order) = (Some(dice.pick(&[0, 1])), dice.permille(500).then_some(Order::Key));
        let priority = if group.order.is_some() {
            0
        } else {
            dice.pick(&[0, 1])
        };
        client.declare_queue(QUEUE, changes).await?;
        let count = dice.between(10, 20);
        let job = |key: u64| {
            let job = NewJob::new("m".repeat(dice.pick(&[1, 600])));
            job.key(format!("lane{}.{key}", key % 3))
                .priority(dice.pick(&[0, priority]))
        };
        let delivered = [
            PlannedState::Done,
            PlannedState::Dead,
            PlannedState::Retrying,
            PlannedState::Running,
            PlannedState::Parent,
        ];
        for (key, fate) in (0..count).zip(delivered.into_iter().cycle()) {
            Box::pin(client.enqueue(QUEUE, job(key))).await?;
            let size = if fate == PlannedState::Parent {
                dice.pick(&[1, 2, 9])
            } else {
                0
            };
            let parent = Box::pin(jobs.answer_next(&client, fate, size)).await?;
            for position in 0..size {
                let fate = if position % 2 == 0 {
                    PlannedState::Retrying
                } else {
                    PlannedState::Done
                };
                let child = Box::pin(jobs.answer_next(&client, fate, 0)).await?;
                jobs.children.entry(parent.clone()).or_default().push(child);
            }
        }
        // These jobs reuse the keys of the earlier jobs, so some of them wait for a locked key.
        let undelivered = [
            PlannedState::Waiting,
            PlannedState::Cancelled,
            PlannedState::Delayed,
            PlannedState::Withdrawn,
        ];
        for (key, fate) in (0..count).zip(undelivered.into_iter().cycle()) {
            let mut job = job(key);
            if matches!(fate, PlannedState::Delayed | PlannedState::Withdrawn) {
                job = job.delay(Duration::from_millis(NEVER_MS));
            }
            let job = Box::pin(client.enqueue(QUEUE, job)).await?;
            if matches!(fate, PlannedState::Cancelled | PlannedState::Withdrawn) {
                job.cancel().await?;
            }
            jobs.fates.insert(job.id().to_owned(), fate);
        }
        // Wait for the leader to write the dead letters.
        sleep(IDLE_TIMEOUT / 2).await;
        Ok(jobs)
    }

    /// Pulls a job, brings it into its planned state, and returns its id.
    async fn answer_next(
        &mut self,
        client: &Client,
        fate: PlannedState,
        children: usize,
    ) -> anyhow::Result<String> {
        let group = client.group(QUEUE, QUEUE_GROUP);
        let job = group
            .pull(1, IDLE_TIMEOUT)
            .await?
            .pop()
            .context("no job is delivered")?;
        let (receipt, failure) = (
            job.receipt.as_deref().unwrap_or_default(),
            JobFailure::new("bounced"),
        );
        match fate {
            PlannedState::Done => {
                _ = Box::pin(group.done(receipt, &JobValue::new(job.id.clone()), &[], None)).await?;
            }
            PlannedState::Dead => group.fail(receipt, &failure.reject()).await?,
            PlannedState::Retrying => group.fail(receipt, &failure).await?,
            PlannedState::Parent => {
                let piece = Piece {
                    from: 0,
                    has_more: false,
                    is_detached: false,
                };
                let children: Vec<_> = (0..children).map(|_| NewJob::new("child").to(QUEUE)).collect();
                Box::pin(group.step(receipt, &Step::join("parts", piece, children))).await?;
            }
            _ => {}
        }
        self.fates.insert(job.id.clone(), fate);
        Ok(job.id.clone())
    }

    /// Resumes the restored queue and processes its jobs. Fails unless each unfinished job runs exactly once, and no
    /// job runs too early.
    pub(super) async fn drain_restored_queue(&self, cluster: &Cluster, queue: &str) -> anyhow::Result<()> {
        let client = client(cluster, 1)?;
        let group = client.group(queue, QUEUE_GROUP);
        let with = |fates: &[PlannedState]| -> BTreeSet<_> {
            self.fates
                .keys()
                .filter(|id| fates.contains(&self.fates[*id]))
                .cloned()
                .collect()
        };
        let mut due = BTreeSet::new();
        let mut work = async |further: BTreeSet<String>| {
            due.extend(further);
            while let Some(job) = group.pull(1, IDLE_TIMEOUT).await?.pop() {
                let has_open_child = self
                    .children
                    .get(&job.id)
                    .into_iter()
                    .flatten()
                    .any(|id| due.contains(id));
                ensure!(
                    due.remove(&job.id) && !has_open_child,
                    "the job {} must not run now: {:?}",
                    job.id,
                    self.fates.get(&job.id)
                );
                group
                    .finish(job.receipt.as_deref().unwrap_or_default(), &[])
                    .await?;
            }
            Ok(due.clone())
        };
        work(BTreeSet::new()).await?;
        group.resume().await?;
        work(with(&[PlannedState::Waiting, PlannedState::Running])).await?;
        for id in with(&[PlannedState::Retrying, PlannedState::Delayed]) {
            client.job(queue, &id).retry().await?;
        }
        let left = work(with(&[
            PlannedState::Retrying,
            PlannedState::Delayed,
            PlannedState::Parent,
        ]))
        .await?;
        ensure!(left.is_empty(), "these undone jobs never run: {left:?}");
        Ok(())
    }
}
