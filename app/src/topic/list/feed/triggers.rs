//! Decides when the list reloads automatically: after a change of the URL, new messages, deletions and failures.

use leptos::prelude::*;

use super::{Feed, Tail};
use crate::{
    reactive::memo,
    topic::{list::request::Request, place::TopicPageQuery},
};

/// The minimum time between two checks of whether any listed messages were deleted, in seconds.
const RECHECK_S: u32 = 2;
/// Like `RECHECK_S`, but for search results, which are more expensive for the gateway to check.
const RECHECK_SEARCH_S: u32 = 10;

pub(super) fn watch(feed: Feed) {
    follow_url(feed);
    follow_offset_range(feed);
    follow_new_messages(feed);
    follow_deletions(feed);
    Effect::new(move |_| {
        feed.topic.live.seconds_shown();
        untrack(|| match (feed.running.get(), feed.failed.get()) {
            (None, Some((request, error))) if !error.is_refusal() => feed.send(request),
            (None, None) if feed.is_local.get() => feed.has_news.set(true),
            _ => {}
        });
    });
}

fn follow_url(feed: Feed) {
    Effect::new(move |old: Option<TopicPageQuery>| {
        let place = feed.topic.place.get();
        let Some(old) = old else { return place };
        let is_loaded = feed.running.get_untracked() != Some(Request::Open)
            && place
                .offset
                .is_none_or(|offset| feed.window.read_untracked().loaded.contains(&offset));
        if !is_loaded || old.with_selection(None) != feed.topic.listed.get_untracked() {
            feed.tail.set(if place.follows_topic() {
                Tail::Following
            } else {
                Tail::Paused
            });
            feed.send(Request::Open);
        } else if let Some(offset) = place.offset {
            feed.stop_following(Tail::Selecting);
            feed.scroller.reveal(offset);
            // If the selected message is at an end of the list, load the next page, because the links "previous" and
            // "next" need the neighbours' offsets.
            match untrack(|| feed.shown_offsets()).filter(|_| place.search.is_empty()) {
                Some((first, _)) if offset <= first => feed.extend(Request::Older),
                Some((_, last)) if offset >= last => feed.extend(Request::Newer),
                _ => {}
            }
        } else if feed.tail.get_untracked() == Tail::Selecting {
            feed.resume();
        }
        place
    });
}

/// Drops the messages below the topic's start offset. Reloads the list if the topic was deleted, or if its offsets have
/// restarted at 1.
fn follow_offset_range(feed: Feed) {
    let ends = memo(move || {
        feed.topic
            .details
            .read()
            .as_ref()
            .map(|topic| (topic.log_start_offset, topic.high_watermark))
    });
    Effect::new(move |old_newest: Option<u64>| {
        let (start, newest) = ends.get().unwrap_or_default();
        let stored = feed.window.read_untracked().stored.clone();
        let was_recreated = old_newest == Some(0) && start < stored.start;
        if was_recreated || old_newest > Some(newest) {
            feed.send(Request::Open);
        } else if stored.end > 0 && (start > stored.start || newest >= stored.end) {
            feed.keep_position();
            feed.window.write().set_stored(start..newest + 1);
            feed.has_news.set(true);
        }
        newest
    });
}

fn follow_new_messages(feed: Feed) {
    let live = feed.topic.live;
    let committed = memo(move || live.commit_index());
    Effect::new(move |_| {
        committed.get();
        feed.has_news.set(true);
    });
    // The effect's return value becomes `was_paused` in its next run. It is true if the list was paused or hidden since
    // the last request.
    Effect::new(move |was_paused: Option<bool>| {
        if !feed.is_following() || live.hidden() {
            return true;
        }
        let is_resumed = was_paused == Some(true);
        if !feed.has_news.get() || feed.is_resting.get() || !is_idle(feed) {
            return is_resumed;
        }
        feed.has_news.set(false);
        let skipped = feed.skipped.get_untracked();
        feed.send(Request::Tail { skipped, is_resumed });
        false
    });
}

/// Checks the loaded messages again when the topic's counts show that messages were deleted. Expiry, compaction and a
/// purge by key can delete messages from the middle of the list.
fn follow_deletions(feed: Feed) {
    let deleted = memo(move || {
        let topic = feed.topic.details.get()?;
        let deleted = topic.high_watermark.saturating_sub(topic.records);
        (deleted >= topic.log_start_offset.max(1)).then_some(deleted)
    });
    let (checked, due_s) = (StoredValue::new(deleted.get_untracked()), StoredValue::new(0));
    Effect::new(move |_| {
        let (now_s, deleted) = (feed.topic.live.seconds_shown(), deleted.get());
        if now_s < due_s.get_value() || !is_idle(feed) {
            return;
        }
        // Rechecking large messages takes several requests. Finish one recheck before starting the next.
        if feed.unchecked.get_untracked().is_none() && deleted != checked.get_value() {
            checked.set_value(deleted);
            feed.unchecked.set(deleted.map(|_| 0));
        }
        let first = untrack(|| feed.window.read().first_from(feed.unchecked.get()?));
        feed.unchecked.set(first);
        if let Some(offset) = first {
            let is_search = !feed.opened.read_untracked().search.is_empty();
            due_s.set_value(now_s + if is_search { RECHECK_SEARCH_S } else { RECHECK_S });
            feed.send(Request::Recheck(offset));
        }
    });
}

fn is_idle(feed: Feed) -> bool {
    feed.running.get().is_none() && feed.failed.read().is_none()
}
