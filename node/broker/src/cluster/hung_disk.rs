//! Takes a node out of service while its disk hangs, and brings it back when the disk works again.
//!
//! Such a node cannot save a vote, so its Raft engine cannot step down. The node falls silent instead: it refuses the
//! requests of other nodes with [`DISK_HANGS_REFUSAL`], and holds back the engine's messages. To Raft, this looks like a network
//! partition.
//!
//! A leader first hands leadership over. But if the disks of the others hang, too, nobody could replace it. In that
//! case the leader keeps sending heartbeats, so that a stall of shared storage costs no election.

mod detector;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{FutureExt as _, future::Fuse};
use tokio::time::timeout;
use wiber_protocol::ids::RaftId;
use wiber_state::mutant::{self, Mutant};

use self::detector::{DiskSample, HangDetector, PROBE_AFTER};
use crate::{
    cluster::leadership::hand_over,
    platform::disk_calls::DiskCalls,
    replica::Replica,
    rpc::{link::DISK_HANGS_REFUSAL, local_node::LocalNode, names::Names},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// If all disks stall at once, the other nodes notice their own stalls within this time.
const PEER_STALL_DETECTION_TIME: Duration = PROBE_AFTER.saturating_add(Duration::from_secs(1));

impl Replica {
    pub(crate) fn disk_hangs(&self) -> bool {
        self.out_of_service.borrow().disk_hangs.is_some()
    }

    fn process_running_time(&self) -> Duration {
        Duration::from_micros(self.running.running_us_at(self.clock.monotonic_us()))
    }
}

/// Watches the disk. Never returns.
pub(crate) async fn watch(
    replica: Arc<Replica>,
    local: Arc<LocalNode>,
    flushed_us: Arc<AtomicU64>,
    calls: DiskCalls,
) {
    let (log, mut judge) = (
        replica.log.log(),
        HangDetector::new(replica.timings.disk_hang, replica.process_running_time()),
    );
    let mut probe = std::pin::pin!(Fuse::terminated());
    loop {
        tokio::select! {
            biased;
            // The probe's result can be ignored here, because a failed write stops the node.
            _ = &mut probe => {
                judge.probe_ended(replica.process_running_time());
                continue;
            }
            () = replica.await_period(CHECK_INTERVAL) => {}
        }
        let lacks_descriptors = wiber_storage::lacks_descriptors();
        let look = DiskSample {
            last_flush: flushed_us.load(Relaxed),
            has_unflushed: log.unflushed_bytes() > 0,
            is_full: !log.has_disk_space() || lacks_descriptors,
            is_ceiling_late: local.lamport.is_late(),
            calls: if lacks_descriptors {
                Vec::new()
            } else {
                calls.running_calls()
            },
        };
        if judge.update(&look, replica.process_running_time()) {
            probe.set(replica.log.probe().fuse());
        }
        let stalled_ms = u64::try_from(judge.stalled.as_millis()).unwrap_or(u64::MAX);
        replica.disk.stalled_ms.store(stalled_ms, Relaxed);
        if judge.hangs != replica.disk_hangs() && !mutant::is_broken(Mutant::HungDiskUnnoticed) {
            report(&replica, judge.hangs);
        }
    }
}

fn report(replica: &Replica, hangs: bool) {
    let reason = hangs.then(|| {
        format!("{DISK_HANGS_REFUSAL}: this node serves nobody until reads and writes return; check the disk, or replace the node")
    });
    if let Some(reason) = &reason {
        tracing::error!(target: "storage", "{reason}");
    } else {
        tracing::info!(target: "storage", "the disk works again: this node is back in service");
    }
    replica.out_of_service.send_modify(|out| out.disk_hangs = reason);
}

/// Whenever the disk hangs, hands leadership to another node, and then sends no Raft messages until the disk recovers.
/// Never returns.
pub(crate) async fn step_aside_while_hung(replica: Arc<Replica>, names: Arc<Names>) {
    let mut service = replica.out_of_service.subscribe();
    while service.wait_for(|out| out.disk_hangs.is_some()).await.is_ok() {
        let withdraw = async {
            await_successors(&replica).await;
            // If the handover times out, the other nodes elect a new leader after their election timeout.
            drop(timeout(replica.timings.handover, hand_over(&replica, &names)).await);
            replica.disk.is_muted.store(true, Relaxed);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = service.wait_for(|out| out.disk_hangs.is_none()).map(drop) => {}
            () = withdraw => {}
        }
        replica.disk.is_muted.store(false, Relaxed);
    }
}

/// Waits until the other nodes can replace this leader: they are a majority without it, and their disks work. Also returns
/// when this node no longer leads.
async fn await_successors(replica: &Replica) {
    let mut needed_at = replica.process_running_time();
    while replica.raft.state(|state| state.is_leader()) {
        let (membership, committed) = replica
            .raft
            .state(|state| (state.membership(), state.commit_index()));
        let works = |id: RaftId| {
            let link = membership
                .members
                .get(&id)
                .and_then(|member| replica.links.get(member));
            id != replica.own && link.is_some_and(|link| link.is_connected() && !link.disk_hangs())
        };
        if !membership.is_majority(works) || mutant::is_broken(Mutant::HungLeaderStays) {
            needed_at = replica.process_running_time();
        } else if committed > replica.log.log().flushed_index()
            || replica.process_running_time() >= needed_at + PEER_STALL_DETECTION_TIME
        {
            // Stop waiting: the other nodes' disks work. Either they have committed an entry that this node has not
            // flushed, or `PEER_STALL_DETECTION_TIME` has passed and they have reported no stall.
            return;
        }
        replica.await_period(CHECK_INTERVAL).await;
    }
}
