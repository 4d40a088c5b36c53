//! Lists topics, groups, delayed messages and nodes, without what the user may not see.

use wiber_protocol::{
    line::{GroupLine, NodesLine, OriginLine, TopicDetails},
    pattern::Pattern,
    work::DelayedRecord,
};

use super::{AccessError, Session};
use crate::{refusal::Unavailable, rights::SubjectUse};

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
                && self.rights.lists(name)
                && pattern.is_none_or(|pattern| pattern.matches(name))
        };
        self.memory
            .own_writes
            .await_messages(&replica, is_requested)
            .await;
        Ok(replica.topics(pattern, after, limit, is_requested).await)
    }

    /// Lists the groups and NATS consumers of the matching topics. Only the leader reports the number of members.
    pub async fn groups(&self, pattern: Option<&Pattern>) -> Result<Vec<GroupLine>, AccessError> {
        self.await_start().await;
        let replica = self.local_replica().await?;
        replica.await_caught_up().await;
        let is_requested = |name: &str| pattern.is_none_or(|pattern| pattern.matches(name));
        self.memory
            .own_writes
            .await_messages(&replica, is_requested)
            .await;
        let mut lines = self.broker.group_lines(&replica, pattern).await;
        lines.retain(|line| self.rights.lists(&line.topic));
        Ok(lines)
    }

    /// Lists the delayed messages of a topic by id, behind the id `after`, with a strong read.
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

    /// Tells at which log entry the offsets of a topic began. A pattern counts as an unknown topic.
    pub async fn origin(&self, topic: &str) -> Result<OriginLine, AccessError> {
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
        self.broker.serving()?.nodes().ok_or(Unavailable::NotLoaded)
    }
}
