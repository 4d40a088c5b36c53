//! Waits for a condition in simulated time.

use std::time::Duration;

use tokio::time::sleep;

/// Timeout for a publish while a majority of the nodes is healthy.
pub(crate) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        sleep(POLL_INTERVAL).await;
    }
}
