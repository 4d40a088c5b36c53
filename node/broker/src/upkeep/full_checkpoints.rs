//! Writes a full checkpoint (`index/full_checkpoint.rs`) whenever the changes since the last one outweigh the state. Runs on
//! every node. So a start loads at most about twice the state, and each change is rewritten about once.

use std::{sync::Arc, time::Duration};

use wiber_folder::atomic_file::is_disk_full;

use crate::{platform::runtime, replica::Replica};

const PERIOD: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Changes below 1/`MIN_CHANGES_SHARE` of a full index segment's size load so fast that they need no checkpoint.
const MIN_CHANGES_SHARE: u64 = 128;

/// Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    loop {
        replica.await_period(PERIOD).await;
        let (state_bytes, min_bytes, cut) = {
            let state = replica.state.read();
            let min_bytes = state.limits.segment_bytes / MIN_CHANGES_SHARE;
            (state.delta_bytes(), min_bytes, state.upkeep.cut)
        };
        let Some(last_index) = replica.index.full_checkpoint_due(state_bytes.max(min_bytes)) else {
            continue;
        };
        if !replica.disk_space.has_room_for_file(state_bytes) {
            continue;
        }
        let index = replica.index.clone();
        let written = runtime::blocking(move || index.write_full_checkpoint(last_index)).await;
        if let Err(error) = written.flatten() {
            let is_cut =
                replica.state.read().upkeep.cut != cut || error.kind() == std::io::ErrorKind::NotFound;
            if !is_cut && !is_disk_full(&error) {
                tracing::warn!(target: "storage", "cannot write a full checkpoint, so a start takes longer until a later attempt succeeds: {error}");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
