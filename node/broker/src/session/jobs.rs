//! A session's operations on queues: list, run and cancel jobs, and manage lanes.

use wiber_protocol::{
    jobs::{
        Declarer, JobList, JobQuery, JobsToCancel, JobsToRun, QUEUE_GROUP, Queue, QueueChanges, Whereabouts,
    },
    lanes::LaneList,
    progress::Harm,
    rpc::PublishOutcome,
    settings::{LaneChanges, LaneConfig},
};
use wiber_state::Key;

use super::{AccessError, Session, audit};
use crate::{
    refusal::GroupRefusal,
    rights::{Forbidden, SubjectUse, TopicRight},
};

impl Session {
    /// Creates a queue, or applies `changes` to its settings. This needs the right `manage`. If the queue already has
    /// these settings, the right `publish` or `subscribe` is enough.
    pub async fn declare_queue(
        &self,
        name: &str,
        changes: QueueChanges,
        by: Option<Declarer>,
    ) -> Result<Queue, GroupRefusal> {
        let has_named_keys = changes.group.keys.is_some();
        let queue = self.change_queue(name, changes, by).await?;
        Ok(if has_named_keys {
            queue
        } else {
            self.with_filter_hidden(queue)
        })
    }

    fn with_filter_hidden(&self, mut queue: Queue) -> Queue {
        self.hide_filter(&queue.name, &mut queue.settings.keys);
        queue
    }

    async fn change_queue(
        &self,
        name: &str,
        changes: QueueChanges,
        by: Option<Declarer>,
    ) -> Result<Queue, GroupRefusal> {
        let key = Key::group(name, QUEUE_GROUP);
        let rights = [TopicRight::Publish, TopicRight::Subscribe, TopicRight::Manage];
        let has_a_right = rights
            .into_iter()
            .any(|right| self.rights.check_name(right, name).is_ok());
        if has_a_right {
            let replica = self.strong_replica().await?;
            // Skip the commit if the declaration changes no setting.
            //
            // The exception is a declaration that differs from the application's previous one (`has_news`). It affects
            // later declarations, so commit it if the user may manage the queue.
            if let Some((queue, has_news)) = replica.matching_declared_queue(name, &changes, by)
                && !(has_news && self.authorize_group_request(&key, true).await.is_ok())
            {
                return Ok(queue);
            }
        }
        let mut entry = self.audit_group("declare queue", &key);
        let kept = changes.keep_done_ms.map(|ms| format!(" keep_done_ms={ms}"));
        let details = audit::format_values(&changes.group.values()) + &kept.unwrap_or_default();
        entry.describe(details.trim_start());
        let declare = async {
            let replica = self
                .authorize_group_request(&key, true)
                .await
                .map_err(|error| match error {
                    AccessError::Forbidden(Forbidden::Topic { user, topic, .. }) if !has_a_right => {
                        AccessError::Forbidden(Forbidden::Queue { user, queue: topic })
                    }
                    other => other,
                })?;
            self.group_requests().declare(&replica, name, changes, by).await
        };
        let result = declare.await;
        entry.end(audit::group_audit_outcome(&result, |_| None));
        result
    }

    /// Lists up to `limit` queues whose names sort after `after`, with a strong read.
    pub async fn queues(&self, after: &str, limit: u64) -> Result<Vec<Queue>, AccessError> {
        let (replica, limit) = (
            self.strong_replica().await?,
            limit.try_into().unwrap_or(usize::MAX),
        );
        let queues = replica
            .queues(after, limit, |name| self.rights.may_list(name))
            .await;
        Ok(queues
            .into_iter()
            .map(|queue| self.with_filter_hidden(queue))
            .collect())
    }

    /// Describes one of the [`Self::queues`].
    pub async fn queue(&self, name: &str) -> Result<Option<Queue>, AccessError> {
        let replica = self.strong_replica().await?;
        let queue = replica.queue(&replica.state.read(), name);
        Ok(queue
            .filter(|_| self.rights.may_list(name))
            .map(|queue| self.with_filter_hidden(queue)))
    }

