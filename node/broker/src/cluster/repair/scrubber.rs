//! Reads the whole log again and again, slowly, to find damage while other nodes still have intact copies.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_storage::Log;

use super::Repairs;
use crate::platform::runtime;

/// The size of one read, and the pause after a read of this size. A pass reads 8 MiB a second.
const STEP_BYTES: u32 = 1 << 20;
const STEP_PAUSE: Duration = Duration::from_millis(125);
/// The pause between two passes is this multiple of a pass, but at least [`SHORTEST_REST`].
const REST_PER_PASS: u32 = 3;
const SHORTEST_REST: Duration = Duration::from_secs(10);

/// Runs forever. Opening the log has checked everything, so the first pass follows a rest.
pub(crate) async fn run(log: Log, repairs: Arc<Repairs>) {
    let mut rest = SHORTEST_REST;
    loop {
        sleep(rest).await;
        let began = Instant::now();
        // A pass that followed new entries might never end.
        let (mut next, last) = (Some(0), log.flushed_index());
        while let Some(from) = next.filter(|from| Some(*from) <= last) {
            let log = log.clone();
            let Ok(step) = runtime::blocking(move || log.scrub(from, STEP_BYTES as usize)).await else {
                // The runtime is shutting down.
                return;
            };
            repairs.0.lock().scrubbed_bytes += step.bytes;
            next = step.next;
            sleep(STEP_PAUSE * u32::try_from(step.bytes).unwrap_or(STEP_BYTES) / STEP_BYTES).await;
        }
        repairs.0.lock().scrubs += 1;
        rest = SHORTEST_REST.max(began.elapsed() * REST_PER_PASS);
    }
}
