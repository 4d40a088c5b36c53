//! The calls that only read: where a subscription begins, a page of history, and a list of conversations.

use std::{ops::ControlFlow, sync::Arc};

use wiber_protocol::{
    chat::{
        calls::{
            Caller, Declined, HistoryPage, ListPage, Listable, MAX_UNREAD_TOTAL, Opened, PAGE_BYTES,
            PAGE_MESSAGES, Position, Start, StoredMessage, UnreadQuery,
        },
        conversation::{HEADER_SENDER, MAX_CONVERSATIONS},
        list_lines::ConversationQuery,
        message::Event,
        op::HEADER_QUIET,
        rooms::Right,
    },
    job_op::HEADER_CONTENT_TYPE,
};
use wiber_state::{
    Committed, Start as First, Topic,
    mutant::{self, Mutant},
};

use super::{
    CallError, Calls,
    extent::Extent,
    messages::escaped_bytes,
    summaries::{cost_of, rows_of, unread_of},
    walk::Walk,
};
use crate::{read::visit::Direction, replica::Replica};

/// The size of a publication without its data, its id and its sender.
const PUBLICATION_BYTES: usize = 128;
/// A call passes over at most this many hidden records. A page then ends with a blank one, and a recovery is refused.
const MAX_HIDDEN_RECORDS: usize = 1_000;

