//! The HTTP requests that load messages into a topic's message list.

use super::window::{MAX_ROWS, Window};
use crate::topic::place::{Start, TopicPageQuery, query};

const PAGE_ROWS: u64 = 100;
/// The number of messages that fill the list on a large screen.
const SCREEN_ROWS: u64 = 40;
/// When the list opens at a selected message, it loads the messages before that message's offset plus this number.
const AFTER_SELECTED: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// Replaces all loaded messages with the page of messages that the URL selects.
    Open,
    Older,
    Newer,
    /// Loads the newest messages that follow the loaded ones. `skipped` is the number of offsets that the previous
    /// `Tail` request skipped.
    Tail {
        skipped: u64,
        /// True if the list was paused before this request. The request then asks for as many messages as the list can
        /// keep loaded.
        is_resumed: bool,
    },
    /// Reloads the list's messages from this offset on, to find those that were deleted.
    Recheck(u64),
}

impl Request {
    /// Returns the path of the request, relative to the topic's API path.
    pub(super) fn path(self, place: &TopicPageQuery, window: &Window) -> String {
        let (loaded, mut limit, mut end) = (&window.loaded, PAGE_ROWS, Start::End);
        let (start, is_forward) = match (self, place.offset, place.start) {
            (Self::Open, Some(offset), _) => (Start::Before(offset.saturating_add(AFTER_SELECTED)), false),
            (Self::Open, None, Start::Last(count)) if count <= MAX_ROWS as u64 => {
                limit = count.max(1);
                (Start::End, false)
            }
            (Self::Open, None, start) => (start, opens_at_top(place)),
            (Self::Older, ..) => (Start::Before(loaded.start), false),
            (Self::Newer, ..) => (Start::From(loaded.end), true),
            (Self::Tail { skipped, is_resumed }, ..) => {
                if is_resumed {
                    limit = MAX_ROWS as u64;
                } else if skipped > MAX_ROWS as u64 {
                    limit = SCREEN_ROWS;
                }
                (Start::From(loaded.end), false)
            }
            (Self::Recheck(offset), ..) => {
                (limit, end) = (MAX_ROWS as u64, Start::Before(loaded.end));
                (Start::From(offset), true)
            }
        };
        let query = query(&[
            start.parameter(),
            end.parameter(),
            ("order", if is_forward { "oldest" } else { "" }.to_owned()),
            ("limit", limit.to_string()),
            ("key", place.key.clone()),
            ("q", place.search.clone()),
            ("fields", place.fields.clone()),
            ("having", place.having.clone()),
            ("sender", place.sender.clone()),
        ]);
        format!("/search{query}")
    }

    /// Returns whether the list sends this request automatically, without a user action. Any other request can
    /// supersede a background request.
    pub(super) fn is_background(self) -> bool {
        matches!(self, Self::Tail { .. } | Self::Recheck(_))
    }

    /// Returns a request for more messages if the list is too short to scroll. That happens because large messages
    /// arrive only a few per page.
    pub(super) fn to_fill_list(place: &TopicPageQuery, window: &Window) -> Option<Self> {
        const MIN_ROWS: u64 = 20;
        let (wanted, may_go_back) = match place.start {
            Start::Last(count) => (count.min(MIN_ROWS), count <= MAX_ROWS as u64),
            _ => (MIN_ROWS, !opens_at_top(place)),
        };
        if window.rows.len() as u64 >= wanted || place.searches_bodies() {
            None
        } else if may_go_back && window.older_count() > 0 {
            Some(Self::Older)
        } else {
            (window.newer_count() > 0 && !place.follows_topic()).then_some(Self::Newer)
        }
    }
}

pub(super) fn opens_at_top(place: &TopicPageQuery) -> bool {
    place.offset.is_none() && matches!(place.start, Start::From(_) | Start::Since(_) | Start::Last(_))
}
