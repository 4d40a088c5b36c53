//! Loads the part of the message list that the page shows, one request at a time.
//!
//! To follow new messages, the page polls: whenever the cluster's log has grown, it requests the newest previews, with
//! a pause between requests. It does not subscribe, because a node would then send every message of a busy topic.

mod triggers;

use std::time::Duration;

use leptos::{prelude::*, task::spawn_local};
use wiber_api::preview::SearchPage;
use wiber_protocol::line::Consistency;

use super::{
    request::{Request, opens_at_top},
    scroll::Scroller,
    window::Window,
};
use crate::{
    api::ApiError,
    rest::{self, Refresh},
    topic::{
        place::{Start, TopicPageQuery},
        state::Topic,
    },
};

const POLL_PAUSE: Duration = Duration::from_millis(250);
/// The longer pause between polls. It follows a poll that skipped messages, or that made the gateway read at least
/// [`HEAVY_BYTES`].
const LONG_POLL_PAUSE: Duration = Duration::from_secs(1);
const HEAVY_BYTES: u64 = 1 << 20;
/// The pause between polls after a poll had to skip at least [`FLOOD_MESSAGES`] messages. When messages arrive that
/// fast, each answer replaces the whole list, and the machine is already busy.
const FLOOD_POLL_PAUSE: Duration = Duration::from_secs(3);
const FLOOD_MESSAGES: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tail {
    Following,
    /// Paused until the selected message is closed.
    Selecting,
    Paused,
}

#[derive(Clone, Copy)]
pub(crate) struct Feed {
    pub(crate) topic: Topic,
    pub(crate) window: RwSignal<Window>,
    /// The URL parameters for which the listed messages were loaded. After the URL changes, this field keeps the old
    /// parameters until the new messages arrive.
    pub(super) opened: RwSignal<TopicPageQuery>,
    pub(super) tail: RwSignal<Tail>,
    pub(super) running: RwSignal<Option<Request>>,
    pub(super) failed: RwSignal<Option<(Request, ApiError)>>,
    /// Whether the topic may have grown since its newest messages were last requested.
    pub(super) has_news: RwSignal<bool>,
    pub(super) is_resting: RwSignal<bool>,
    /// The offset where the next check for deleted messages starts. Rows from this offset on can be out of date.
    pub(super) unchecked: RwSignal<Option<u64>>,
    /// How many offsets the list skipped to reach the newest messages. Set by each `Tail` request that returns
    /// messages.
    pub(super) skipped: RwSignal<u64>,
    /// Whether the last answer came from a node's local state, without confirmation by a majority.
    pub(super) is_local: RwSignal<bool>,
    pub(super) scroller: Scroller,
    /// The number of the newest request. Answers to older ones are ignored.
    newest: StoredValue<u32>,
}

impl Feed {
    pub(crate) fn new(topic: Topic) -> Self {
        let place = topic.place.get_untracked();
        let path = topic.api_path(&Request::Open.path(&place, &Window::default()));
        let first = rest::load::<SearchPage>(Refresh::Never, move || path.clone());
        let feed = Self {
            topic,
            window: RwSignal::new(first.value.get_untracked().map_or_default(Window::new)),
            tail: RwSignal::new(if place.follows_topic() {
                Tail::Following
            } else {
                Tail::Paused
            }),
            opened: RwSignal::new(place),
            running: RwSignal::new(Some(Request::Open)),
            failed: RwSignal::new(first.error.get_untracked().map(|error| (Request::Open, error))),
            has_news: RwSignal::new(false),
            is_resting: RwSignal::new(false),
            unchecked: RwSignal::new(None),
            skipped: RwSignal::new(0),
            is_local: RwSignal::new(false),
            scroller: Scroller::new(),
            newest: StoredValue::new(0),
        };
        Effect::new(move |_| {
            if let Some(answer) = first.value.get().map(Ok).or(first.error.get().map(Err)) {
                untrack(|| feed.finish(0, Request::Open, answer));
            }
        });
        triggers::watch(feed);
        feed
    }

