//! Publishes, reads and follows messages through the cluster's client library.

mod text;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::time::timeout;
use wiber_api::service::{HISTORY_LIMIT, HistoryPage, PublishReport, PublishRequest, ServiceError};
use wiber_client::{
    Client, Consistency, ConversationPage, ConversationQuery, ConversationWatch, Group, GroupOptions,
    LineError, Member, PublishError, Read, ReadError, ReadFrom, ReadPage, Refusal, Subscribe,
    tails::{EndError, TopicEnd},
};
use wiber_feeds::{Feeds, Reader};

pub(crate) use self::text::message_view;
use self::text::{direct_message, exact_publish, stored_text};
use crate::{cluster::Cluster, connections::Connection};

/// Timeout for publishing a message or changing a consumer group. It is longer than a failover, so a request can still
/// succeed on the new leader.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a strong read, which needs the answers of a majority of the nodes. After the timeout, the gateway reads
/// from one node instead.
const STRONG_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// If no start offset is given, this many existing records are sent before the new ones.
const DEFAULT_HISTORY: u64 = 50;

/// The close reason that a client's socket gets when the cluster was replaced.
pub(crate) const CLUSTER_REPLACED: &str =
    "The cluster was replaced by a new cluster. Earlier positions are invalid.";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PublishFailure {
    /// The message was not stored.
    Rejected(ServiceError),
    /// It is unknown whether the message is stored. Publishing it again with the same `id` cannot store it twice.
    OutcomeUnknown { id: String, detail: String },
}

impl From<ServiceError> for PublishFailure {
    fn from(error: ServiceError) -> Self {
        Self::Rejected(error)
    }
}

impl From<PublishFailure> for ServiceError {
    fn from(reason: PublishFailure) -> Self {
        match reason {
            PublishFailure::Rejected(error) => error,
            PublishFailure::OutcomeUnknown { detail, .. } => Self::Unavailable(detail),
        }
    }
}

/// Access to the cluster's messages. Clones share the client's connections.
#[derive(Clone)]
pub(crate) struct Messages {
    client: Client,
    cluster: Cluster,
    pub(crate) feeds: Arc<Feeds>,
    connection: Arc<Connection>,
}

async fn end_readers_of_replaced_clusters(feeds: Weak<Feeds>, cluster: Cluster) {
    loop {
        cluster.wait_until_recreated().await;
        let Some(feeds) = feeds.upgrade() else { return };
        feeds.end_readers();
    }
}

impl Messages {
    /// Creates the handle. `connection` provides the memory budget for reads that belong to no single client.
    pub(crate) fn new(client: &Client, cluster: Cluster, connection: Arc<Connection>) -> Self {
        let client = client.metered(connection.clone());
        let feeds = Feeds::start(client.clone());
        tokio::spawn(end_readers_of_replaced_clusters(
            Arc::downgrade(&feeds),
            cluster.clone(),
        ));
        Self {
            client,
            cluster,
            feeds,
            connection,
        }
    }

    /// Returns a clone whose records count towards the memory budget of `connection`, the connection of the receiving
    /// client.
    pub(crate) fn metered(&self, connection: Arc<Connection>) -> Self {
        Self {
            client: self.client.metered(connection.clone()),
            connection,
            ..self.clone()
        }
    }

    /// Subscribes to a topic or a pattern.
    pub(crate) fn reader(&self, subscribe: &Subscribe) -> Result<Reader, LineError> {
        Reader::new(self.feeds.clone(), self.connection.clone(), subscribe)
    }

    /// Returns the end of a topic. Concurrent calls share one request to a majority.
    pub(crate) async fn topic_end(&self, topic: &str) -> Result<TopicEnd, EndError> {
        self.feeds.tails.end_of(topic).await
    }

    /// Returns a clone that identifies itself as `worker` when it joins a group or pulls records.
    pub(crate) fn as_worker(&self, worker: wiber_client::WorkerInfo) -> Result<Self, LineError> {
        Ok(Self {
            client: self.client.as_worker(worker)?,
            ..self.clone()
        })
    }

    /// Publishes a message to a conversation.
    pub(crate) async fn publish(
        &self,
        convo: &str,
        request: PublishRequest,
    ) -> Result<PublishReport, PublishFailure> {
        let text = stored_text(&request)?;
        self.check_any_node_runs()?;
        let given_id = request.message_id.clone().filter(|id| !id.is_empty());
        let is_new_id = given_id.is_none();
        // Choose the id here, so that the error answer can contain it if the result is unknown.
        let id = given_id.unwrap_or_else(|| self.client.make_id());
        let published = if let Some(message) = direct_message(convo, &request) {
            let mut message = message.id(&id).deadline(CHANGE_TIMEOUT);
            if let Some(seen) = request.seen {
                message = message.seen(seen);
            }
            self.client.send_direct(&message).await
        } else if request.exact {
            let publish = exact_publish(convo, &text, &request)
                .id(&id)
                .deadline(CHANGE_TIMEOUT);
            self.client.send(&publish).await
        } else {
            self.client
                .publish(convo, &text, Some(id.clone()), CHANGE_TIMEOUT)
                .await
        };
        let published = published.map_err(|error| publish_error(error, id))?;
        // If the gateway generated the id, a duplicate can only come from a retry by the client library. Do not report
        // it to the user.
        let is_duplicate = published.duplicate && !is_new_id;
        let verb = if is_duplicate { "duplicate" } else { "published" };
        let mut status = format!("OK {verb} {}", published.id);
        for position in [published.offset, published.logical_time].into_iter().flatten() {
            status.push(' ');
            status.push_str(&position.to_string());
        }
        Ok(PublishReport {
            status,
            message_id: published.id,
        })
    }

