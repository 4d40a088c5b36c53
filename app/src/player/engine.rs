//! Moves through a list of positions: the frames of a recording, or the steps of a lesson or a replay.
//!
//! Each position has a time. A frame has the time at which it was recorded. A step has the time that it takes to read
//! all earlier steps. Playing advances a clock, and shows the position that is due.

use leptos::prelude::*;
use leptos_router::hooks::use_query_map;

use crate::{live::use_live, reactive::memo};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Move {
    Start,
    PreviousEvent,
    Previous,
    PlayOrPause,
    Next,
    NextEvent,
    End,
}

/// What a position is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A recorded view of the cluster.
    Frame,
    /// A sentence with its picture.
    Step,
}

/// What a [`Player`] plays. Positions count from 0.
#[derive(Clone, Copy)]
pub struct Positions {
    pub unit: Unit,
    /// The time of each position, in ascending order.
    pub times_ms: Memo<Vec<i64>>,
    /// The positions that Shift and an arrow key jump to, in ascending order.
    pub events: Memo<Vec<usize>>,
    pub current: Memo<usize>,
    /// Makes a position the current one.
    pub show: Callback<usize>,
    /// Returns the address of a position.
    pub href: Callback<usize, String>,
}

#[derive(Clone, Copy)]
pub struct Player {
    pub positions: Positions,
    pub has_positions: Memo<bool>,
    pub is_playing: RwSignal<bool>,
    /// How many times slower than the positions' times the player plays.
    pub slowdown: RwSignal<u32>,
    /// A position, and how many milliseconds the clock is past it. It counts only while that position is current,
    /// because a link can change the position without the player.
    progress: RwSignal<(usize, i64)>,
    /// True while the clock advances. A hidden browser tab stops the clock.
    is_running: Memo<bool>,
}

impl Player {
    pub fn new(positions: Positions) -> Self {
        let live = use_live();
        let is_playing = RwSignal::new(false);
        let has_positions = memo(move || !positions.times_ms.read().is_empty());
        let player = Self {
            positions,
            has_positions,
            is_playing,
            slowdown: RwSignal::new(1),
            progress: RwSignal::new((0, 0)),
            is_running: memo(move || has_positions.get() && is_playing.get() && !live.hidden()),
        };
        #[cfg(feature = "hydrate")]
        Effect::new(move |_| {
            if player.is_running.get() {
                crate::reactive::spawn_until_cleanup(player.play());
            }
        });
        player
    }

    /// Creates a player of steps, each of which stays for its `reading_ms`. The URL parameter `step` is the current
    /// step, from 1, and `play` starts the player. `link` is the address without a step.
    pub fn of_steps(
        reading_ms: Memo<Vec<usize>>,
        link: Memo<String>,
        replace_query: Callback<String>,
    ) -> Self {
        let query = use_query_map();
        let times_ms = memo(move || start_times_ms(&reading_ms.read()));
        let last = move || times_ms.read().len().saturating_sub(1);
        let current = memo(move || {
            let number: Option<usize> = query.read().get_str("step").and_then(|step| step.parse().ok());
            number.unwrap_or(1).saturating_sub(1).min(last())
        });
        let href = move |position: usize| format!("{}&step={}", link.get(), position + 1);
        let player = Self::new(Positions {
            unit: Unit::Step,
            times_ms,
            events: memo(move || vec![0, last()]),
            current,
            show: Callback::new(move |position| {
                if let Some((_, query)) = untrack(|| href(position)).split_once('?') {
                    replace_query.run(query.to_owned());
                }
            }),
            href: Callback::new(href),
        });
        player
            .is_playing
            .set(query.read_untracked().get_str("play").is_some());
        player
    }

    pub fn count(self) -> usize {
        self.positions.times_ms.read().len()
    }

    /// Returns the current position.
    ///
    /// A memo must be read before the memos that depend on it. In the other order, an effect would not notice new
    /// positions as long as `current` keeps its value.
    pub fn current(self) -> usize {
        self.positions.times_ms.track();
        self.positions.current.get()
    }

    /// Returns the time of `position`, or of the last position if there are fewer.
    pub fn time_ms(self, position: usize) -> i64 {
        let times_ms = self.positions.times_ms.read();
        times_ms.get(position).or(times_ms.last()).copied().unwrap_or(0)
    }

