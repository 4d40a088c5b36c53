//! Cleaning returns the disk space of deleted records, as in a log-structured file system (Rosenblum and Ousterhout,
//! 1992). The leader copies the live records at the start of the log to its end, and then cuts the start off.
//!
//! Each step is a log entry, and the next step follows from the state alone. So a new leader just continues. A cut is
//! proposed only after a new survey has found no live record before it.

mod copy;
mod plan;

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_protocol::upkeep::Upkeep;
use wiber_state::{State, Survey};

use crate::{
    platform::runtime,
    raft::{Decision, Proposal},
    replica::{Replica, leader::Leader},
    write::disk_space::Purpose,
};

pub(crate) use self::{
    copy::Round,
    plan::{Plan, decide},
};

/// How often the leader checks whether cleaning may be worthwhile.
const PERIOD: Duration = Duration::from_secs(1);
/// While clients publish, the pause after a chunk is this multiple of the time that the chunk took. A chunk
/// delays several publishes, and these must be far fewer than the 1 % that decide a p99.
const PAUSE_PER_WORK: u32 = 256;
/// Somebody waits for an erasure. This makes the pause as long as the work.
const ERASING_URGENCY: u64 = 4;
const PAUSE_PER_SURVEY: u32 = 64;
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// The reason why cleaning stopped before it was done.
#[derive(Debug, thiserror::Error)]
enum Interrupted {
    #[error("the entry was not committed")]
    NotCommitted,
    #[error("the disk has no space for copies")]
    DiskFull,
    #[error("cannot read the log: {0}")]
    Io(#[from] std::io::Error),
}

/// The facts that a survey's result depends on. A survey visits every topic, so it waits until these change.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Situation {
    segments: usize,
    expired: Option<u64>,
    unerased: Option<u64>,
    /// The dead bytes, in eighths of a segment.
    dead: u64,
}

impl Situation {
    /// Returns `None` if there is certainly nothing to clean.
    fn of(state: &State) -> Option<Self> {
        let situation = Self {
            segments: state.index.segments().count(),
            unerased: state.upkeep.unerased(),
            expired: state.upkeep.ages.expired.map(|age| age.last_index),
            dead: state
                .usage()
                .dead_bytes
                .div_ceil((state.limits.segment_bytes / 8).max(1)),
        };
        (state.is_format_2() && state.is_complete() && (situation.dead > 0 || situation.unerased.is_some()))
            .then_some(situation)
    }
}

