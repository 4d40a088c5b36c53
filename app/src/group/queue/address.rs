//! The filter that selects which jobs of a queue are listed. The page's URL and the gateway's routes use the same query
//! parameters for it.

use wiber_api::{bidi::isolate_bidi, words::percent_encode};
use wiber_protocol::job::JobStatus;

use crate::ui::parts::{parameter, text_if};

/// The filter and the position of the job list. An empty field matches all jobs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Address {
    /// `None` stands for all states.
    pub state: Option<JobStatus>,
    pub name: String,
    pub key: String,
    pub lane: String,
    /// A kind of error.
    pub kind: String,
    pub find: String,
    /// The cursor at which this page of the list begins.
    pub next: String,
}

impl Address {
    /// Parses a query string. An empty query selects the default state, `usual`.
    pub(super) fn parse(query: &str, usual: Option<JobStatus>) -> Self {
        let [state, name, key, lane, kind, find, next] =
            ["state", "name", "key", "lane", "kind", "find", "next"].map(|key| parameter(query, key));
        Self {
            state: if query.is_empty() {
                usual
            } else {
                JobStatus::named(&state)
            },
            name,
            key,
            lane,
            kind,
            find,
            next,
        }
    }

    pub(super) fn state_word(&self) -> &'static str {
        self.state.map_or("all", JobStatus::word)
    }

    /// Returns the query string for the page's URL.
    pub(super) fn query(&self) -> String {
        self.query_with_state(self.state_word())
    }

    /// Returns the query string for a request to the gateway.
    pub(super) fn api_query(&self) -> String {
        self.query_with_state(self.state.map_or("", JobStatus::word))
    }

    fn query_with_state(&self, state: &str) -> String {
        let pairs = [
            ("state", state),
            ("name", &self.name),
            ("key", &self.key),
            ("lane", &self.lane),
            ("kind", &self.kind),
            ("find", &self.find),
            ("next", &self.next),
        ];
        let given = pairs.into_iter().filter(|(_, value)| !value.is_empty());
        let pairs: Vec<_> = given
            .map(|(key, value)| format!("{key}={}", percent_encode(value)))
            .collect();
        pairs.join("&")
    }

    pub(super) fn with_cursor(&self, next: &str) -> Self {
        Self {
            next: next.to_owned(),
            ..self.clone()
        }
    }

    pub(super) fn is_filtered(&self) -> bool {
        !self.conditions().is_empty()
    }

    /// Describes every filter except the state, as text to append to the word "jobs", such as " named resize with the
    /// key 7".
    pub(super) fn conditions(&self) -> String {
        text_if(
            !self.name.is_empty(),
            format!(" named {}", isolate_bidi(&self.name)),
        ) + &text_if(
            !self.key.is_empty(),
            format!(" with the key {}", isolate_bidi(&self.key)),
        ) + &text_if(
            !self.lane.is_empty(),
            format!(" of the lane {}", isolate_bidi(&self.lane)),
        ) + &text_if(!self.kind.is_empty(), " with the chosen kind of error")
            + &text_if(
                !self.find.is_empty(),
                format!(" that contain “{}”", isolate_bidi(&self.find)),
            )
    }
}
