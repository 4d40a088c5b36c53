//! An open recording, and the `Live` that shows one of its frames.

use std::sync::Arc;

use leptos::{prelude::*, task::spawn_local};
use wiber_api::{
    invariants::InvariantsReport,
    recording::{Caption, Cursor, Recording},
    stage::Picture,
};

use super::super::source::Source;
use crate::{
    live::{Live, use_live},
    pages::use_replace_query,
    past::RecordingContext,
};

#[derive(Clone, Copy)]
pub(super) struct OpenRecording {
    pub source: Source,
    pub live: Live,
    /// The number of the frame that `live` shows.
    pub frame: RwSignal<usize>,
    pub checks: RwSignal<Option<InvariantsReport>>,
    recording: StoredValue<Arc<Recording>>,
    cursor: StoredValue<Cursor>,
    /// Closes the recording, and tells the user why.
    refuse: Callback<String>,
    /// Replaces the query of the URL. Does nothing once the URL names another recording: the old recording stays on the
    /// page until the new one has loaded.
    pub replace_query: Callback<String>,
}

impl OpenRecording {
    pub(super) fn new(
        source: Source,
        recording: Arc<Recording>,
        is_wanted: Memo<bool>,
        refuse: Callback<String>,
    ) -> Self {
        let first = if source == Source::Gateway {
            recording.last_frame()
        } else {
            0
        };
        let replace_query = use_replace_query();
        Self {
            source,
            live: use_live().for_recording(),
            frame: RwSignal::new(first),
            checks: RwSignal::new(None),
            recording: StoredValue::new(recording),
            cursor: StoredValue::new(Cursor::default()),
            refuse,
            replace_query: Callback::new(move |query| {
                if is_wanted.get_untracked() {
                    replace_query.run(query);
                }
            }),
        }
    }

    pub(super) fn recording(self) -> Arc<Recording> {
        self.recording.get_value()
    }

    pub(super) fn title(self) -> String {
        match self.source {
            Source::Intact(lesson) | Source::Broken(lesson) => lesson.title.to_owned(),
            _ => self.recording().metadata().title.clone(),
        }
    }

    pub(super) fn is_intact(self) -> bool {
        (self.recording().metadata().lesson.as_ref()).is_none_or(|lesson| lesson.broken.is_none())
    }

    /// Provides this recording as a context, so that the caller's child components show it instead of the live cluster.
    pub(super) fn provide(self, caption: Option<Memo<Caption>>) {
        let complete = Callback::new(move |mut picture: Picture| {
            if let Some(caption) = caption {
                picture.add_lesson(&caption.read());
            } else {
                self.live.trace_mark();
                self.live.with_trace(|trace| picture.add_topics(trace));
            }
            picture
        });
        provide_context(self.live);
        provide_context(RecordingContext {
            query: StoredValue::new(self.source.query()),
            is_intact: self.is_intact(),
            complete,
        });
    }

    pub(super) fn time_ms(self, frame: usize) -> i64 {
        let recording = self.recording();
        recording.times_ms()[frame.min(recording.last_frame())]
    }

    pub(super) fn show(self, frame: usize) {
        let recording = self.recording();
        let found = self.cursor.write_value().seek(&recording, frame).cloned();
        match found {
            Ok(found) => {
                self.live.apply_snapshot(found.view);
                self.checks.set(found.checks);
                self.frame.set(frame.min(recording.last_frame()));
            }
            // Defer the call, because `refuse` removes the view that the caller may still be building.
            Err(refusal) => spawn_local(async move { _ = self.refuse.try_run(refusal.to_string()) }),
        }
    }

    /// Returns a link to a position in this recording. `position` is the last part of the query string.
    pub(super) fn href(self, position: &str) -> String {
        format!("?{}{position}", self.source.query())
    }

    /// Returns the link to `frame` in the tab `view`.
    pub(super) fn frame_href(self, view: &str, frame: usize) -> String {
        self.href(&format!("view={view}&at={}", self.time_ms(frame)))
    }

    /// Puts `position` into the URL, without a new entry in the browser's history.
    pub(super) fn replace_url(self, position: &str) {
        self.replace_query.run(self.source.query() + position);
    }
}