    /// Returns the newest `count` records of a conversation, at most [`HISTORY_LIMIT`]. If no majority answers within
    /// [`STRONG_READ_TIMEOUT`], the records come from one node and may be incomplete.
    pub(crate) async fn history(&self, convo: &str, count: usize) -> Result<HistoryPage, ServiceError> {
        let page = self
            .read_last(convo, None, count.min(HISTORY_LIMIT) as u64)
            .await?;
        let consistency = page.consistency;
        let messages = page
            .records
            .into_iter()
            .map(|record| message_view("HISTORY", record))
            .collect();
        Ok(HistoryPage {
            messages,
            consistency,
        })
    }

    /// Returns the offset at which a WebSocket starts to read the topic `convo`; see [`first_offset`].
    ///
    /// Finding the topic's end takes a strongly consistent read, and a node answers those one at a time. So sockets
    /// that open together share one read.
    pub(crate) async fn socket_start_offset(
        &self,
        convo: &str,
        from: Option<u64>,
    ) -> Result<u64, ServiceError> {
        self.check_any_node_runs()?;
        match (self.topic_end(convo).await, from) {
            (Ok(end), Some(from)) if from <= end.next_offset => return Ok(from.max(1)),
            (Ok(end), None) => {
                let read = Read::new(convo, ReadFrom::Last)
                    .limit(DEFAULT_HISTORY)
                    .consistency(Consistency::Local);
                if let Ok(page) = self.client.read_page(&read).await
                    && page.high_watermark + 1 >= end.next_offset
                {
                    return Ok(first_offset(&page, None));
                }
            }
            (Err(EndError::Unavailable(reason)), _) => return Err(ServiceError::Unavailable(reason)),
            _ => {}
        }
        let page = self
            .read_last(convo, None, from.map_or(DEFAULT_HISTORY, |_| 0))
            .await?;
        Ok(first_offset(&page, from))
    }

    /// Returns the id of the cluster, once a node has reported it.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        let connected = self.feeds.tails.cluster();
        connected.map(|id| id.to_string()).or_else(|| self.cluster.id())
    }

    /// Returns whether any connected node belongs to the cluster `id`. Returns `None` if no node has reported its
    /// cluster id yet.
    pub(crate) fn is_of_cluster(&self, id: &str) -> Option<bool> {
        let ids = self.cluster.watch_cluster_ids();
        let ids = ids.borrow();
        (!ids.is_empty()).then(|| ids.iter().any(|known| known.to_string() == id))
    }

    /// Joins a consumer group. Also returns a future that completes when the cluster is
    /// [recreated](Cluster::wait_until_recreated). The group no longer exists at that point.
    pub(crate) fn join(
        &self,
        topic: &str,
        group: &str,
        options: GroupOptions,
    ) -> Result<(Member, impl Future<Output = ()> + Send + use<>), LineError> {
        let member = self.client.join(topic, group, options)?;
        Ok((member, self.cluster.wait_until_recreated()))
    }

    /// Returns the handle of a consumer group, or an error if no node is running.
    pub(crate) fn group(&self, topic: &str, group: &str) -> Result<Group, ServiceError> {
        Ok(self
            .running_client()?
            .group(topic, group)
            .deadline(CHANGE_TIMEOUT))
    }

    /// Returns the client, or an error if no node is running.
    pub(crate) fn running_client(&self) -> Result<&Client, ServiceError> {
        self.check_any_node_runs().map(|()| &self.client)
    }

    /// Lists a person's conversations. Like [`Self::history`], it asks one node if no majority answers.
    pub(crate) async fn conversations(
        &self,
        query: ConversationQuery,
    ) -> Result<ConversationPage, ServiceError> {
        self.strong_or_local(|consistency| {
            let mut query = query.clone();
            query.consistency = consistency;
            async move { self.client.conversations(&query).await }
        })
        .await
    }

    /// Follows a person's conversations, also while there is no majority.
    pub(crate) fn watch_conversations(
        &self,
        mut query: ConversationQuery,
    ) -> Result<ConversationWatch, LineError> {
        query.consistency = Consistency::Local;
        self.client.watch_conversations(&query)
    }

    pub(crate) async fn read_last(
        &self,
        convo: &str,
        before: Option<u64>,
        count: u64,
    ) -> Result<ReadPage, ServiceError> {
        self.strong_or_local(|consistency| async move {
            let read = Read::new(convo, ReadFrom::Last)
                .limit(count)
                .consistency(consistency);
            self.client
                .read_page(&before.into_iter().fold(read, Read::before))
                .await
        })
        .await
    }

    async fn strong_or_local<T, F: Future<Output = Result<T, ReadError>>>(
        &self,
        read: impl Fn(Consistency) -> F,
    ) -> Result<T, ServiceError> {
        self.check_any_node_runs()?;
        match timeout(STRONG_READ_TIMEOUT, read(Consistency::Strong)).await {
            Ok(Ok(page)) => return Ok(page),
            Ok(Err(ReadError::Rejected(reason))) => return Err(invalid_request_error(&reason)),
            Ok(Err(ReadError::Unavailable(_) | ReadError::OffsetOutOfRange { .. })) | Err(_) => {}
        }
        read(Consistency::Local).await.map_err(|error| match error {
            ReadError::Rejected(reason) => invalid_request_error(&reason),
            ReadError::Unavailable(_) | ReadError::OffsetOutOfRange { .. } => {
                ServiceError::Unavailable(error.to_string())
            }
        })
    }

    /// Returns an error if no node is running, so that the caller does not wait for a timeout.
    fn check_any_node_runs(&self) -> Result<(), ServiceError> {
        if self.cluster.is_any_node_running() {
            return Ok(());
        }
        Err(ServiceError::Unavailable(
            self.cluster
                .denial_reason()
                .unwrap_or_else(|| "No node of the cluster is running.".to_owned()),
        ))
    }
}

