//! Keeps the recent changes of all conversations, rooms and blocks, called *news*. Every node indexes them by log index, so a reader can
//! resume on another node.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::watch;
use wiber_protocol::{
    chat::{
        calls::Changes,
        conversation::{MARKERS_TOPIC, marked_side, people_of},
        labels::{LabelEvent, MAX_OWN_BYTES},
        message::Envelope,
        op::HEADER_QUIET,
        people::{News, NewsKind, REMOVALS_TOPIC},
        rooms::{RoomChange, RoomEvent},
    },
    record::Record,
    rpc::PublishOutcome,
    topic_op::TopicAction,
};
use wiber_state::Applied;

/// Maximum total size of the recent conversation changes (*news*) that are kept. Above this size, the oldest changes
/// are dropped, and readers that missed them are told about the loss.
const MAX_BYTES: usize = 8 << 20;
/// The size limit of a page of news. The limit is checked only between log entries, so a page never splits an entry's
/// news.
const PAGE_BYTES: usize = 128 << 10;

#[derive(Default)]
pub(crate) struct ConversationNews {
    kept: Mutex<RecentNews>,
    /// Notifies readers whenever a news item is added or a user is removed.
    pub changed: watch::Sender<()>,
    /// The topic whose messages this node has last announced as jobs. Its holder has the turn to announce further ones.
    pub announced: tokio::sync::Mutex<Arc<str>>,
}

#[derive(Default)]
struct RecentNews {
    news: VecDeque<(u64, Item)>,
    bytes: usize,
    /// Every change after this log index is still kept here. `None` until the first entry is applied.
    floor: Option<u64>,
}

enum Item {
    /// A change of a conversation, and whether it is a quiet message.
    News(News, bool),
    /// A topic has become a queue.
    Queue(Arc<str>),
    Room(RoomEvent),
    Label(LabelEvent),
}

fn news_size_bytes(item: &Item) -> usize {
    size_of::<(u64, Item)>()
        + match item {
            Item::News(news, _) => news.channel.len() + news.user.as_ref().map_or(0, String::len),
            Item::Queue(topic) => topic.len(),
            Item::Label(event) => {
                let settings = event.settings.as_ref();
                event.topic.len() + settings.map_or(0, |(person, _)| person.len() + MAX_OWN_BYTES)
            }
            Item::Room(event) => {
                event.topic.len()
                    + match &event.change {
                        RoomChange::Founded | RoomChange::Purged => 0,
                        RoomChange::Message { sender, .. } => sender.as_ref().map_or(0, String::len),
                        RoomChange::Joined { person, row } | RoomChange::Read { person, row } => {
                            person.len() + size_of_val(&*row.own)
                        }
                        RoomChange::Left { person } => person.len(),
                        RoomChange::Block { blocker, blocked, .. } => blocker.len() + blocked.len(),
                    }
            }
        }
}

fn news_of(record: &Record, outcome: PublishOutcome) -> Option<News> {
    let news = |kind, channel: &str, offset, user: Option<&str>| News {
        kind,
        channel: channel.to_owned(),
        offset,
        user: user.map(str::to_owned),
    };
    let text = || str::from_utf8(&record.body).unwrap_or_default();
    if *record.topic == *MARKERS_TOPIC && matches!(outcome, PublishOutcome::Published { .. }) {
        let (topic, side) = marked_side(record.extras().key.as_deref()?)?;
        let offset = text().split_once(' ')?.1.parse().ok()?;
        return Some(news(
            NewsKind::Read,
            topic,
            offset,
            Some(&people_of(topic)?[side]),
        ));
    }
    people_of(&record.topic).filter(|_| !record.extras().is_of_chat_import())?;
    match (outcome, &record.extras().topic_op) {
        (PublishOutcome::Published { offset, .. }, _) => {
            let sender = Envelope::from(record).person();
            Some(news(NewsKind::Message, &record.topic, offset, sender))
        }
        (
            PublishOutcome::TopicChanged { .. } | PublishOutcome::Sweeping { .. },
            Some(TopicAction::Delete | TopicAction::Purge { .. }),
        ) => Some(news(NewsKind::Deleted, &record.topic, 0, None)),
        _ => None,
    }
}

