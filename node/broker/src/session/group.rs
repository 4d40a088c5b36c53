//! A user's requests to consumer groups: joining, pulling, settings and dead letters. Answers to jobs go through a
//! [`Writer`](super::Writer).

mod feed;

use std::{ops::Range, sync::Arc};

use tokio::time::timeout;
use wiber_protocol::{
    line::SubscribeStart,
    work::{GroupChanges, GroupConfig, LastAnswer, Letters, Settled},
};
use wiber_state::Key;
use wiber_telemetry::audit::Outcome;

pub use self::feed::{FeedError, MemberFeed, MemberNews};
use super::{AccessError, Session, audit};
pub use crate::{broker::BegunPull, delivery::OnSend};
use crate::{
    broker::{GroupRequests, Joining},
    delivery::{Job, Membership, PulledJobs},
    observe::counters::increment_by,
    refusal::GroupRefusal,
    replica::Replica,
    rights::{SubjectUse, TopicRight},
};

impl Session {
    /// Creates a group at `start`, or changes its settings.
    pub async fn set_group(
        &self,
        key: &Key,
        start: SubscribeStart,
        changes: GroupChanges,
    ) -> Result<GroupConfig, GroupRefusal> {
        let (mut entry, own) = (self.audit_group("set group", key), &self.memory.own_writes);
        entry.describe(&audit::format_values(&changes.values()));
        let set = async {
            let replica = self.authorize_group_request(key, changes.needs_manage()).await?;
            let has_named_keys = changes.keys.is_some();
            let mut config = self
                .group_requests()
                .set_group(&replica, key, start, changes, own, &mut entry)
                .await?;
            if !has_named_keys {
                self.hide_filter(&key.topic, &mut config.keys);
            }
            Ok(config)
        };
        let result = set.await;
        entry.end(audit::group_audit_outcome(&result, |_| None));
        result
    }

    /// Pauses or resumes an existing group.
    pub async fn pause_group(&self, key: &Key, paused: bool) -> Result<(), GroupRefusal> {
        let entry = self.audit_group(if paused { "pause group" } else { "resume group" }, key);
        let pause = async {
            let replica = self.authorize_group_request(key, true).await?;
            self.memory.own_writes.expect_change(&replica);
            self.group_requests().pause_group(key, paused).await
        };
        let result = pause.await;
        entry.end(audit::group_audit_outcome(&result, |()| None));
        result
    }

    /// Moves a group to the first record at or after the cluster time `corrected_us`. Returns that record's offset.
    pub async fn seek_group(&self, key: &Key, corrected_us: i64) -> Result<u64, GroupRefusal> {
        let mut entry = self.audit_group("move group", key);
        let seek = async {
            let replica = self.authorize_group_request(key, true).await?;
            self.memory.own_writes.expect_change(&replica);
            self.group_requests()
                .seek_group(&replica, key, corrected_us)
                .await
        };
        let result = seek.await;
        entry.describe(&match &result {
            Ok(offset) => format!("offset={offset}"),
            Err(_) => format!("since={}", corrected_us / 1_000_000),
        });
        entry.end(audit::group_audit_outcome(&result, |_| None));
        result
    }

    /// Redrives (delivers again) the selected dead letters, or drops them if `redrives` is false. Only dead letters
    /// with offsets in the range `within` are affected.
    pub async fn redrive_or_drop(
        &self,
        key: &Key,
        redrives: bool,
        letters: Letters,
        within: Range<u64>,
    ) -> Result<Settled, GroupRefusal> {
        let action = if redrives {
            "redrive dead letters"
        } else {
            "drop dead letters"
        };
        let mut entry = self.audit_group(action, key);
        entry.describe(&match &letters {
            Letters::Offsets(offsets) => format!("offsets={offsets:?}"),
            _ => "all".to_owned(),
        });
        let settle = async {
            let (replica, key) = (self.authorize_group_request(key, true).await?, key.clone());
            self.memory.own_writes.expect_change(&replica);
            self.group_requests()
                .redrive_or_drop(&replica, key, redrives, letters, within)
                .await
        };
        let result = settle.await;
        entry.end(audit::group_audit_outcome(&result, |settled| Some(settled.count)));
        result
    }

