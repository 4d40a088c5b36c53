//! Consumer groups: the board of one group, and the figures about groups on the page of a topic.

mod actions;
mod charts;
mod editing;
mod errors;
mod events;
mod headline;
mod jobs;
mod lanes;
mod life;
pub mod list;
mod members;
mod moving;
mod nats;
pub mod page;
mod parked;
mod readers;
pub(crate) mod scale;
mod schedules;
mod settings;
mod states;
#[cfg(test)]
mod tests;
mod track;

use leptos::prelude::*;
use wiber_api::words::encoded;
use wiber_protocol::group_report::{GroupReport, TopicGroups, nats_consumer};

use crate::{
    markup::Markup,
    reactive::memo,
    rest::{self, Loaded, Refresh},
};

pub use self::{
    headline::{messages, trouble},
    life::past,
    nats::stream_note,
    page::GroupPage,
    parked::redrive_button,
    readers::readers,
    states::{squares, states},
};

/// The consumer groups of a topic, loaded once a second.
#[derive(Clone, Copy)]
pub struct Groups {
    topic: Memo<String>,
    report: Loaded<TopicGroups>,
}

pub fn use_groups(topic: Memo<String>) -> Groups {
    Groups::load(topic, None)
}

impl Groups {
    /// Returns whether the topic is known to be no NATS stream.
    pub fn is_plain_topic(self) -> bool {
        self.read(|topic| topic.is_detailed && topic.nats_subjects.is_none())
    }

    pub fn are_none(self) -> bool {
        self.read(|topic| topic.group_count == 0)
    }

    fn load(topic: Memo<String>, only: Option<Memo<String>>) -> Self {
        let report = rest::load(Refresh::Seconds(1), move || {
            let (topic, only) = (topic.get(), only.map(|name| name.get()));
            // The names are empty while the router leaves the page.
            if topic.is_empty() || only.as_deref() == Some("") {
                return String::new();
            }
            let query = only.map(|name| match nats_consumer(&name) {
                Some(consumer) => format!("?consumer={}", encoded(consumer)),
                None => format!("?group={}", encoded(&name)),
            });
            format!(
                "/api/topics/{}/groups{}",
                encoded(&topic),
                query.unwrap_or_default()
            )
        });
        Self { topic, report }
    }

    /// Returns the default value while there is no report.
    fn read<T: Default>(self, read: impl FnOnce(&TopicGroups) -> T) -> T {
        self.report.read(read)
    }

    fn names(self) -> Vec<String> {
        self.read(|topic| {
            topic
                .groups
                .iter()
                .map(|group| group.summary.group.clone())
                .collect()
        })
    }

    fn group(self, name: String) -> Group {
        Group {
            all: self,
            name: memo(move || name.clone()),
        }
    }
}

/// One of the [`Groups`].
#[derive(Clone, Copy)]
struct Group {
    all: Groups,
    name: Memo<String>,
}

impl Group {
    /// Returns the default value while the report lacks this group.
    fn read<T: Default>(self, read: impl FnOnce(&TopicGroups, &GroupReport) -> T) -> T {
        let name = self.name.get();
        self.all.read(|topic| {
            let group = topic.groups.iter().find(|group| group.summary.group == name);
            group.map(|group| read(topic, group)).unwrap_or_default()
        })
    }

    fn text(
        self,
        read: impl Fn(&TopicGroups, &GroupReport) -> String + Send + Sync + 'static,
    ) -> Memo<String> {
        memo(move || self.read(&read))
    }

    fn drawn(
        self,
        draw: impl Fn(&TopicGroups, &GroupReport) -> Markup + Send + Sync + 'static,
    ) -> Memo<Markup> {
        memo(move || self.read(&draw))
    }

    fn is_nats(self) -> bool {
        nats_consumer(&self.name.get()).is_some()
    }

    fn href(self) -> Memo<String> {
        memo(move || crate::pages::group(&self.all.topic.get(), &self.name.get()))
    }

    fn api_path(self) -> String {
        format!(
            "/api/groups/{}/{}",
            encoded(&self.all.topic.get()),
            encoded(&self.name.get())
        )
    }
}
