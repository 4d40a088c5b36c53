//! The user interface for consumer groups: the dashboard of a group or a queue, and the statistics about groups on a
//! topic's page.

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
mod phrases;
mod queue;
mod readers;
pub(crate) mod scale;
mod settings;
mod states;
mod tabs;
#[cfg(test)]
mod tests;
mod track;

use leptos::prelude::*;
use wiber_api::words::percent_encode;
use wiber_protocol::{
    group_report::{GroupReport, TopicGroups, nats_consumer},
    jobs::QUEUE_GROUP,
};

use crate::{
    markup::Markup,
    pages,
    reactive::memo,
    rest::{self, Loaded, Refresh},
};

pub(crate) use self::tabs::is_problem_state;
pub use self::{
    headline::worst_group_clause,
    life::deleted_message_history,
    nats::stream_note,
    page::GroupPage,
    parked::redrive_button,
    phrases::message_count_text,
    readers::group_positions_figure,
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
    /// Returns true if the topic is known not to be a NATS stream.
    pub fn is_plain_topic(self) -> bool {
        self.read(|topic| topic.is_detailed && topic.nats_subjects.is_none())
    }

    pub fn has_no_groups(self) -> bool {
        self.read(|topic| topic.group_count == 0)
    }

    /// Returns the link to the page of the topic's queue, or an empty string if the topic is not a queue.
    pub fn queue_href(self) -> String {
        let is_queue = self.names().iter().any(|name| name == QUEUE_GROUP);
        crate::ui::parts::text_if(is_queue, pages::queue(&self.topic.get()))
    }

    /// Returns the link to the page of a message's job, or an empty string if the message has no job page.
    pub fn job_href(self, offset: u64) -> String {
        let has_page = !self.queue_href().is_empty();
        crate::ui::parts::text_if(has_page, pages::job_at(&self.topic.get(), offset))
    }

    fn load(topic: Memo<String>, only: Option<Memo<String>>) -> Self {
        let report = rest::load(Refresh::Seconds(1), move || {
            let (topic, only) = (topic.get(), only.map(|name| name.get()));
            // Request nothing if a name is empty, which happens while the router leaves the page.
            if topic.is_empty() || only.as_deref() == Some("") {
                return String::new();
            }
            let query = only.map(|name| match nats_consumer(&name) {
                Some(consumer) => format!("?consumer={}", percent_encode(consumer)),
                None => format!("?group={}", percent_encode(&name)),
            });
            format!(
                "/api/topics/{}/groups{}",
                percent_encode(&topic),
                query.unwrap_or_default()
            )
        });
        Self { topic, report }
    }

    /// Calls `read` with the report. Returns the default value while there is no report.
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
    /// Calls `read` with the topic's report and this group's entry in that report. Returns `T::default()` while the
    /// report does not list this group.
    fn read<T: Default>(self, read: impl FnOnce(&TopicGroups, &GroupReport) -> T) -> T {
        let name = self.name.get();
        self.all.read(|topic| {
            let group = topic.groups.iter().find(|group| group.summary.group == name);
            group.map_or_default(|group| read(topic, group))
        })
    }

    fn text_memo(
        self,
        read: impl Fn(&TopicGroups, &GroupReport) -> String + Send + Sync + 'static,
    ) -> Memo<String> {
        memo(move || self.read(&read))
    }

    fn markup_memo(
        self,
        draw: impl Fn(&TopicGroups, &GroupReport) -> Markup + Send + Sync + 'static,
    ) -> Memo<Markup> {
        memo(move || self.read(&draw))
    }

    fn is_queue(self) -> bool {
        *self.name.read() == QUEUE_GROUP
    }

    /// Returns the link to a job's page. If the cluster keeps no details of jobs, links to the page of the job's
    /// message instead.
    fn job_href(self, offset: u64) -> String {
        let page = if self.is_queue() {
            pages::job_at
        } else {
            pages::record
        };
        page(&self.all.topic.get(), offset)
    }

    fn is_nats(self) -> bool {
        nats_consumer(&self.name.get()).is_some()
    }

    fn href(self) -> Memo<String> {
        memo(move || pages::group(&self.all.topic.get(), &self.name.get()))
    }

    fn api_path(self) -> String {
        format!(
            "/api/groups/{}/{}",
            percent_encode(&self.all.topic.get()),
            percent_encode(&self.name.get())
        )
    }
}
