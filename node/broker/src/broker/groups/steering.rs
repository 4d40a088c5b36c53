//! Declares queues, changes lanes, and runs and cancels jobs. A request for many jobs takes several commits.

use wiber_protocol::{
    jobs::{Declarer, JobsToCancel, JobsToRun, QUEUE_GROUP, Queue, QueueChanges},
    progress::Harm,
    rpc::PublishOutcome,
    settings::{LaneChanges, LaneConfig},
    work_op::{WorkAction, WorkOutcome},
};
use wiber_state::{Key, Kind};

use super::{GroupRefusal, GroupRequests, exists};
use crate::{delivery::redrive::LETTERS_PER_STEP, replica::Replica};

/// Maximum number of jobs that one commit changes. A larger request takes several commits.
const MAX_JOBS_PER_COMMIT: usize = 4_096;
const NO_GROUP: GroupRefusal = GroupRefusal::Refused(PublishOutcome::NoSuchGroup);

impl Replica {
    /// Returns the queue if it exists and already has the declared settings.
    ///
    /// A queue also remembers the values that the application last declared. The returned flag is true if this
    /// declaration would change them.
    pub(crate) fn matching_declared_queue(
        &self,
        name: &str,
        changes: &QueueChanges,
        by: Option<Declarer>,
    ) -> Option<(Queue, bool)> {
        let state = self.state.read();
        let (queue, code) = (self.queue(&state, name)?, state.jobs.settings_from_code(name));
        let applied = by
            .unwrap_or(Declarer::Declare)
            .applies(changes, code.unwrap_or(&QueueChanges::default()));
        let has_news = by.and(code).is_some_and(|code| code.and(&applied) != *code);
        (state.topics.existing(name).is_some() && queue.has_settings(&applied)).then_some((queue, has_news))
    }
}