    /// Returns the time of the clock. It lies between the current position and the next one.
    pub fn clock_ms(self) -> i64 {
        let current = self.current();
        let (position, past_ms) = self.progress.get();
        self.time_ms(current) + if position == current { past_ms } else { 0 }
    }

    /// Returns how long the current step is shown. Returns `None` unless the clock advances.
    pub fn dwell_ms(self) -> Option<u64> {
        let current = self.current();
        let dwell_ms = self.time_ms(current + 1).abs_diff(self.time_ms(current));
        self.is_running.get().then_some(dwell_ms)
    }

    /// Returns the position that the move `wanted` would show, or `None` if there is no such position.
    pub fn target(self, wanted: Move) -> Option<usize> {
        let current = self.current();
        let last = self.count().saturating_sub(1);
        let events = self.positions.events.read();
        match wanted {
            Move::Start => Some(0),
            Move::PreviousEvent => events.iter().copied().rfind(|event| *event < current),
            Move::Previous => current.checked_sub(1),
            Move::PlayOrPause => (current == last).then_some(0),
            Move::Next => (current < last).then_some(current + 1),
            Move::NextEvent => events.iter().copied().find(|event| *event > current),
            Move::End => Some(last),
        }
    }

    pub fn go(self, wanted: Move) {
        let was_playing = self.is_playing.get_untracked();
        self.stop_at(untrack(|| self.target(wanted).unwrap_or(self.current())));
        self.is_playing.set(wanted == Move::PlayOrPause && !was_playing);
    }

    pub fn stop_at(self, position: usize) {
        self.is_playing.set(false);
        self.progress.set((position, 0));
        self.positions.show.run(position);
    }

    /// Stops with the clock at `at_ms`. Among steps, stops at the nearest step instead.
    pub fn drag_to(self, at_ms: i64) {
        let position = self.due_at(at_ms);
        let past_ms = at_ms - self.time_ms(position);
        let next = self.due_at(at_ms + past_ms).min(position + 1);
        match self.positions.unit {
            Unit::Step => self.stop_at(next),
            Unit::Frame => {
                self.stop_at(position);
                self.progress.set((position, past_ms));
            }
        }
    }

    fn due_at(self, at_ms: i64) -> usize {
        let times_ms = self.positions.times_ms.read();
        times_ms.partition_point(|time| *time <= at_ms).saturating_sub(1)
    }

    /// Plays until the last position. At full speed, frames are skipped if that is needed to keep up. In slow motion,
    /// every frame is shown.
    #[cfg(feature = "hydrate")]
    async fn play(self) {
        use crate::live::browser_ms;

        const TICK_MS: u32 = 40;
        let mut before_ms = browser_ms();
        let mut owed_ms = 0;
        while untrack(|| self.target(Move::Next)).is_some() {
            gloo_timers::future::TimeoutFuture::new(TICK_MS).await;
            let now_ms = browser_ms();
            let slowdown = i64::from(self.slowdown.get_untracked());
            owed_ms += (now_ms - std::mem::replace(&mut before_ms, now_ms)).max(0);
            untrack(|| self.advance(owed_ms / slowdown, slowdown == 1));
            owed_ms %= slowdown;
        }
        self.is_playing.set(false);
    }

    #[cfg(feature = "hydrate")]
    fn advance(self, by_ms: i64, is_full_speed: bool) {
        let shown = self.current();
        let at_ms = self.clock_ms() + by_ms;
        let due = self.due_at(at_ms);
        let may_skip = is_full_speed && self.positions.unit == Unit::Frame;
        let position = if may_skip { due } else { due.min(shown + 1) };
        let past_ms = at_ms.min(self.time_ms(position + 1)) - self.time_ms(position);
        self.progress.set((position, past_ms));
        if position != shown {
            self.positions.show.run(position);
        }
    }
}

/// Returns the time at which each step begins, if the first step begins at 0.
fn start_times_ms(reading_ms: &[usize]) -> Vec<i64> {
    let mut end_ms = 0;
    let starts = reading_ms.iter().map(|ms| {
        let start_ms = end_ms;
        end_ms += i64::try_from(*ms).unwrap_or(0);
        start_ms
    });
    starts.collect()
}
