//! Lists the topics and the consumer groups.

use bytes::Bytes;
use wiber_protocol::{
    command::Command,
    line::{Consistency, GroupDetails, LineError, MAX_LISTED, Reply, TopicDetails, WorkReply},
};

use crate::{
    Client, DelayedRecord, ReadError, Refusal, link::Answer, read::ReadVerdict, reasons::Reason,
    refusal::is_from_old_node,
};

/// The list of topics, page by page; made by [`Client::topic_pages`].
#[derive(Debug)]
pub struct TopicPages {
    client: Client,
    pattern: Option<String>,
    after: Option<String>,
    has_ended: bool,
}

impl TopicPages {
    /// Returns the next 1 to [`MAX_LISTED`] topics, or `None` at the end. After an error, another call continues at the
    /// same position.
    pub async fn next(&mut self) -> Result<Option<Vec<TopicDetails>>, ReadError> {
        if self.has_ended {
            return Ok(None);
        }
        let (pattern, after) = (self.pattern.as_deref(), self.after.as_deref());
        let page = self.client.topics_page(pattern, after, MAX_LISTED).await?;
        self.has_ended = (page.len() as u64) < MAX_LISTED;
        self.after = page.last().map(|topic| topic.topic.clone());
        Ok((!page.is_empty()).then_some(page))
    }
}

impl Client {
    /// Returns a topic with its counts and settings, or `None` if there is no such topic. The result can miss the
    /// newest changes if the cluster has no majority, or if the user lacks the right to read the topic.
    pub async fn topic(&self, name: &str) -> Result<Option<TopicDetails>, ReadError> {
        if let Err(reason) = self
            .inner
            .check_up_to_date(self.inner.preferred_node(), name, None)
            .await
        {
            tracing::debug!("the details of {name} may be out of date: {reason}");
        }
        self.listed_topic(name).await
    }

    pub(crate) async fn listed_topic(&self, name: &str) -> Result<Option<TopicDetails>, ReadError> {
        // The listing treats `name` as a pattern, so it can include other topics. Search it for the exact name.
        let mut pages = self.topic_pages(Some(name));
        while let Some(page) = pages.next().await? {
            if let Some(topic) = page.into_iter().find(|topic| topic.topic.as_str() >= name) {
                return Ok((topic.topic == name).then_some(topic));
            }
        }
        Ok(None)
    }

    /// Lists the topics that match `pattern`, or all topics, sorted by name and with their counts and settings.
    pub fn topic_pages(&self, pattern: Option<&str>) -> TopicPages {
        TopicPages {
            client: self.clone(),
            pattern: pattern.map(str::to_owned),
            after: None,
            has_ended: false,
        }
    }

    /// Returns one page of topics, sorted by name.
    ///
    /// With a `pattern`, only the topics that match it are listed; see [`wiber_protocol::pattern`]. The page starts
    /// after the name `after`. `limit` is the maximum number of topics, at least 1; values above [`MAX_LISTED`] are
    /// reduced to [`MAX_LISTED`]. A page with fewer topics is the last one.
    ///
    /// The list comes from a single node, which may be behind the leader. The rates are that node's own measurements.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn topics_page(
        &self,
        pattern: Option<&str>,
        after: Option<&str>,
        limit: u64,
    ) -> Result<Vec<TopicDetails>, ReadError> {
        let command = encode_command(&Command::Topics {
            pattern,
            after,
            limit: limit.min(MAX_LISTED),
        })?;
        let judge = |Answer { topics, reply, .. }| match Reply::parse(&reply) {
            Some(Reply::TopicsEnd { count }) if count == topics.len() as u64 => Ok(Ok(topics)),
            _ => judge_unexpected_reply(reply),
        };
        self.inner.ask_in_turn(&command, Consistency::Local, judge).await
    }

    /// Returns all topics that match `pattern`, or all topics without a pattern, sorted by name. A cluster can have a
    /// million topics; [`Self::topic_pages`] holds only one page in memory.
    ///
    /// ```no_run
    /// # async fn example(client: &wiber_client::Client) -> Result<(), wiber_client::ReadError> {
    /// for topic in client.topics(Some("orders.>")).await? {
    ///     println!("{} {} records/s", topic.topic, topic.records_per_s);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn topics(&self, pattern: Option<&str>) -> Result<Vec<TopicDetails>, ReadError> {
        let (mut pages, mut all) = (self.topic_pages(pattern), Vec::new());
        while let Some(page) = pages.next().await? {
            all.extend(page);
        }
        Ok(all)
    }

    /// Returns up to `limit` delayed messages of a topic, sorted by id and starting after the id `after`. A page has at most
    /// [`MAX_LISTED`] messages.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn delayed(
        &self,
        topic: &str,
        after: Option<&str>,
        limit: u64,
    ) -> Result<Vec<DelayedRecord>, ReadError> {
        let command = encode_command(&Command::Delayed { topic, after, limit })?;
        let judge = |Answer { reply, .. }| match WorkReply::parse(&reply) {
            Some(WorkReply::DelayedRecords(records)) => Ok(Ok(records)),
            _ if is_from_old_node(&reply) => Ok(Err(Reason::Said(Refusal::Unsupported.to_string()))),
            _ => judge_unexpected_reply(reply),
        };
        self.inner.ask_in_turn(&command, Consistency::Strong, judge).await
    }

    /// Returns the consumer groups of all topics that match `pattern`, or all groups without a pattern. A cluster has
    /// at most 100,000 groups.
    ///
    /// Only the leader reports the number of members. If the leader cannot be reached, the list comes from another node,
    /// and [`GroupDetails::members`] is `None`.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn groups(&self, pattern: Option<&str>) -> Result<Vec<GroupDetails>, ReadError> {
        let command = encode_command(&Command::Groups { pattern })?;
        let mut without_members = None;
        let judge = |Answer { groups, reply, .. }| match Reply::parse(&reply) {
            Some(Reply::GroupsEnd { count }) if count == groups.len() as u64 => {
                if groups.iter().all(|group| group.members.is_some()) {
                    return Ok(Ok(groups));
                }
                without_members = Some(groups);
                Ok(Err(Reason::Said("not the leader".to_owned())))
            }
            _ => judge_unexpected_reply(reply),
        };
        let asked = self.inner.ask_in_turn(&command, Consistency::Local, judge).await;
        match (asked, without_members) {
            (Err(ReadError::Unavailable(_)), Some(groups)) => Ok(groups),
            (asked, _) => asked,
        }
    }
}

fn encode_command(command: &Command<'_>) -> Result<Bytes, LineError> {
    let mut line = Vec::new();
    command.write(&mut line)?;
    Ok(line.into())
}

/// Handles an unexpected answer. A rejection fails the request. After any other answer, the next node is asked.
fn judge_unexpected_reply<T>(reply: String) -> ReadVerdict<T> {
    match Reply::parse(&reply) {
        Some(Reply::Refused { .. }) => Err(ReadError::Rejected(reply)),
        _ => Ok(Err(Reason::from_error_line(&reply))),
    }
}
