//! The actions of `wiber queues` that apply to an existing queue.

use anyhow::bail;
use clap::Subcommand;
use serde_json::json;
use wiber_client::{
    Client, JobStatus, JobsToRun, QUEUE_GROUP, Queue,
    queue_removal::{self, RemovalError},
};
use wiber_protocol::queue_list::QueueRow;
use wiber_state::dead_letter_topic;

use super::texts;
use crate::{
    exit::{UsageError, one_line, usage_error},
    exit_codes,
    format::{print_json, zoned_time},
    groups::{
        jobs::{Consumer, Harms},
        lanes::{LaneChange, LanesAction},
    },
    jobs::queue::QueueName,
    output::{print, warn},
};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum QueueAction {
    /// Show the jobs by state, the number of workers and the settings of a queue
    #[command(after_help = exit_codes!("if the queue was shown", "if it does not exist or no node answered"))]
    Show(QueueName),
    /// Start no further jobs. Running jobs end as usual, and new jobs are still accepted
    #[command(after_help = exit_codes!("if the queue is paused", "if not"))]
    Pause(QueueName),
    /// End a pause
    #[command(after_help = exit_codes!("if the queue is not paused", "if it may be"))]
    Resume {
        #[command(flatten)]
        queue: QueueName,
        /// Also end the delays that workers have requested for the queue and its lanes, and run all retrying jobs now
        #[arg(long)]
        now: bool,
    },
    /// Cancel all jobs, including running, delayed and dead ones, and delete the done ones. Settings and schedules stay
    #[command(after_help = exit_codes!("if the queue was emptied", "if not"))]
    Purge {
        #[command(flatten)]
        queue: QueueName,
        /// Confirm the deletion, which cannot be undone
        #[arg(short, long)]
        yes: bool,
    },
    /// Delete a queue with its jobs, settings and schedules. Stop its workers first, or they create it again
    #[command(after_help = exit_codes!("if the queue was deleted", "if not, or if it does not exist"))]
    Delete {
        #[command(flatten)]
        queue: QueueName,
        /// Confirm the deletion, which cannot be undone
        #[arg(short, long)]
        yes: bool,
    },
    /// List the lanes of a queue: what waits, what runs, and why it waits
    #[command(after_help = exit_codes!("if the lanes were listed", "if not"))]
    Lanes(QueueName),
    /// Give one lane a weight, limits or a pause of its own
    #[command(after_help = exit_codes!("if the lane has these settings", "if not"))]
    Lane {
        #[command(flatten)]
        queue: QueueName,
        #[command(flatten)]
        change: LaneChange,
    },
    /// Take a queue off the list of what needs attention. Lost and dead jobs are hidden until there are new ones. Other
    /// problems are hidden for 24 hours
    #[command(after_help = exit_codes!("if these harms are dismissed, and no others", "if not"))]
    Dismiss {
        #[command(flatten)]
        queue: QueueName,
        #[command(flatten)]
        harms: Harms,
    },
}

impl QueueAction {
    pub(super) fn check(&self) -> Result<(), UsageError> {
        let (queue, deleted) = match self {
            Self::Purge { queue, yes: false } => (queue, "jobs"),
            Self::Delete { queue, yes: false } => (queue, "jobs, settings and schedules"),
            _ => return Ok(()),
        };
        Err(usage_error(format!(
            "this deletes the {deleted} of {} for ever; add --yes to confirm",
            queue.name
        )))
    }

    pub(super) async fn run(&self, client: &Client, is_json: bool) -> anyhow::Result<()> {
        let (Self::Show(queue)
        | Self::Pause(queue)
        | Self::Resume { queue, .. }
        | Self::Lanes(queue)
        | Self::Purge { queue, .. }
        | Self::Delete { queue, .. }
        | Self::Lane { queue, .. }
        | Self::Dismiss { queue, .. }) = self;
        let name = &queue.name;
        let found = match client.find_queue(name).await? {
            Some(found) => found,
            // An interrupted deletion can leave the dead jobs of a queue that is gone.
            None if matches!(self, Self::Delete { .. }) => Queue::default(),
            None => bail!(queue.queue_not_found_text()),
        };
        let (group, of) = (client.group(name, QUEUE_GROUP), Consumer::of_queue(name));
        let action = match self.clone() {
            Self::Show(_) if is_json => return print_json(&found),
            Self::Show(_) => return print(&details(&found)).map(drop),
            Self::Lanes(_) => return LanesAction::Lanes(of).apply(client, is_json).await,
            Self::Lane { change, .. } => {
                return LanesAction::Lane { of, change }.apply(client, is_json).await;
            }
            Self::Pause(_) => group.pause().await.map(|()| "paused")?,
            Self::Resume { now, .. } => {
                group.resume().await?;
                if now {
                    group.run(JobsToRun::All).await?;
                } else if let Some(until) = found.deferred_until_ms.map(zoned_time) {
                    warn(&format!(
                        "a worker has deferred the queue until {until}; add --now to end that"
                    ));
                }
                "resumed"
            }
            Self::Dismiss { harms, .. } => group.dismiss(&harms.parse_harms()).await.map(|()| "dismissed")?,
            Self::Purge { .. } => queue_removal::purge(client, name).await.map(|()| "purged")?,
            Self::Delete { .. } => {
                match queue_removal::delete(client, name, &dead_letter_topic(name, QUEUE_GROUP)).await {
                    Err(RemovalError::NoQueue) => bail!(queue.queue_not_found_text()),
                    deleted => deleted.map(|()| "deleted")?,
                }
            }
        };
        if is_json {
            print_json(&json!({"queue": name, "action": action}))
        } else {
            print(&format!("{action} {}\n", one_line(name))).map(drop)
        }
    }
}

fn details(queue: &Queue) -> String {
    let line = |name: &str, value: String| format!("{name:<15} {value}\n");
    let counts = QueueRow::new(queue.clone(), None).counts;
    let mut text = line("queue", one_line(&queue.name)) + &line("workers", queue.workers.to_string());
    text.extend(
        JobStatus::ALL
            .iter()
            .map(|state| line(state.word(), counts.of(*state).to_string())),
    );
    text.extend(
        queue
            .deferred_until_ms
            .map(|ms| line("deferred until", zoned_time(ms))),
    );
    text + &line("settings", texts::settings(queue)) + &texts::notes(queue)
}
