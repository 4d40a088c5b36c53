//! What users see of their conversations and rooms: the rows of the list, and the news on `#<user>`.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::Serialize;
use wiber_feeds::RoomNews;
use wiber_protocol::chat::{
    calls::Changes,
    conversation::{Conversation, people_of, sorted_topic},
    data::Data,
    labels::Json,
    people::{News, NewsKind},
    rooms::{PERSONAL_PREFIX, Right, RightSet, RoomChange},
};

use super::{user::User, wire::Codec};

#[derive(Serialize)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "they are independent keys of its JSON"
)]
pub(super) struct Row<'a> {
    channel: &'a str,
    with: Option<&'a str>,
    offset: u64,
    read: u64,
    read_by_other: Option<u64>,
    unread: u64,
    last: Option<LastLine<'a>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    room: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    participants: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    allow: Option<RightSet>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    blocked: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a Json>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    muted: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    hidden: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    own: Option<&'a Json>,
}

#[derive(Serialize)]
struct LastLine<'a> {
    offset: u64,
    user: Option<&'a str>,
    text: Option<&'a str>,
    time: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a Data>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    edited: Option<i64>,
}

impl<'a> Row<'a> {
    /// Returns `None` if the user's tokens do not let them list the conversation. A room's row has its rights applied.
    pub(super) fn for_user(row: &'a Conversation, user: &User) -> Option<Self> {
        let may = |right| row.room || user.may(right, &row.topic);
        may(Right::Subscribe).then(|| Self {
            channel: &row.topic,
            with: (!row.room).then_some(&row.with),
            offset: row.high_watermark,
            read: row.read,
            read_by_other: (!row.room).then_some(row.read_by_other),
            unread: row.unread,
            last: row
                .last
                .as_ref()
                .filter(|_| may(Right::History))
                .map(|last| LastLine {
                    offset: last.offset,
                    user: last.sender.as_deref(),
                    text: last.text.as_deref(),
                    time: last.at_ms,
                    data: last.data.as_ref(),
                    encoding: last.data.as_ref().and_then(Data::encoding),
                    edited: last.edited,
                }),
            room: row.room,
            participants: row.participants,
            allow: row.allow,
            blocked: row.blocked,
            data: row.data.as_ref(),
            muted: row.muted,
            hidden: row.hidden,
            own: row.own.as_ref(),
        })
    }
}

/// A change of a conversation or a room. Each socket encodes it, because the rights differ from token to token.
pub(super) struct PersonalNews {
    news: News,
    is_quiet: bool,
    has_shrunk: bool,
    pub row: Option<Conversation>,
}

impl From<RoomNews> for PersonalNews {
    fn from(
        RoomNews {
            news,
            is_quiet,
            has_shrunk,
            row,
        }: RoomNews,
    ) -> Self {
        Self {
            news,
            is_quiet,
            has_shrunk,
            row,
        }
    }
}

#[derive(Serialize)]
struct NewsData<'a> {
    #[serde(flatten)]
    news: &'a News,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    quiet: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    shrunk: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    conversation: Option<Row<'a>>,
}

/// Calls `tell` with each user whose conversation has changed, and a function that makes their news.
pub(super) fn tell_of_conversations(page: &Changes, mut tell: impl FnMut(&str, &dyn Fn() -> PersonalNews)) {
    let summary = |topic: &str| {
        page.rows
            .binary_search_by_key(&topic, |row| &row.topic)
            .ok()
            .map(|at| &page.rows[at])
    };
    let shrunk: BTreeSet<_> = (page.news.iter().map(|(news, _)| news))
        .filter(|news| news.kind == NewsKind::Changed)
        .map(|news| &news.channel)
        .collect();
    let personal = |user: &str, news: &News, is_quiet| PersonalNews {
        news: news.clone(),
        is_quiet,
        has_shrunk: matches!(news.kind, NewsKind::Message | NewsKind::Changed)
            && shrunk.contains(&news.channel),
        row: summary(&news.channel).and_then(|summary| summary.for_person(user)),
    };
    // A message, a purge and a deletion bring the new row, too.
    let mut has_row: BTreeSet<_> = (page.news.iter().map(|(news, _)| news))
        .filter(|news| matches!(news.kind, NewsKind::Message | NewsKind::Deleted))
        .map(|news| &news.channel)
        .collect();
    for (news, is_quiet) in &page.news {
        if news.kind == NewsKind::Changed && !has_row.insert(&news.channel) {
            continue;
        }
        // Users have no right to a conversation whose names are not sorted.
        let Some(people) = people_of(&news.channel).filter(|_| sorted_topic(&news.channel).is_none()) else {
            continue;
        };
        for (side, user) in people
            .iter()
            .enumerate()
            .skip(usize::from(people[0] == people[1]))
        {
            let is_receipt = news.kind == NewsKind::Read && news.user.as_deref() != Some(user);
            // Without the row, it is unknown whether the user is blocked.
            if !is_receipt || summary(&news.channel).is_some_and(|summary| !summary.blocks[1 - side]) {
                tell(user, &|| personal(user, news, *is_quiet));
            }
        }
    }
    for event in &page.events {
        if let RoomChange::Block {
            blocker,
            blocked,
            holds,
        } = &event.change
        {
            let news = News {
                kind: if *holds {
                    NewsKind::Blocked
                } else {
                    NewsKind::Unblocked
                },
                channel: event.topic.to_string(),
                offset: event.end,
                user: Some(blocked.to_string()),
            };
            tell(blocker, &|| personal(blocker, &news, false));
        }
    }
}

impl PersonalNews {
    pub(super) fn size_bytes(&self) -> usize {
        let last = self.row.as_ref().and_then(|row| row.last.as_ref());
        let text = last.and_then(|last| last.text.as_ref()).map_or(0, String::len);
        let data = last
            .and_then(|last| last.data.as_ref())
            .map_or(0, |data| data.as_bytes().len());
        let labels = self.row.iter().flat_map(|row| [&row.data, &row.own]).flatten();
        let labels: usize = labels.map(|json| json.as_str().len()).sum();
        size_of::<Self>() + 2 * self.news.channel.len() + text + data + labels
    }

    /// Returns the push for a socket, or `None` if its user may not subscribe to the conversation.
    pub(super) fn encode(&self, user: &User, codec: Codec) -> Option<Bytes> {
        let channel = &self.news.channel;
        let conversation = match &self.row {
            Some(row) => Some(Row::for_user(row, user)?),
            None => (people_of(channel).is_none() || user.may(Right::Subscribe, channel)).then_some(None)?,
        };
        let data = NewsData {
            news: &self.news,
            quiet: self.is_quiet,
            shrunk: self.has_shrunk,
            conversation,
        };
        Some(codec.encode_data(&[PERSONAL_PREFIX, user.name()].concat(), &data))
    }
}
