//! Stores a user's messages and read markers.

use std::sync::atomic::Ordering::Relaxed;

use tokio::time::Instant;
use wiber_client::{PublishError, Published, calls::CallError};
use wiber_protocol::{
    chat::{
        calls::{Allowance, Call, Declined, NewMessage, Position, Reply},
        rooms::check_room,
    },
    denial,
    line::check_id,
};

use super::{CALL_TIMEOUT, Store, caller};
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

const MAX_ID_BYTES: usize = 128;
/// The disk space of a message and of the record that marks it as read, without the data, the id and the names.
const RECORD_BYTES: usize = 350;

#[derive(Default)]
pub(crate) struct SendOptions<'a> {
    pub id: Option<&'a str>,
    pub seen: Option<Position>,
    pub is_quiet: bool,
}

impl Store {
    /// Stores a message with the user as its sender. The record contains nothing specific to the socket, so a retry on
    /// another socket counts as the same message.
    pub(crate) async fn send(
        &self,
        user: &User,
        channel: &str,
        SendOptions { id, seen, is_quiet }: SendOptions<'_>,
        payload: &Payload<'_>,
    ) -> Result<Published, Refusal> {
        user.try_consume(RefusingRateLimit::Messages)?;
        let is_granted = caller(user, Right::Publish, channel)?.is_granted;
        let (bytes, max_bytes) = (payload.bytes().len(), user.account.limits.size_bytes);
        if bytes > max_bytes as usize {
            return Err(too_large(max_bytes.into()));
        }
        if id.is_some_and(|id| id.len() > MAX_ID_BYTES || check_id(id).is_err()) {
            return Err(Refusal::bad_request("`id` has 1 to 128 bytes and no white space"));
        }
        let message = NewMessage {
            topic: channel.to_owned(),
            person: user.name().to_owned(),
            id: id.map_or_else(|| self.client.make_id(), |id| id_prefix(user.name()) + id),
            body: payload.body(user.name(), channel).into(),
            seen,
            is_quiet,
            user: Some(Allowance {
                is_granted,
                may_create: false,
                may_search: false,
            }),
        };
        // The channel is also in the reader's record, and the user's name is also the prefix of a text.
        let bytes =
            (RECORD_BYTES + bytes + id.map_or(0, str::len) + 2 * (channel.len() + user.name().len())) as u64;
        let (until, _place) = (Instant::now() + CALL_TIMEOUT, self.place_for_call(true).await?);
        if let Some(published) = self.publish(user, message.clone(), (bytes, false), until).await? {
            return Ok(published);
        }
        user.try_consume(RefusingRateLimit::Conversations)?;
        let published = self.publish(user, message, (bytes, true), until).await;
        if published
            .as_ref()
            .is_err_and(|refusal| *refusal != Refusal::OUTCOME_UNKNOWN)
        {
            user.account.refund_conversation();
        }
        published?.ok_or(Refusal::UNAVAILABLE)
    }

    /// Moves the user's read marker forward, and returns its resulting offset.
    pub(crate) async fn mark_read(
        &self,
        user: &User,
        topic: String,
        position: Position,
    ) -> Result<u64, Refusal> {
        user.try_consume(RefusingRateLimit::Reads)?;
        let person = caller(user, Right::Subscribe, &topic)?.person;
        if !is_conversation_of(user.name(), &topic) && check_room(&topic).is_err() {
            return Err(Refusal::DENIED);
        }
        self.call(
            Call::Read {
                topic,
                person,
                position,
            },
            Instant::now(),
            &mut 0,
            Reply::read,
        )
        .await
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

    /// Returns `None` if the message would create a topic, and `may_create` is false.
    async fn publish(
        &self,
        user: &User,
        mut message: NewMessage,
        (bytes, may_create): (u64, bool),
        until: Instant,
    ) -> Result<Option<Published>, Refusal> {
        self.reserve(user, bytes, may_create)?;
        let (may_search, mut cost) = (user.account.spend_cost(0, Instant::now()).is_none(), 0);
        message.user = message.user.map(|allowance| Allowance {
            may_create,
            may_search,
            ..allowance
        });
        let result = Box::pin(self.client.send_as_person(message, until, &mut cost)).await;
        user.account.spend_cost(cost, Instant::now());
        let result = match result {
            Ok(result) => result,
            Err(CallError::Unknown(reason)) => Err(PublishError::Unknown(reason)),
            Err(error) => {
                self.figures.usage.lock().refund(user.name(), bytes);
                let needs_topic = error == CallError::Declined(Declined::NeedsTopic);
                return if needs_topic {
                    Ok(None)
                } else {
                    Err(self.call_refusal(&error))
                };
            }
        };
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
        result.map(Some).map_err(|error| match error {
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
