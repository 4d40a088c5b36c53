//! Cleaning frees the disk space of deleted records, as in a log-structured file system (Rosenblum and Ousterhout,
//! 1992). The leader copies the live records from the start of the log to its end. A *cut* then deletes the start of
//! the log.
//!
//! Each step is a log entry, and the next step is computed from the replicated state alone. So a new leader can
//! continue where the old leader stopped. A *survey* counts the live and dead bytes of each index segment. A *round*
//! copies the live records of some segments. The leader proposes a cut only after a new survey has found no live record
//! before the cut.

mod copy;
mod erasure;
mod plan;
pub(crate) mod survey;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, sleep};
use wiber_protocol::upkeep::Upkeep;
use wiber_state::LogUsage;

use self::survey::{Scope, survey};
use super::disk_space::members::{self, CleaningPressure};
use crate::{
    platform::runtime,
    raft::{Proposal, ProposalOutcome},
    replica::{Replica, leader::Leader},
    write::disk_space::WritePurpose,
};

pub use self::erasure::EraseError;
pub(crate) use self::{
    copy::CleaningRound,
    plan::{Plan, decide},
};

/// How often the leader checks whether cleaning may be worthwhile.
const PERIOD: Duration = Duration::from_secs(1);
/// While clients publish, cleaning pauses after it copies a chunk of records. The pause is the copying time multiplied
/// by this factor. Copying then delays far fewer than 1% of all publishes, so the p99 latency is not affected.
const PAUSE_PER_WORK: u32 = 256;
/// The minimum urgency of cleaning while deleted data is being erased or a disk is nearly full. Each level of urgency
/// divides `PAUSE_PER_WORK` by four, so at this level a pause is only as long as the work before it.
const HIGH_URGENCY: u64 = 4;
const PAUSE_PER_SURVEY: u32 = 64;
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// Before cleaning copies more records, it waits at most this long for its previous deletion from the log to free disk
/// space.
const MAX_DELETION_WAIT: Duration = Duration::from_secs(3);

/// The reason why cleaning stopped before it was done.
#[derive(Debug, thiserror::Error)]
enum Interrupted {
    #[error("the entry was not committed")]
    NotCommitted,
    #[error("the disks lack {} MiB for copies of the oldest records; delete these, or free space", .0.div_ceil(1 << 20))]
    NoRoom(u64),
    #[error("cannot read the log: {0}")]
    Io(#[from] std::io::Error),
}

/// The inputs of a survey, which counts the live and dead bytes of each index segment. It is repeated only
/// when one of these inputs changes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SurveyInputs {
    segments: usize,
    expired: Option<u64>,
    unerased: Option<u64>,
    pressure: CleaningPressure,
    is_located: bool,
    /// Counts all deletions, but only while a disk is nearly full. `dead` can miss the deletion of a few large records.
    deleted_weight: Option<u64>,
    /// The size of the deleted records still on disk, in coarse units. This way, a small change does not trigger a new
    /// scan for space to free.
    ///
    /// One unit is an eighth of a segment. While a disk is nearly full, it is `min_cleaning_gain_bytes`.
    dead: u64,
    /// The size of the newest index segment, which is still growing, in the same unit as `dead`. Set only while queues
    /// wait for disk space.
    unsealed: Option<u64>,
}

impl SurveyInputs {
    /// Reads the current survey inputs from `replica`. Returns `None` if there is certainly nothing to clean.
    fn from_replica(replica: &Replica) -> Option<Self> {
        let (pressure, unerased) = (members::pressure(replica), replica.running_erasure_end());
        let is_located = replica.are_segments_located();
        let state = replica.state.read();
        let unit = if pressure.is_high {
            replica.disk_space.min_cleaning_gain_bytes()
        } else {
            state.limits.segment_bytes / 8
        };
        let situation = Self {
            segments: state.index.segments().count(),
            unerased,
            expired: state.upkeep.ages.expired.map(|age| age.last_index),
            pressure,
            is_located,
            deleted_weight: pressure.is_high.then(|| state.topics.deleted_weight()),
            dead: state.usage().dead_bytes.div_ceil(unit.max(1)),
            unsealed: (pressure.is_starved).then(|| state.index.unsealed_bytes() / unit.max(1)),
        };
        let has_reason = situation.dead > 0 || unerased.is_some() || pressure.is_high;
        (state.is_readable() && has_reason).then_some(situation)
    }
}

/// Returns whether a part of the log with this `usage` is worth cleaning when a disk is nearly full.
fn is_worth_emergency_cleaning(replica: &Replica, pressure: CleaningPressure, usage: LogUsage) -> bool {
    let least_bytes = replica.disk_space.min_cleaning_gain_bytes();
    plan::is_worth_emergency_cleaning(usage, least_bytes)
        || (pressure.is_starved && usage.dead_bytes >= least_bytes)
}

