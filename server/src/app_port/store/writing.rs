//! Stores a user's messages and read markers.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::{Instant, timeout};
use wiber_client::{Consistency, Publish, PublishError, Published};
use wiber_protocol::{conversation::HEADER_SENDER, denial, line::check_id};

use super::Store;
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
/// The disk space of a message and of its sender's read marker, without the data, the id and the names.
const RECORD_BYTES: usize = 350;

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
        // The channel is also the marker's key, and the user's name is also the prefix of a text.
        let cost = RECORD_BYTES + bytes + id.map_or(0, str::len) + 2 * (channel.len() + user.name().len());
        let published = self
            .publish(user, &publish, cost as u64, is_new)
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
        if extent.epoch.created_index().is_none() || extent.log_start_offset <= extent.high_watermark {
            return Ok(extent.epoch.created_index().is_some());
        }
        // The topic has no records left. An empty topic and a deleted topic have the same offset range, so ask the
        // cluster whether the topic still exists.
        let _turn = self.acquire_read_permit(Consistency::Strong).await?;
        let found = Box::pin(self.client.topic(topic)).await;
        Ok(found.map_err(|error| self.read_error_refusal(&error))?.is_some())
    }

    /// Deducts a message from the user's budget and from the room of all users, or refuses it.
    fn reserve(&self, user: &User, bytes: u64, is_new_topic: bool) -> Result<(), Refusal> {
        let room = self.free_capacity().ok_or_else(|| {
            self.log_and_refuse(&"no node's admin port reports its status", Refusal::UNAVAILABLE)
        })?;
        let (budget, now) = (user.account.limits.bytes_per_day(room.bytes), Instant::now());
        let rule = || format!("a user may store {budget} bytes a day");
        if bytes > budget {
            return Err(Refusal::over_limit(Cause::Bytes, &rule()));
        }
        if room.bytes == 0 {
            return Err(Refusal::DISK_FULL);
        }
        let charged = self.figures.usage.lock().charge(user.name(), bytes, budget, now);
        if let Err(over) = charged {
            if over.is_first {
                tracing::warn!(
                    "refusing messages of the user {:?}: {}; see --app-limit bytes=NUMBER",
                    user.name(),
                    rule()
                );
            }
            let hours = over.renews_in.as_secs().div_ceil(3_600);
            return Err(Refusal::too_fast(
                Cause::Bytes,
                &format!("{}; the next day begins within {hours} h", rule()),
            ));
        }
        let admitted = self.headroom.lock().admit_message(room, bytes, is_new_topic, now);
        admitted.inspect_err(|_| self.figures.usage.lock().refund(user.name(), bytes))
    }

    async fn publish(
        &self,
        user: &User,
        publish: &Publish,
        bytes: u64,
        is_new_topic: bool,
    ) -> Result<Published, Refusal> {
        self.reserve(user, bytes, is_new_topic)?;
        let result = Box::pin(self.client.send(publish)).await;
        let is_denied =
            matches!(&result, Err(PublishError::Rejected(reason)) if denial::is_of_command(reason));
        if is_denied || result.is_ok() {
            self.failures.lock().denied_send = is_denied.then(Instant::now);
        }
        // A duplicate, or a message for a full topic, is found out only after the log has stored it. So it counts, too.
        let is_unwritten = match &result {
            Err(PublishError::Rejected(reason)) => denial::is_any(reason),
            Err(PublishError::Unavailable(_) | PublishError::TooLarge { .. }) => true,
            _ => false,
        };
        if is_unwritten {
            self.figures.usage.lock().refund(user.name(), bytes);
        } else {
            self.figures.stored_bytes.fetch_add(bytes, Relaxed);
        }
        result.map_err(|error| match error {
            PublishError::IdConflict { .. } => Refusal::bad_request("this `id` was used for another message"),
            PublishError::TooLarge { max_bytes } => too_large(max_bytes),
            PublishError::TooManyTopics { .. } => self.log_and_refuse(&error, Refusal::TOO_MANY_TOPICS),
            PublishError::Unknown(_) | PublishError::IdExpired { .. } => {
                self.log_and_refuse(&error, Refusal::OUTCOME_UNKNOWN)
            }
            PublishError::Unavailable(_) => self.log_and_refuse(&error, Refusal::UNAVAILABLE),
            _ if error.refusal() == Some(wiber_client::Refusal::TopicFull) => {
                Refusal::over_limit(Cause::Size, "the channel is full")
            }
            PublishError::Rejected(_) | PublishError::OffsetMismatch { .. } => self.rejection_refusal(&error),
        })
    }
}

fn too_large(max_bytes: u64) -> Refusal {
    Refusal::over_limit(Cause::Size, &format!("a message has at most {max_bytes} bytes"))
}
