//! Stores a person's message as one record, which also moves the sender's marker.
//!
//! With `seen`, a repeat is recognised however late it comes: its first copy lies after that offset, among the offsets
//! at which the person has sent. The node searches them in its own log, without asking whether it is current. The
//! record says how far the node got, and `apply` refuses it unless the dedup window covers the rest.

use std::{ops::ControlFlow, time::Duration};

use tokio::time::timeout;
use wiber_protocol::{
    calls::{Declined, NewMessage, Position, Reply},
    chat_op::{ChatOp, ChatOutcome, HEADER_QUIET, PARTICIPANTS_FORMAT, Seen},
    conversation::{HEADER_SENDER, Mark, side_of},
    jobs::Whereabouts,
    line::{self, PublishCommand, PublishOptions},
    rpc::PublishOutcome,
};
use wiber_state::{
    Committed, Start,
    mutant::{self, Mutant},
};

use super::{CallError, Calls, Served, extent::Extent};
use crate::{
    replica::{Replica, leader::Leader},
    session::{
        AccessError, NotStored,
        conversations::summaries::{cost_of, counts},
    },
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
            let is_current = attempt > 0 || replica.log_format.current() < PARTICIPANTS_FORMAT;
            if is_current {
                session.strong_replica().await?;
            }
            let has_rows = replica.log_format.current() >= PARTICIPANTS_FORMAT;
            let seen = match self.check(&replica, new, has_rows, cost).await {
                Ok(Checked::New(seen)) => seen,
                Ok(Checked::Known(first)) => return Ok(repeated(new, &headers, &first)),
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
        if let Some(allowance) = new.user {
            let state = replica.state.read();
            if state.is_queue(&new.topic) {
                return Err(Declined::Denied.into());
            }
            if !allowance.may_create && state.topics.existing(&new.topic).is_none() {
                return Err(Declined::NeedsTopic.into());
            }
        }
        match &new.seen {
            Some(seen) => (timeout(MAX_SEARCH_TIME, self.search(replica, new, seen, has_rows, cost)).await)
                .unwrap_or(Err(Declined::Overloaded.into())),
            None => Ok(Checked::New(None)),
        }
    }

    async fn search(
        &self,
        replica: &Replica,
        new: &NewMessage,
        position: &Position,
        has_rows: bool,
        cost: &mut u64,
    ) -> Result<Checked, CallError> {
        let (extent, mut sent, searched_ms, remembered) = {
            let (state, side) = (replica.state.read(), side_of(&new.topic, &new.person));
            let sent = state
                .topics
                .get(&new.topic)
                .map_or(0..0, |topic| topic.offsets_sent_by(side));
            let remembered = state.message_status(&new.topic.as_str().into(), &new.id);
            (
                Extent::new(replica, &state, &new.topic),
                sent,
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
        sent.start = sent.start.max(position.offset + 1);
        if has_rows && matches!(remembered, Some(Whereabouts::Stored { .. })) {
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
            query.end = sent.end;
            let (mut found, max_cost) = (None, *cost + MAX_SEARCH_COST);
            let mut visit = |stored: Committed| {
                *cost += cost_of(&stored);
                found = (stored.record.id == new.id).then(|| Box::new(stored));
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
                return Ok(Checked::Known(first));
            }
            if *cost > max_cost || replica.state.read().may_have_deleted_messages(&new.topic, sent) {
                return Err(Declined::CannotTell.into());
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
        cause => matches!(cause, Declined::Denied | Declined::LostPosition),
    }
}

fn repeated(new: &NewMessage, headers: &[(String, String)], first: &Committed) -> Served {
    let (id, offset, mut text) = (&*new.id, Some(first.offset), Vec::new());
    if first.record.body == new.body && first.record.headers == headers {
        line::Reply::Duplicate { id, offset }.write(&mut text);
    } else {
        line::Reply::IdConflict { id }.write(&mut text);
    }
    Served::Reply(Reply::Line(
        String::from_utf8_lossy(text.trim_ascii_end()).into_owned(),
    ))
}
