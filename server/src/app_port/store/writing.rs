//! Stores a user's messages and read markers.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use wiber_client::{Consistency, Publish, PublishError, Published};
use wiber_protocol::{conversation::HEADER_SENDER, line::check_id};

use super::{Store, headroom::FreeCapacity};
use crate::{
    app_figures::Cause,
    app_port::{
        limits::RefusingRateLimit,
        payload::{Payload, id_prefix},
        refusal::Refusal,
        rights::{Right, is_conversation_of},
        user::User,
    },
};

/// `SEND_TIMEOUT` plus `MARK_TIMEOUT` must stay below 5 s, because an SDK times out a command after 5 s.
const SEND_TIMEOUT: Duration = Duration::from_millis(3_500);
const MARK_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_ID_BYTES: usize = 128;

impl Store {
    /// Stores a message with the user as its sender. The record contains nothing specific to the socket, so a retry on
    /// another socket counts as the same message.
    pub(crate) async fn send(
        &self,
        user: &User,
        channel: &str,
        id: Option<&str>,
        payload: &Payload<'_>,
    ) -> Result<Published, Refusal> {
        let is_known = self.is_cached_non_queue(channel);
        self.authorize(user, RefusingRateLimit::Messages, Right::Publish, channel)
            .await?;
        let (bytes, max_bytes) = (payload.bytes().len(), user.account.limits.size_bytes);
        if bytes > max_bytes as usize {
            return Err(too_large(max_bytes.into()));
        }
        let mut publish = Publish::new(channel, payload.body(user.name(), channel))
            .header(HEADER_SENDER, user.name())
            .deadline(SEND_TIMEOUT);
        if let Some(id) = id {
            if id.len() > MAX_ID_BYTES || check_id(id).is_err() {
                return Err(Refusal::bad_request("`id` has 1 to 128 bytes and no white space"));
            }
            publish = publish.id(id_prefix(user.name()) + id);
        }
        let is_new = !is_known && !self.exists(channel).await?;
        if is_new {
            user.try_consume(RefusingRateLimit::Conversations)?;
        }
        let published = self
            .publish(&publish, bytes, is_new)
            .await
            .inspect_err(|refusal| {
                if is_new && *refusal != Refusal::OUTCOME_UNKNOWN {
                    user.account.refund_conversation();
                }
            })?;
        if !is_known {
            self.cache_non_queue(channel);
        }
        if let Some(offset) = published
            .offset
            .filter(|_| is_conversation_of(user.name(), channel))
        {
            let marked = timeout(MARK_TIMEOUT, self.client.mark_read(channel, user.name(), offset)).await;
            if !matches!(marked, Ok(Ok(_))) {
                tracing::debug!(
                    ?marked,
                    channel,
                    "a message is stored, but may count as unread for its sender"
                );
            }
        }
        Ok(published)
    }

    /// Moves the user's read marker forward, and returns its resulting offset.
    pub(crate) async fn mark_read(&self, user: &User, channel: &str, offset: u64) -> Result<u64, Refusal> {
        self.authorize(user, RefusingRateLimit::Reads, Right::Subscribe, channel)
            .await?;
        if !is_conversation_of(user.name(), channel) {
            return Err(Refusal::DENIED);
        }
        self.client
            .mark_read(channel, user.name(), offset)
            .await
            .map_err(|error| self.read_error_refusal(&error))
    }

    async fn exists(&self, topic: &str) -> Result<bool, Refusal> {
        let extent = self.stored_offsets(topic).await?;
        if extent.epoch.origin.is_none() || extent.log_start_offset <= extent.high_watermark {
            return Ok(extent.epoch.origin.is_some());
        }
        // The topic has no records left. An empty topic and a deleted topic have the same offset range, so ask the
        // cluster whether the topic still exists.
        let _turn = self.acquire_read_permit(Consistency::Strong).await?;
        let found = Box::pin(self.client.topic(topic)).await;
        Ok(found.map_err(|error| self.read_error_refusal(&error))?.is_some())
    }

    async fn publish(
        &self,
        publish: &Publish,
        bytes: usize,
        is_new_topic: bool,
    ) -> Result<Published, Refusal> {
        let room = self
            .cluster
            .map_live_members(FreeCapacity::from_status)
            .into_iter()
            .reduce(FreeCapacity::min_with);
        let room = room.ok_or_else(|| {
            self.log_and_refuse(&"no node's admin port reports its status", Refusal::UNAVAILABLE)
        })?;
        let taken = self
            .headroom
            .lock()
            .admit_message(room, bytes, is_new_topic, Instant::now());
        taken.map_err(|refusal| self.log_and_refuse(&refusal.text, refusal.clone()))?;
        Box::pin(self.client.send(publish))
            .await
            .map_err(|error| match error {
                PublishError::IdConflict { .. } => {
                    Refusal::bad_request("this `id` was used for another message")
                }
                PublishError::TooLarge { max_bytes } => too_large(max_bytes),
                PublishError::TooManyTopics { .. } => self.log_and_refuse(&error, Refusal::TOO_MANY_TOPICS),
                PublishError::Unknown(_) | PublishError::IdExpired { .. } => {
                    self.log_and_refuse(&error, Refusal::OUTCOME_UNKNOWN)
                }
                PublishError::Unavailable(_) => self.log_and_refuse(&error, Refusal::UNAVAILABLE),
                _ if error.refusal() == Some(wiber_client::Refusal::TopicFull) => {
                    Refusal::over_limit(Cause::Size, "the channel is full")
                }
                PublishError::Rejected(_) | PublishError::OffsetMismatch { .. } => {
                    self.rejection_refusal(&error)
                }
            })
    }
}

fn too_large(max_bytes: u64) -> Refusal {
    Refusal::over_limit(Cause::Size, &format!("a message has at most {max_bytes} bytes"))
}
