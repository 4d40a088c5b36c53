//! The query parameters of the Messages page. `as` names the person. `with`, `topic` or `room` selects the open
//! conversation. `rooms` replaces the person's list by all rooms, and `after` selects a page of the list. The second
//! person's parameters end in `2`.

use leptos::prelude::*;
use wiber_api::words::percent_encode;
use wiber_protocol::{
    chat::{conversation::topic_of, rooms::check_room},
    line::LineError,
};

use crate::prefix::prefixed;

/// The parameters of the page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address(pub(super) Vec<(String, String)>);

impl Address {
    /// Parses a URL's query string. The parameter `as` names the first person, and defaults to `remembered`.
    pub(super) fn parse(query: &str, remembered: Option<&str>) -> Self {
        let mut address = Self(serde_urlencoded::from_str(query.trim_start_matches('?')).unwrap_or_default());
        if address.get("as").is_none() {
            address.set("as", remembered);
        }
        address
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(name, _)| name == key)
            .map(|(_, value)| value.trim())
    }

    fn set(&mut self, key: &str, value: Option<&str>) {
        self.0.retain(|(name, _)| name != key);
        self.0
            .extend(value.map(|value| (key.to_owned(), value.to_owned())));
    }

    pub(super) fn href(&self) -> String {
        let pairs: Vec<_> = self
            .0
            .iter()
            .map(|(name, value)| format!("{}={}", percent_encode(name), percent_encode(value)))
            .collect();
        prefixed(&format!("/messages?{}", pairs.join("&")))
    }

    /// Returns the link that toggles the second messenger. If the second messenger is open, the link closes it.
    /// Otherwise the link opens it as the person that the first person is talking to.
    pub(super) fn second_messenger_toggle_href(&self) -> String {
        let mut other = self.clone();
        other.0.retain(|(name, _)| !name.ends_with('2'));
        if self.get("as2").is_none() {
            other.set("as2", Some(self.get("with").unwrap_or_default()));
        }
        other.href()
    }
}

/// One person's parameters in the page's URL.
#[derive(Clone, Copy)]
pub(super) struct PersonParams {
    pub address: Memo<Address>,
    /// Which of the two messengers this is: 0 or 1.
    pub number: usize,
}

impl PersonParams {
    pub(super) fn key(self, name: &str) -> String {
        [name, ["", "2"][self.number]].concat()
    }

    pub(super) fn has(self, name: &str) -> bool {
        self.address.read().get(&self.key(name)).is_some()
    }

    pub(super) fn get(self, name: &str) -> String {
        self.address
            .read()
            .get(&self.key(name))
            .unwrap_or_default()
            .to_owned()
    }

    /// Returns the current address with `changes` applied. `Some` sets a parameter, and `None` removes it.
    pub(super) fn with_params(self, changes: &[(&str, Option<&str>)]) -> Address {
        let mut address = self.address.get();
        for (name, value) in changes {
            address.set(&self.key(name), *value);
        }
        address
    }

    /// Returns the current address with another conversation open. `parameter` is `with`, `topic` or `room`.
    pub(super) fn opening(self, parameter: &str, name: Option<&str>) -> Address {
        self.with_params(&[("with", None), ("topic", None), ("room", None), (parameter, name)])
    }

    pub(super) fn is_room_open(self) -> bool {
        self.get("with").is_empty() && self.get("topic").is_empty() && !self.get("room").is_empty()
    }

    /// Returns the topic of the open conversation or room.
    pub(super) fn topic(self) -> Option<Result<String, LineError>> {
        if self.is_room_open() {
            let room = self.get("room");
            return Some(check_room(&room).map(|()| room));
        }
        match (self.get("with"), self.get("topic")) {
            (other, _) if !other.is_empty() => Some(topic_of(&self.get("as"), &other)),
            (_, topic) => (!topic.is_empty()).then_some(Ok(topic)),
        }
    }
}
