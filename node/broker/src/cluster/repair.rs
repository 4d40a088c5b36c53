//! Repairs damage in this node's log with copies from other nodes, as in Alagappan and others, "Protocol-Aware Recovery
//! for Consensus-Based Storage" (FAST 2018).
//!
//! This file repairs an open log, and [`at_start`] repairs a log that fails to open. [`scrubber`] looks for damage in
//! the background, to find it before a read hits it. [`lost_tail`] handles damage that looks the same as an interrupted
//! write. [`files`] repairs all other files of a node, and [`cut`] copies another node's snapshot.

pub(crate) mod at_start;
pub(crate) mod copies;
pub(crate) mod cut;
pub(crate) mod files;
pub(crate) mod lost_tail;
pub(crate) mod scrubber;

use std::{collections::BTreeMap, ops::Range, path::Path, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, sleep, timeout},
};
use wiber_protocol::status::StorageStatus;
use wiber_state::mutant::{self, Mutant};
use wiber_storage::Gap;

use crate::{
    cluster::leadership::hand_over,
    platform::runtime,
    replica::{Replica, leader::Leader},
    rpc::names::Names,
};

/// The pause after a failed repair. It doubles up to [`MAX_REPAIR_BACKOFF`], because each attempt scans a segment.
const FIRST_REPAIR_BACKOFF: Duration = Duration::from_millis(20);
const MAX_REPAIR_BACKOFF: Duration = Duration::from_secs(2);
/// If a leader's log stays damaged for this long, the leader hands leadership over.
const HANDOVER_AFTER: Duration = Duration::from_secs(5);

/// What `/status` shows about damage, repairs and scrubbing.
#[derive(Default)]
pub(crate) struct Repairs {
    status: Mutex<StorageStatus>,
    /// For each damaged file other than a log segment, the reason why it is not repaired yet.
    files: Mutex<BTreeMap<files::ScrubTarget, String>>,
}

impl Repairs {
    /// Returns a status in which only the fields about damage are set.
    pub(crate) fn status(&self) -> StorageStatus {
        let mut status = self.status.lock().clone();
        status.damage = status
            .damage
            .or_else(|| self.files.lock().values().next().cloned());
        status
    }

    /// Reports damage that cannot be repaired now. Logs each text once.
    fn report_unrepaired(&self, text: &str) {
        let before = self.status.lock().damage.replace(text.to_owned());
        if before.as_deref() != Some(text) {
            tracing::error!(target: "storage", "{text}");
        }
    }

    fn clear_damage_report(&self) {
        self.status.lock().damage = None;
    }

    /// Reports that `gap` was repaired with entries from the node `source`.
    fn report_repaired_gap(&self, gap: &Gap, source: &str) {
        self.record_repair(
            &format!("{} in {}", describe_entries(&gap.entries()), gap.file().display()),
            source,
        );
    }

    fn report_repaired_file(&self, path: &Path, source: &str) {
        self.record_repair(&path.display().to_string(), source);
    }

    fn record_repair(&self, what: &str, source: &str) {
        self.status.lock().repairs += 1;
        tracing::warn!(target: "storage", "repaired {what} from {source}; check this machine's disk");
    }
}

fn describe_entries(entries: &Range<u64>) -> String {
    match entries.end - entries.start {
        0 => "the header".to_owned(),
        1 => format!("log entry {}", entries.start),
        _ => format!("the log entries {} to {}", entries.start, entries.end - 1),
    }
}

/// Why a range of damaged log entries could not be repaired.
struct Unrepaired {
    reason: String,
    /// Whether the damage blocks all commits while this node leads, and the other nodes could elect a leader without
    /// its vote. If so, this node keeps trying to hand leadership over.
    blocks_cluster: bool,
}

impl From<String> for Unrepaired {
    fn from(reason: String) -> Self {
        Self {
            reason,
            blocks_cluster: false,
        }
    }
}

