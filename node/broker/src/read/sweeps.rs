//! Waits for the end of a *sweep*: a deletion that spans several log entries. This lets the node answer the client only
//! once the deletion is complete.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use wiber_protocol::rpc::PublishOutcome;

use crate::replica::Replica;

/// A large deletion, which spans several log entries, counts as stuck if this node applies no entry for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);

impl Replica {
    /// Waits until the committed rollups in `streams` have finished. A rollup is a NATS message that deletes older
    /// messages, which can take several log entries.
    ///
    /// Checks every stream, because a rollup's outcome does not say whether its deletion is still going on.
    ///
    /// Returns early if this node cannot catch up with the leader. That is not an error, because the rollup messages
    /// are already stored.
    pub(crate) async fn await_rollups(&self, streams: &[Arc<str>]) {
        if self.await_read_index().await.is_ok() {
            let (removed, log_index) = (0, self.applied_index());
            for stream in streams {
                self.await_sweep(stream, PublishOutcome::Sweeping { removed, log_index })
                    .await;
            }
        }
    }

    /// If `outcome` is [`PublishOutcome::Sweeping`] (a large deletion is under way), waits for the deletion to end and
    /// returns [`PublishOutcome::TopicChanged`]. Other outcomes are returned unchanged.
    ///
    /// If the deletion stalls, returns `Sweeping`. The deletion still resumes once the cluster can commit again.
    pub(crate) async fn await_sweep(&self, topic: &str, outcome: PublishOutcome) -> PublishOutcome {
        let PublishOutcome::Sweeping { removed, log_index } = outcome else {
            return outcome;
        };
        let mut applied = self.watermarks.watch_applied();
        loop {
            applied.mark_unchanged();
            if let Some(uncounted) = self.state.read().finished_sweep_count(topic, log_index) {
                let removed = removed + uncounted;
                return PublishOutcome::TopicChanged { removed };
            }
            if !matches!(timeout(PROGRESS_TIMEOUT, applied.changed()).await, Ok(Ok(()))) {
                return outcome;
            }
        }
    }
}
