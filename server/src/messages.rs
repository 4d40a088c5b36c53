//! Publishes, reads and follows messages through the cluster's client library.

use std::time::Duration;

use async_stream::stream;
use futures_util::{Stream, StreamExt as _};
use tokio::time::{sleep, timeout};
use wiber_app::{
    api::HISTORY_LIMIT,
    service::{HistoryPage, MessageView, PublishReport, PublishRequest, ServiceError},
};
use wiber_client::{
    Client, Consistency, GroupOptions, LineError, Member, PublishError, ReadError, ReadFrom, ReadPage,
    RecordLine, Subscribe, Subscription, SubscriptionEvent,
};

use crate::cluster::Cluster;

/// Timeout for publishing a message or changing a consumer group. A failover takes less time, so the request can still
/// succeed after it.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a strong read, which needs the answers of a majority of the nodes. After the timeout, the gateway reads
/// from one node instead.
const STRONG_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// The wait before the gateway tries again to read a topic's newest offset.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// If no start offset is given, this many existing records are sent before the new ones.
const DEFAULT_HISTORY: u64 = 50;

/// An event of a followed conversation.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum FollowEvent {
    /// The gateway is connected to a node. The next message has the offset `next_offset`.
    Connected {
        next_offset: u64,
    },
    Message(Box<MessageView>),
    /// The gateway is connected to no node. It reconnects on its own, and no message is lost.
    Disconnected {
        detail: String,
    },
}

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
}

impl Messages {
    pub(crate) fn new(client: Client, cluster: Cluster) -> Self {
        Self { client, cluster }
    }

