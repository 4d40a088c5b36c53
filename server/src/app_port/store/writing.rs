//! Stores a user's messages, edits and reactions.

use std::sync::atomic::Ordering::Relaxed;

use tokio::time::Instant;
use wiber_client::calls::CallError;
use wiber_protocol::{
    chat::{
        calls::{
            Action, Allowance, Amendment, Cause, Declined, Draft, NewMessage, Request, Response, Stored,
        },
        data::Data,
        message::id_prefix,
    },
    line::check_id,
};

use super::{Store, caller, checking::Checked, too_large};
use crate::{
    app_figures,
    app_port::{
        check::{Question, Turn},
        limits::RefusingRateLimit,
        refusal::Refusal,
        rights::Right,
        user::User,
    },
};

const MAX_ID_BYTES: usize = 128;
/// The disk space of a message and of the record that marks it as read, without the data, the id and the names.
const RECORD_BYTES: usize = 350;

impl Store {
    /// Serves Centrifugo's command `publish`.
    pub(crate) async fn publish(
        &self,
        user: &User,
        channel: String,
        data: Data,
        turn: &Turn,
    ) -> Result<Stored, Refusal> {
        user.try_consume(RefusingRateLimit::Messages)?;
        let draft = Draft {
            caller: caller(user, Right::Publish, &channel)?,
            channel,
            id: None,
            data,
            seen: None,
            is_quiet: false,
        };
        self.send(user, draft, turn).await
    }

    /// Stores a message with the user as its sender. The record contains nothing specific to the socket, so a retry on
    /// another socket counts as the same message.
    pub(crate) async fn send(&self, user: &User, draft: Draft, turn: &Turn) -> Result<Stored, Refusal> {
        let arrived = Instant::now();
        let stored = self.store_message(user, &draft, turn).await?;
        if !stored.duplicate {
            self.figures.count_message(arrived);
        }
        Ok(stored)
    }

    async fn store_message(&self, user: &User, draft: &Draft, turn: &Turn) -> Result<Stored, Refusal> {
        let Draft { channel, data, .. } = draft;
        let id = draft.id.as_deref();
        let bytes = check_record(user, channel, id, data)?;
        let allowance = Allowance {
            may_search: may_search(user),
            ..draft.caller.allowance()
        };
        let mut message = NewMessage {
            topic: channel.clone(),
            person: user.name().to_owned(),
            id: id.map_or_else(|| self.client.make_id(), |id| id_prefix(user.name()) + id),
            body: data.body_from_user(user.name(), channel),
            seen: draft.seen.clone(),
            is_quiet: draft.is_quiet,
            user: Some(allowance),
        };
        let question = Question {
            call: if id.is_some() { "send" } else { "publish" },
            channel,
            user: user.name(),
            id,
            data,
            encoding: data.encoding(),
            offset: None,
            quiet: draft.is_quiet,
        };
        let until = match self
            .check(user, &question, turn, || Request::Send(message.clone()))
            .await?
        {
            Checked::Accepted(until) => until,
            Checked::Repeated(stored) => return Ok(stored),
        };
        let _place = self.place_for_call(true).await?;
        if let Some(stored) = self
            .store(user, Request::Send(message.clone()), bytes, until)
            .await?
        {
            return Ok(stored);
        }
        user.try_consume(RefusingRateLimit::Conversations)?;
        message.user = Some(Allowance {
            may_create: true,
            ..allowance
        });
        let stored = self.store(user, Request::Send(message), bytes, until).await;
        if stored
            .as_ref()
            .is_err_and(|refusal| *refusal != Refusal::OUTCOME_UNKNOWN)
        {
            user.account.refund_conversation();
        }
        stored?.ok_or(Refusal::UNAVAILABLE)
    }

