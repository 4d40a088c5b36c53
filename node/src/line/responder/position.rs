//! Answers `POSITION` and `PROGRESS`.

use std::time::Duration;

use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};
use wiber_protocol::position::{PositionCommand, ProgressLine};

use super::{Disconnected, PENDING_PAGES, Responder};
use crate::line::{pages::QueuedPage, refusals};

/// `PROGRESS` waits this long for the subscriptions that are reading, and looks at them at this interval.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(5);

impl Responder<'_> {
    pub(super) async fn answer_position_command(
        &mut self,
        command: PositionCommand,
        deliveries: &mut mpsc::Receiver<QueuedPage>,
    ) -> Result<(), Disconnected> {
        let session = self.session;
        let line = match command {
            PositionCommand::Progress => ProgressLine(self.await_progress(deliveries).await?).line(),
            PositionCommand::Position(known) => {
                match self.wait_delivering(session.position(known), deliveries).await? {
                    Ok(position) => position.line(),
                    Err(error) => refusals::collect_bytes(|out| refusals::write_access_error(error, out)),
                }
            }
        };
        self.out.extend(line);
        Ok(())
    }

    /// Returns a log index up to which all records of the subscriptions are in the output.
    async fn await_progress(
        &mut self,
        deliveries: &mut mpsc::Receiver<QueuedPage>,
    ) -> Result<u64, Disconnected> {
        let (newest, until) = (self.session.announced_index(), Instant::now() + PROGRESS_TIMEOUT);
        // Let the subscriptions run that the newest entry has woken.
        tokio::task::yield_now().await;
        let of_all = self.subscriptions.values().filter_map(|each| each.sent.clone());
        let mut behind: Vec<_> = of_all.collect();
        let waiting = async {
            loop {
                behind.retain(|sent| sent.log_index() < newest);
                if behind.is_empty() || Instant::now() >= until {
                    return behind.iter().map(|sent| sent.log_index()).fold(newest, u64::min);
                }
                sleep(PROGRESS_INTERVAL).await;
            }
        };
        let reached = self.wait_delivering(waiting, deliveries).await?;
        for delivery in std::iter::from_fn(|| deliveries.try_recv().ok()).take(PENDING_PAGES) {
            self.deliver(delivery)?;
        }
        Ok(reached)
    }
}