/// Repairs the log whenever a read or the scrubber has found damage. If this node must end, sends the reason to `fatal`.
pub(crate) async fn run(
    replica: Arc<Replica>,
    repairs: Arc<Repairs>,
    names: Arc<Names>,
    fatal: mpsc::Sender<String>,
) {
    let (log, found) = (replica.log.log(), Arc::new(Notify::new()));
    let finding = found.clone();
    log.on_damage(Box::new(move || finding.notify_one()));
    while !mutant::is_broken(Mutant::DamageNotRepaired) {
        let (mut pause, mut leads_since, mut has_handed_over) = (FIRST_REPAIR_BACKOFF, None, false);
        // Whether the previous iteration of the loop tried to hand over the leadership.
        let mut has_tried = false;
        while let Some(damage) = log.damage() {
            let Err(Unrepaired {
                reason,
                blocks_cluster,
            }) = repair(&replica, &repairs).await
            else {
                continue;
            };
            if std::mem::take(&mut has_tried) && blocks_cluster {
                let reason = format!(
                    "{damage}, and no other node has the entry. It is not committed, so this leader ends and lets \
                     the others go on. Start this node again"
                );
                return drop(fatal.send(reason).await);
            }
            repairs.report_unrepaired(&format!("{damage}; {reason}"));
            leads_since = is_leader(&replica).then(|| leads_since.unwrap_or_else(Instant::now));
            let is_due = leads_since.is_some_and(|since| since.elapsed() >= HANDOVER_AFTER);
            // Hand over only once, unless commits are blocked. Otherwise nodes with the same damage would pass
            // leadership around for ever.
            if is_due && (blocks_cluster || !has_handed_over) {
                (has_handed_over, has_tried) = (true, true);
                // Ignore a timeout. It only means that this node remains the leader.
                drop(timeout(replica.timings.handover, hand_over(&replica, &names)).await);
                continue;
            }
            sleep(pause).await;
            pause = MAX_REPAIR_BACKOFF.min(2 * pause);
        }
        repairs.clear_damage_report();
        found.notified().await;
    }
}

/// Repairs the first *gap* (range of unreadable entries) in each damaged segment. Fails if no gap could be repaired.
async fn repair(replica: &Replica, repairs: &Repairs) -> Result<(), Unrepaired> {
    let log = replica.log.log().clone();
    let gaps = runtime::blocking(move || log.find_gaps()).await.flatten();
    let gaps = gaps.map_err(|error| format!("it cannot be repaired: {error}; replace the disk"))?;
    let mut failures = Vec::new();
    for gap in &gaps {
        failures.extend(repair_gap(replica, repairs, gap).await.err());
    }
    if gaps.is_empty() {
        // Pause to avoid a busy loop. Reads can keep failing although the scan finds no damage, for example if the
        // process has run out of file descriptors.
        sleep(FIRST_REPAIR_BACKOFF).await;
    }
    let has_failed = failures.len() == gaps.len();
    failures
        .into_iter()
        .min_by_key(|failure| !failure.blocks_cluster)
        .filter(|_| has_failed)
        .map_or(Ok(()), Err)
}

async fn repair_gap(replica: &Replica, repairs: &Repairs, gap: &Gap) -> Result<(), Unrepaired> {
    let Range { start, end } = gap.entries();
    let in_memory = replica.log.log().read_hot(start, end, usize::MAX);
    let (patch, source) = if let Some(patch) = gap.patch(&in_memory.unwrap_or_default()) {
        (patch, "this node's memory".to_owned())
    } else {
        let members: Vec<_> = replica
            .other_members()
            .into_iter()
            .map(|(_, member)| member)
            .collect();
        let found = copies::find_intact_copy(&replica.links, &members, Some(gap), replica.timings).await;
        found.map_err(|answers| Unrepaired {
            blocks_cluster: blocks_cluster(replica, gap, &answers.silent),
            reason: answers.recovery_advice(),
        })?
    };
    match replica.log.patch(patch).await {
        Ok(true) => {
            repairs.report_repaired_gap(gap, &source);
            Ok(())
        }
        Ok(false) => Err(
            "the repair is repeated, because the log has changed or the disk is full"
                .to_owned()
                .into(),
        ),
        Err(error) => Err(format!("the repair failed: {error}").into()),
    }
}

/// Returns whether this leader's damaged log blocks all commits, and another leader would not be blocked. That is so if
/// the unreadable entries in `gap` are uncommitted, and a majority of the voters lacks them.
///
/// `silent` names the members that did not answer the request for these entries. Those that answered are assumed to
/// lack them.
fn blocks_cluster(replica: &Replica, gap: &Gap, silent: &[String]) -> bool {
    let entries = gap.entries();
    let is_stuck = replica.raft.state(|state| {
        let others = state.voters().filter(|id| *id != replica.own);
        let answered = others
            .filter_map(|id| state.member(id))
            .filter(|member| !silent.contains(&member.name));
        answered.count() * 2 > state.voters().count() && state.commit_index() < Some(entries.start)
    });
    is_stuck && !entries.is_empty() && is_leader(replica)
}

fn is_leader(replica: &Replica) -> bool {
    matches!(replica.leader(), Leader::Own { .. })
}