/// Returns the offset at which reading starts: `from`, or by default [`DEFAULT_HISTORY`] records before the end.
///
/// If `from` is beyond the end that `page` reports, the result depends on the read. After a strongly consistent read,
/// `from` must come from an earlier cluster, so reading starts at the end. After a local read, the node might only be
/// lagging, so `from` is kept.
fn first_offset(page: &ReadPage, from: Option<u64>) -> u64 {
    let end = page.high_watermark + 1;
    match from {
        None => {
            let without_gaps = end.saturating_sub(DEFAULT_HISTORY).max(page.log_start_offset);
            page.records
                .first()
                .map_or(end, |first| first.offset)
                .min(without_gaps)
        }
        Some(from) if page.consistency == Consistency::Strong => from.clamp(1, end),
        Some(from) => from.max(1),
    }
}

/// Returns the error text for a publish when it is unknown whether the message was stored.
pub(crate) fn outcome_unknown(reason: &str, id: &str) -> String {
    format!(
        "It is unknown whether the message was published: {reason}. To retry without a duplicate, publish it again with the id {id}."
    )
}

fn publish_error(error: PublishError, id: String) -> PublishFailure {
    if let Some(full @ Refusal::TopicFull) = error.refusal() {
        return ServiceError::TopicFull(format!("Not published: {full}.")).into();
    }
    if error.refusal() == Some(Refusal::NoMemory) {
        let reason = error.to_string();
        let reason = reason.trim_start_matches("ERR memory ");
        return ServiceError::Unavailable(format!("Not published: {reason}.")).into();
    }
    if let Some(refusal @ Refusal::NotPermitted) = error.refusal() {
        return ServiceError::Forbidden(format!("Not published: {refusal}.")).into();
    }
    if error.refusal() == Some(Refusal::UnknownSeen) {
        let detail = "The conversation has changed too much to tell whether this message is stored. Send it again if it is missing.";
        return ServiceError::IdConflict(detail.to_owned()).into();
    }
    PublishFailure::Rejected(match error {
        PublishError::IdConflict { id } => {
            ServiceError::IdConflict(format!("The id {id} was used for another message."))
        }
        PublishError::Rejected(reason) => invalid_request_error(&reason),
        PublishError::TooLarge { .. } | PublishError::OffsetMismatch { .. } => {
            invalid_request_error(&error.to_string())
        }
        PublishError::IdExpired { .. } => ServiceError::IdConflict(format!("{error}.")),
        // Existing scripts expect 503 at the limit of topics.
        PublishError::TooManyTopics { .. } | PublishError::Unavailable(_) => {
            ServiceError::Unavailable(format!("Not published: {error}."))
        }
        PublishError::Unknown(reason) => {
            let detail = outcome_unknown(&reason, &id);
            return PublishFailure::OutcomeUnknown { id, detail };
        }
    })
}

/// Creates the error for an invalid request. If `reason` is a node's answer, its prefix `ERR usage: ` is removed.
fn invalid_request_error(reason: &str) -> ServiceError {
    if let Some(denied) = crate::node_login::access_denied_error(reason) {
        return denied;
    }
    ServiceError::Invalid(reason.strip_prefix("ERR usage: ").unwrap_or(reason).to_owned())
}

#[cfg(test)]
mod tests;
