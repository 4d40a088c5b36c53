//! Distinguishes queues from other topics. Listing the groups is not enough, because a lagging node may answer with an
//! outdated list.

use futures_util::future::try_join_all;
use wiber_protocol::{
    command::Command,
    jobs::QUEUE_GROUP,
    line::{Consistency, Reply},
};

use super::{Read, ReadError, ReadFrom};
use crate::{Client, Inner};

impl Client {
    /// Returns for each topic whether it is a queue. A single strong read, of the first topic, ensures that the node is
    /// up to date for all topics.
    pub async fn are_queues(&self, topics: &[String]) -> Result<Vec<bool>, ReadError> {
        let Some(first) = topics.first() else {
            return Ok(Vec::new());
        };
        let (_, current) = self
            .inner
            .read_with_source(&Read::new(first, ReadFrom::Last).limit(0))
            .await?;
        let questions: Vec<_> = topics
            .iter()
            .map(|topic| self.inner.is_queue_at(current.node, topic))
            .collect();
        try_join_all(questions).await
    }
}

impl Inner {
    async fn is_queue_at(&self, node: usize, topic: &str) -> Result<bool, ReadError> {
        let mut command = Vec::new();
        Command::Groups { pattern: Some(topic) }.write(&mut command)?;
        let asked = self
            .ask_node(
                node,
                &command.into(),
                Consistency::Local,
                self.options.attempt_timeout,
            )
            .await;
        let answer = asked
            .map_err(|reason| ReadError::Unavailable(self.prefix_node_name(node, &reason.to_string())))?;
        if !matches!(Reply::parse(&answer.reply), Some(Reply::GroupsEnd { .. })) {
            return Err(ReadError::Unavailable(self.prefix_node_name(node, &answer.reply)));
        }
        Ok(answer
            .groups
            .iter()
            .any(|found| found.topic == topic && found.group == QUEUE_GROUP))
    }
}
