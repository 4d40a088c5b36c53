//! The pages of the dashboard, and the links to them. Each link includes the gateway's prefix.

use leptos::prelude::*;
use leptos_router::{
    NavigateOptions,
    hooks::{use_location, use_navigate},
};
use wiber_api::words::percent_encode;
use wiber_protocol::{job_op::serial_at, jobs::QUEUE_GROUP};

use crate::prefix::prefixed;

/// The keyboard letter, the path and the title of each page in the navigation. Pressing `g` and then the letter opens
/// the page.
pub const PAGES: [(&str, &str, &str); 14] = [
    ("c", "/", "Cluster"),
    ("m", "/messages", "Messages"),
    ("p", "/people", "People"),
    ("n", "/reports", "Reports"),
    ("q", "/queues", "Queues"),
    ("w", "/workers", "Workers"),
    ("o", "/topics", "Topics"),
    ("r", "/groups", "Groups"),
    ("e", "/clients", "Clients"),
    ("a", "/goals", "Things to try"),
    ("t", "/timeline", "Timeline"),
    ("i", "/time", "Time"),
    ("f", "/faults", "Faults"),
    ("l", "/terminals", "Terminals"),
];

pub fn person(name: &str) -> String {
    prefixed(&format!("/people/person?name={}", percent_encode(name)))
}

/// The page that shows a conversation, a room or a plain topic as a chat, in nobody's name.
pub fn chat(topic: &str) -> String {
    // A browser would drop these two names from a path.
    if matches!(topic, "." | "..") {
        return prefixed(&format!("/dm/-?convo={topic}"));
    }
    prefixed(&format!("/dm/{}", percent_encode(topic)))
}

pub fn node(id: &str) -> String {
    prefixed(&format!("/nodes/{}", percent_encode(id)))
}

/// A node's page, with its log entries around `index`.
pub fn log_entry(id: &str, index: u64) -> String {
    format!("{}?index={index}", node(id))
}

pub fn topic(name: &str) -> String {
    prefixed(&format!("/topics/{}", percent_encode(name)))
}

/// A topic's page, with the message at `offset` selected.
pub fn record(name: &str, offset: u64) -> String {
    format!("{}?offset={offset}", topic(name))
}

/// Returns the URL of a group's page. A queue's built-in group uses the page of the queue.
pub fn group(topic_name: &str, name: &str) -> String {
    if name == QUEUE_GROUP {
        return queue(topic_name);
    }
    format!("{}/groups/{}", topic(topic_name), percent_encode(name))
}

pub fn queue(name: &str) -> String {
    prefixed(&format!("/queues/{}", percent_encode(name)))
}

/// The page of a job. Without a `serial`, it shows the newest job with this id.
pub fn job(queue_name: &str, id: &str, serial: Option<u64>) -> String {
    let serial = serial.map(|serial| format!("&serial={serial}"));
    format!(
        "{}/job?id={}{}",
        queue(queue_name),
        percent_encode(id),
        serial.unwrap_or_default()
    )
}

/// The page of the job whose message has this offset.
pub fn job_at(queue_name: &str, offset: u64) -> String {
    job(queue_name, "", Some(serial_at(offset)))
}

/// The search for jobs in all queues.
pub fn search(text: &str) -> String {
    prefixed(&format!("/jobs?find={}", percent_encode(text)))
}

pub fn worker(name: &str) -> String {
    prefixed(&format!("/workers?name={}", percent_encode(name)))
}

/// Splits a page's path into percent-decoded segments, without the gateway's prefix. Use this instead of the router's
/// parameters, because the router decodes those twice.
pub fn segments(path: &str) -> Vec<String> {
    let parts = path.strip_prefix(&prefixed("/")).unwrap_or(path).split('/');
    let decoded = parts.filter(|part| !part.is_empty()).map(|part| {
        let query = format!("={}", part.replace('+', "%2B").replace('&', "%26"));
        let pairs: Vec<(String, String)> = serde_urlencoded::from_str(&query).unwrap_or_default();
        pairs.into_iter().next().unwrap_or_default().1
    });
    decoded.collect()
}

/// The page that follows one message from publish to delivery.
pub fn message(topic: &str, offset: u64) -> String {
    prefixed(&format!(
        "/timeline/message?topic={}&offset={offset}",
        percent_encode(topic)
    ))
}

/// The replay of the election that began `term`.
pub fn election(term: u64) -> String {
    prefixed(&format!("/timeline/election?term={term}"))
}

/// Returns the router options for navigating to a link from this module without scrolling to the top.
pub fn no_scroll_options() -> NavigateOptions {
    NavigateOptions {
        resolve: false,
        scroll: false,
        ..NavigateOptions::default()
    }
}

/// Returns a function that replaces the query of the page's address. It does nothing once the user has left the page.
pub(crate) fn use_replace_query() -> Callback<String> {
    let navigate = use_navigate();
    let path = use_location().pathname;
    let own = path.get_untracked();
    Callback::new(move |query: String| {
        if path.get_untracked() == own {
            let options = NavigateOptions {
                replace: true,
                ..no_scroll_options()
            };
            untrack(|| navigate(&format!("{own}?{query}"), options));
        }
    })
}
