//! Handles client requests about consumer groups. A worker's answer to a job is not handled here: it is an ordinary
//! record and goes to [`Broker::submit`].

mod joining;
pub(super) mod pulling;
mod settling;
mod steering;

use std::{convert::Infallible, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    job::WorkerInfo,
    job_op::JobOp,
    line::{GroupDetails, SubscribeStart},
    pattern::Pattern,
    record::Record,
    revocation::Sender,
    rpc::PublishOutcome,
    work::{GroupChanges, GroupConfig},
    work_op::{WorkAction, WorkOutcome},
};
use wiber_state::{Key, Kind, State};
use wiber_telemetry::audit::Entry;

pub use self::joining::Joining;
use super::{Broker, Route};
use crate::{
    read::{own_writes::OwnWrites, start::StartError},
    refusal::GroupRefusal,
    replica::{Replica, leader::Leader},
    write::{PublishResult, purpose},
};

/// Maximum number of queued background changes that `commit_posts` commits at once.
const MAX_POSTS_PER_COMMIT: usize = 256;
const POST_RETRY_PAUSE: Duration = Duration::from_millis(50);

fn exists(state: &State, key: &Key) -> bool {
    state.consumers.get(key).is_some()
}

/// Returns whether the group already has all the setting values in `changes`. Returns `None` if the group does not
/// exist.
fn has_settings(replica: &Replica, key: &Key, changes: &GroupChanges) -> Option<bool> {
    let state = replica.state.read();
    let settings = &state.consumers.get(key)?.definition.settings;
    Some(settings.clone().with(&changes.values()) == *settings)
}

fn only_outcome(result: PublishResult) -> Result<PublishOutcome, GroupRefusal> {
    let outcomes = GroupRefusal::committed_outcomes(result)?;
    outcomes.first().copied().ok_or(GroupRefusal::Unknown)
}

/// Handles one client's group requests. Their records carry the id of the client's connection. So revoking the
/// connection also stops a request that has made only some of its commits.
#[derive(Clone, Copy)]
pub(crate) struct GroupRequests<'a> {
    broker: &'a Broker,
    sender: Option<Sender>,
    worker: Option<&'a Mutex<Option<Arc<WorkerInfo>>>>,
}

impl Broker {
    /// Returns the groups and NATS consumers of the matching topics, sorted by topic. Only the leader fills in the
    /// member counts. A client can use this to recognise the leader's list, which is the most up to date.
    pub(crate) async fn group_lines(
        &self,
        replica: &Replica,
        pattern: Option<&Pattern>,
    ) -> Vec<GroupDetails> {
        let is_requested = |topic: &str| pattern.is_none_or(|pattern| pattern.matches(topic));
        self.adjusted_group_lines(
            replica,
            pattern.map_or("", Pattern::prefix),
            is_requested,
            |_, _, _| {},
        )
        .await
    }

    pub(super) async fn adjusted_group_lines(
        &self,
        replica: &Replica,
        prefix: &str,
        is_requested: impl Fn(&str) -> bool + Copy,
        adjust: impl Fn(&mut GroupDetails, &Key, &State),
    ) -> Vec<GroupDetails> {
        let leads = matches!(replica.leader(), Leader::Own { .. });
        let adjust = |line: &mut GroupDetails, key: &Key, state: &State| {
            let group = state
                .consumers
                .get(key)
                .filter(|_| leads && key.kind == Kind::Group);
            let clock_ms = state.clock_ms.max(replica.deliveries.clock_ms(state.clock_ms));
            line.members = group.map(|group| group.worker_count(clock_ms));
            adjust(line, key, state);
        };
        replica.consumer_lines(prefix, is_requested, adjust).await
    }

    /// Returns a handle for the group requests of the client on the connection `sender`.
    pub(crate) fn group_requests(&self, sender: Option<Sender>) -> GroupRequests<'_> {
        GroupRequests {
            broker: self,
            sender,
            worker: None,
        }
    }

    /// Commits *posts*: queued changes that no client waits for, such as a member's leave. A failed commit is retried,
    /// because repeating a post is harmless.
    pub(super) async fn commit_posts(&self) -> Infallible {
        let replica: Arc<Replica> = self.await_replica().await;
        loop {
            let posts = replica.local_members.next_posts(MAX_POSTS_PER_COMMIT).await;
            let records = posts
                .iter()
                .map(|(key, action)| self.stamper.work_op(key, action.clone()));
            let route = Route::Reachable(Instant::now() + replica.timings.election_timeout_max);
            match self.commit(records.collect(), route).await {
                PublishResult::Committed(_) | PublishResult::Forwarded(_) => {
                    replica.local_members.remove_committed(posts.len());
                }
                refusal => {
                    if refusal == PublishResult::NoRoom {
                        drop_least_urgent(&replica, &posts);
                    }
                    sleep(POST_RETRY_PAUSE).await;
                }
            }
        }
    }
}

impl<'a> GroupRequests<'a> {
    /// Makes this handle send the worker's description whenever it joins a queue's group or pulls from a queue.
    pub(crate) fn with_worker(self, worker: &'a Mutex<Option<Arc<WorkerInfo>>>) -> Self {
        Self {
            worker: Some(worker),
            ..self
        }
    }