impl Calls {
    pub(super) async fn current_extent<'a>(
        &self,
        topic: &'a str,
        caller: &Caller,
        right: Right,
    ) -> Result<(Arc<Replica>, Extent<'a>), CallError> {
        self.session.rights.check_read(topic)?;
        let replica = self.session.strong_replica().await?;
        self.session.check_keys(topic, None)?;
        let extent = Extent::for_user(&replica, topic, caller, right)?;
        Ok((replica, extent))
    }

    pub(super) async fn open(
        &self,
        topic: &str,
        (caller, right): (&Caller, Right),
        saved: Option<Position>,
    ) -> Result<Opened, CallError> {
        let (replica, extent) = self.current_extent(topic, caller, right).await?;
        let mut first = extent.log_start_offset.saturating_sub(1);
        if !mutant::is_broken(Mutant::RecoveryIgnoresErasure) {
            // A client from before an erasure may have messages that no notice names.
            first = first.max(extent.erasure_notice);
        }
        let resumed = saved.as_ref().map(|saved| saved.offset);
        let can_resume = match saved.filter(|saved| (first..=extent.high_watermark).contains(&saved.offset)) {
            // At offset 0 the client has no records, so any epoch will do.
            Some(saved) => saved.offset == 0 || extent.has_epoch(&replica, &saved.epoch).await?,
            None => false,
        };
        let newest = match resumed {
            Some(saved) if can_resume => newest_visible(&replica, &extent, saved).await?,
            _ => None,
        };
        Ok(Opened {
            access: extent.access,
            log_index: extent.log_index,
            epoch: extent.epoch,
            log_start_offset: extent.log_start_offset,
            high_watermark: extent.high_watermark,
            newest: newest.unwrap_or(extent.newest),
            can_resume: newest.is_some(),
        })
    }

    pub(super) async fn history(
        &self,
        (topic, caller): (&str, &Caller),
        (start, epoch): (Start, &str),
        limit: u64,
        cost: &mut u64,
    ) -> Result<HistoryPage, CallError> {
        let (replica, extent) = self.current_extent(topic, caller, Right::History).await?;
        let floor = if mutant::is_broken(Mutant::HistoryIgnoresJoining) {
            0
        } else {
            extent.access.floor()
        };
        let has_start = match start {
            Start::After(offset) if offset > extent.high_watermark => false,
            Start::After(1..) | Start::Before(1..) => extent.has_offsets_of(&replica, epoch).await?,
            _ => true,
        };
        if !has_start {
            return Err(Declined::LostPosition.into());
        }
        let _turn = self.turn_to_read(&self.page_turns).await?;
        let limit = limit.min(PAGE_MESSAGES);
        let mut messages = Vec::new();
        let mut bytes = 0;
        let mut is_full = false;
        let mut hidden = 0;
        let mut add = |stored: Committed| {
            if stored.offset <= floor {
                return ControlFlow::Break(());
            }
            *cost += cost_of(&stored);
            if is_hidden(&stored, floor) {
                hidden += 1;
                if hidden < MAX_HIDDEN_RECORDS {
                    return ControlFlow::Continue(());
                }
                messages.push(blank(&stored));
                is_full = true;
                return ControlFlow::Break(());
            }
            bytes += published_bytes(&stored);
            is_full = bytes > PAGE_BYTES && !messages.is_empty();
            if !is_full {
                messages.push(for_users(stored));
                is_full = messages.len() as u64 == limit;
            }
            if is_full {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        let mut query = extent.query(First::AtLeast(floor + 1), limit);
        match start {
            Start::After(offset) if offset >= floor => query.start = First::At(offset + 1),
            Start::Before(offset) if mutant::is_broken(Mutant::OlderPageOverlaps) => {
                query.end = query.end.min(offset + 1);
            }
            Start::Before(offset) => query.end = offset.clamp(1, query.end),
            Start::Oldest | Start::Newest | Start::After(_) => {}
        }
        let may_have_more = match start {
            _ if limit == 0 || extent.high_watermark == 0 => extent.newest > 0,
            Start::Oldest | Start::After(_) => {
                replica.visit(query, Direction::Forwards, &mut add).await?;
                is_full && messages.last().is_some_and(|last| last.offset < extent.newest)
            }
            Start::Newest | Start::Before(_) => {
                replica.visit(query, Direction::Backwards, &mut add).await?;
                messages.reverse();
                is_full && messages.first().is_some_and(|first| first.offset > extent.oldest)
            }
        };
        Ok(HistoryPage {
            messages,
            epoch: extent.epoch,
            high_watermark: extent.high_watermark,
            may_have_more,
        })
    }

    pub(super) async fn unread(&self, query: &UnreadQuery, cost: &mut u64) -> Result<Vec<u64>, CallError> {
        self.session.rights.check_follow(">")?;
        let replica = self.session.strong_replica().await?;
        let markers: Vec<_> = query
            .markers
            .iter()
            .map(|(person, read)| (&**person, *read))
            .collect();
        Ok(replica
            .count_unread(&query.room, &markers, query.end, cost)
            .await?)
    }

    pub(super) async fn list(
        &self,
        person: String,
        (after, limit): (Option<String>, u64),
        listable: &Listable,
        cost: &mut u64,
    ) -> Result<ListPage, CallError> {
        let replica = self.session.strong_replica().await?;
        let _turn = self.turn_to_read(&self.page_turns).await?;
        let mut query = ConversationQuery::new(person);
        (query.after, query.limit) = (after, limit);
        let mut listed = Walk::new(&self.session, &replica, &query.person, Some(listable));
        listed.add_rooms().await;
        let unread = listed.only_unread();
        let (topics, next_after) = listed.page(&query).await;
        let rows = rows_of(&replica, &query.person, &topics, cost).await?;
        *cost += listed.cost();
        Ok(ListPage {
            rows,
            next_after,
            unread_total: sum_unread(&replica, &query.person, unread, cost).await?,
        })
    }

    pub(super) async fn row(
        &self,
        person: &str,
        channel: &str,
        cost: &mut u64,
    ) -> Result<ListPage, CallError> {
        self.session.check_reader(channel)?;
        let replica = self.session.strong_replica().await?;
        let _turn = self.turn_to_read(&self.page_turns).await?;
        Ok(ListPage {
            rows: rows_of(&replica, person, &[channel.into()], cost).await?,
            next_after: None,
            unread_total: 0,
        })
    }

    pub(super) async fn unread_total(&self, person: &str, cost: &mut u64) -> Result<u64, CallError> {
        // With fewer rights, the total would silently lack chats.
        self.session.rights.check_follow(">")?;
        let replica = self.session.strong_replica().await?;
        let _turn = self.turn_to_read(&self.page_turns).await?;
        let listable = Listable {
            has_sorted: true,
            ..Listable::default()
        };
        let mut listed = Walk::new(&self.session, &replica, person, Some(&listable));
        listed.add_rooms().await;
        sum_unread(&replica, person, listed.only_unread(), cost).await
    }
}

async fn sum_unread(
    replica: &Replica,
    person: &str,
    mut unread: Walk<'_>,
    cost: &mut u64,
) -> Result<u64, CallError> {
    // Until the markers have moved into rows, each must be read from the log. So only the newest conversations count.
    let has_rows = !replica.has_old_markers();
    let mut total = 0;
    for _ in 0..if has_rows { u64::MAX } else { MAX_CONVERSATIONS } {
        let Some((_, topic)) = unread.next().await.filter(|_| total < MAX_UNREAD_TOTAL) else {
            break;
        };
        total += unread_of(replica, person, &topic, cost).await?;
        *cost += 2 * u64::from(!has_rows);
    }
    *cost += unread.cost();
    Ok(total.min(MAX_UNREAD_TOTAL))
}

/// Returns whether a record is an edit or a reaction of a message that is hidden, because it is at or below `floor`.
fn is_hidden(stored: &Committed, floor: u64) -> bool {
    let target = Event::of(&stored.record).and_then(Event::amended);
    target.is_some_and(|target| target <= floor) && !mutant::is_broken(Mutant::HiddenAmendmentShown)
}

/// Returns the offset of the last record that a subscription after the offset `saved` delivers, or 0. Returns `None` if too
/// many hidden records follow it.
async fn newest_visible(
    replica: &Replica,
    extent: &Extent<'_>,
    saved: u64,
) -> Result<Option<u64>, CallError> {
    let floor = extent.access.floor();
    let may_hide = |topic: &Topic| floor > 0 && topic.has_amendments() || topic.may_have_orphans();
    if saved >= extent.newest
        || !replica
            .state
            .read()
            .topics
            .get(extent.topic)
            .is_some_and(may_hide)
    {
        return Ok(Some(extent.newest));
    }
    let mut newest = Some(0);
    let mut hidden = 0;
    let mut visit = |stored: Committed| {
        let is_visible = stored.offset <= saved || !is_hidden(&stored, floor);
        hidden += 1;
        if !is_visible && hidden < MAX_HIDDEN_RECORDS {
            return ControlFlow::Continue(());
        }
        newest = is_visible.then_some(stored.offset);
        ControlFlow::Break(())
    };
    let query = extent.query(First::AtLeast(1), 1);
    Box::pin(replica.visit(query, Direction::Backwards, &mut visit)).await?;
    Ok(newest)
}

/// Estimates the size of a record as a publication in JSON.
fn published_bytes(Committed { record, .. }: &Committed) -> usize {
    PUBLICATION_BYTES
        + record.id.len()
        + record.header(HEADER_SENDER).map_or(0, str::len)
        + escaped_bytes(&record.body)
}

/// Returns a quiet record that says nothing, from whose offset the next page can go on.
fn blank(hidden: &Committed) -> StoredMessage {
    StoredMessage {
        offset: hidden.offset,
        id: format!("hidden:{}", hidden.offset),
        corrected_us: hidden.record.corrected_us,
        logical_time: hidden.lamport,
        headers: vec![(HEADER_QUIET.to_owned(), "true".to_owned())],
        body: "{}".into(),
    }
}

fn for_users(
    Committed {
        mut record,
        offset,
        lamport,
        ..
    }: Committed,
) -> StoredMessage {
    let of_event = Event::of(&record).map(|event| event.kind.header());
    (record.headers).retain(|(name, _)| {
        [HEADER_SENDER, HEADER_QUIET].contains(&name.as_str())
            || of_event == Some(name)
            || name.eq_ignore_ascii_case(HEADER_CONTENT_TYPE)
    });
    StoredMessage {
        offset,
        id: record.id,
        corrected_us: record.corrected_us,
        logical_time: lamport,
        headers: record.headers,
        // Copy the body, because a slice would keep its whole log entry in memory.
        body: record.body.to_vec().into(),
    }
}