    /// Stores the user's edit or reaction.
    pub(super) async fn amend(&self, user: &User, asked: &Amendment, turn: &Turn) -> Result<Stored, Refusal> {
        let (call, data) = match &asked.action {
            Action::Edit(data) => ("edit", data),
            Action::React(reacted) => ("react", &reacted.to_data()),
        };
        let bytes = check_record(user, &asked.channel, Some(&asked.id), data)?;
        let mut amendment = asked.clone();
        amendment.id.insert_str(0, &id_prefix(user.name()));
        if let Some(allowance) = &mut amendment.user {
            allowance.may_search = may_search(user);
        }
        let request = Request::Amend(amendment);
        request.check()?;
        let question = Question {
            call,
            channel: &asked.channel,
            user: user.name(),
            id: Some(&asked.id),
            data,
            encoding: data.encoding(),
            offset: Some(asked.offset),
            quiet: false,
        };
        let until = match self.check(user, &question, turn, || request.clone()).await? {
            Checked::Accepted(until) => until,
            Checked::Repeated(stored) => return Ok(stored),
        };
        let _place = self.place_for_call(true).await?;
        self.store(user, request, bytes, until)
            .await?
            .ok_or(Refusal::UNAVAILABLE)
    }

    /// Deducts a message from the user's budget and from the room of all users, or refuses it.
    pub(super) fn reserve(&self, user: &User, bytes: u64, is_new_topic: bool) -> Result<(), Refusal> {
        let room = self.free_capacity().ok_or_else(|| {
            self.log_and_refuse(&"no node's admin port reports its status", Refusal::UNAVAILABLE)
        })?;
        let (budget, now) = (user.account.limits.bytes_per_day(room.bytes), Instant::now());
        let rule = || format!("a user may store {budget} bytes a day");
        if bytes > budget {
            return Err(Refusal::over_limit(app_figures::Cause::Bytes, &rule()));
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
                app_figures::Cause::Bytes,
                &format!("{}; the next day begins within {hours} h", rule()),
            ));
        }
        let admitted = self.headroom.lock().admit_message(room, bytes, is_new_topic, now);
        admitted.inspect_err(|_| self.figures.usage.lock().refund(user.name(), bytes))
    }

    /// Makes a request that stores a record of `bytes`. Returns `None` if it would create a topic, and may not.
    async fn store(
        &self,
        user: &User,
        request: Request,
        bytes: u64,
        until: Instant,
    ) -> Result<Option<Stored>, Refusal> {
        self.reserve(
            user,
            bytes,
            request.allowance().is_some_and(|allowance| allowance.may_create),
        )?;
        let mut cost = 0;
        let result = Box::pin(self.client.call(request, until, &mut cost, Response::stored)).await;
        user.account.spend_cost(cost, Instant::now());
        let cause = result.as_ref().err().and_then(CallError::cause);
        let is_denied = cause == Some(Cause::Forbidden);
        if is_denied || result.is_ok() {
            self.failures.lock().denied_send = is_denied.then(Instant::now);
        }
        // A duplicate, or a message for a full topic, is found out only after the log has stored it. So it counts, too.
        let is_written = match &result {
            Ok(stored) => stored.offset.is_some(),
            Err(CallError::Unknown(_)) => true,
            Err(_) => cause.is_some_and(|cause| {
                !matches!(
                    cause,
                    Cause::Declined(_) | Cause::Forbidden | Cause::Unauthorized | Cause::TooLarge { .. }
                )
            }),
        };
        if is_written {
            self.figures.stored_bytes.fetch_add(bytes, Relaxed);
        } else {
            self.figures.usage.lock().refund(user.name(), bytes);
        }
        match result {
            Ok(stored) => Ok(Some(stored)),
            Err(_) if cause == Some(Cause::Declined(Declined::NeedsTopic)) => Ok(None),
            Err(error @ CallError::Unknown(_)) => Err(self.log_and_refuse(&error, Refusal::OUTCOME_UNKNOWN)),
            Err(error) => Err(self.call_refusal(&error)),
        }
    }
}

fn may_search(user: &User) -> bool {
    user.account.spend_cost(0, Instant::now()).is_none()
}

/// Checks a record's id and size, and returns its disk space.
fn check_record(user: &User, channel: &str, id: Option<&str>, data: &Data) -> Result<u64, Refusal> {
    let bytes = data.as_bytes().len();
    let max_bytes = user.account.limits.size_bytes;
    if bytes > max_bytes as usize {
        return Err(too_large(max_bytes.into()));
    }
    if id.is_some_and(|id| id.len() > MAX_ID_BYTES || check_id(id).is_err()) {
        return Err(Refusal::bad_request("`id` has 1 to 128 bytes and no white space"));
    }
    // The channel is also in the reader's record, and the user's name is also the prefix of a text.
    let names = id.map_or(0, str::len) + 2 * (channel.len() + user.name().len());
    Ok((RECORD_BYTES + bytes + names) as u64)
}