impl RecentNews {
    /// Adds a news item. If the previous item is from the same log entry and differs only in its offset, updates that
    /// item instead.
    fn push(&mut self, log_index: u64, item: Item) {
        if let (Some((at, Item::News(last, was_quiet))), Item::News(news, is_quiet)) =
            (self.news.back_mut(), &item)
            && was_quiet == is_quiet
            && (*at, last.kind, &last.channel, &last.user)
                == (log_index, news.kind, &news.channel, &news.user)
        {
            last.offset = news.offset;
            return;
        }
        self.bytes += news_size_bytes(&item);
        self.news.push_back((log_index, item));
        while self.bytes > MAX_BYTES
            && let Some((at, oldest)) = self.news.pop_front()
        {
            self.bytes -= news_size_bytes(&oldest);
            self.floor = Some(at);
        }
    }
}

impl ConversationNews {
    /// Records the conversation changes of an applied log entry. Must be called for each entry, before the entry is
    /// announced as applied.
    pub(crate) fn record_entry(&self, log_index: u64, records: &[Record], applied: &mut Applied) {
        let (mut kept, mut has_changed) = (self.kept.lock(), false);
        kept.floor.get_or_insert(log_index.saturating_sub(1));
        for (record, outcome) in records.iter().zip(&applied.outcomes) {
            has_changed |= *record.topic == *REMOVALS_TOPIC;
            if let Some(news) = news_of(record, *outcome) {
                kept.push(log_index, Item::News(news, record.header(HEADER_QUIET).is_some()));
                has_changed = true;
            }
        }
        let markers = applied.markers.drain(..).map(|news| Item::News(news, false));
        let shrunk = applied.shrunk_chats.drain(..).map(|(topic, offset)| {
            let news = News {
                kind: NewsKind::Changed,
                channel: topic.to_string(),
                offset,
                user: None,
            };
            Item::News(news, false)
        });
        let queues = applied.queues.drain(..).map(Item::Queue);
        for item in markers
            .chain(queues)
            .chain(shrunk)
            .chain(applied.rooms.drain(..).map(Item::Room))
            .chain(applied.labels.drain(..).map(Item::Label))
        {
            kept.push(log_index, item);
            has_changed = true;
        }
        drop(kept);
        if has_changed {
            self.changed.send_replace(());
        }
    }

    /// Forgets all recent conversation changes, because a snapshot has replaced the entries up to `log_index`.
    pub(crate) fn reset(&self, log_index: u64) {
        *self.kept.lock() = RecentNews {
            floor: Some(log_index),
            ..RecentNews::default()
        };
        self.changed.send_replace(());
    }

    /// Returns a page of the conversation changes after the log index `after`. `applied` is a log index that this node
    /// has already applied.
    pub(crate) fn page(&self, after: u64, applied: u64) -> Changes {
        let kept = self.kept.lock();
        let floor = kept.floor.unwrap_or(applied);
        let mut page = Changes {
            lost: after < floor,
            ..Changes::default()
        };
        // If news that the reader needs was already dropped, skip ahead to the present. The reader must then reload the
        // whole conversation list anyway.
        page.next.log_index = if page.lost { applied.max(floor) } else { after };
        let (first, mut size) = (kept.news.partition_point(|(at, _)| *at <= page.next.log_index), 0);
        for (at, news) in kept.news.range(first..) {
            if size >= PAGE_BYTES && *at > page.next.log_index {
                return page;
            }
            size += news_size_bytes(news);
            match news {
                Item::News(news, is_quiet) => page.news.push((news.clone(), *is_quiet)),
                Item::Queue(topic) => page.queues.push(topic.clone()),
                Item::Room(event) => page.events.push(event.clone()),
                Item::Label(event) => page.labels.events.push(event.clone()),
            }
            page.next.log_index = *at;
        }
        page.next.log_index = page.next.log_index.max(applied);
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_gets_all_news_in_pages_or_learns_of_the_loss() {
        let (all, end) = (ConversationNews::default(), 40_000);
        let records = ["dm:a:b", "t", "dm:a:c", "dm:a:d"].map(|topic| Record {
            topic: topic.into(),
            ..Record::default()
        });
        for offset in 1..=end {
            all.record_entry(
                offset,
                &records,
                &mut Applied {
                    outcomes: vec![PublishOutcome::Published { offset, lamport: 0 }; 4],
                    ..Applied::default()
                },
            );
        }
        let floor = all.kept.lock().floor.unwrap();
        assert!(all.page(floor - 1, end).lost);
        let (mut after, mut count) = (floor, 0);
        while after < end {
            let page = all.page(after, end);
            assert!(!page.lost && page.news.len() < 2_000);
            (after, count) = (page.next.log_index, count + page.news.len() as u64);
        }
        assert_eq!(count, 3 * (end - floor));
        all.reset(end + 1);
        assert!(all.page(end, end + 1).lost);
    }
}