    /// Publishes one line of text to a conversation.
    pub(crate) async fn publish(
        &self,
        convo: &str,
        request: PublishRequest,
    ) -> Result<PublishReport, PublishFailure> {
        let text = stored_text(&request)?;
        self.check_any_node_runs()?;
        let given_id = request.message_id.filter(|id| !id.is_empty());
        let is_new_id = given_id.is_none();
        // Choose the id here, so that the error answer can contain it if the result is unknown.
        let id = given_id.unwrap_or_else(|| self.client.make_id());
        let published = self
            .client
            .publish(convo, &text, Some(id.clone()), CHANGE_TIMEOUT)
            .await;
        let published = published.map_err(|error| publish_error(error, id))?;
        // If the gateway created the id, the duplicate comes from a retry by the client library. The user need not
        // know.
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
        let page = self.last(convo, count.min(HISTORY_LIMIT) as u64).await?;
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

    /// Follows the messages that are published to a conversation from now on. Returns at once, even if no node is
    /// connected yet. The stream ends when the cluster is [recreated](Cluster::recreated).
    pub(crate) fn follow_new(
        &self,
        convo: &str,
    ) -> Result<impl Stream<Item = FollowEvent> + use<>, ServiceError> {
        let events = self
            .subscribe(&Subscribe::new(convo))
            .map_err(|error| invalid(&error.to_string()))?;
        Ok(events.filter_map(async |event| follow_event(event)))
    }

    /// Follows a conversation from the offset `from`, or from the last [`DEFAULT_HISTORY`] records if `from` is `None`.
    /// The stream ends when the cluster is [recreated](Cluster::recreated), because old offsets are then invalid.
    pub(crate) fn follow(
        &self,
        convo: String,
        from: Option<u64>,
    ) -> Result<impl Stream<Item = FollowEvent> + use<>, ServiceError> {
        wiber_protocol::line::check_topic(&convo).map_err(|error| invalid(&error.to_string()))?;
        let messages = self.clone();
        let recreated = self.cluster.recreated();
        Ok(stream! {
            tokio::pin!(recreated);
            let start = loop {
                match messages.last(&convo, 1).await {
                    Ok(page) => break first_offset(&page, from),
                    Err(error) => yield FollowEvent::Disconnected { detail: error.detail().to_owned() },
                }
                sleep(RETRY_INTERVAL).await;
            };
            let Ok(mut subscription) = messages.client.subscribe(&convo, Some(start)) else { return };
            while let Some(event) = next_event(&mut subscription, recreated.as_mut()).await {
                if let Some(event) = follow_event(event) {
                    yield event;
                }
            }
        })
    }

    /// Subscribes to a topic or a pattern. The stream ends when the cluster is [recreated](Cluster::recreated), because
    /// the old topics are then gone.
    pub(crate) fn subscribe(
        &self,
        subscribe: &Subscribe,
    ) -> Result<impl Stream<Item = SubscriptionEvent> + use<>, LineError> {
        let mut subscription = self.client.subscribe_to(subscribe)?;
        let recreated = self.cluster.recreated();
        Ok(stream! {
            tokio::pin!(recreated);
            while let Some(event) = next_event(&mut subscription, recreated.as_mut()).await {
                yield event;
            }
        })
    }

    /// Joins a consumer group. The returned future completes when the cluster is [recreated](Cluster::recreated),
    /// because the group is then gone.
    pub(crate) fn join(
        &self,
        topic: &str,
        group: &str,
        options: GroupOptions,
    ) -> Result<(Member, impl Future<Output = ()> + Send + use<>), LineError> {
        let member = self.client.join(topic, group, options)?;
        Ok((member, self.cluster.recreated()))
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the client, or an error if no node is running.
    pub(crate) fn running_client(&self) -> Result<&Client, ServiceError> {
        self.check_any_node_runs().map(|()| &self.client)
    }

    async fn last(&self, convo: &str, count: u64) -> Result<ReadPage, ServiceError> {
        self.check_any_node_runs()?;
        let read = |consistency| self.client.read(convo, ReadFrom::Last, count, consistency);
        match timeout(STRONG_READ_TIMEOUT, read(Consistency::Strong)).await {
            Ok(Ok(page)) => return Ok(page),
            Ok(Err(ReadError::Rejected(reason))) => return Err(invalid(&reason)),
            Ok(Err(ReadError::Unavailable(_) | ReadError::OffsetOutOfRange { .. })) | Err(_) => {}
        }
        read(Consistency::Local).await.map_err(|error| match error {
            ReadError::Rejected(reason) => invalid(&reason),
            ReadError::Unavailable(_) | ReadError::OffsetOutOfRange { .. } => {
                ServiceError::Unavailable(error.to_string())
            }
        })
    }

    /// Returns an error if no node is running, so that the caller does not wait for a timeout.
    fn check_any_node_runs(&self) -> Result<(), ServiceError> {
        if self.cluster.any_runs() {
            return Ok(());
        }
        Err(ServiceError::Unavailable(self.cluster.denial().unwrap_or_else(
            || "No node of the cluster is running.".to_owned(),
        )))
    }
}

/// Returns the offset at which reading starts: `from`, or [`DEFAULT_HISTORY`] records before the end if `from` is
/// `None`.
///
/// If `from` is beyond the end, it comes from an older cluster, and reading starts at the end. After a local read, this
/// is not checked, because the node may not know the newest records.
fn first_offset(page: &ReadPage, from: Option<u64>) -> u64 {
    let end = page.high_watermark + 1;
    match from {
        None => end.saturating_sub(DEFAULT_HISTORY).max(page.log_start_offset),
        Some(from) if page.consistency == Consistency::Strong => from.clamp(1, end),
        Some(from) => from.max(1),
    }
}

/// Waits for the next event of a subscription. Returns `None` when the cluster is recreated.
async fn next_event(
    subscription: &mut Subscription,
    recreated: impl Future<Output = ()>,
) -> Option<SubscriptionEvent> {
    tokio::select! {
        biased;
        () = recreated => None,
        event = subscription.next() => Some(event),
    }
}

/// Converts an event of the client library. Returns `None` for events that the page does not show, such as the report
/// that the reader is slow.
fn follow_event(event: SubscriptionEvent) -> Option<FollowEvent> {
    Some(match event {
        SubscriptionEvent::Connected { next_offset, .. } => FollowEvent::Connected { next_offset },
        SubscriptionEvent::Record(record) => FollowEvent::Message(Box::new(message_view("MSG", *record))),
        SubscriptionEvent::Disconnected { reason } => FollowEvent::Disconnected { detail: reason },
        SubscriptionEvent::ConnectedAfter { .. }
        | SubscriptionEvent::Lagging { .. }
        | SubscriptionEvent::Skipped { .. } => return None,
    })
}

/// Returns the text that is stored for a message: `<sender>: <message>`, or the message alone if it has no sender.
fn stored_text(request: &PublishRequest) -> Result<String, ServiceError> {
    let message = request.message.trim();
    if message.is_empty() {
        return Err(ServiceError::Invalid("The message is empty.".to_owned()));
    }
    let sender = request
        .sender
        .as_deref()
        .map(str::trim)
        .filter(|sender| !sender.is_empty());
    let text = sender.map_or_else(|| message.to_owned(), |sender| format!("{sender}: {message}"));
    if text.contains('\n') {
        return Err(ServiceError::Invalid(
            "The message contains a line break: it must be a single line.".to_owned(),
        ));
    }
    Ok(text)
}

/// Returns the error text for a publish when it is unknown whether the message was stored.
pub(crate) fn outcome_unknown(reason: &str, id: &str) -> String {
    format!(
        "It is unknown whether the message was published: {reason}. To retry without a duplicate, publish it again with the id {id}."
    )
}

fn publish_error(error: PublishError, id: String) -> PublishFailure {
    PublishFailure::Rejected(match error {
        PublishError::IdConflict { id } => {
            ServiceError::IdConflict(format!("The id {id} was used for another message."))
        }
        PublishError::Rejected(reason) => invalid(&reason),
        PublishError::TooLarge { .. } | PublishError::OffsetMismatch { .. } => invalid(&error.to_string()),
        PublishError::IdExpired { .. } => ServiceError::IdConflict(format!("{error}.")),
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
fn invalid(reason: &str) -> ServiceError {
    if let Some(denied) = crate::node_login::denied(reason) {
        return denied;
    }
    ServiceError::Invalid(reason.strip_prefix("ERR usage: ").unwrap_or(reason).to_owned())
}

fn message_view(kind: &str, record: RecordLine) -> MessageView {
    let timestamp = record.ts_secs();
    MessageView {
        kind: kind.to_owned(),
        offset: record.offset,
        timestamp,
        corrected_ts: record.corrected_secs(),
        logical_time: record.logical_time,
        display: format!("[{timestamp:.3}] {}", record.text),
        topic: record.topic,
        message_id: record.id,
        clock_type: record.clock_type,
        text: record.text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(high_watermark: u64, consistency: Consistency) -> ReadPage {
        ReadPage {
            records: Vec::new(),
            high_watermark,
            log_start_offset: 1,
            consistency,
            next_offset: high_watermark + 1,
        }
    }

    #[test]
    fn a_follower_starts_at_its_offset_but_not_beyond_a_proven_end() {
        let (strong, local) = (Consistency::Strong, Consistency::Local);
        assert_eq!(first_offset(&page(0, strong), None), 1);
        assert_eq!(first_offset(&page(70, strong), None), 21);
        assert_eq!(first_offset(&page(70, strong), Some(0)), 1);
        assert_eq!(first_offset(&page(70, strong), Some(71)), 71);
        assert_eq!(
            first_offset(&page(3, strong), Some(71)),
            4,
            "the end of a recreated cluster"
        );
        assert_eq!(
            first_offset(&page(3, local), Some(71)),
            71,
            "the node may only be behind"
        );
    }

    #[test]
    fn a_follower_without_an_offset_starts_at_the_log_start_at_the_earliest() {
        let truncated = ReadPage {
            log_start_offset: 60,
            ..page(70, Consistency::Strong)
        };
        assert_eq!(first_offset(&truncated, None), 60);
        assert_eq!(
            first_offset(&truncated, Some(5)),
            5,
            "an explicit offset is kept, so that the node reports what retention deleted"
        );
    }

    #[test]
    fn the_sender_precedes_the_text() {
        let text = |message: &str, sender: Option<&str>| {
            let request = PublishRequest {
                message: message.into(),
                sender: sender.map(Into::into),
                message_id: None,
            };
            stored_text(&request).map_err(|error| error.http_status())
        };
        assert_eq!(text(" hi  there ", Some("ann")), Ok("ann: hi  there".into()));
        assert_eq!(text("hi", None), Ok("hi".into()));
        assert_eq!(text("hi", Some(" ")), Ok("hi".into()));
        assert_eq!(text(" \n", Some("ann")), Err(422));
        assert_eq!(text("a\nPUB x y", None), Err(422));
    }

    #[test]
    fn a_record_has_the_documented_json_form() {
        let record = RecordLine {
            topic: "dm:a:b".into(),
            id: "m1".into(),
            offset: 3,
            ts_us: 1_729_459_200_123_456,
            corrected_us: 1_729_459_200_123_460,
            logical_time: 17,
            clock_type: "logical".into(),
            node: "n1".into(),
            log_index: 9,
            text: "a: hi".into(),
            ..RecordLine::default()
        };
        let json = serde_json::to_string(&message_view("HISTORY", record)).unwrap();
        assert_eq!(
            json,
            r#"{"kind":"HISTORY","topic":"dm:a:b","message_id":"m1","offset":3,"timestamp":1729459200.123456,"corrected_ts":1729459200.12346,"logical_time":17,"clock_type":"logical","text":"a: hi","display":"[1729459200.123] a: hi"}"#
        );
    }
}
