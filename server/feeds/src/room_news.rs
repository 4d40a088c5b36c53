//! Derives each user's news of rooms from the one event that a node sends to the gateway. Does no I/O.
//!
//! The gateway keeps the rows of the users who follow their news. It loads them once, and the events keep them current.

mod counting;
mod labels;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use wiber_protocol::chat::{
    calls::UnreadQuery,
    conversation::Conversation,
    labels::Settings,
    people::{News, NewsKind},
    rooms::{Participation, Right, RoomChange, RoomEvent, RoomSummary},
};

pub(crate) use self::counting::Counted;
pub use self::counting::NewsPage;

/// In a larger room, people are not told when others join, leave or read. A room with more followers at one gateway also
/// reports only the newest of the messages that arrive together.
const SMALL_ROOM: u64 = 100;

/// One user's news of a room.
pub struct RoomNews {
    pub news: News,
    pub is_quiet: bool,
    /// Whether the room has lost records. Only news of a message or a change tell that.
    pub has_shrunk: bool,
    /// The room's row in the user's list.
    pub row: Option<Conversation>,
}

impl RoomNews {
    fn changed(channel: &str, offset: u64, row: Option<Conversation>) -> Self {
        let news = News {
            kind: NewsKind::Changed,
            channel: channel.to_owned(),
            offset,
            user: None,
        };
        Self {
            news,
            is_quiet: false,
            has_shrunk: false,
            row,
        }
    }
}

/// The rows of the followers in their rooms, and their settings.
#[derive(Default)]
pub struct RoomRows {
    /// The rooms in which each follower has a row. While the rows load, also those in which an event has removed the row.
    followers: BTreeMap<Arc<str>, Follower>,
    rooms: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Row>>,
}

struct Row {
    participation: Participation,
    /// The count for the room's last summary.
    counted: Option<Counted>,
}

#[derive(Default)]
struct Follower {
    rooms: BTreeSet<Arc<str>>,
    /// By conversation or room. While the rows load, also the default settings that an event has brought.
    settings: BTreeMap<Arc<str>, Settings>,
    is_loaded: bool,
}

impl Row {
    fn is_listed(&self) -> bool {
        self.participation.grant.allow.has(Right::Subscribe)
    }

    /// Returns `None` if no node has answered with the count. The follower then loads their list.
    fn in_list(&self, room: &RoomSummary) -> Option<Conversation> {
        let mut row = room.for_participant(&self.participation);
        row.unread = self.counted?.unread;
        Some(row)
    }
}

impl RoomRows {
    /// Begins to keep a person's rows. Call this before asking a node for them.
    pub fn follow(&mut self, person: &str) {
        self.followers.entry(person.into()).or_default();
    }

    /// Adds rows from a node. Events that have come meanwhile prevail, because later events will update them.
    pub fn load(&mut self, person: &str, rows: Vec<(Arc<str>, Participation)>, is_last_page: bool) {
        for (room, row) in rows {
            if self
                .followers
                .get(person)
                .is_some_and(|follower| !follower.rooms.contains(&room))
            {
                self.set(&room, person, Some(row));
            }
        }
        if let Some(follower) = self.followers.get_mut(person).filter(|_| is_last_page) {
            follower.is_loaded = true;
            follower
                .settings
                .retain(|_, settings| *settings != Settings::default());
            (follower.rooms)
                .retain(|room| self.rooms.get(room).is_some_and(|rows| rows.contains_key(person)));
        }
    }

    pub fn unfollow(&mut self, person: &str) {
        for room in self
            .followers
            .remove(person)
            .into_iter()
            .flat_map(|follower| follower.rooms)
        {
            self.remove_row(&room, person);
        }
    }

    fn remove_row(&mut self, room: &str, person: &str) {
        if let Some(rows) = self.rooms.get_mut(room) {
            rows.remove(person);
            if rows.is_empty() {
                self.rooms.remove(room);
            }
        }
    }

    fn set(&mut self, room: &Arc<str>, person: &str, row: Option<Participation>) {
        let Some(follower) = self.followers.get_mut(person) else {
            return;
        };
        if row.is_none() && follower.is_loaded {
            follower.rooms.remove(room);
        } else {
            follower.rooms.insert(room.clone());
        }
        match row {
            Some(participation) => {
                let rows = self.rooms.entry(room.clone()).or_default();
                let counted = rows.get(person).and_then(|row| row.counted);
                rows.insert(
                    person.into(),
                    Row {
                        participation,
                        counted,
                    },
                );
            }
            None => self.remove_row(room, person),
        }
    }