    /// Creates a group that begins reading at `start`. If the group exists, changes its settings instead.
    pub(crate) async fn set_group(
        &self,
        replica: &Replica,
        key: &Key,
        start: SubscribeStart,
        changes: GroupChanges,
        own: &OwnWrites,
        entry: &mut Entry,
    ) -> Result<GroupConfig, GroupRefusal> {
        let config = || {
            let state = replica.state.read();
            Some(state.consumers.get(key)?.config(key, &state.topics))
        };
        replica.await_read_index().await?;
        if has_settings(replica, key, &changes) == Some(true) {
            entry.mark_routine();
        }
        if let Some(config) = config().filter(|_| changes == GroupChanges::default()) {
            return Ok(config);
        }
        let start = new_group_start_offset(replica, key, start, own).await?;
        let outcome = self
            .change_group(key, WorkAction::Define { start, changes })
            .await?;
        replica
            .await_read_index()
            .await
            .map_err(|_| GroupRefusal::Unknown)?;
        let mut config = config().ok_or(GroupRefusal::Refused(PublishOutcome::NoSuchGroup))?;
        config.created = outcome == WorkOutcome::Created;
        Ok(config)
    }

    /// Pauses or resumes a group. Unlike [`Self::set_group`], never creates the group.
    pub(crate) async fn pause_group(&self, key: &Key, paused: bool) -> Result<(), GroupRefusal> {
        let (start, mut changes) = (None, GroupChanges::default());
        changes.paused = Some(paused);
        self.change_group(key, WorkAction::Define { start, changes })
            .await
            .map(drop)
    }

    /// Moves a group to the first record published at or after the cluster time `corrected_us`. Returns that record's
    /// offset.
    pub(crate) async fn seek_group(
        &self,
        replica: &Replica,
        key: &Key,
        corrected_us: i64,
    ) -> Result<u64, GroupRefusal> {
        replica.await_read_index().await?;
        let next_offset = replica.first_offset_since(&key.topic, corrected_us).await?;
        let op = GroupOp {
            group: key.name.to_string(),
            action: GroupAction::Seek { next_offset },
        };
        let stamper = &self.broker.stamper;
        let record = Record {
            sender: self.sender,
            ..stamper.group_op(&stamper.moment(), key.topic.clone(), op)
        };
        match self.commit_one(record).await? {
            PublishOutcome::GroupChanged => Ok(next_offset),
            other => Err(GroupRefusal::Refused(other)),
        }
    }

    /// Commits one change of a group. Fails if the change had no effect.
    pub(crate) async fn change_group(
        &self,
        key: &Key,
        action: WorkAction,
    ) -> Result<WorkOutcome, GroupRefusal> {
        require_effect(self.commit_one(self.work_op(key, action)).await?)
    }

    fn work_op(&self, key: &Key, action: WorkAction) -> Record {
        let takes_jobs = key.is_queue() && matches!(action, WorkAction::Join(_) | WorkAction::Pull { .. });
        let mut record = Record {
            sender: self.sender,
            ..self.broker.stamper.work_op(key, action)
        };
        if takes_jobs {
            let worker = self.worker.and_then(|worker| worker.lock().clone());
            record.extras.get_or_insert_default().job_op = worker.map(|worker| JobOp::Worker(worker).into());
        }
        record
    }

    async fn commit_one(&self, record: Record) -> Result<PublishOutcome, GroupRefusal> {
        only_outcome(self.broker.commit(vec![record], Route::Known).await)
    }
}

/// Drops the least urgent queued changes, so that the rest can be committed on a full disk. `refused` is the batch that
/// did not fit. Never drops a member's request to leave its group.
fn drop_least_urgent(replica: &Replica, refused: &[(Key, WorkAction)]) {
    let state = replica.state.read();
    let purpose =
        |key: &Key, action: &WorkAction| purpose::purpose_of_group_change(&state, &key.topic, action);
    let purposes = refused.iter().map(|(key, action)| purpose(key, action));
    let least = purposes.min().flatten();
    replica
        .local_members
        .retain(|key, action| matches!(action, WorkAction::Leave { .. }) || purpose(key, action) > least);
}

fn require_effect(outcome: PublishOutcome) -> Result<WorkOutcome, GroupRefusal> {
    match outcome {
        PublishOutcome::Work(done @ (WorkOutcome::Done(_) | WorkOutcome::Created | WorkOutcome::Full(_))) => {
            Ok(done)
        }
        refusal => Err(GroupRefusal::Refused(refusal)),
    }
}

/// Resolves `start` to the offset where a new group begins. Returns `None` if the group already exists.
async fn new_group_start_offset(
    replica: &Replica,
    key: &Key,
    start: SubscribeStart,
    own: &OwnWrites,
) -> Result<Option<u64>, StartError> {
    if exists(&replica.state.read(), key) {
        return Ok(None);
    }
    replica.first_offset(&key.topic, start, own).await.map(Some)
}