    /// Counts and lists the jobs of a group, with a strong read. If there is no group with the name in `key`, uses the
    /// NATS consumer with that name. The methods below resolve `key` in the same way.
    pub async fn jobs(&self, key: &Key, query: JobQuery) -> Result<JobList, GroupRefusal> {
        self.authorize(SubjectUse::read(&key.topic, None)).await?;
        let replica = self.broker.serving_replica().map_err(AccessError::from)?;
        let key = self.group_requests().find_consumer(&replica, key.clone()).await?;
        let list = replica.list_jobs(&key, query).await?;
        list.ok_or(GroupRefusal::Refused(PublishOutcome::NoSuchGroup))
    }

    /// Searches a topic for a message id, with a strong read.
    pub async fn find(
        &self,
        topic: &str,
        id: &str,
        before: Option<u64>,
    ) -> Result<Whereabouts, GroupRefusal> {
        self.authorize(SubjectUse::read(topic, None)).await?;
        let replica = self.strong_replica().await?;
        Ok(replica.find_message(topic, id, before).await?)
    }

    /// Lists up to `limit` lanes whose names sort after `after`, with a strong read.
    pub async fn lanes(&self, key: &Key, after: &str, limit: u64) -> Result<LaneList, GroupRefusal> {
        self.authorize(SubjectUse::read(&key.topic, None)).await?;
        let replica = self.broker.serving_replica().map_err(AccessError::from)?;
        let key = self.group_requests().find_consumer(&replica, key.clone()).await?;
        replica
            .lanes(&key, after, limit)
            .ok_or(GroupRefusal::Refused(PublishOutcome::NoSuchGroup))
    }

    /// Changes the settings of one lane.
    pub async fn set_lane(
        &self,
        key: &Key,
        lane: &str,
        changes: LaneChanges,
    ) -> Result<LaneConfig, GroupRefusal> {
        let mut entry = self.audit_group("set lane", key);
        entry.describe(&format!("lane=… {}", audit::format_values(&changes.values())));
        let set = async {
            let replica = self.authorize_group_request(key, true).await?;
            self.group_requests()
                .set_lane(&replica, key.clone(), lane, changes)
                .await
        };
        let result = set.await;
        entry.end(audit::group_audit_outcome(&result, |_| None));
        result
    }

    /// Dismisses exactly the warnings in `harms` for a group, replacing the previously dismissed set. Returns the
    /// number of dismissed warnings.
    pub async fn dismiss_warnings(&self, key: &Key, harms: Vec<Harm>) -> Result<u64, GroupRefusal> {
        let mut entry = self.audit_group("dismiss harms", key);
        entry.describe(&format!(
            "harms={:?}",
            harms.iter().map(|harm| harm.word()).collect::<Vec<_>>()
        ));
        let dismiss = async {
            let replica = self.authorize_group_request(key, true).await?;
            self.group_requests()
                .dismiss_warnings(&replica, key.clone(), harms)
                .await
        };
        let result = dismiss.await;
        entry.end(audit::group_audit_outcome(&result, |_| None));
        result
    }

    /// Ends the retry delay of the selected jobs, so that they can run now. Returns how many jobs were affected.
    pub async fn run_jobs(&self, key: &Key, jobs: JobsToRun) -> Result<u64, GroupRefusal> {
        let mut entry = self.audit_group("run jobs", key);
        entry.describe(&match &jobs {
            JobsToRun::Offsets(offsets) => format!("offsets={offsets:?}"),
            _ => "all".to_owned(),
        });
        let run = async {
            let replica = self.authorize_group_request(key, true).await?;
            self.memory.own_writes.expect_change(&replica);
            self.group_requests().run_jobs(&replica, key.clone(), jobs).await
        };
        let result = run.await;
        entry.end(audit::group_audit_outcome(&result, |count| Some(*count)));
        result
    }

    /// Cancels jobs in this group, and returns how many were cancelled. Jobs that have already ended are skipped.
    pub async fn cancel_jobs(&self, key: &Key, jobs: JobsToCancel) -> Result<u64, GroupRefusal> {
        let mut entry = self.audit_group("cancel jobs", key);
        entry.describe(&match &jobs {
            JobsToCancel::Offsets(offsets) => format!("offsets={offsets:?}"),
            _ => "key=…".to_owned(),
        });
        let cancel = async {
            let replica = self.authorize_group_request(key, true).await?;
            self.memory.own_writes.expect_change(&replica);
            self.group_requests()
                .cancel_jobs(&replica, key.clone(), jobs)
                .await
        };
        let result = cancel.await;
        entry.end(audit::group_audit_outcome(&result, |count| Some(*count)));
        result
    }
}
