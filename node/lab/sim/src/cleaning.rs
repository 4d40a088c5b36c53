//! Crashes leaders at each step of log cleaning. The simulator checks for the step before every poll of the leader's
//! tasks, so the leader crashes immediately after the step.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use wiber_broker::Replica;
use wiber_protocol::{
    entry::{Entry, EntryKind},
    upkeep::Upkeep,
};
use wiber_state::IndexFileJob;

use crate::{cluster::Cluster, count::Count, dice::Dice, process::Death, wait::until};

#[derive(Clone, Copy)]
enum CleaningPhase {
    ChunkAppended,
    ChunkCommitted,
    /// The chunk that completes the copy of an index segment is committed.
    LastChunk,
    CutAppended,
    CutCommitted,
    /// The snapshot is on disk, but the log entries that it replaces are not deleted yet.
    SnapshotWritten,
}

const STEPS: [(CleaningPhase, Count); 6] = [
    (CleaningPhase::ChunkAppended, Count::CrashAtChunkAppended),
    (CleaningPhase::ChunkCommitted, Count::CrashAtChunkCommitted),
    (CleaningPhase::LastChunk, Count::CrashAtLastChunk),
    (CleaningPhase::CutAppended, Count::CrashAtCutAppended),
    (CleaningPhase::CutCommitted, Count::CrashAtCutCommitted),
    (CleaningPhase::SnapshotWritten, Count::CrashAtSnapshotWritten),
];

/// Crashes one leader after the other. Runs forever.
pub(crate) async fn crash_leaders_during_cleaning(cluster: Cluster) {
    let dice = Dice::new(cluster.world.seed(), "cleaning", 0);
    loop {
        sleep(Duration::from_millis(100)).await;
        let mut leaders = cluster.hosts.iter().filter(|host| host.leads());
        let Some((host, process, replica)) =
            leaders.find_map(|host| Some((host, host.process()?, host.replica()?)))
        else {
            continue;
        };
        let (step, count) = dice.pick(&STEPS);
        let death = Death::InCleaning {
            count,
            takes_power: dice.permille(500),
        };
        process.die_when(Some((death, Box::new(phase_detector(step, replica)))));
        until(|| !host.leads()).await;
        process.die_when(None);
        // Pause for a random time, so that the next leader sometimes completes the round of cleaning.
        sleep(dice.duration_between(0, 2_000)).await;
    }
}

/// Asks the leader for an erasure, as `wiber clean` does. Returns the index of the erasure's log entry.
pub(crate) async fn erase(cluster: &Cluster) -> Option<u64> {
    let host = cluster.hosts.iter().find(|host| host.leads())?;
    let replica = host.replica()?;
    tokio::time::timeout(Duration::from_secs(1), replica.erase())
        .await
        .ok()?
        .ok()
}

/// Asks the cluster to erase its old log, as `wiber clean` does. Checks that every serving node then deletes all
/// earlier log entries from its disk. Call this only after all faults have been healed.
pub(crate) async fn check_erasure(cluster: &Cluster) {
    let Some(index) = erase(cluster).await else { return };
    let is_done = || {
        let mut serving = cluster
            .hosts
            .iter()
            .filter_map(|host| host.replica())
            .filter(|replica| replica.out_of_service().is_none());
        serving.all(|replica| {
            replica
                .log()
                .first_index_in_files()
                .is_ok_and(|first| first >= index)
        })
    };
    if tokio::time::timeout(Duration::from_mins(2), until(is_done))
        .await
        .is_err()
    {
        cluster.world.fail(format!(
            "a disk still has entries from before the erasure in entry {index}"
        ));
    }
}

/// A node's progress in log cleaning.
#[derive(Clone, Copy)]
struct Progress {
    appended: u64,
    copied_bytes: u64,
    uncleaned: u64,
    cut_entry: Option<u64>,
    writes_snapshot: bool,
}

impl Progress {
    fn from_replica(replica: &Replica) -> Self {
        let state = replica.state();
        Self {
            appended: replica.log().last().map_or(0, |(_, index)| index),
            copied_bytes: state.upkeep.copied_bytes,
            uncleaned: state.upkeep.chunks.uncleaned,
            cut_entry: state.upkeep.cut_entry,
            writes_snapshot: matches!(
                state.index.jobs().1,
                Some(IndexFileJob::Cut {
                    cut_entry: Some(_),
                    ..
                })
            ),
        }
    }
}

/// Returns a closure that returns true if the node has completed `step` since the closure was last called.
fn phase_detector(step: CleaningPhase, replica: Arc<Replica>) -> impl FnMut() -> bool {
    let mut previous = Progress::from_replica(&replica);
    move || {
        let now = Progress::from_replica(&replica);
        let before = std::mem::replace(&mut previous, now);
        let mut appended =
            (before.appended + 1..=now.appended).filter_map(|index| read_upkeep_entry(&replica, index));
        let has_copied = now.copied_bytes > before.copied_bytes;
        let ends_segment = || {
            now.uncleaned > before.uncleaned
                && replica
                    .state()
                    .index
                    .segments()
                    .any(|segment| segment.last.index + 1 == now.uncleaned)
        };
        match step {
            CleaningPhase::ChunkAppended => appended.any(|entry| matches!(entry, Upkeep::Chunk(_))),
            CleaningPhase::ChunkCommitted => has_copied && !ends_segment(),
            CleaningPhase::LastChunk => has_copied && ends_segment(),
            CleaningPhase::CutAppended => appended.any(|entry| matches!(entry, Upkeep::Cut { .. })),
            CleaningPhase::CutCommitted => now.cut_entry > before.cut_entry,
            CleaningPhase::SnapshotWritten => before.writes_snapshot && !now.writes_snapshot,
        }
    }
}

fn read_upkeep_entry(replica: &Replica, index: u64) -> Option<Upkeep> {
    let stored = replica.log().read(index, index + 1, 1).ok()?.pop()?;
    let entry = Entry::decode(stored.bytes)
        .ok()
        .filter(|entry| entry.kind == EntryKind::Upkeep)?;
    Upkeep::decode(entry.payload()).ok()
}
