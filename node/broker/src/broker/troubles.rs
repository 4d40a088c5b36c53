//! Samples all groups and NATS consumers regularly, so that a scrape of the metrics only reads the result.

use std::{ops::Bound, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use wiber_protocol::line::GroupLine;
use wiber_state::{Key, State};

use super::Broker;
use crate::{
    observe::troubles::{Losses, Sample, Watch},
    platform::runtime,
    replica::Replica,
};

/// The shortest and the longest pause between two rounds. An idle node waits for the longest.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(15)];
/// Within these limits, the pause is this many times as long as the last round took.
const PAUSE_FACTOR: u32 = 100;

/// Counts the jobs that were lost before this start. The first round would be too late: records that have reached their age
/// during an outage are deleted as soon as there is a leader.
fn earlier_losses(replica: &Replica) -> Losses {
    let state = replica.state.read();
    let losses = state
        .consumers
        .starting_at(Bound::Unbounded)
        .filter_map(|(key, _)| {
            let lost = replica.job_counts(&state, key)?.lost;
            (lost > 0).then(|| ((key.topic.to_string(), key.listed_name()), lost))
        });
    losses.collect()
}

impl Broker {
    /// Keeps the list of the groups in trouble up to date. Runs as long as the runtime.
    pub async fn watch_groups(self: Arc<Self>) {
        let (replica, [shortest, longest]) = (self.loaded().await, PAUSES);
        let earlier = (!replica.state.read().consumers.is_empty()).then(|| earlier_losses(&replica));
        // The dead letters that a node finds while it replays its log are not new.
        while replica.await_read_index().await.is_err() {
            sleep(shortest / 10).await;
        }
        // A node without groups may just have copied the whole history.
        let mut watch = Watch::new(earlier.unwrap_or_else(|| earlier_losses(&replica)));
        let mut applied = replica.watermarks.applied();
        loop {
            applied.mark_unchanged();
            let (began, samples) = (Instant::now(), self.samples(&replica).await);
            let compared = runtime::blocking(move || (watch.next(&samples, began), watch));
            let Ok((troubles, kept)) = compared.await else {
                return;
            };
            (*self.troubles.lock(), watch) = (troubles.into(), kept);
            let pause = (began.elapsed() * PAUSE_FACTOR).clamp(shortest, longest);
            sleep(pause).await;
            // A worker that has stopped pulling causes no entry.
            drop(timeout(longest.saturating_sub(pause), applied.changed()).await);
        }
    }

    async fn samples(&self, replica: &Replica) -> Vec<Sample> {
        let samples = Mutex::new(Vec::new());
        let sample = |line: &mut GroupLine, key: &Key, state: &State| {
            let consumer = state.consumers.get(key);
            let lost = replica.job_counts(state, key).map_or(0, |counts| counts.lost);
            let (parked_keys, pending) = consumer.map_or((0, line.outstanding), |consumer| {
                (
                    consumer.parked_count(),
                    consumer.pending_count() - consumer.parked_count(),
                )
            });
            if line.lag > 0 || line.dead_letters > 0 || parked_keys > 0 || lost > 0 {
                samples.lock().push(Sample {
                    line: line.clone(),
                    parked_keys,
                    pending,
                    lost,
                    is_paused: consumer.is_some_and(|consumer| consumer.definition.settings.paused),
                });
            }
        };
        self.adjusted_lines(replica, "", |_| true, sample).await;
        samples.into_inner()
    }
}
