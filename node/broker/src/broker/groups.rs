//! What the ports ask of consumer groups. Answers by receipt and by offset are ordinary records for [`Broker::submit`].

mod joining;
mod pulling;
mod settling;

use std::{convert::Infallible, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    line::{GroupLine, SubscribeStart},
    pattern::Pattern,
    record::Record,
    rpc::PublishOutcome,
    work::{GroupChanges, GroupConfig},
    work_op::{WorkAction, WorkOutcome},
};
use wiber_state::{Key, Kind, State};

pub(crate) use self::joining::Joined;
pub use self::joining::Joining;
use super::{Broker, Route, Write};
pub use crate::delivery::refusal::GroupRefusal;
use crate::{
    read::{own_writes::OwnWrites, start::StartError},
    replica::{Replica, leader::Leader},
};

/// Maximum number of posted changes in one commit, and the pause after a failed one.
const POSTS_AT_ONCE: usize = 256;
const POST_PAUSE: Duration = Duration::from_millis(50);

/// The consumer groups of a [`Broker`].
#[derive(Clone, Copy)]
pub(crate) struct Groups<'a>(pub(super) &'a Broker);

fn exists(state: &State, key: &Key) -> bool {
    state.consumers.get(key).is_some()
        || (key.kind == Kind::Group && state.groups.get(&key.topic, &key.name).is_some())
}

impl Groups<'_> {
    /// Returns the groups and NATS consumers of the matching topics, sorted by topic. Only the leader reports the number of
    /// members, so clients can tell that its list is the newest.
    pub(crate) async fn lines(self, replica: &Replica, pattern: Option<&Pattern>) -> Vec<GroupLine> {
        let is_requested = |topic: &str| pattern.is_none_or(|pattern| pattern.matches(topic));
        self.adjusted_lines(
            replica,
            pattern.map_or("", Pattern::prefix),
            is_requested,
            |_, _, _| {},
        )
        .await
    }

    pub(super) async fn adjusted_lines(
        self,
        replica: &Replica,
        prefix: &str,
        is_requested: impl Fn(&str) -> bool + Copy,
        adjust: impl Fn(&mut GroupLine, &Key, &State),
    ) -> Vec<GroupLine> {
        let leads = matches!(replica.leader(), Leader::Own { .. });
        let adjust = |line: &mut GroupLine, key: &Key, state: &State| {
            line.members = (leads && key.kind == Kind::Group).then(|| match state.consumers.get(key) {
                Some(group) => group.workers(state.clock_ms.max(replica.deliveries.clock_ms(state.clock_ms))),
                None => self.0.coordinators.members(&key.topic, &key.name) as u64,
            });
            adjust(line, key, state);
        };
        let mut old = replica.state.read().group_lines(is_requested);
        for line in &mut old {
            adjust(
                line,
                &Key::group(line.topic.as_str(), line.group.as_str()),
                &replica.state.read(),
            );
        }
        let mut lines = replica.consumer_lines(prefix, is_requested, adjust).await;
        if !old.is_empty() {
            lines.splice(..0, old);
            lines.sort_by(|a, b| a.topic.cmp(&b.topic));
        }
        lines
    }

    /// Creates a group at `start`, or changes its settings.
    pub(crate) async fn set(
        self,
        replica: &Replica,
        key: &Key,
        start: SubscribeStart,
        changes: GroupChanges,
        own: &OwnWrites,
    ) -> Result<GroupConfig, GroupRefusal> {
        let config = || {
            let state = replica.state.read();
            Some(state.consumers.get(key)?.config(key, &state.topics))
        };
        replica.await_read_index().await?;
        if let Some(config) = config().filter(|_| changes == GroupChanges::default()) {
            return Ok(config);
        }
        let start = start_of_new(replica, key, start, own).await?;
        let outcome = self.change(key, WorkAction::Define { start, changes }).await?;
        replica
            .await_read_index()
            .await
            .map_err(|_| GroupRefusal::Unknown)?;
        let mut config = config().ok_or(GroupRefusal::Refused(PublishOutcome::NoSuchGroup))?;
        config.created = outcome == WorkOutcome::Created;
        Ok(config)
    }

    /// Moves a group to the first record at or after a cluster time, and returns its offset.
    pub(crate) async fn seek_since(
        self,
        replica: &Replica,
        key: &Key,
        corrected_us: i64,
    ) -> Result<u64, GroupRefusal> {
        replica.await_read_index().await?;
        let next_offset = replica.first_since(&key.topic, corrected_us).await?;
        let op = GroupOp {
            group: key.name.to_string(),
            action: GroupAction::Seek { next_offset },
        };
        let record = self
            .0
            .stamper
            .group_op(&self.0.stamper.moment(), key.topic.clone(), op);
        match self.commit(vec![record], Route::Known).await?[..] {
            [PublishOutcome::GroupChanged] => Ok(next_offset),
            ref other => Err(other
                .first()
                .map_or(GroupRefusal::Unknown, |outcome| GroupRefusal::Refused(*outcome))),
        }
    }

    /// Commits one change. Fails unless it had an effect.
    async fn change(self, key: &Key, action: WorkAction) -> Result<WorkOutcome, GroupRefusal> {
        let outcomes = self
            .commit(vec![self.0.stamper.work_op(key, action)], Route::Known)
            .await?;
        effect(*outcomes.first().ok_or(GroupRefusal::Unknown)?)
    }

    pub(super) async fn commit(
        self,
        records: Vec<Record>,
        route: Route,
    ) -> Result<Vec<PublishOutcome>, GroupRefusal> {
        let write = Write {
            records,
            ..Write::default()
        };
        GroupRefusal::unless_committed(self.0.submit(write, route).await.result().await.0)
    }

    /// Commits the changes that no client waits for, such as the leave of a member. Repeating one does no harm.
    pub(super) async fn commit_posts(self) -> Infallible {
        let replica: Arc<Replica> = self.0.loaded().await;
        loop {
            let posts = replica.local_members.next_posts(POSTS_AT_ONCE).await;
            let records = posts
                .iter()
                .map(|(key, action)| self.0.stamper.work_op(key, action.clone()));
            let route = Route::Reachable(Instant::now() + replica.timings.election_timeout_max);
            match self.commit(records.collect(), route).await {
                Ok(_) => replica.local_members.committed(posts.len()),
                Err(refusal) => {
                    if matches!(refusal, GroupRefusal::NoRoom) {
                        replica.local_members.keep_only_leaves();
                    }
                    sleep(POST_PAUSE).await;
                }
            }
        }
    }
}

fn effect(outcome: PublishOutcome) -> Result<WorkOutcome, GroupRefusal> {
    match outcome {
        PublishOutcome::Work(done @ (WorkOutcome::Done(_) | WorkOutcome::Created | WorkOutcome::Full(_))) => {
            Ok(done)
        }
        refusal => Err(GroupRefusal::Refused(refusal)),
    }
}

/// Returns the first offset of a new group, or `None` if the group exists.
async fn start_of_new(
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