    /// Returns the first and the last offset in the list.
    pub(crate) fn shown_offsets(self) -> Option<(u64, u64)> {
        let window = self.window.read();
        Some((window.rows.first()?.offset, window.rows.last()?.offset))
    }

    pub(super) fn is_following(self) -> bool {
        self.tail.get() == Tail::Following && !self.topic.live.paused()
    }

    /// Stops following the topic's new messages. Does nothing if the list is not following them.
    pub(super) fn stop_following(self, tail: Tail) {
        if self.tail.get_untracked() == Tail::Following {
            self.tail.set(tail);
        }
    }

    pub(super) fn resume(self) {
        let place = self.topic.place.get_untracked().with_start(Start::End);
        self.topic.navigate_to(&TopicPageQuery {
            search: String::new(),
            ..place
        });
        self.tail.set(Tail::Following);
        self.skipped.set(0);
        self.has_news.set(true);
        self.scroller.show_end();
    }

    /// Loads the page of messages before or after those in the list, unless the user is already waiting for a page.
    pub(super) fn extend(self, request: Request) {
        let left = self.window.with_untracked(if request == Request::Older {
            Window::older_count
        } else {
            Window::newer_count
        });
        let is_open = !matches!(*self.failed.read_untracked(), Some((Request::Open, _)));
        if left > 0 && is_open && self.running.get_untracked().is_none_or(Request::is_background) {
            self.send(request);
        }
    }

    /// Sends a request, which supersedes any request that is in flight.
    pub(super) fn send(self, request: Request) {
        let path = untrack(|| {
            self.topic
                .api_path(&request.path(&self.topic.place.read(), &self.window.read()))
        });
        let number = self.newest.get_value() + 1;
        self.newest.set_value(number);
        self.running.set(Some(request));
        spawn_local(async move {
            let answer = rest::get(&path).await;
            untrack(|| self.finish(number, request, answer));
        });
    }

    fn finish(self, number: u32, request: Request, answer: Result<SearchPage, ApiError>) {
        if self.newest.try_get_value() != Some(number) {
            return;
        }
        self.running.set(None);
        self.failed
            .set(answer.as_ref().err().map(|error| (request, error.clone())));
        let Ok(page) = answer else { return };
        self.is_local.set(page.consistency == Consistency::Local);
        let place = self.topic.place.get();
        let loaded_before = self.window.read().loaded.clone();
        match request {
            Request::Tail { .. } => return self.apply_tail_page(page),
            Request::Open => {
                self.window.set(Window::new(page));
                self.opened.set(place.clone());
                self.skipped.set(0);
                self.scroller.open(opens_at_top(&place));
            }
            Request::Older | Request::Newer | Request::Recheck(_) => {
                if request.is_background() {
                    self.unchecked.set(self.window.read().first_from(page.before));
                }
                self.keep_position();
                self.window.write().merge(page);
            }
        }
        // Stop if the answer loaded nothing new. A lagging node may lack the wanted offsets, so retrying at once would
        // loop forever.
        if request != Request::Open && self.window.read().loaded == loaded_before {
            return;
        }
        let filling = Request::to_fill_list(&place, &self.window.read());
        if let Some(filling) = filling.filter(|_| !request.is_background()) {
            self.send(filling);
        }
    }

    /// Keeps the visible messages in place on the screen when the list next changes. Does nothing while the list is
    /// following new messages.
    pub(super) fn keep_position(self) {
        if self.tail.get_untracked() != Tail::Following {
            self.scroller.keep_position();
        }
    }

    fn apply_tail_page(self, page: SearchPage) {
        let is_heavy = page.records.iter().map(|record| record.bytes).sum::<u64>() >= HEAVY_BYTES;
        let mut skipped = 0;
        if !self.is_following() {
            self.has_news.set(true);
        } else if page.from < page.before {
            skipped = self.window.write().merge(page);
            self.skipped.set(skipped);
        }
        self.is_resting.set(true);
        set_timeout(
            move || _ = self.is_resting.try_set(false),
            match skipped {
                0 if !is_heavy => POLL_PAUSE,
                FLOOD_MESSAGES.. => FLOOD_POLL_PAUSE,
                _ => LONG_POLL_PAUSE,
            },
        );
    }
}
