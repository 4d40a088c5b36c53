//! Measures the free space on the log's disk. If the disk is filling up, shows a warning in the status and logs it.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::Broker;
use crate::upkeep::disk_space::{
    DiskMeasurement,
    forecast::{History, PERIOD},
    warning::{assess_disk, warning_text},
};

const STARTUP_MEASURE_INTERVAL: Duration = Duration::from_millis(250);
/// While the disk keeps filling up, the warning is logged again at this interval.
const WARNING_LOG_INTERVAL: Duration = Duration::from_mins(10);

impl Broker {
    /// Keeps the disk's part of the status up to date. Runs forever.
    pub async fn watch_disk(self: Arc<Self>) {
        let (mut history, mut logged_at) = (History::default(), None::<Instant>);
        loop {
            let measured = match self.measure_disk().await {
                Ok(size) => assess_disk(self.replica.get().as_deref(), size, &mut history).await,
                Err(error) => {
                    tracing::debug!(target: "storage", "cannot measure the free space: {error}");
                    DiskMeasurement::default()
                }
            };
            let is_full = self
                .replica
                .get()
                .is_some_and(|replica| !replica.log.log().has_disk_space());
            if let Some(warning) = warning_text(&measured, is_full)
                && logged_at.is_none_or(|at| at.elapsed() >= WARNING_LOG_INTERVAL)
            {
                tracing::warn!(target: "storage", "{warning}");
                logged_at = Some(Instant::now());
            }
            *self.board.disk.lock() = measured;
            // Measure often until the history has its first sample. That sample is the baseline for disk growth, so it
            // should be taken before the first messages are written.
            let is_starting = history.is_empty() && !is_full;
            sleep(if is_starting {
                STARTUP_MEASURE_INTERVAL
            } else {
                PERIOD
            })
            .await;
        }
    }
}