/// Cleans the log while this node is the leader. Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    let (mut clean_in, mut is_reported) = (None, false);
    loop {
        replica.await_period(PERIOD).await;
        let Leader::Own { term } = replica.leader() else {
            replica.cleaner.obstacle.lock().take();
            continue;
        };
        if !replica.log_format.has_applied_own_term(term) {
            continue;
        }
        let Some(situation) = SurveyInputs::from_replica(&replica).filter(|now| Some(*now) != clean_in)
        else {
            replica.cleaner.obstacle.lock().take();
            continue;
        };
        let result = clean(&replica, term).await;
        let is_blocked = situation.pressure.is_starved && matches!(result, Err(Interrupted::NoRoom(_)));
        if is_blocked || result.is_ok() {
            replica.disk_space.cannot_clean.store(is_blocked, Relaxed);
        }
        let is_awaited = situation.pressure.is_high || situation.unerased.is_some();
        *replica.cleaner.obstacle.lock() = match &result {
            Err(error @ Interrupted::NoRoom(_)) if is_awaited => Some(format!("cleaning is paused: {error}")),
            _ => None,
        };
        match result {
            Ok(()) => (clean_in, is_reported) = (Some(situation), false),
            Err(error) if is_reported || matches!(error, Interrupted::NotCommitted) => {
                tracing::debug!(target: "storage", "cleaning is paused: {error}");
            }
            Err(error) => {
                is_reported = true;
                tracing::warn!(target: "storage", "cleaning is paused, and is tried again every second: {error}");
            }
        }
    }
}

/// Frees disk space until no part of the log is worth cleaning. Repeatedly measures the dead bytes, copies live records
/// to the end of the log, and deletes the start of the log.
async fn clean(replica: &Replica, term: u64) -> Result<(), Interrupted> {
    let mut deleted_by = Instant::now();
    loop {
        let began = Instant::now();
        let (unerased, pressure) = (replica.running_erasure_end(), members::pressure(replica));
        let snapshot_bytes = replica.state.read().delta_bytes();
        let is_urgent = pressure.is_high || pressure.is_starved || pressure.cut.is_some();
        let dead_bytes = replica.state.read().usage().dead_bytes;
        let is_forced = is_urgent || unerased.is_some();
        let scope = Scope {
            max_live_bytes: plan::max_useful_live_bytes(dead_bytes, snapshot_bytes, is_forced),
            is_urgent,
        };
        let worth_it = |segments: &[(u64, LogUsage)]| {
            let files = replica.disk_space.log.segments();
            let is_worth = |usage| is_worth_emergency_cleaning(replica, pressure, usage);
            plan::plan_emergency_cleaning(segments, &files, replica.log.log().purged_bytes(), is_worth)
        };
        let segments = survey(replica, scope, |segments| worth_it(segments).is_some()).await?;
        // How long to pause if there is nothing to clean. The longer the scan above took, the longer the pause, so that
        // scanning takes only a small share of the leader's time.
        let pause = (began.elapsed() * PAUSE_PER_SURVEY).min(10 * PERIOD);
        let force = |index: Option<u64>| plan::plan_forced_cleaning(&segments, snapshot_bytes, index?);
        let wanted = force(unerased)
            .or_else(|| decide(&segments, snapshot_bytes))
            .or_else(|| force(worth_it(&segments).filter(|_| pressure.is_high)))
            .or_else(|| force(pressure.cut));
        let step = match wanted {
            Some(Plan::Copy(last_index)) => {
                await_fitting_plan(replica, &segments, last_index, deleted_by).await
            }
            Some(cut) => Ok(cut),
            None if seal(replica, term, pressure).await? => continue,
            None => {
                sleep(pause).await;
                return Ok(());
            }
        };
        match step {
            Ok(Plan::Cut(last_index)) => {
                tracing::info!(target: "storage", "cleaning deletes the log up to entry {last_index}");
                commit(replica, term, Upkeep::Cut { last_index }.into()).await?;
                replica.cleaner.obstacle.lock().take();
                await_deletion(replica).await;
                deleted_by = Instant::now() + MAX_DELETION_WAIT;
            }
            Ok(Plan::Copy(last_index)) => copy(replica, term, last_index).await?,
            Err(error) => {
                sleep(pause).await;
                return Err(error);
            }
        }
    }
}

/// Plans a round of cleaning that copies no more records than fit on the members' disks. A larger round would use up
/// the reserved space before it finished, and would free nothing. If no round fits, retries until the deadline `until`.
async fn await_fitting_plan(
    replica: &Replica,
    segments: &[(u64, LogUsage)],
    last_index: u64,
    until: Instant,
) -> Result<Plan, Interrupted> {
    loop {
        let room_bytes = members::room_for_copies(replica).await;
        let fit = |bytes| plan::shorten_round_to_fit(segments, last_index, bytes);
        // First try to fit the copies into half of the free disk space, because workers also need space during the
        // copying.
        match fit(room_bytes / 2).or_else(|_| fit(room_bytes)) {
            Err(_) if Instant::now() < until => sleep(PERIOD / 50).await,
            fitted => return fitted.map_err(Interrupted::NoRoom),
        }
    }
}

