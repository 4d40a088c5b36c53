//! Recognises a late repeat of a message, an edit or a reaction.
//!
//! With `seen`, the first copy lies after that offset, among the offsets at which the person has sent. The node searches
//! them in its own log, without asking whether it is current. The record says how far the node got, and `apply` refuses
//! it unless the dedup window covers the rest.

use std::{
    ops::{ControlFlow, Range},
    time::Duration,
};

use tokio::time::timeout;
use wiber_protocol::{
    chat::{
        calls::{Declined, NewMessage, Position, Stored},
        message::{Event, EventKind},
        op::Seen,
        rooms::Access,
    },
    jobs::Whereabouts,
    record::Record,
};
use wiber_state::{
    Committed, Start, State,
    mutant::{self, Mutant},
};

use super::{CallError, Calls, deleting::notice_id, extent::Extent, summaries::cost_of};
use crate::replica::Replica;

/// A search reads records up to this cost: 10,000 short messages, or 10 MiB. It then asks the locators, which know only a
/// first copy with the same `seen`.
fn max_search_cost() -> u64 {
    if mutant::has_tiny_steps() { 16 } else { 10_000 }
}
/// A search that takes longer is declined for now. Its caller would otherwise give up, and revoke a connection that
/// all users share.
const MAX_SEARCH_TIME: Duration = Duration::from_secs(1);

/// What a record could repeat.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    Message,
    /// A message of a person who may no longer write. It never gets to `apply`, which would ask the dedup window.
    DeniedMessage,
    /// An edit or a reaction. Its first copy is not gone before its target is.
    Amendment,
}

pub(super) enum Checked {
    New(Option<Seen>),
    Repeated(FirstCopy),
}

/// An earlier record with the same id.
pub(super) struct FirstCopy {
    offset: u64,
    /// `None` if it has been deleted.
    record: Option<Box<Record>>,
}

impl Checked {
    pub(super) fn deleted(offset: u64) -> Self {
        Self::Repeated(FirstCopy { offset, record: None })
    }

    pub(super) fn stored(first: Committed) -> Self {
        Self::Repeated(FirstCopy {
            offset: first.offset,
            record: Some(Box::new(first.record)),
        })
    }
}

impl FirstCopy {
    /// Answers `new` as a duplicate, unless the id belongs to another record.
    pub(super) fn answer(self, new: &NewMessage, headers: &[(String, String)]) -> Result<Stored, CallError> {
        if self
            .record
            .is_none_or(|first| first.body == new.body && first.headers == headers)
        {
            Ok(Stored::duplicate(Some(self.offset)))
        } else {
            Err(CallError::IdConflict(new.id.clone()))
        }
    }
}

/// Returns the first copy, if `stored` is that record or the notice of its deletion, whose id is `notice`.
fn recognise(stored: Committed, id: &str, notice: &str) -> Option<Checked> {
    match Event::of(&stored.record) {
        Some(Event {
            kind: EventKind::Deleted,
            target,
        }) => (stored.record.id == notice).then(|| Checked::deleted(target)),
        _ => (stored.record.id == id).then(|| Checked::stored(stored)),
    }
}

/// Where a first copy can be, by one state.
struct Searched<'a> {
    extent: Extent<'a>,
    /// The offsets after `seen` at which the person may have sent, and how many of them are stored.
    sent: Range<u64>,
    stored: u64,
    may_be_erased: bool,
}

fn count(state: &State, name: &str, offsets: &Range<u64>) -> u64 {
    state
        .topics
        .get(name)
        .map_or(0, |topic| topic.count(offsets.clone()))
}

impl Calls {
    /// Checks the record of a person who may not write. Recognises a repeat of a stored one, and denies any other.
    pub(super) async fn recognise_or_deny(
        &self,
        replica: &Replica,
        new: &NewMessage,
        cost: &mut u64,
    ) -> Result<Checked, CallError> {
        let end = replica.state.read().offsets_sent_by(&new.topic, &new.person).end;
        if new
            .seen
            .as_ref()
            .is_none_or(|seen| seen.offset.saturating_add(1) >= end)
        {
            return Err(Declined::Denied.into());
        }
        match self.search(replica, new, Repeat::DeniedMessage, cost).await {
            Ok(Checked::New(_)) | Err(CallError::Declined(Declined::LostPosition | Declined::CannotTell)) => {
                Err(Declined::Denied.into())
            }
            result => result,
        }
    }