/// Cleans the log while this node is the leader. Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    let (mut clean_in, mut is_reported) = (None, false);
    loop {
        replica.await_period(PERIOD).await;
        let Leader::Own { term } = replica.leader() else {
            continue;
        };
        let situation = Situation::of(&replica.state.read());
        if situation.is_none() || situation == clean_in {
            continue;
        }
        match clean(&replica, term).await {
            Ok(()) => (clean_in, is_reported) = (situation, false),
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

/// Why an erasure does not begin.
#[derive(Debug, thiserror::Error)]
pub enum EraseError {
    #[error("{}", super::log_format::SwitchError::NotLeading)]
    NotLeading,
    #[error("the log does not have format 3 yet; try again")]
    OldFormat,
    #[error("the disk has no space for copies; free some")]
    DiskFull,
    #[error("a large deletion is still in progress; try again")]
    Deleting,
}

impl Replica {
    /// Makes everything that is deleted by now leave the disks. That is done when [`Self::erased_before`] has reached the returned
    /// index on every member. Needs log format 3.
    pub async fn erase(&self) -> Result<u64, EraseError> {
        let Leader::Own { term } = self.leader() else {
            return Err(EraseError::NotLeading);
        };
        if !self.log_format.has_applied(term) {
            return Err(EraseError::NotLeading);
        }
        if self.log_format.current() < 3 {
            return Err(EraseError::OldFormat);
        }
        if self.disk_space.is_full() {
            return Err(EraseError::DiskFull);
        }
        if self.state.read().due_ms() == Some(0) {
            return Err(EraseError::Deleting);
        }
        let attempt = async {
            let _turn = self.copy_turn.acquire().await;
            commit(self, term, Upkeep::Erase.into()).await.ok()?;
            self.state.read().upkeep.erase_index
        };
        tokio::time::timeout(crate::timings::COMMIT_TIMEOUT, attempt)
            .await
            .ok()
            .flatten()
            .ok_or(EraseError::NotLeading)
    }

    /// Returns the index of the first entry of which this node's files may have something.
    pub(crate) async fn erased_before(&self) -> std::io::Result<u64> {
        let log = self.log.log().clone();
        // The log is purged after the index.
        let purged = log.purged().map_or(0, |(_, index)| index);
        Ok(purged.min(runtime::blocking(move || log.first_in_files()).await??))
    }
}

/// Cleans until nothing more is worth it.
async fn clean(replica: &Replica, term: u64) -> Result<(), Interrupted> {
    loop {
        let began = Instant::now();
        let unerased = replica.state.read().upkeep.unerased();
        let mut survey = Survey::new(&replica.state.read());
        while survey.step(&replica.state.read()) {
            tokio::task::yield_now().await;
        }
        let snapshot_bytes = replica.state.read().delta_bytes();
        let segments = survey.finish();
        // Surveys without a result must take only a small part of the leader's time.
        let pause = (began.elapsed() * PAUSE_PER_SURVEY).min(10 * PERIOD);
        let forced = unerased.and_then(|last_index| plan::force(&segments, snapshot_bytes, last_index));
        match forced.or_else(|| decide(&segments, snapshot_bytes)) {
            None => {
                sleep(pause).await;
                return Ok(());
            }
            Some(Plan::Cut(last_index)) => {
                tracing::info!(target: "storage", "cleaning deletes the log up to entry {last_index}");
                commit(replica, term, Upkeep::Cut { last_index }.into()).await?;
                await_deletion(replica).await;
            }
            Some(Plan::Copy(last_index)) => {
                // A round that cannot end would use up the reserve of a full disk and free nothing.
                let round = segments.iter().take_while(|(last, _)| *last <= last_index);
                let live_bytes: u64 = round.map(|(_, usage)| usage.live_bytes).sum();
                if live_bytes >= replica.disk_space.budget(Purpose::Copies) {
                    sleep(pause).await;
                    return Err(Interrupted::DiskFull);
                }
                copy(replica, term, last_index).await?;
            }
        }
    }
}

/// Waits while the snapshot of a cut is written or a backup keeps the log, so that copies do not pile up on the disk.
async fn await_deletion(replica: &Replica) {
    let is_writing = || {
        matches!(
            replica.state.read().index.jobs().1,
            Some(wiber_state::Job::Cut { .. })
        )
    };
    let is_purged = || {
        replica.log.log().purged().map(|(_, index)| index)
            >= replica.state.read().upkeep.cut.map(|cut| cut.index)
    };
    while !is_purged() && (is_writing() || *replica.backups.borrow() > 0) {
        sleep(PERIOD / 20).await;
    }
}

async fn copy(replica: &Replica, term: u64, last_index: u64) -> Result<(), Interrupted> {
    let mut round = Round::new(replica.live_reader(), last_index);
    let (mut records, mut has_copied) = (0, false);
    loop {
        if replica.disk_space.budget(Purpose::Copies) == 0 {
            return Err(Interrupted::DiskFull);
        }
        let began = Instant::now();
        let turn = replica.copy_turn.acquire().await;
        let read = runtime::blocking(move || {
            let proposal = round.next_chunk()?.map(|chunk| Upkeep::Chunk(chunk).into());
            Ok::<_, Interrupted>((round, proposal))
        });
        let (rest, proposal) = read.await??;
        round = rest;
        match proposal {
            Some(proposal) => commit(replica, term, proposal).await?,
            None if has_copied => return Ok(()),
            // The state changed after the survey. The caller waits before it tries again.
            None => return Err(Interrupted::NotCommitted),
        }
        drop(turn);
        has_copied = true;
        let (record_count, usage) = {
            let state = replica.state.read();
            (state.record_count, state.usage())
        };
        if std::mem::replace(&mut records, record_count) != record_count {
            // Each further multiple of the live bytes that is dead divides the pause by four, so that cleaning keeps up.
            let urgency = (usage.dead_bytes / usage.live_bytes.max(1))
                .saturating_sub(1)
                .min(15);
            let urgency = if replica.state.read().upkeep.unerased().is_some() {
                urgency.max(ERASING_URGENCY)
            } else {
                urgency
            };
            sleep((began.elapsed() * (PAUSE_PER_WORK >> (2 * urgency))).min(LONGEST_PAUSE)).await;
        }
    }
}

async fn commit(replica: &Replica, term: u64, proposal: Proposal) -> Result<(), Interrupted> {
    match replica.raft.commit(proposal, term).await {
        Decision::Applied(_) => Ok(()),
        _ => Err(Interrupted::NotCommitted),
    }
}
