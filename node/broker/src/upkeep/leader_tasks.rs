//! Publishes the messages that the cluster itself must send: scheduled messages, expiry markers and NATS advisories.
//!
//! Applying a log entry cannot publish anything, so it only stores a *leader task* in the state. On the leader, this
//! module publishes each task's message when the task is due.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use wiber_protocol::{pattern::Pattern, rpc::PublishOutcome, stream_op::Fulfilment};
use wiber_state::{LeaderAction, LeaderTask, LeaderTaskName, Selector};

use crate::{
    jetstream::{
        advisory,
        error::ApiError,
        headers,
        routes::RouteCache,
        stream_target::{MessageDraft, StreamTarget, schedule},
        times::duration_text,
    },
    observe::counters::{Counters, increment_by},
    platform::pauses::yield_if_slice_used,
    replica::{Replica, leader::Leader},
    write::Stamper,
};

/// The limits of one commit of messages that the leader publishes by itself: their number, and their total size.
const TASKS_AT_ONCE: usize = 512;
const BYTES_AT_ONCE: usize = 256 << 10;
/// While tasks exist, the leader checks at least this often whether any is due. The leader also pauses this long after
/// a failure.
const PERIOD: Duration = Duration::from_millis(250);

/// Publishes the messages that the cluster sends by itself at a set time (*leader tasks*). Works only while this node
/// is the leader.
pub(crate) struct Scheduler {
    pub replica: Arc<Replica>,
    pub stamper: Arc<Stamper>,
    pub routes: Arc<RouteCache>,
    pub counters: Arc<Counters>,
}

