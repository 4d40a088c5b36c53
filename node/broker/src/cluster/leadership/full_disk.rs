//! Hands leadership over when the leader's disk is full, and another node has more space.

use std::{sync::Arc, time::Duration};

use tokio::sync::watch;

use crate::{
    cluster::leadership::transfer::hand_over_among,
    replica::{Replica, leader::Leader},
    rpc::names::Names,
    upkeep::disk_space::members,
};

/// The pause between two attempts to hand leadership over.
const HANDOVER_RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The pause doubles with each handover, up to this limit. Otherwise nodes with nearly full disks could keep passing
/// leadership around, and each handover briefly interrupts reads.
const MAX_PAUSE: Duration = Duration::from_mins(1);

/// Hands leadership over whenever this node is the leader and its disk is full. Runs until the node stops.
pub(crate) async fn run(replica: Arc<Replica>, names: Arc<Names>, mut disk_space: watch::Receiver<bool>) {
    let leads = || matches!(replica.leader(), Leader::Own { .. });
    let mut next_pause = HANDOVER_RETRY_PAUSE;
    while disk_space.wait_for(|has_space| !has_space).await.is_ok() {
        let mut pause = HANDOVER_RETRY_PAUSE;
        if leads() {
            let better = members::members_with_more_space(&replica).await;
            let transfer = hand_over_among(&replica, &names, |id| better.contains(&id));
            if tokio::time::timeout(replica.timings.handover, transfer)
                .await
                .is_err()
            {
                tracing::warn!(
                    target: "raft",
                    "the disk is full and no other node took over leadership; free disk space so that publishing continues"
                );
            }
            if !leads() {
                pause = next_pause;
                next_pause = (2 * next_pause).min(MAX_PAUSE);
            }
        }
        tokio::time::sleep(pause).await;
        if *disk_space.borrow() {
            next_pause = HANDOVER_RETRY_PAUSE;
        }
    }
}