impl GroupRequests<'_> {
    pub(crate) async fn declare(
        &self,
        replica: &Replica,
        name: &str,
        changes: QueueChanges,
        by: Option<Declarer>,
    ) -> Result<Queue, GroupRefusal> {
        let key = Key::group(name, QUEUE_GROUP);
        let action = match by {
            Some(by) => WorkAction::DeclareBy(by, changes),
            None => WorkAction::Declare(changes),
        };
        let outcome = self.change_group(&key, action).await?;
        replica
            .await_read_index()
            .await
            .map_err(|_| GroupRefusal::Unknown)?;
        let mut queue = replica.queue(&replica.state.read(), name).ok_or(NO_GROUP)?;
        queue.created = outcome == WorkOutcome::Created;
        Ok(queue)
    }

    /// Resolves `key` to an existing group or NATS consumer, after catching up with the leader. If both have the name,
    /// the group wins.
    pub(crate) async fn find_consumer(&self, replica: &Replica, mut key: Key) -> Result<Key, GroupRefusal> {
        replica.await_read_index().await?;
        if !exists(&replica.state.read(), &key) {
            key.kind = Kind::Nats;
        }
        if !exists(&replica.state.read(), &key) {
            return Err(NO_GROUP);
        }
        if replica.state.read().consumers.get(&key).is_none() {
            return Err(GroupRefusal::Refused(PublishOutcome::NeedsFormat(3)));
        }
        Ok(key)
    }

    /// Ends the backoff of jobs that wait for a retry, so that they can run now. Returns the number of affected jobs.
    pub(crate) async fn run_jobs(
        &self,
        replica: &Replica,
        key: Key,
        jobs: JobsToRun,
    ) -> Result<u64, GroupRefusal> {
        let key = self.find_consumer(replica, key).await?;
        if let JobsToRun::Offsets(offsets) = jobs {
            let mut count = 0;
            self.commit_step(
                &key,
                WorkAction::Run {
                    offsets,
                    resumes: false,
                },
                &mut count,
            )
            .await?;
            return Ok(count);
        }
        // Make a single pass that stops at the topic's current end. Otherwise, the request might never finish while
        // jobs keep failing or arriving.
        let end = replica.state.read().topics.next_offset(&key.topic);
        let (mut count, mut next) = (0, Some(0));
        while let Some(first) = next {
            let offsets;
            (offsets, next) = {
                let state = replica.state.read();
                state
                    .consumers
                    .get(&key)
                    .ok_or(NO_GROUP)?
                    .retrying_in(first..end, MAX_JOBS_PER_COMMIT)
            };
            self.commit_step(
                &key,
                WorkAction::Run {
                    offsets,
                    resumes: true,
                },
                &mut count,
            )
            .await?;
        }
        Ok(count)
    }

    /// Cancels `jobs`, and returns how many were cancelled. Cancelling a dead job drops its dead letter. Cancelling by
    /// key also drops a dead letter that is blocking (parking) that key.
    pub(crate) async fn cancel_jobs(
        &self,
        replica: &Replica,
        key: Key,
        jobs: JobsToCancel,
    ) -> Result<u64, GroupRefusal> {
        let (key, mut count) = (self.find_consumer(replica, key).await?, 0);
        let mut named = Vec::new();
        let steps = match jobs {
            JobsToCancel::Key(of_key) => {
                let state = replica.state.read();
                let consumer = state.consumers.get(&key).ok_or(NO_GROUP)?;
                let offsets = consumer.open_offsets_of_key(&key, &state.topics, &of_key);
                let offsets = offsets.ok_or(GroupRefusal::Refused(PublishOutcome::Work(
                    WorkOutcome::TooManyCancelled,
                )))?;
                named.extend(
                    consumer
                        .parked_jobs()
                        .filter(|(_, key)| *key == of_key)
                        .map(|(letter, _)| letter.offset),
                );
                // Cancel the newest jobs first, so that the key's lock never passes to a job that is about to be cancelled.
                offsets
                    .rchunks(MAX_JOBS_PER_COMMIT)
                    .map(<[u64]>::to_vec)
                    .collect()
            }
            JobsToCancel::Offsets(offsets) => {
                named.clone_from(&offsets);
                vec![offsets]
            }
            _ => Vec::new(),
        };
        for offsets in steps {
            self.commit_step(&key, WorkAction::Cancel { offsets }, &mut count)
                .await?;
        }
        let dead = replica
            .state
            .read()
            .consumers
            .get(&key)
            .map(|of| of.letters_of(&named));
        let (letters, scope) = dead.unwrap_or_default();
        for letters in letters.chunks(LETTERS_PER_STEP).map(<[_]>::to_vec) {
            self.commit_step(
                &key,
                WorkAction::Settle {
                    redrives: false,
                    scope,
                    letters,
                },
                &mut count,
            )
            .await?;
        }
        Ok(count)
    }

    /// Sets the list of a group's dismissed warnings (`harms`). Returns the number of dismissed warnings.
    pub(crate) async fn dismiss_warnings(
        &self,
        replica: &Replica,
        key: Key,
        harms: Vec<Harm>,
    ) -> Result<u64, GroupRefusal> {
        let (key, mut count) = (self.find_consumer(replica, key).await?, 0);
        self.commit_step(&key, WorkAction::Dismiss { harms }, &mut count)
            .await?;
        Ok(count)
    }

    pub(crate) async fn set_lane(
        &self,
        replica: &Replica,
        key: Key,
        lane: &str,
        changes: LaneChanges,
    ) -> Result<LaneConfig, GroupRefusal> {
        let key = self.find_consumer(replica, key).await?;
        self.change_group(
            &key,
            WorkAction::SetLane {
                lane: lane.to_owned(),
                changes,
            },
        )
        .await?;
        replica
            .await_read_index()
            .await
            .map_err(|_| GroupRefusal::Unknown)?;
        let state = replica.state.read();
        let mut config = LaneConfig::from(state.consumers.get(&key).ok_or(NO_GROUP)?.lane_settings(lane));
        lane.clone_into(&mut config.lane);
        Ok(config)
    }

    /// Commits one step of a request, and adds the number of affected jobs to `count`.
    async fn commit_step(&self, key: &Key, action: WorkAction, count: &mut u64) -> Result<(), GroupRefusal> {
        match self.change_group(key, action).await {
            Ok(WorkOutcome::Done(more)) => *count += more,
            Ok(_) => {}
            // Earlier commits of this request have taken effect. Report an unknown result, because a refusal would tell
            // the client that nothing has changed.
            Err(_) if *count > 0 => return Err(GroupRefusal::Unknown),
            Err(refusal) => return Err(refusal),
        }
        Ok(())
    }
}
