//! Measures the free space on the disk of the log, and forecasts when it is gone.

use std::{collections::VecDeque, io, path::PathBuf, sync::Arc, time::Duration};

use wiber_broker::{Broker, platform::runtime};
use wiber_protocol::status::DiskStatus;

const PERIOD_S: u64 = 10;
/// The forecast uses the samples of the last hour, and needs those of a minute.
const SAMPLES: std::ops::Range<usize> = 6..360;

/// Keeps the node's status up to date. Runs forever.
pub(crate) async fn watch(log_dir: PathBuf, broker: Arc<Broker>) {
    let mut samples = VecDeque::new();
    loop {
        let path = log_dir.clone();
        // A new node has no log yet.
        let measure = move || {
            rustix::fs::statvfs(path.ancestors().find(|path| path.exists()).unwrap_or(&path))
                .map_err(io::Error::from)
        };
        let measured = runtime::blocking(measure).await.flatten();
        let measured = measured.inspect_err(
            |error| tracing::debug!(target: "storage", "cannot measure the free space: {error}"),
        );
        broker.show_disk(measured.ok().map(|disk| {
            let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
            if samples.len() == SAMPLES.end {
                samples.pop_front();
            }
            samples.push_back(free_bytes);
            DiskStatus {
                size_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
                free_bytes,
                full_in_s: full_in_s(samples.make_contiguous()),
            }
        }));
        tokio::time::sleep(Duration::from_secs(PERIOD_S)).await;
    }
}

/// Compares the most free space in each third of the samples, and continues the smaller of the two losses. So neither one large
/// file nor the ups and downs of cleaning make a forecast.
fn full_in_s(free: &[u64]) -> Option<u64> {
    let third = (free.len() >= SAMPLES.start).then_some(free.len() / 3)?;
    let mut peaks = free.rchunks(third).filter_map(|part| part.iter().max());
    let (last, middle, first) = (*peaks.next()?, *peaks.next()?, *peaks.next()?);
    let loss = first.checked_sub(middle)?.min(middle.checked_sub(last)?);
    free.last()?
        .saturating_mul(third as u64 * PERIOD_S)
        .checked_div(loss)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_steady_loss_makes_a_forecast() {
        assert_eq!(full_in_s(&[90, 80, 70, 60, 50, 40]), Some(4 * PERIOD_S));
        for free in [
            &[90, 80, 70][..],
            &[90; 6],
            &[90, 90, 90, 10, 10, 10],
            &[90, 50, 90, 50, 90, 50],
            &[90, 80, 70, 60, 50, 90],
        ] {
            assert_eq!(full_in_s(free), None, "{free:?}");
        }
    }
}