/// If a full disk needs space, seals the newest index segment so that it can be cleaned. Returns whether the segment
/// was sealed.
async fn seal(replica: &Replica, term: u64, pressure: CleaningPressure) -> Result<bool, Interrupted> {
    let (space, least_bytes) = (&replica.disk_space, replica.disk_space.min_cleaning_gain_bytes());
    let (usage, unsealed_bytes) = {
        let state = replica.state.read();
        (state.usage(), state.index.unsealed_bytes())
    };
    let gain = LogUsage {
        dead_bytes: usage.dead_bytes.min(unsealed_bytes) + replica.log.log().purged_bytes(),
        ..usage
    };
    // If a queue is waiting for disk space (`is_starved`), end the segment even if `gain` is small. `gain` is then an
    // underestimate: it ignores records without a body, and workers mostly write such records.
    let is_needed = pressure.cut.is_some()
        || pressure.is_starved
        || (pressure.is_high && is_worth_emergency_cleaning(replica, pressure, gain));
    if !is_needed || unsealed_bytes.max(space.unsealed_bytes()) < least_bytes {
        return Ok(false);
    }
    space.note_seal();
    commit(replica, term, Upkeep::Seal.into()).await.map(|()| true)
}

/// Waits until the old log files can be deleted. They must stay while the snapshot that replaces them is being written,
/// or while a backup needs them. Copying more records in the meantime would only fill the disk.
async fn await_deletion(replica: &Replica) {
    let is_writing = || {
        matches!(
            replica.state.read().index.jobs().1,
            Some(wiber_state::IndexFileJob::Cut { .. })
        )
    };
    let is_purged = || {
        replica.log.log().purged().map(|(_, index)| index)
            >= replica.state.read().upkeep.cut.map(|cut| cut.index)
    };
    let (cut, began) = (replica.state.read().upkeep.cut, Instant::now());
    let is_followed = || {
        cut.is_some_and(|cut| {
            replica
                .backups
                .is_log_still_needed(replica.log.log(), cut.index, began)
        })
    };
    while !is_purged() && (is_writing() || replica.backups.is_running() || is_followed()) {
        sleep(PERIOD / 20).await;
    }
}

async fn copy(replica: &Replica, term: u64, last_index: u64) -> Result<(), Interrupted> {
    let mut round = CleaningRound::new(replica.live_reader(), last_index);
    let (mut records, mut has_copied) = (0, false);
    let is_urgent = replica.running_erasure_end().is_some() || members::pressure(replica).is_high;
    loop {
        if replica.disk_space.budget(WritePurpose::Copies) == 0 {
            return Err(Interrupted::NoRoom(1));
        }
        let began = Instant::now();
        let turn = replica.cleaner.copy_turn.acquire().await;
        let read = runtime::blocking(move || {
            let proposal = round
                .next_chunk()?
                .map(|chunk| Proposal::from(Upkeep::Chunk(chunk)));
            Ok::<_, Interrupted>((round, proposal))
        });
        let (rest, proposal) = read.await??;
        round = rest;
        match proposal {
            Some(proposal) => {
                replica.disk_space.spend(proposal.payload.len() as u64);
                commit(replica, term, proposal).await?;
            }
            None if has_copied => return Ok(()),
            // The survey counted live bytes here, but there was nothing to copy, so the survey is outdated. Return an
            // error, which makes the caller wait and try again.
            None => return Err(Interrupted::NotCommitted),
        }
        drop(turn);
        has_copied = true;
        let (record_count, usage) = {
            let state = replica.state.read();
            (state.record_count, state.usage())
        };
        if std::mem::replace(&mut records, record_count) != record_count {
            // The more dead bytes there are per live byte, the shorter the pause, so that cleaning keeps up. Each level
            // of `urgency` divides the pause by four.
            let urgency = (usage.dead_bytes / usage.live_bytes.max(1))
                .saturating_sub(1)
                .min(15);
            let urgency = if is_urgent {
                urgency.max(HIGH_URGENCY)
            } else {
                urgency
            };
            sleep((began.elapsed() * (PAUSE_PER_WORK >> (2 * urgency))).min(LONGEST_PAUSE)).await;
        }
    }
}

async fn commit(replica: &Replica, term: u64, proposal: Proposal) -> Result<(), Interrupted> {
    match replica.raft.commit(proposal, term).await {
        ProposalOutcome::Applied(_) => Ok(()),
        _ => Err(Interrupted::NotCommitted),
    }
}