    /// Returns what a node must count before [`Self::apply`] can give exact rows for `page`.
    pub fn uncounted(&self, page: &NewsPage) -> Vec<UnreadQuery> {
        let shrunk = page.shrunk();
        let mut changed: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for event in &page.events {
            if let RoomChange::Joined { person, row } | RoomChange::Read { person, row } = &event.change
                && self.followers.contains_key(person)
            {
                changed.entry(&event.topic).or_default().insert(person, row);
            }
        }
        let queries = page.rooms.iter().map(|room| {
            let known = self.rooms.get(&room.topic);
            let changed = changed.remove(&room.topic).unwrap_or_default();
            let unchanged = known
                .into_iter()
                .flatten()
                .filter(|(person, _)| !changed.contains_key(person));
            let rows = unchanged.map(|(person, row)| (person, &row.participation));
            let needs_node = |(person, row): &(&Arc<str>, &Participation)| {
                counting::count(room, row, None).is_none() && {
                    let earlier = known
                        .filter(|_| !shrunk.contains_key(&*room.topic))
                        .and_then(|rows| rows.get(*person)?.counted);
                    let new = page.counts.get(&(room.topic.clone(), (*person).clone())).copied();
                    counting::count(room, row, new.or(earlier)).is_none()
                }
            };
            let all = rows.chain(changed.iter().map(|(person, row)| (*person, *row)));
            UnreadQuery {
                room: room.topic.clone(),
                end: room.high_watermark,
                markers: all
                    .filter(needs_node)
                    .map(|(person, row)| (person.clone(), row.read))
                    .collect(),
            }
        });
        queries.filter(|query| !query.markers.is_empty()).collect()
    }

    /// Brings the counts of all rows up to the summaries of `page`.
    fn count(&mut self, page: &NewsPage, shrunk: &BTreeMap<&str, u64>) {
        for room in shrunk.keys() {
            for row in self
                .rooms
                .get_mut(*room)
                .into_iter()
                .flat_map(BTreeMap::values_mut)
            {
                row.counted = None;
            }
        }
        for ((room, person), counted) in &page.counts {
            if let Some(row) = self.rooms.get_mut(room).and_then(|rows| rows.get_mut(person)) {
                row.counted = Some(*counted);
            }
        }
        for room in &page.rooms {
            for row in self
                .rooms
                .get_mut(&room.topic)
                .into_iter()
                .flat_map(BTreeMap::values_mut)
            {
                let unread = counting::count(room, &row.participation, row.counted);
                row.counted = unread.map(|unread| Counted {
                    read: row.participation.read,
                    end: room.high_watermark,
                    unread,
                });
            }
        }
    }

    /// Takes a page of news, and calls `tell` with each follower and what they must learn.
    pub fn apply(&mut self, page: &NewsPage, mut tell: impl FnMut(&str, RoomNews)) {
        self.change_settings(page);
        // Change all rows first. A summary has the page's newest message, which a removed person must not see.
        let mut newest = BTreeMap::new();
        for event in &page.events {
            match &event.change {
                RoomChange::Joined { person, row } | RoomChange::Read { person, row } => {
                    self.set(&event.topic, person, Some(row.clone()));
                }
                RoomChange::Left { person } => self.set(&event.topic, person, None),
                RoomChange::Message { is_quiet, .. } => {
                    _ = newest.insert((&event.topic, *is_quiet), event.end);
                }
                _ => {}
            }
        }
        let mut shrunk = page.shrunk();
        self.count(page, &shrunk);
        let all_shrunk = shrunk.clone();
        let mut tell = |person: &str, mut news: RoomNews| {
            news.has_shrunk = matches!(news.news.kind, NewsKind::Message | NewsKind::Changed)
                && all_shrunk.contains_key(&*news.news.channel);
            if let Some(row) = &mut news.row {
                self.label(page, person, row);
            }
            tell(person, news);
        };
        let mut changed_rooms = labels::changed_for_all(page);
        let summary_of = |name: &str| {
            let at = page.rooms.binary_search_by_key(&name, |room| &room.topic);
            at.ok().map(|at| &page.rooms[at])
        };
        for event in &page.events {
            let is_crowded = self
                .rooms
                .get(&event.topic)
                .is_some_and(|rows| rows.len() as u64 > SMALL_ROOM);
            if !matches!(event.change, RoomChange::Message { is_quiet, .. } if is_crowded && newest[&(&event.topic, is_quiet)] != event.end)
            {
                self.tell_of(event, summary_of(&event.topic), &mut tell);
            }
            if matches!(event.change, RoomChange::Message { .. } | RoomChange::Purged) {
                // These news have brought everybody the new row.
                shrunk.remove(&*event.topic);
            }
        }
        changed_rooms.extend(shrunk.into_keys());
        for room in changed_rooms.into_iter().filter_map(summary_of) {
            let rows = self.rooms.get(&room.topic).into_iter().flatten();
            for (person, row) in rows.filter(|(_, row)| row.is_listed()) {
                tell(
                    person,
                    RoomNews::changed(&room.topic, room.high_watermark, row.in_list(room)),
                );
            }
        }
        self.tell_of_labels(page, &mut tell);
    }

