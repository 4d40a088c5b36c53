//! Lists topics, groups, delayed messages and nodes. Each list contains only the items that the user may see.

use wiber_protocol::{
    address::host_and_port,
    group_op::nats_consumer,
    line::{GroupDetails, NodesLine, OriginLine, TopicDetails},
    pattern::Pattern,
    work::DelayedRecord,
};
use wiber_state::{Key, Kind};

use super::{AccessError, Session};
use crate::{
    platform::pauses::yield_if_slice_used, refusal::Unavailable, replica::Replica, replica::leader::Leader,
    rights::SubjectUse,
};

impl Session {
    /// Lists up to `limit` topics that match `pattern` and sort after `after`, from this node's state.
    pub async fn topics(
        &self,
        pattern: Option<&Pattern>,
        after: Option<&str>,
        limit: u64,
    ) -> Result<Vec<TopicDetails>, AccessError> {
        let replica = self.local_replica().await?;
        replica.await_caught_up().await;
        let is_requested = |name: &str| {
            after.is_none_or(|after| name > after)
                && self.rights.may_list(name)
                && pattern.is_none_or(|pattern| pattern.matches(name))
        };
        self.memory
            .own_writes
            .await_messages(&replica, is_requested)
            .await;
        Ok(replica.topics(pattern, after, limit, is_requested).await)
    }

    /// Lists the groups and NATS consumers of the matching topics. Only the leader reports the number of members.
    pub async fn groups(&self, pattern: Option<&Pattern>) -> Result<Vec<GroupDetails>, AccessError> {
        self.await_start().await;
        let replica = self.local_replica().await?;
        replica.await_caught_up().await;
        let is_requested = |name: &str| pattern.is_none_or(|pattern| pattern.matches(name));
        self.memory
            .own_writes
            .await_messages(&replica, is_requested)
            .await;
        let mut groups = Vec::new();
        for line in self.broker.group_lines(&replica, pattern).await {
            if self.rights.may_list(&line.topic) {
                groups.push(group_details(&replica, line));
                yield_if_slice_used().await;
            }
        }
        Ok(groups)
    }

    /// Lists a topic's delayed messages whose ids sort after `after`, ordered by id, with a strong read.
    pub async fn delayed(
        &self,
        topic: &str,
        after: &str,
        limit: u64,
    ) -> Result<Vec<DelayedRecord>, AccessError> {
        self.authorize(SubjectUse::read(topic, None)).await?;
        let limit = limit.try_into().unwrap_or(usize::MAX);
        Ok(self.strong_replica().await?.delayed_records(topic, after, limit))
    }

    /// Returns the index of the log entry that created the topic. A pattern in `topic` is treated like an unknown
    /// topic.
    pub async fn topic_origin(&self, topic: &str) -> Result<OriginLine, AccessError> {
        (self.rights.check_follow(topic)).or_else(|_| self.rights.check_read(topic))?;
        let (replica, now_us) = (self.local_replica().await?, self.now_us());
        self.memory
            .own_writes
            .await_messages(&replica, |name| name == topic)
            .await;
        let state = replica.state.read();
        Ok(OriginLine {
            created_index: state.topics.get(topic).map(|topic| topic.created_index),
            applied_index: state.next_index().saturating_sub(1),
            now_us,
        })
    }

    /// Returns the cluster's id and its members, which every user may know.
    pub fn nodes(&self) -> Result<NodesLine, Unavailable> {
        match self.broker.serving_replica() {
            Err(Unavailable::OutOfService(reason)) => {
                let replica = self.broker.replica.get();
                let removed =
                    replica.filter(|replica| replica.out_of_service.borrow().not_a_member.is_some());
                let referral = removed.and_then(|replica| Some(replica.nodes()?.referral()));
                Err(Unavailable::OutOfService(reason + &referral.unwrap_or_default()))
            }
            serving => serving?.nodes().ok_or(Unavailable::NotLoaded),
        }
    }

    /// Returns the client address of the leader, if another node leads. Any user may ask for it, as for the list of
    /// nodes.
    pub fn other_leader(&self) -> Option<String> {
        let replica = self.broker.replica.get()?;
        let Leader::Other { member, .. } = replica.leader() else {
            return None;
        };
        replica
            .links
            .current_address(&member)
            .map(|member| host_and_port(&member.host, member.port))
    }
}

/// Returns a group's item for a listing: `line`, plus the group's job counts and whether it is paused.
fn group_details(replica: &Replica, line: GroupDetails) -> GroupDetails {
    let consumer = nats_consumer(&line.group);
    let key = Key {
        kind: consumer.map_or(Kind::Group, |_| Kind::Nats),
        ..Key::group(line.topic.as_str(), consumer.unwrap_or(&line.group))
    };
    let (mut details, state) = (line, replica.state.read());
    details.counts = replica.job_counts(&state, &key);
    details.paused = (state.consumers.get(&key)).is_some_and(|group| group.definition.settings.paused);
    details
}
