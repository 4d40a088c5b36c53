//! The pages of the dashboard, and the links to them. Each link includes the gateway's prefix.

use leptos_router::NavigateOptions;
use wiber_api::words::encoded;

use crate::prefix::prefixed;

/// The keyboard letter, the path and the title of each page in the navigation. Pressing `g` and then the letter opens
/// the page.
pub const PAGES: [(&str, &str, &str); 8] = [
    ("c", "/", "Cluster"),
    ("o", "/topics", "Topics"),
    ("r", "/groups", "Groups"),
    ("e", "/clients", "Clients"),
    ("t", "/timeline", "Timeline"),
    ("i", "/time", "Time"),
    ("f", "/faults", "Faults"),
    ("l", "/terminals", "Terminals"),
];

pub fn node(id: &str) -> String {
    prefixed(&format!("/nodes/{}", encoded(id)))
}

/// A node's page, with its log entries around `index`.
pub fn log_entry(id: &str, index: u64) -> String {
    format!("{}?index={index}", node(id))
}

pub fn topic(name: &str) -> String {
    prefixed(&format!("/topics/{}", encoded(name)))
}

/// A topic's page, with the message at `offset` selected.
pub fn record(name: &str, offset: u64) -> String {
    format!("{}?offset={offset}", topic(name))
}

pub fn group(topic_name: &str, name: &str) -> String {
    format!("{}/groups/{}", topic(topic_name), encoded(name))
}

/// The way of one message from publish to delivery.
pub fn message(topic: &str, offset: u64) -> String {
    prefixed(&format!(
        "/timeline/message?topic={}&offset={offset}",
        encoded(topic)
    ))
}

/// The replay of the election that began `term`.
pub fn election(term: u64) -> String {
    prefixed(&format!("/timeline/election?term={term}"))
}

/// Returns the options for going to a link of this module without scrolling to the top.
pub fn in_place() -> NavigateOptions {
    NavigateOptions {
        resolve: false,
        scroll: false,
        ..NavigateOptions::default()
    }
}
