//! Stores a person's message as one record, which also moves the sender's marker.
//!
//! With `seen`, a repeat is recognised however late it comes: its first copy lies after that offset, among the offsets
//! at which the person has sent. The node searches them in its own log, without asking whether it is current. The
//! record says how far the node got, and `apply` refuses it unless the dedup window covers the rest.

use std::{
    ops::{ControlFlow, Range},
    time::Duration,
};

use tokio::time::timeout;
use wiber_protocol::{
    chat::{
        calls::{Declined, NewMessage, Position, Reply},
        conversation::{HEADER_SENDER, Mark, people_of, side_of},
        op::{ChatOp, ChatOutcome, HEADER_QUIET, PARTICIPANTS_FORMAT, Seen},
        rooms::{Access, Right},
    },
    jobs::Whereabouts,
    line::{self, PublishCommand, PublishOptions},
    rpc::PublishOutcome,
};
use wiber_state::{
    Committed, Start, State,
    mutant::{self, Mutant},
};

use super::{
    CallError, Calls, NotStored, Served,
    deleting::{deleted_offset, notice_id},
    extent::Extent,
    summaries::{cost_of, counts},
};
use crate::{
    replica::{Replica, leader::Leader},
    session::AccessError,
    write::PublishResult,
};

/// A search for a message's first copy gives up at this cost: 10,000 short messages, or 10 MiB.
const MAX_SEARCH_COST: u64 = 10_000;
/// A search that takes longer is declined for now. Its caller would otherwise give up, and revoke a connection that
/// all users share.
const MAX_SEARCH_TIME: Duration = Duration::from_secs(1);
/// How often a message is checked against a newer state. It is then declined for now.
const MAX_ATTEMPTS: usize = 4;
/// Before log format 7, the answer waits this long for the sender's marker.
const MARK_TIMEOUT: Duration = Duration::from_secs(1);

enum Checked {
    New(Option<Seen>),
    /// The log has this record with the message's id.
    Known(Box<Committed>),
    /// The message was stored at this offset, and has been deleted.
    Deleted(u64),
}