    /// Looks up the delivery `receipt`, and returns the worker's answer that took effect for it, for example an
    /// acknowledgement. This is a strong read.
    pub async fn last_answer(&self, key: &Key, receipt: &str) -> Result<LastAnswer, AccessError> {
        self.authorize(SubjectUse::read(&key.topic, None)).await?;
        let replica = self.strong_replica().await?;
        let receipt = replica.receipts(&key.topic, &key.name).parse(receipt);
        let state = replica.state.read();
        let known = state.consumers.get(key).zip(receipt);
        Ok(known.map_or(LastAnswer::Unknown, |(group, receipt)| group.last_answer(receipt)))
    }

    /// Waits until the changes that this node's group members have queued are committed: nacks, drains and departures.
    /// The session's next request then takes effect after them.
    ///
    /// Gives up after the `read_index` timeout, for example if there is no leader.
    pub async fn await_member_changes(&self) {
        if let Some(replica) = self.broker.replica() {
            let committed = timeout(replica.timings.read_index, replica.local_members.await_posted());
            if committed.await.is_ok() {
                self.memory.own_writes.expect_change(&replica);
            }
        }
    }

    /// Submits a pull if jobs are available, without waiting for the commit. Always pass the result to [`Self::pull`].
    /// `None` means that nothing was submitted; `pull` then submits the request itself, and reports any refusal.
    pub async fn begin_pull(&self, key: &Key, max: u64) -> Option<BegunPull> {
        let replica = self.authorize_group_request(key, false).await.ok()?;
        // Submit nothing while this node's group members have uncommitted changes. Such a change can return a job to
        // the queue, and a pull that overtook the change would receive later jobs before that one.
        let is_ready =
            !replica.local_members.has_posts() && matches!(replica.pull_obstacle(key, false), Ok(None));
        is_ready.then_some(())?;
        Some(self.group_requests().begin_pull(&replica, key, max).await)
    }

    /// Pulls up to `max` jobs. If no job is available, waits for one until `give_up` completes.
    pub async fn pull(
        &self,
        key: &Key,
        max: u64,
        begun: Option<BegunPull>,
        give_up: impl Future<Output = ()>,
    ) -> Result<Vec<Job>, GroupRefusal> {
        let replica = self.authorize_group_request(key, false).await?;
        let pulled = match begun {
            Some(begun) => begun.await_jobs().await?,
            None => None,
        };
        let pulled = match pulled {
            None => self.group_requests().pull(&replica, key, max, give_up).await?,
            found => found,
        };
        self.check_keys(&key.topic, None)?;
        let jobs = pulled.map_or_default(PulledJobs::into_jobs);
        increment_by(&self.counters().delivered, jobs.len());
        Ok(jobs)
    }

    /// Joins a group. If `joining` has a start position, first creates the group if it is missing, or updates its
    /// timeouts if it exists.
    pub async fn join(&self, joining: Joining) -> Result<(Membership, MemberFeed), GroupRefusal> {
        let (key, own) = (joining.key.clone(), &self.memory.own_writes);
        let replica = self.authorize_group_request(&key, false).await?;
        let mut entry = None;
        let begin = |changes: &GroupChanges| {
            let entry = entry.insert(self.audit_group("set group", &key));
            entry.describe(&audit::format_values(&changes.values()));
        };
        let joined = self.group_requests().join(&replica, joining, own, begin).await;
        // Audit a failed join with the outcome `Unknown`, because the join may already have changed the group's
        // settings.
        if let Some(entry) = entry {
            entry.end(if joined.is_ok() {
                Outcome::Done(None)
            } else {
                Outcome::Unknown
            });
        }
        let (membership, deliveries) = joined?;
        let feed = MemberFeed {
            session: self.clone(),
            key,
            deliveries,
            has_redelivered: false,
        };
        Ok((membership, feed))
    }

    /// Fails if the user may not be a member of this topic's groups.
    pub fn check_member(&self, topic: &str) -> Result<(), AccessError> {
        Ok(self.rights.check_name(TopicRight::Subscribe, topic)?)
    }

    pub(super) fn group_requests(&self) -> GroupRequests<'_> {
        self.broker
            .group_requests(self.sender())
            .with_worker(&self.memory.worker)
    }

    /// Checks the user's right for a request to a group, and returns the replica. If `needs_manage` is set, the user
    /// needs the right `manage`. Set it for requests that can make the group skip, repeat or reorder records.
    pub(super) async fn authorize_group_request(
        &self,
        key: &Key,
        needs_manage: bool,
    ) -> Result<Arc<Replica>, AccessError> {
        let used = if needs_manage {
            SubjectUse::manage
        } else {
            SubjectUse::read
        };
        self.authorize(used(&key.topic, None)).await?;
        Ok(self.broker.serving_replica()?)
    }
}