    /// Searches for the first copy of a record that has `seen`.
    pub(super) async fn search(
        &self,
        replica: &Replica,
        new: &NewMessage,
        kind: Repeat,
        cost: &mut u64,
    ) -> Result<Checked, CallError> {
        let Some(position) = &new.seen else {
            return Ok(Checked::New(None));
        };
        let searching = timeout(
            MAX_SEARCH_TIME,
            self.search_after(replica, new, position, kind, cost),
        );
        searching.await.unwrap_or(Err(Declined::Overloaded.into()))
    }

    async fn search_after(
        &self,
        replica: &Replica,
        new: &NewMessage,
        position: &Position,
        kind: Repeat,
        cost: &mut u64,
    ) -> Result<Checked, CallError> {
        let (searched, searched_ms, remembered) = {
            let state = replica.state.read();
            let mut sent = state.offsets_sent_by(&new.topic, &new.person);
            sent.start = sent.start.max(position.offset.saturating_add(1));
            let searched = Searched {
                extent: Extent::new(replica, &state, &new.topic, Access::PLAIN),
                stored: count(&state, &new.topic, &sent),
                sent,
                may_be_erased: state
                    .rooms
                    .may_have_erased(&new.topic, &new.person, position.offset)
                    && !mutant::is_broken(Mutant::RepeatRevivesErased),
            };
            (
                searched,
                state.clock_ms,
                state.message_status(&new.topic.as_str().into(), &new.id),
            )
        };
        let extent = &searched.extent;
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
        if kind == Repeat::Message && matches!(remembered, Some(Whereabouts::Stored { .. })) {
            // `apply` answers from the dedup window, even if the first copy is deleted. Before log format 7, it would
            // store the message again if the id left the window meanwhile.
            seen.searched = 0;
            seen.searched_ms = 0;
        } else if !searched.sent.is_empty()
            && !mutant::is_broken(Mutant::RepeatNotSearched)
            && let Some(first) = Box::pin(self.find_first_copy(replica, new, &searched, kind, cost)).await?
        {
            return Ok(first);
        }
        Ok(Checked::New(Some(seen)))
    }

    async fn find_first_copy(
        &self,
        replica: &Replica,
        new: &NewMessage,
        Searched {
            extent,
            sent,
            stored,
            may_be_erased,
        }: &Searched<'_>,
        kind: Repeat,
        cost: &mut u64,
    ) -> Result<Option<Checked>, CallError> {
        if new.user.is_some_and(|allowance| !allowance.may_search) {
            return Err(Declined::NeedsSearch.into());
        }
        let _turn = self.turn_to_search(&new.person).await?;
        let first = sent.start.max(extent.log_start_offset);
        let mut query = extent.query(Start::At(first), max_search_cost() + 1);
        // If the first copy is deleted, its notice can lie anywhere after it.
        let has_gap = *stored < sent.end.saturating_sub(first);
        let may_have_notice = has_gap
            && matches!(kind, Repeat::Message | Repeat::DeniedMessage)
            && !mutant::is_broken(Mutant::RepeatRevivesDeleted);
        let notice = if may_have_notice {
            notice_id(&new.id)
        } else {
            String::new()
        };
        if !may_have_notice {
            query.end = sent.end;
        }
        let max_cost = *cost + max_search_cost();
        let mut found = None;
        let mut visit = |stored: Committed| {
            *cost += cost_of(&stored);
            found = recognise(stored, &new.id, &notice);
            if found.is_some() || *cost > max_cost {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        if extent.log_start_offset < sent.end {
            replica.visit_forwards(query, &mut visit).await?;
        }
        if found.is_none() && *cost > max_cost {
            for stored in located_with_id(replica, new).await? {
                *cost += cost_of(&stored);
                found = found.or_else(|| recognise(stored, &new.id, &notice));
            }
        }
        if found.is_some() {
            return Ok(found);
        }
        let state = replica.state.read();
        if *may_be_erased
            || kind != Repeat::Amendment
                && state.may_have_lost_messages(&new.topic, &new.person, sent.clone())
        {
            return Err(Declined::CannotTell.into());
        }
        // The first copy may have been deleted during the search, with a notice beyond its end.
        if count(&state, &new.topic, sent) != *stored {
            return Err(Declined::Overloaded.into());
        }
        Ok(None)
    }
}

/// Loads the records that the locators list for the id of `new`.
async fn located_with_id(replica: &Replica, new: &NewMessage) -> Result<Vec<Committed>, CallError> {
    let Some(reader) = replica.chat_reader(&new.topic).await? else {
        return Ok(Vec::new());
    };
    let id = new.id.clone();
    let mut found = Vec::new();
    for offset in replica
        .search_chat(&reader, move |reader| reader.rows.offsets_of_id(&id))
        .await?
    {
        found.extend(replica.load_offset(&new.topic, offset).await?);
    }
    Ok(found)
}
