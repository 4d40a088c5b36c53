//! Slowly and continuously rereads the log and all other files of a node, to find damage while other nodes still have intact
//! copies.

use std::{sync::Arc, time::Duration};

use rand::seq::IndexedRandom as _;
use tokio::time::{Instant, sleep};

use super::files::FileRepairer;
use crate::platform::runtime;

/// The scrubber reads `STEP_BYTES` at a time, and pauses for `STEP_PAUSE` after each read of that size. That makes 8
/// MiB a second.
const STEP_BYTES: u32 = 1 << 20;
const STEP_PAUSE: Duration = Duration::from_millis(125);
/// After a pass over all files, the scrubber pauses for `REST_FACTOR` × the duration of that pass, but at least for
/// [`SHORTEST_REST`].
const REST_FACTOR: u32 = 3;
const SHORTEST_REST: Duration = Duration::from_secs(10);

/// Checks all files and then the log, rests, and repeats forever.
pub(crate) async fn run(files: Arc<FileRepairer>) {
    let (log, repairs) = (files.replica.log.log(), &files.repairs);
    let mut rest = SHORTEST_REST;
    loop {
        sleep(rest).await;
        let began = Instant::now();
        for part in files.parts() {
            let bytes = files.scrub(part).await;
            repairs.status.lock().scrubbed_bytes += bytes;
            sleep(pause_after(bytes)).await;
        }
        // End the pass at the log's current end, because a pass that included new entries might never finish.
        let end = log.flushed_index().map_or(0, |last| last + 1);
        // Begin each pass at a random segment. Otherwise, a node that restarts often would never reach some segments.
        // Damage in those segments would stay undetected, because opening the log does not check old segments.
        let first = log
            .segments()
            .choose(&mut runtime::rng())
            .map_or(0, |(base_index, _)| *base_index);
        for mut entries in [first..end, 0..first] {
            while !entries.is_empty() {
                let (log, from) = (log.clone(), entries.start);
                let Ok(step) = runtime::blocking(move || log.scrub(from, STEP_BYTES as usize)).await else {
                    // Stop scrubbing, because the runtime is shutting down.
                    return;
                };
                repairs.status.lock().scrubbed_bytes += step.bytes;
                entries.start = step.next.unwrap_or(u64::MAX);
                sleep(pause_after(step.bytes)).await;
            }
        }
        repairs.status.lock().scrubs += 1;
        rest = SHORTEST_REST.max(began.elapsed() * REST_FACTOR);
    }
}

fn pause_after(bytes: u64) -> Duration {
    STEP_PAUSE * u32::try_from(bytes).unwrap_or(u32::MAX) / STEP_BYTES
}
