//! What users see of their conversations: the rows of the list, and the news on `#<user>`.

use std::sync::Arc;

use serde::Serialize;
use wiber_protocol::{calls::Summary, conversation::people_of, people::News};

use super::{
    rights::{PERSONAL_PREFIX, Right},
    user::User,
    wire::reply::{Publication, PushEvent, Reply},
};

#[derive(Serialize)]
pub(super) struct Row<'a> {
    channel: &'a str,
    with: std::borrow::Cow<'a, str>,
    offset: u64,
    read: u64,
    read_by_other: u64,
    unread: u64,
    last: Option<LastLine<'a>>,
}

#[derive(Serialize)]
struct LastLine<'a> {
    offset: u64,
    user: Option<&'a str>,
    text: Option<&'a str>,
    time: i64,
}

impl<'a> Row<'a> {
    /// Returns `None` if the user may not list the conversation.
    pub(super) fn for_user(summary: &'a Summary, user: &User) -> Option<Self> {
        let channel = &*summary.topic;
        let people = people_of(channel).filter(|_| user.may(Right::Subscribe, channel))?;
        let [own, other] = people.each_ref().map(|person| usize::from(person != user.name()));
        let last = summary
            .last
            .as_ref()
            .filter(|_| user.may(Right::History, channel));
        Some(Self {
            channel,
            with: people[other].clone(),
            offset: summary.high_watermark,
            read: summary.read[own],
            read_by_other: summary.read[other],
            unread: summary.unread[own],
            last: last.map(|last| LastLine {
                offset: last.offset,
                user: last.sender.as_deref(),
                text: last.text.as_deref(),
                time: last.at_ms,
            }),
        })
    }
}

/// A change of a conversation. Each socket encodes it, because the rights differ from token to token.
pub(super) struct PersonalNews {
    pub news: News,
    pub is_quiet: bool,
    pub summary: Option<Arc<Summary>>,
}

#[derive(Serialize)]
struct NewsData<'a> {
    #[serde(flatten)]
    news: &'a News,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    quiet: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    conversation: Option<Row<'a>>,
}

impl PersonalNews {
    pub(super) fn size_bytes(&self) -> usize {
        let text = self
            .summary
            .as_ref()
            .and_then(|summary| summary.last.as_ref()?.text.as_ref());
        size_of::<Self>() + 2 * self.news.channel.len() + text.map_or(0, String::len)
    }

    /// Returns `None` if the user may not subscribe to the conversation.
    pub(super) fn for_user(&self, user: &User) -> Option<Reply> {
        let conversation = match &self.summary {
            Some(summary) => Some(Row::for_user(summary, user)?),
            None => user.may(Right::Subscribe, &self.news.channel).then_some(None)?,
        };
        let data = NewsData {
            news: &self.news,
            quiet: self.is_quiet,
            conversation,
        };
        let publication = Publication {
            data: serde_json::to_vec(&data).expect("news have only strings and numbers"),
            ..Publication::default()
        };
        Some(Reply::push(
            &[PERSONAL_PREFIX, user.name()].concat(),
            PushEvent::Pub(publication),
        ))
    }
}