impl Scheduler {
    /// Publishes the cluster's own messages, such as scheduled messages, as they become due. Runs forever.
    pub(crate) async fn run(self) {
        let (mut applied, mut last_error, mut failed) =
            (self.replica.watermarks.background_work(), None, BTreeSet::new());
        loop {
            applied.mark_unchanged();
            let first =
                (self.replica.state.read().streams.tasks.by_due_time().next()).map(|(_, task)| task.due_us());
            let Some(first_us) = first else {
                if applied.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let Leader::Own { term } = self.replica.leader() else {
                sleep(PERIOD).await;
                continue;
            };
            // Use the lower bound of the current time, so that no schedule fires early.
            let moment = self.stamper.moment();
            let now_us = if moment.synchronised {
                moment.corrected_us.saturating_sub_unsigned(moment.error_bound_us)
            } else {
                i64::MIN
            };
            if first_us > now_us {
                let time = PERIOD.min(Duration::from_micros(first_us.abs_diff(now_us)));
                drop(timeout(time, applied.changed()).await);
            } else if let Err(error) = Box::pin(self.fulfil_due(term, now_us, &mut failed)).await {
                if last_error.as_ref() != Some(&error) {
                    tracing::warn!(target: "nats", "cannot store schedules, markers or advisories, trying again: {}", error.description);
                }
                last_error = Some(error);
                sleep(PERIOD).await;
            }
        }
    }

    /// Publishes the messages of some due tasks. `failed` identifies the tasks that have failed before, by serial
    /// number. Those are retried only when no other task is due.
    async fn fulfil_due(&self, term: u64, now_us: i64, failed: &mut BTreeSet<u64>) -> Result<(), ApiError> {
        let replica = &*self.replica;
        let due: Vec<(LeaderTaskName, LeaderTask)> = {
            let state = replica.state.read();
            let due = state
                .streams
                .tasks
                .by_due_time()
                .take_while(|(_, task)| task.due_us() <= now_us);
            let is_copied = |stream: &str| {
                state
                    .streams
                    .import_state(stream)
                    .is_some_and(|copy| copy.is_open)
            };
            due.filter(|((stream, ..), task)| !failed.contains(&task.serial) && !is_copied(stream))
                .take(TASKS_AT_ONCE)
                .map(|(name, task)| (name.clone(), task.clone()))
                .collect()
        };
        if due.is_empty() {
            failed.clear();
        }
        let (routes, stamper) = (self.routes.current(replica), &*self.stamper);
        let (mut records, mut rollups, mut bytes, mut result) = (Vec::new(), Vec::new(), 0, Ok(()));
        for ((stream, kind, number), LeaderTask { serial, action }) in due {
            let Some(target) = routes.stream_by_name(&stream).filter(|_| bytes < BYTES_AT_ONCE) else {
                continue;
            };
            match self.draft(target, action, now_us).await {
                Ok(Some(mut draft)) => {
                    draft.timing().fulfils = Some(Fulfilment { kind, number, serial });
                    bytes += draft.subject.len() + draft.block.len() + draft.body.len();
                    rollups.extend(draft.rules.rollup.map(|_| stream));
                    records.push(target.build_record(draft, stamper, &stamper.moment()));
                }
                Ok(None) => {}
                Err(error) => {
                    failed.insert(serial);
                    result = Err(error);
                }
            }
            yield_if_slice_used().await;
        }
        if records.is_empty() {
            sleep(PERIOD).await;
            return result;
        }
        let outcomes = ApiError::require_committed(replica.publisher.commit(term, records).await)?;
        if !rollups.is_empty() {
            replica.await_rollups(&rollups).await;
        }
        let dropped = outcomes.iter().filter(|outcome| {
            matches!(
                outcome,
                PublishOutcome::Stream(_) | PublishOutcome::TooManyTracked
            )
        });
        increment_by(&self.counters.nats_dropped, dropped.count());
        result
    }

    /// Returns the message for a task, or `None` if its schedule was just deleted.
    async fn draft(
        &self,
        target: &StreamTarget,
        action: LeaderAction,
        now_us: i64,
    ) -> Result<Option<MessageDraft<'static>>, ApiError> {
        let replica = &self.replica;
        let mut draft;
        match action {
            LeaderAction::Advisory(advisory) => {
                draft = MessageDraft::new(
                    advisory.subject(),
                    Vec::new(),
                    advisory::json(&advisory, self.stamper.moment().corrected_us).into(),
                );
                target.transform_if_possible(&mut draft);
            }
            LeaderAction::Marker(subject) => {
                let ttl = duration_text(Duration::from_secs(
                    target.config.delete_marker_ttl_seconds().unwrap_or(1),
                ));
                let block = headers::with_headers(
                    Vec::new(),
                    &[
                        ("Nats-Marker-Reason", &"MaxAge"),
                        ("Nats-TTL", &ttl),
                        ("Nats-Rollup", &"sub"),
                    ],
                );
                draft = MessageDraft::new(subject.to_string(), block, Bytes::new());
                // The marker says that the subject's last message has expired. So store it only if the subject still
                // has no message.
                draft.rules.expect_subject = Pattern::new(&subject).ok().map(|subject| (subject, 0));
            }
            LeaderAction::Schedule { offset, due_us } => {
                let Some(mut content) = replica.read_offset(&target.name, offset).await? else {
                    return Ok(None);
                };
                let stored = MessageDraft::new(
                    headers::subject_of(&content).into_owned(),
                    headers::block_of_record(&content, &[]),
                    Bytes::new(),
                );
                if let Some(source) = stored
                    .header("Nats-Schedule-Source")
                    .and_then(|source| Pattern::new(&source).ok())
                    && let Some(offset) = replica
                        .last_matching_offset(Selector::for_subjects(&target.name, &[source]))
                        .await
                {
                    content = replica
                        .read_offset(&target.name, offset)
                        .await?
                        .unwrap_or(content);
                }
                draft = schedule::build_scheduled_message(&stored, &content, due_us, now_us)?;
                target.transform_if_possible(&mut draft);
            }
        }
        target.read_ttl(&mut draft)?;
        Ok(Some(draft))
    }
}