impl Calls {
    pub(super) async fn send(&self, new: &NewMessage, cost: &mut u64) -> Result<Served, CallError> {
        let (session, replica) = (&self.session, self.replica()?);
        let mut headers = vec![(HEADER_SENDER.to_owned(), new.person.clone())];
        headers.extend(new.is_quiet.then(|| (HEADER_QUIET.to_owned(), "true".to_owned())));
        // A login that may only publish stores the message, and moves no marker.
        let is_reader = match session.check_reader(&new.topic) {
            Err(error) if new.seen.is_some() || new.user.is_some() => return Err(error.into()),
            allowed => allowed.is_ok(),
        };
        for attempt in 0..MAX_ATTEMPTS {
            let mut writer = session.writer();
            let command = PublishCommand {
                topic: &new.topic,
                body_bytes: new.body.len() as u64,
                id: Some(&new.id),
                headers: headers.clone(),
                expect: None,
                options: PublishOptions::default(),
            };
            let mut message = writer.check_message(command).await?;
            message.set_body(new.body.clone());
            // `apply` does not check the sender of a message that moves no marker.
            let is_current = attempt > 0 || !is_reader || replica.log_format.current() < PARTICIPANTS_FORMAT;
            if is_current {
                session.strong_replica().await?;
            }
            let has_rows = replica.log_format.current() >= PARTICIPANTS_FORMAT;
            let seen = match self.check(&replica, new, has_rows, cost).await {
                Ok(Checked::New(seen)) => seen,
                Ok(Checked::Known(first)) => {
                    let is_same = first.record.body == new.body && first.record.headers == headers;
                    return Ok(repeated(&new.id, is_same.then_some(first.offset)));
                }
                Ok(Checked::Deleted(offset)) => return Ok(repeated(&new.id, Some(offset))),
                Err(CallError::Declined(cause)) if !is_current && may_be_outdated(&replica, cause) => {
                    continue;
                }
                Err(error) => return Err(error),
            };
            if has_rows && is_reader {
                message.chat_op = Some(Box::new(ChatOp::Send {
                    is_user: new.user.is_some(),
                    seen,
                }));
            }
            writer.publish(message);
            let (named, result) = session
                .result(writer.submit().await.ok_or(AccessError::NotLeader)?)
                .await;
            if let PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) = &result {
                match outcomes[0] {
                    PublishOutcome::Chat(ChatOutcome::Outdated) => continue,
                    // The next check looks for an earlier copy.
                    PublishOutcome::Chat(_) if new.seen.is_some() => continue,
                    PublishOutcome::Chat(_) => return Err(Declined::Denied.into()),
                    PublishOutcome::Published { offset, .. } | PublishOutcome::Duplicate { offset }
                        if !has_rows =>
                    {
                        let marked =
                            timeout(MARK_TIMEOUT, Box::pin(self.mark_sent(&replica, new, offset))).await;
                        if !matches!(marked, Ok(Ok(()))) {
                            tracing::debug!(?marked, "a stored message may count as unread for its sender");
                        }
                    }
                    _ => {}
                }
            }
            return Ok(Served::Sent(named, result));
        }
        Err(Declined::Overloaded.into())
    }

    async fn check(
        &self,
        replica: &Replica,
        new: &NewMessage,
        has_rows: bool,
        cost: &mut u64,
    ) -> Result<Checked, CallError> {
        if new.is_quiet && !has_rows {
            return Err(Declined::NeedsFormat.into());
        }
        let is_granted = new.user.is_none_or(|allowance| allowance.is_granted);
        let access = {
            let state = replica.state.read();
            if new.user.is_some() && state.is_queue(&new.topic) {
                return Err(Declined::Denied.into());
            }
            state.rooms.access(&new.topic, &new.person)
        };
        if !access.permits(Right::Publish, is_granted) {
            if matches!(access, Access::ByToken { .. }) && !is_granted {
                return Err(Declined::Denied.into());
            }
            return Box::pin(self.recognise_or_deny(replica, new, cost)).await;
        }
        {
            let state = replica.state.read();
            match new.user {
                Some(allowance) if !allowance.may_create && state.topics.existing(&new.topic).is_none() => {
                    return Err(Declined::NeedsTopic.into());
                }
                None if side_of(&new.topic, &new.person).is_none() && !state.rooms.is_room(&new.topic) => {
                    let is_of_others = people_of(&new.topic).is_some();
                    return Err(if is_of_others {
                        Declined::Denied
                    } else {
                        Declined::NotARoom
                    }
                    .into());
                }
                _ => {}
            }
            // `apply` would find the duplicate, too. But the log would then have the deleted text again.
            if let Some(topic) = state
                .topics
                .get(&new.topic)
                .filter(|topic| has_rows && topic.has_gaps())
                && let Some(Whereabouts::Stored { offset }) =
                    state.message_status(&new.topic.as_str().into(), &new.id)
                && offset >= topic.log_start_offset
                && topic.next_stored(offset) != Some(offset)
            {
                return Ok(Checked::Deleted(offset));
            }
        }
        match &new.seen {
            Some(seen) => (timeout(
                MAX_SEARCH_TIME,
                self.search(replica, new, seen, (has_rows, has_rows), cost),
            )
            .await)
                .unwrap_or(Err(Declined::Overloaded.into())),
            None => Ok(Checked::New(None)),
        }
    }

    /// Checks the message of a person who may not write. Recognises a repeat of a stored message, and denies any other.
    async fn recognise_or_deny(
        &self,
        replica: &Replica,
        new: &NewMessage,
        cost: &mut u64,
    ) -> Result<Checked, CallError> {
        let end = replica.state.read().offsets_sent_by(&new.topic, &new.person).end;
        let Some(seen) = new
            .seen
            .as_ref()
            .filter(|seen| seen.offset.saturating_add(1) < end)
        else {
            return Err(Declined::Denied.into());
        };
        match timeout(
            MAX_SEARCH_TIME,
            self.search(replica, new, seen, (true, false), cost),
        )
        .await
        {
            Ok(
                Ok(Checked::New(_)) | Err(CallError::Declined(Declined::LostPosition | Declined::CannotTell)),
            ) => Err(Declined::Denied.into()),
            Ok(result) => result,
            Err(_) => Err(Declined::Overloaded.into()),
        }
    }

    /// Searches the log for the message's first copy. With `asks_window`, skips that if the dedup window has the id.
    async fn search(
        &self,
        replica: &Replica,
        new: &NewMessage,
        position: &Position,
        (has_rows, asks_window): (bool, bool),
        cost: &mut u64,
    ) -> Result<Checked, CallError> {
        let count = |state: &State, offsets: &Range<u64>| {
            state
                .topics
                .get(&new.topic)
                .map_or(0, |topic| topic.count(offsets.clone()))
        };
        let may_be_erased;
        let (extent, sent, stored, searched_ms, remembered) = {
            let state = replica.state.read();
            may_be_erased = state
                .rooms
                .may_have_erased(&new.topic, &new.person, position.offset)
                && !mutant::is_broken(Mutant::RepeatRevivesErased);
            let mut sent = state.offsets_sent_by(&new.topic, &new.person);
            sent.start = sent.start.max(position.offset.saturating_add(1));
            let remembered = state.message_status(&new.topic.as_str().into(), &new.id);
            let extent = Extent::new(replica, &state, &new.topic, Access::PLAIN);
            (
                extent,
                sent.clone(),
                count(&state, &sent),
                state.clock_ms,
                remembered,
            )
        };
        let needs_epoch = position.offset > 0 && !position.epoch.is_empty();
        if position.offset > extent.high_watermark
            || needs_epoch && !extent.has_epoch(replica, &position.epoch).await?
        {
            return Err(Declined::LostPosition.into());
        }
        let mut seen = Seen {
            offset: position.offset,
            created: extent.epoch.created_index(),
            searched: extent.high_watermark,
            searched_ms,
        };
        if asks_window && matches!(remembered, Some(Whereabouts::Stored { .. })) {
            // `apply` answers from the dedup window, even if the first copy is deleted. Before log format 7, it would
            // store the message again if the id left the window meanwhile.
            (seen.searched, seen.searched_ms) = (0, 0);
        } else if !sent.is_empty() && !mutant::is_broken(Mutant::RepeatNotSearched) {
            if new.user.is_some_and(|allowance| !allowance.may_search) {
                return Err(Declined::NeedsSearch.into());
            }
            let _turn = self.turn_to_read(&self.search_turns).await?;
            let mut query = extent.query(
                Start::At(sent.start.max(extent.log_start_offset)),
                MAX_SEARCH_COST + 1,
            );
            // If the first copy is deleted, its notice can lie anywhere after it.
            let has_gap = stored < sent.end.saturating_sub(sent.start.max(extent.log_start_offset));
            let notice = (has_gap && has_rows && !mutant::is_broken(Mutant::RepeatRevivesDeleted))
                .then(|| notice_id(&new.id));
            if notice.is_none() {
                query.end = sent.end;
            }
            let (mut found, max_cost) = (None, *cost + MAX_SEARCH_COST);
            let mut visit = |stored: Committed| {
                *cost += cost_of(&stored);
                found = match deleted_offset(&stored.record) {
                    Some(offset) => {
                        (notice.as_ref() == Some(&stored.record.id)).then_some(Checked::Deleted(offset))
                    }
                    None => (stored.record.id == new.id).then(|| Checked::Known(Box::new(stored))),
                };
                if found.is_some() || *cost > max_cost {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            };
            if extent.log_start_offset < sent.end {
                replica.visit_forwards(query, &mut visit).await?;
            }
            if let Some(first) = found {
                return Ok(first);
            }
            let state = replica.state.read();
            if *cost > max_cost || may_be_erased || state.may_have_deleted_messages(&new.topic, sent.clone())
            {
                return Err(Declined::CannotTell.into());
            }
            // The first copy may have been deleted during the search, with a notice beyond its end.
            if count(&state, &sent) != stored {
                return Err(Declined::Overloaded.into());
            }
        }
        Ok(Checked::New(Some(seen)))
    }

    /// Before log format 7, moves the sender's marker with a second commit.
    async fn mark_sent(&self, replica: &Replica, new: &NewMessage, mut offset: u64) -> Result<(), NotStored> {
        let Some(side) = side_of(&new.topic, &new.person) else {
            return Ok(());
        };
        if let Some(seen) = new.seen.as_ref().filter(|seen| seen.offset + 1 < offset)
            && (counts(replica, &new.topic.as_str().into()).await?)
                .is_none_or(|(row, _)| row.read[side] + 1 < offset)
        {
            offset = seen.offset;
        }
        let (topic, person) = (new.topic.clone(), new.person.clone());
        self.session
            .mark_read(&[Mark {
                topic,
                person,
                offset,
            }])
            .await
            .map(drop)
    }
}

/// Returns whether a node should make sure that it is current before it declines a message for this cause.
fn may_be_outdated(replica: &Replica, cause: Declined) -> bool {
    match cause {
        // Every first message comes this way. A deposed leader can at worst make its sender pay for a new conversation.
        Declined::NeedsTopic => !matches!(replica.leader(), Leader::Own { .. }),
        cause => matches!(
            cause,
            Declined::Denied | Declined::LostPosition | Declined::NotARoom
        ),
    }
}

/// Answers a message whose id is known. `offset` is `None` if that id belongs to another message.
fn repeated(id: &str, offset: Option<u64>) -> Served {
    let mut text = Vec::new();
    if offset.is_some() {
        line::Reply::Duplicate { id, offset }.write(&mut text);
    } else {
        line::Reply::IdConflict { id }.write(&mut text);
    }
    Served::Reply(Reply::Line(
        String::from_utf8_lossy(text.trim_ascii_end()).into_owned(),
    ))
}
