//! Updates the statistics that a queue keeps for each job name, whenever an attempt starts or ends. `jobs/figures.rs`
//! stores these counts and durations.

use wiber_protocol::job::{AttemptOutcome, Bucket, Durations};

use crate::{
    State,
    consumers::{DueSince, Key},
    jobs::{Card, VersionSighting, short_version},
};

impl State {
    /// Records the waiting time and the worker's version when an attempt starts. `card` must already include the new
    /// attempt.
    pub(super) fn record_attempt_start(
        &mut self,
        number: u64,
        card: &Card,
        due: DueSince,
        seen: Option<VersionSighting<'_>>,
    ) {
        let (now, mut event) = (self.now(), Bucket::default());
        let waited_ms = match (due, &card.runs[..]) {
            (DueSince::Stored, [first]) if !card.id.is_empty() => Some(
                first
                    .start_ms
                    .saturating_sub(card.release.map_or(0, |(_, ms)| ms)),
            ),
            (DueSince::ClockMs(due_ms), _) => Some(now.clock_ms.saturating_sub(due_ms)),
            // The waiting time is unknown. With `Stored`, that happens if the job is older than its queue's per-job
            // state, or if it runs again after its group was rewound.
            (DueSince::Stored | DueSince::Unknown, _) => None,
        };
        event.waited = waited_ms.map_or_default(Durations::single);
        self.jobs.add_to_statistics(number, card, &event, now);
        if let Some(seen) = seen {
            let queue = self.jobs.register(number).queue.clone();
            self.jobs
                .figures
                .record_worker_version(number, seen, now, |version| {
                    self.consumers
                        .get(&Key::queue(queue.clone()))
                        .is_some_and(|group| {
                            let mut versions = group
                                .holders()
                                .filter_map(|holder| holder.worker.as_ref()?.version.as_deref());
                            versions.any(|other| short_version(other) == version)
                        })
                });
        }
    }

    /// Adds an ended attempt to the statistics. `run` is the result of [`Card::end_attempt`]. If a worker acknowledges
    /// a job after its attempt has timed out, `is_done` is true but `run` is `None`.
    pub(super) fn record_attempt_end(
        &mut self,
        number: u64,
        card: &Card,
        run: Option<(AttemptOutcome, u64)>,
        is_done: bool,
    ) {
        use AttemptOutcome::{Done, Failed, Rejected, Slept, TimedOut, WorkerLost};
        let mut event = Bucket::default();
        event.done = is_done.into();
        event.failed = matches!(run, Some((Failed | Rejected | TimedOut | WorkerLost, _))).into();
        // Count the duration only for these outcomes. An interrupted attempt says nothing about the handler's speed.
        if let Some((Done | Failed | Rejected | TimedOut | Slept, ms)) = run {
            event.ran = Durations::single(ms);
        }
        if event != Bucket::default() {
            self.jobs.add_to_statistics(number, card, &event, self.now());
        }
    }
}
