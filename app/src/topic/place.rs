//! The query parameters of a topic page's URL. They select the content of the page.

use wiber_api::words::percent_encode;
use wiber_protocol::line::parse_seconds;

use super::calendar::Zone;

/// Where the list opens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Start {
    /// At the newest messages. The list then follows the topic.
    #[default]
    End,
    From(u64),
    Before(u64),
    /// At this cluster time, in milliseconds since the Unix epoch.
    Since(i64),
    Last(u64),
}

impl Start {
    /// Returns the name and value of the URL parameter for this start position. The page and the REST API use the same
    /// names.
    pub(super) fn parameter(self) -> (&'static str, String) {
        match self {
            Self::End => ("", String::new()),
            Self::From(offset) => ("from", offset.to_string()),
            Self::Before(offset) => ("before", offset.to_string()),
            Self::Since(ms) => ("since", format!("{}.{:03}", ms.max(0) / 1_000, ms.max(0) % 1_000)),
            Self::Last(count) => ("last", count.to_string()),
        }
    }
}

/// The parameters of a topic page's URL. An empty string means that the parameter is not set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TopicPageQuery {
    pub(super) start: Start,
    /// Only the messages of this key are listed.
    pub(super) key: String,
    /// Only the messages that contain this text are listed.
    pub(super) search: String,
    /// `fields` lists the JSON fields that are shown as columns. `having` filters the messages by the values of JSON
    /// fields.
    pub(super) fields: String,
    pub(super) having: String,
    /// Only the messages of this person are listed.
    pub(super) sender: String,
    /// `messages`, `keys` or `delayed`. If empty, the page chooses the tab that suits the topic.
    pub(super) tab: String,
    /// The selected message.
    pub(super) offset: Option<u64>,
    /// The display format of the selected message's body: `json`, `text` or `hex`.
    pub(super) view: String,
}

impl TopicPageQuery {
    /// Ignores unknown and invalid parameters.
    pub(super) fn parse(query: &str, now_ms: i64) -> Self {
        let mut place = Self::default();
        for (name, value) in serde_urlencoded::from_str::<Vec<(String, String)>>(query).unwrap_or_default() {
            match (name.as_str(), value.parse().ok()) {
                // Without wasm, the form's *go to* field arrives as `go`, and can be a relative time such as `10m ago`.
                // Round `now_ms` down to a minute, so that rendering the page twice gives the same result.
                ("go", _) => return Self::from_go_to_text(&value, now_ms - now_ms % 60_000, Zone(0)),
                ("from", Some(offset)) => place.start = Start::From(offset),
                ("before", Some(offset)) => place.start = Start::Before(offset),
                ("last", Some(count)) => place.start = Start::Last(count),
                ("since", _) => {
                    place.start = parse_seconds(&value).map_or(Start::End, |us| Start::Since(us / 1_000));
                }
                ("offset", offset) => place.offset = offset.map(|offset| offset.max(1)),
                ("key", _) => place.key = value,
                ("q", _) => place.search = value,
                ("fields", _) => place.fields = value,
                ("having", _) => place.having = value,
                ("sender", _) => place.sender = value,
                ("tab", _) => place.tab = value,
                ("view", _) => place.view = value,
                _ => {}
            }
        }
        place
    }

    /// Interprets the field *go to*: an offset, `last 20`, a time, or else a key. The prefix `key`, as in `key 7`, forces
    /// the text to be read as a key.
    pub(super) fn from_go_to_text(text: &str, now_ms: i64, zone: Zone) -> Self {
        let (text, mut place) = (text.trim(), Self::default());
        let number = |text: &str| text.trim().replace(',', "").parse::<u64>().ok();
        if let Some(offset) = number(text) {
            place.offset = Some(offset.max(1));
        } else if let Some(count) = text.strip_prefix("last ").and_then(number) {
            place.start = Start::Last(count);
        } else if let Some(at_ms) = zone.parse(text, now_ms) {
            place.start = Start::Since(at_ms);
        } else {
            place.key = text.strip_prefix("key ").unwrap_or(text).into();
        }
        place
    }

    pub(super) fn query(&self) -> String {
        query(&[
            self.start.parameter(),
            ("key", self.key.clone()),
            ("q", self.search.clone()),
            ("fields", self.fields.clone()),
            ("having", self.having.clone()),
            ("sender", self.sender.clone()),
            ("tab", self.tab.clone()),
            ("offset", self.offset.map_or_default(|offset| offset.to_string())),
            ("view", self.view.clone()),
        ])
    }

    pub(super) fn with_selection(self, offset: Option<u64>) -> Self {
        Self {
            offset,
            view: String::new(),
            ..self
        }
    }

    pub(super) fn with_start(self, start: Start) -> Self {
        Self {
            start,
            ..self.with_selection(None)
        }
    }

    pub(super) fn is_filtered(&self) -> bool {
        !self.key.is_empty() || self.searches_bodies()
    }

    /// Returns whether the gateway must read message bodies to filter the list.
    pub(super) fn searches_bodies(&self) -> bool {
        !self.search.is_empty() || !self.having.is_empty() || !self.sender.is_empty()
    }

    /// Returns whether the list follows new messages. A search does not, because the gateway would have to read every
    /// new message.
    pub(super) fn follows_topic(&self) -> bool {
        self.start == Start::End && self.offset.is_none() && !self.searches_bodies()
    }
}

/// Returns a query with its `?`. Leaves out parameters with an empty value.
pub(super) fn query(parameters: &[(&str, String)]) -> String {
    let mut query = String::new();
    for (name, value) in parameters.iter().filter(|(_, value)| !value.is_empty()) {
        query.extend([
            if query.is_empty() { "?" } else { "&" },
            name,
            "=",
            &percent_encode(value),
        ]);
    }
    query
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_typed_becomes_a_url_that_means_the_same() {
        for (text, query) in [
            ("4,818", "?offset=4818"),
            ("last 20", "?last=20"),
            ("1s ago", "?since=4.050"),
            ("key 7", "?key=7"),
            ("a+%41&", "?key=a%2B%2541%26"),
            ("", ""),
        ] {
            let place = TopicPageQuery::from_go_to_text(text, 5_050, Zone(0));
            assert_eq!(place.query(), query);
            assert_eq!(TopicPageQuery::parse(query.trim_start_matches('?'), 0), place);
        }
    }
}
