//! The context that tells components whether they show a recording, and which recording.
//!
//! In a recording, components render no controls, `rest::load` requests nothing, and no link leads to a page of the
//! live cluster. The reason is that the live cluster has changed since the recording, or is a different cluster
//! altogether.

use leptos::prelude::*;
use wiber_api::stage::Picture;

use crate::{pages, prefix::prefixed};

/// The context of all components inside the player.
#[derive(Clone, Copy)]
pub struct RecordingContext {
    /// The query parameters that identify this recording. The string is empty or ends with `&`, so more parameters can
    /// be appended.
    pub query: StoredValue<String>,
    /// Whether the recorded nodes followed the rules of Raft. If they did not, the page must not claim Raft's
    /// guarantees.
    pub is_intact: bool,
    /// Adds to a picture what the recording knows about its entries.
    pub complete: Callback<Picture, Picture>,
}

pub fn use_recording() -> Option<RecordingContext> {
    use_context()
}

pub fn is_in_recording() -> bool {
    use_recording().is_some()
}

/// Renders `view`, except in a recording.
pub fn unless_in_recording(view: &dyn Fn() -> AnyView) -> Option<AnyView> {
    (!is_in_recording()).then(view)
}

/// Returns `href`, except in a recording.
pub fn href_unless_recording(href: String) -> Option<String> {
    (!is_in_recording()).then_some(href)
}

/// Returns the link to the timeline at the event of `at_ms`.
pub fn event_link(at_ms: i64) -> String {
    match use_recording() {
        Some(past) => format!("?{}view=timeline&event={at_ms}", past.query.get_value()),
        None => prefixed(&format!("/timeline?at={at_ms}")),
    }
}

/// Returns the link to the election of `term`. Returns `None` in a recording whose nodes broke the rules of Raft,
/// because their elections cannot be explained.
pub fn election_link(term: u64) -> Option<String> {
    match use_recording() {
        Some(past) => past
            .is_intact
            .then(|| format!("?{}view=elections&term={term}", past.query.get_value())),
        None => Some(pages::election(term)),
    }
}