    fn tell_of(
        &self,
        event: &RoomEvent,
        summary: Option<&RoomSummary>,
        tell: &mut impl FnMut(&str, RoomNews),
    ) {
        let (kind, offset, user) = match &event.change {
            RoomChange::Message { sender, .. } => (NewsKind::Message, event.end, sender.as_deref()),
            RoomChange::Joined { person, .. } => (NewsKind::Joined, event.end, Some(&**person)),
            RoomChange::Read { person, row } => (NewsKind::Read, row.read, Some(&**person)),
            RoomChange::Left { person } => (NewsKind::Left, event.end, Some(&**person)),
            RoomChange::Purged => (NewsKind::Deleted, 0, None),
            RoomChange::Founded | RoomChange::Block { .. } => return,
        };
        let news = |kind, row: Option<&Row>| RoomNews {
            news: News {
                kind,
                channel: event.topic.to_string(),
                offset,
                user: user.map(str::to_owned),
            },
            is_quiet: matches!(event.change, RoomChange::Message { is_quiet: true, .. }),
            has_shrunk: false,
            row: summary.zip(row).and_then(|(summary, row)| row.in_list(summary)),
        };
        let rows = self.rooms.get(&event.topic);
        let subject = user.filter(|_| kind != NewsKind::Message);
        if let Some(person) = subject.filter(|person| self.followers.contains_key(*person)) {
            match (kind, rows.and_then(|rows| rows.get(person))) {
                (NewsKind::Left, _) => tell(person, news(kind, None)),
                (_, Some(row)) if row.is_listed() => tell(person, news(kind, Some(row))),
                // Without the right to subscribe, the room leaves the person's list.
                (NewsKind::Joined, Some(_)) => tell(person, news(NewsKind::Left, None)),
                _ => {}
            }
        }
        if subject.is_some() && summary.is_none_or(|room| room.participants > SMALL_ROOM) {
            return;
        }
        for (person, row) in rows.into_iter().flatten().filter(|(_, row)| row.is_listed()) {
            let Participation {
                grant, joined_after, ..
            } = row.participation;
            let is_told = match subject {
                Some(subject) => {
                    **person != *subject && grant.allow.has(Right::Presence) && event.end >= joined_after
                }
                None => kind == NewsKind::Deleted || offset > joined_after,
            };
            if is_told {
                tell(person, news(kind, Some(row)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::chat::{
        calls::Changes,
        rooms::{Grant, Tally},
    };

    use super::*;

    fn row(joined_after: u64) -> Participation {
        Participation {
            grant: Grant::default(),
            joined_after,
            read: joined_after,
            own: Vec::new(),
        }
    }

    #[test]
    fn nobody_learns_of_a_message_outside_their_time_and_a_late_load_brings_nobody_back() {
        let mut rows = RoomRows::default();
        for person in ["stays", "leaves", "joins"] {
            rows.follow(person);
        }
        rows.load("stays", vec![("r".into(), row(0))], true);
        let message = || RoomChange::Message {
            sender: None,
            is_quiet: false,
        };
        let events = [
            (1, message()),
            (
                1,
                RoomChange::Left {
                    person: "leaves".into(),
                },
            ),
            (
                1,
                RoomChange::Joined {
                    person: "joins".into(),
                    row: row(1),
                },
            ),
            (2, message()),
        ];
        let page = Changes {
            events: events
                .map(|(end, change)| RoomEvent {
                    log_index: 9,
                    topic: "r".into(),
                    end,
                    change,
                })
                .into(),
            rooms: vec![RoomSummary {
                topic: "r".into(),
                high_watermark: 2,
                participants: 200,
                tally: Tally {
                    runs: vec![(1, 3)],
                    ..Tally::default()
                },
                last: None,
            }],
            ..Changes::default()
        };
        let mut told = Vec::new();
        rows.apply(&page.into(), |person, RoomNews { news, row, .. }| {
            told.push(format!(
                "{person} {:?} {} {:?}",
                news.kind,
                news.offset,
                row.map(|row| row.unread)
            ));
        });
        let expected = [
            "stays Message 1 Some(2)",
            "leaves Left 1 None",
            "joins Joined 1 Some(1)",
            "joins Message 2 Some(1)",
            "stays Message 2 Some(2)",
        ];
        assert_eq!(told, expected);
        rows.load("leaves", vec![("r".into(), row(0))], true);
        assert!(!rows.rooms["r"].contains_key("leaves"));
    }
}
