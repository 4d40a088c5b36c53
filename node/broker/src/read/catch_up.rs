//! Delays local reads after a start until this node has caught up.
//!
//! The commit index on disk may be outdated, so a read could miss records that were acknowledged before the restart. To
//! prevent this, the node first asks the leader for the current commit index.

use std::{sync::Arc, time::Duration};

use crate::replica::Replica;

/// Maximum time that local reads wait after the node starts. After this time, reads proceed with whatever records this
/// node has applied so far.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until this node has caught up, or until [`CATCH_UP_TIMEOUT`] has passed. Then allows local reads and starts to measure
/// the topics' rates.
pub(crate) async fn run(replica: Arc<Replica>) {
    let caught_up = async {
        while replica.await_read_index().await.is_err() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    if tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await.is_err() {
        tracing::info!(target: "raft", "no majority confirmed the commit index; local reads may miss the newest records");
    }
    replica.rates.start_counting();
    replica.caught_up.send_replace(true);
}
