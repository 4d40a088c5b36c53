//! Moves through a recording frame by frame, and keeps the URL in sync with the playback position.

use std::time::Duration;

use gloo_timers::future::TimeoutFuture;
use leptos::prelude::*;
use leptos_router::hooks::use_query_map;

use super::{keys::Move, tape::OpenRecording};
use crate::{
    live::browser_ms,
    reactive::{memo, spawn_until_cleanup},
};

/// The playback speeds that the user can choose. For example, 4 plays four times slower than real time.
pub(super) const SLOWDOWNS: [u32; 4] = [1, 4, 20, 100];
/// A link to an event opens the frame this many milliseconds after the event. The nodes send their trace in batches, so
/// an earlier frame might not contain the event yet.
const EVENT_LINK_DELAY_MS: i64 = 600;
const TICK_MS: u32 = 40;
/// The URL is updated once the position has not changed for this long. Browsers limit how often a page may change its URL.
const URL_UPDATE_DELAY: Duration = Duration::from_millis(300);

#[derive(Clone, Copy)]
pub(super) struct Playback {
    pub tape: OpenRecording,
    /// The position of the slider. It lies between the shown frame and the next one.
    pub at_ms: RwSignal<i64>,
    pub is_playing: RwSignal<bool>,
    pub slowdown: RwSignal<u32>,
}

impl Playback {
    /// Creates the playback state. `tab` is the selected tab, from the URL parameter `view`.
    pub(super) fn new(tape: OpenRecording, tab: Memo<&'static str>) -> Self {
        let playback = Self {
            tape,
            at_ms: RwSignal::new(0),
            is_playing: RwSignal::new(false),
            slowdown: RwSignal::new(SLOWDOWNS[1]),
        };
        playback.sync_url(tab);
        Effect::new(move |_| {
            if playback.is_playing.get() && !tape.live.hidden() {
                spawn_until_cleanup(playback.play());
            }
        });
        playback
    }

    fn sync_url(self, tab: Memo<&'static str>) {
        let (tape, query) = (self.tape, use_query_map());
        let in_url =
            memo(move || ["at", "event"].map(|name| query.read().get_str(name)?.parse::<i64>().ok()));
        let wanted = move || match in_url.get() {
            [_, Some(event_ms)] => Some(
                tape.recording()
                    .frame_at(event_ms.saturating_add(EVENT_LINK_DELAY_MS)),
            ),
            // Do not seek if the URL's time equals the time of the shown frame. Several frames can have the same
            // millisecond, so seeking could jump to a different frame.
            [at_ms, None] => at_ms
                .filter(|at_ms| *at_ms != tape.time_ms(tape.frame.get_untracked()))
                .map(|at_ms| tape.recording().frame_at(at_ms)),
        };
        self.stop_at(wanted().unwrap_or(tape.frame.get_untracked()));
        Effect::new(move |before: Option<()>| {
            if let Some(frame) = wanted().filter(|_| before.is_some()) {
                self.stop_at(frame);
            }
        });
        Effect::new(move |before: Option<()>| {
            let at_ms = tape.time_ms(tape.frame.get());
            let write = move || {
                if tab.get_untracked() != "elections" {
                    tape.replace_url(&format!("view={}&at={at_ms}", tab.get_untracked()));
                }
            };
            let has_moved = before.is_some() || in_url.get_untracked()[1] >= Some(tape.time_ms(0));
            if let Some(Ok(timer)) = has_moved.then(|| set_timeout_with_handle(write, URL_UPDATE_DELAY)) {
                on_cleanup(move || timer.clear());
            }
        });
    }

    fn stop_at(self, frame: usize) {
        self.is_playing.set(false);
        self.at_ms.set(self.tape.time_ms(frame));
        self.tape.show(frame);
    }

    pub(super) fn drag_to(self, at_ms: i64) {
        self.stop_at(self.tape.recording().frame_at(at_ms));
        self.at_ms.set(at_ms);
    }

    /// Returns the frame that the move `wanted` would show, or `None` if there is no such frame.
    pub(super) fn target(self, wanted: Move) -> Option<usize> {
        let (recording, frame) = (self.tape.recording(), self.tape.frame.get());
        let mut events = recording.moments().iter().map(|moment| moment.frame);
        let is_at_end = frame == recording.last_frame();
        match wanted {
            Move::Start => Some(0),
            Move::PreviousEvent => events.rfind(|event| *event < frame),
            Move::Previous => frame.checked_sub(1),
            Move::PlayOrPause => is_at_end.then_some(0),
            Move::Next => (!is_at_end).then_some(frame + 1),
            Move::NextEvent => events.find(|event| *event > frame),
            Move::End => Some(recording.last_frame()),
        }
    }

    pub(super) fn go(self, wanted: Move) {
        let was_playing = self.is_playing.get_untracked();
        if let Some(frame) = untrack(|| self.target(wanted)) {
            self.stop_at(frame);
        }
        self.is_playing.set(wanted == Move::PlayOrPause && !was_playing);
    }

    /// Plays until the last frame. At real-time speed, frames are skipped if that is needed to keep up. In slow motion,
    /// every frame is shown.
    async fn play(self) {
        let (tape, recording) = (self.tape, self.tape.recording());
        let (mut before_ms, mut owed_ms) = (browser_ms(), 0);
        while tape.frame.get_untracked() < recording.last_frame() {
            TimeoutFuture::new(TICK_MS).await;
            let (now_ms, slowdown) = (browser_ms(), i64::from(self.slowdown.get_untracked()));
            owed_ms += (now_ms - std::mem::replace(&mut before_ms, now_ms)).max(0);
            let at_ms = self.at_ms.get_untracked() + owed_ms / slowdown;
            owed_ms %= slowdown;
            let shown = tape.frame.get_untracked();
            let due = recording.frame_at(at_ms);
            let frame = if slowdown == 1 { due } else { due.min(shown + 1) };
            self.at_ms.set(at_ms.min(tape.time_ms(frame + 1)));
            if frame != shown {
                tape.show(frame);
            }
        }
        self.is_playing.set(false);
    }
}
