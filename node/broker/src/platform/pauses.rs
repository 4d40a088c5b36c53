//! Measures how long tasks occupy their thread, and lets long work yield. A *pause* is the time that one task runs
//! without yielding.
//!
//! Some nodes have only one worker thread. There, a pause delays all heartbeats and all answers to clients. A task that
//! waits for the state's lock also occupies its thread, so pauses include those waits.

use std::{
    cell::Cell,
    panic::Location,
    sync::LazyLock,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// A task that runs this long without yielding counts as a *long* pause. Handling a request or applying a log entry
/// should never block a thread longer.
pub(crate) const LONG_PAUSE: Duration = Duration::from_millis(20);
/// [`yield_if_slice_used`] yields when a task has run for this long. Shorter pauses are not recorded.
const TIME_SLICE: Duration = Duration::from_micros(500);
/// The length of the pause history, in seconds. For each second, the history stores the longest pause.
const HISTORY_SECONDS: usize = 60;

static PAUSES: LazyLock<(Instant, Mutex<Pauses>)> =
    LazyLock::new(|| (Instant::now(), Mutex::new(Pauses::new())));

thread_local! {
    /// When this thread began to poll the running task. `None` in a simulation, which must not depend on real time.
    static BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Runs `step`, which polls a task once, and records its duration if that exceeds `TIME_SLICE`. `origin` is the source
/// location that spawned the task.
pub(super) fn measure<T>(origin: &'static Location<'static>, step: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    BEGAN.set(Some(began));
    let result = step();
    BEGAN.set(None);
    let pause = began.elapsed();
    if pause > TIME_SLICE {
        record(origin, pause);
    }
    result
}

fn record(origin: &Location<'_>, pause: Duration) {
    let (start, pauses) = &*PAUSES;
    pauses.lock().add(start.elapsed().as_secs(), pause);
    if pause > LONG_PAUSE {
        tracing::debug!(target: "node", "the task from {origin} kept its thread for {} ms", pause.as_millis());
    }
}

/// Lets other tasks run if the current task has run for longer than `TIME_SLICE`. Call this in every loop whose number of
/// iterations depends on user input: awaiting a future that is already ready does not yield the thread.
pub async fn yield_if_slice_used() {
    if BEGAN.get().is_some_and(|began| began.elapsed() > TIME_SLICE) {
        yield_thread().await;
    }
}

/// Lets other tasks run, also those that wait for a socket or a timer.
///
/// A plain `yield_now` is not enough. It normally lets Tokio poll the sockets, but returns early if something else
/// wakes the task. That happens to tasks that run several futures, such as the task that applies entries. So this
/// function spawns a separate task that only yields, and waits for that task to finish.
pub(crate) async fn yield_thread() {
    if BEGAN.get().is_some() {
        // Ignore the result, because the spawned task fails only when the runtime shuts down.
        drop(tokio::spawn(tokio::task::yield_now()).await);
    } else {
        tokio::task::yield_now().await;
    }
}

/// Returns the longest pause of the last minute, and the number of long pauses since the process started.
pub fn recent_pause_stats() -> (Duration, u64) {
    let (start, pauses) = &*PAUSES;
    let pauses = pauses.lock();
    (pauses.longest(start.elapsed().as_secs()), pauses.long)
}

struct Pauses {
    /// A ring buffer of `(second, longest pause in that second)`, indexed by `second % SECONDS`.
    seconds: [(u64, Duration); HISTORY_SECONDS],
    long: u64,
}

impl Pauses {
    fn new() -> Self {
        Self {
            seconds: [(0, Duration::ZERO); HISTORY_SECONDS],
            long: 0,
        }
    }

    fn add(&mut self, second: u64, pause: Duration) {
        let slot = &mut self.seconds[usize::try_from(second).unwrap_or(0) % HISTORY_SECONDS];
        *slot = (second, pause).max(*slot);
        self.long += u64::from(pause > LONG_PAUSE);
    }

    fn longest(&self, now: u64) -> Duration {
        let recent = self
            .seconds
            .iter()
            .filter(|(second, _)| second + HISTORY_SECONDS as u64 > now);
        recent.map(|(_, pause)| *pause).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn another_wake_up_does_not_end_the_sharing_of_the_thread() {
        let mut sharing = std::pin::pin!(yield_if_slice_used());
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        for _ in 0..3 {
            BEGAN.set(Instant::now().checked_sub(2 * TIME_SLICE));
            assert!(sharing.as_mut().poll(&mut context).is_pending());
        }
        BEGAN.set(None);
        sharing.await;
    }

    #[test]
    fn the_longest_pause_is_remembered_for_a_minute() {
        let (mut pauses, ms) = (Pauses::new(), Duration::from_millis);
        pauses.add(5, ms(30));
        pauses.add(5, ms(2));
        pauses.add(40, ms(7));
        assert_eq!(pauses.longest(64), ms(30));
        assert_eq!(pauses.longest(65), ms(7));
        pauses.add(100, ms(1));
        assert_eq!((pauses.longest(100), pauses.long), (ms(1), 1));
    }
}
