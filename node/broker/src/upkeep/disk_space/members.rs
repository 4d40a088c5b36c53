//! Tracks the members' free disk space on the leader, and uses it to control publishing and log cleaning.
//!
//! Publishing continues while a majority has free space. So a member with a full disk falls behind, and cannot even
//! receive the log entries that would free its disk. The leader helps once all records that are not deleted would fit
//! on that disk:
//!
//! - If the missing entries fit into the member's reserved space, the leader permits the member to use that space.
//! - Otherwise the leader removes the oldest missing entries from its own log, so that the member gets a snapshot
//!   instead.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures_util::future::join_all;
use tokio::time::Instant;
use wiber_protocol::{
    ids::RaftId,
    membership::Member,
    rpc::{DiskReport, Request, Response},
};
use wiber_state::mutant::{self, Mutant};

use crate::{
    replica::Replica,
    write::disk_space::{PERIOD, UNLIMITED, WritePurpose},
};

/// How often the leader asks the members for disk reports while space is scarce, the log is changing, and no disk is
/// full yet.
const SCARCE_SPACE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const AMPLE_SPACE_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// What a member with a full disk needs in order to free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SpaceRemedy {
    /// The member only has to wait for cleaning to continue.
    Cleaning,
    /// The member needs permission to use its reserved disk space for receiving entries or a snapshot.
    Permission,
    /// The member needs the leader to delete the start of the leader's log, at least up to this index. The leader then
    /// sends the member a snapshot instead of the missing entries.
    Cut(u64),
}

/// How urgently the members need cleaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CleaningPressure {
    /// Whether a disk is nearly full, so that cleaning is worth almost any cost.
    pub is_high: bool,
    /// Whether a queue is blocked because the disk reserve is used up. Cleaning is then worth any cost.
    pub is_starved: bool,
    /// Set if a member with a full disk needs the start of the log to be deleted, at least up to this entry.
    pub cut: Option<u64>,
}

/// Returns what `member` needs in order to free space. Returns `None` if its disk is not full, or if the live records
/// alone would fill that disk.
fn space_remedy_for(replica: &Replica, member: &DiskReport) -> Option<SpaceRemedy> {
    let (log, step) = (
        &replica.disk_space.log,
        replica.disk_space.min_cleaning_step_bytes(),
    );
    if !member.is_full() || member.log_bytes < step {
        return None;
    }
    let (live_bytes, cut, cut_entry) = {
        let state = replica.state.read();
        (state.usage().live_bytes, state.upkeep.cut, state.upkeep.cut_entry)
    };
    if member.capacity_bytes < live_bytes + live_bytes / 50 + step / 4 {
        return None;
    }
    let lag_bytes = log
        .file_bytes()
        .saturating_sub(log.bytes_before(member.end_index));
    Some(if gets_snapshot(replica, member) {
        SpaceRemedy::Permission
    } else if cut.is_some_and(|cut| cut.index >= member.end_index) {
        // The leader has committed the deletion of the next entry that this member needs, but has not carried it out
        // yet. The member must wait for that, or it would get the old entries instead of a snapshot.
        SpaceRemedy::Cleaning
    } else if lag_bytes > member.spare_bytes.saturating_sub(step).max(step / 4) {
        SpaceRemedy::Cut(member.end_index)
    } else if cut_entry >= Some(member.end_index) {
        SpaceRemedy::Permission
    } else {
        SpaceRemedy::Cleaning
    })
}

fn committed_bytes_from(replica: &Replica, index: u64) -> u64 {
    let log = &replica.disk_space.log;
    (log.bytes_before(replica.applied_index() + 1)).saturating_sub(log.bytes_before(index))
}

fn gets_snapshot(replica: &Replica, member: &DiskReport) -> bool {
    let purged = replica.disk_space.log.purged();
    purged.is_some_and(|(_, index)| index >= member.end_index)
}

/// Returns whether the entries that `member` lacks would use up its reserved disk space. If so, the leader should send
/// a snapshot instead, so that the member still has its reserve to install the snapshot.
///
/// `is_needed` is true if the cluster has no majority without this member. In that case, the space that the member has
/// set aside for its next snapshot also counts as available for the entries.
fn is_too_far_behind(replica: &Replica, member: &DiskReport, is_needed: bool) -> bool {
    let (space, log) = (&replica.disk_space, &replica.disk_space.log);
    let lag_bytes = committed_bytes_from(replica, member.end_index);
    let spare_bytes = if member.is_full() && is_needed {
        member.spare_bytes + replica.index.request_snapshot_space(&replica.state.read())
    } else if member.is_full() {
        member.spare_bytes + space.promised_bytes.load(Relaxed)
    } else {
        member.room_bytes().saturating_add(log.reserve_bytes())
    };
    // `end_index` is 0 if the member's version is too old to report it. Such a member never counts as too far behind.
    member.end_index > 0 && !gets_snapshot(replica, member) && lag_bytes > spare_bytes
}

/// Returns how urgently cleaning is needed, judging by the members' last reports.
pub(crate) fn pressure(replica: &Replica) -> CleaningPressure {
    if mutant::is_broken(Mutant::NoRoomToConsume) {
        // A deliberate bug for the simulation: never report that cleaning is urgent. This imitates a log so large that
        // using up the reserve, less than 1% of its size, does not trigger cleaning.
        return CleaningPressure::default();
    }
    let space = &replica.disk_space;
    let others = space.of_members.lock().clone();
    let mut pressure = CleaningPressure {
        is_high: space.is_full(),
        is_starved: space.is_starved() && !mutant::is_broken(Mutant::StarvedQueueIgnored),
        cut: None,
    };
    for report in others.iter().map(|(_, report)| report).chain([&space.report()]) {
        let help = space_remedy_for(replica, report);
        let is_nearly_full = !report.is_full()
            && space.is_scarce(report.room_bytes())
            && report.room_bytes() < report.capacity_bytes / 16;
        pressure.is_high |= is_nearly_full || help.is_some();
        if let Some(SpaceRemedy::Cut(index)) = help {
            pressure.cut = pressure.cut.max(Some(index));
        }
    }
    pressure
}

/// Returns how many bytes of live records the log cleaning can copy now.
///
/// While clients can still publish, the copies must not fill any member's disk. Once full disks have stopped
/// publishing, the copies can use only the part of the reserved space that is set aside for `WritePurpose::Copies`.
pub(crate) async fn room_for_copies(replica: &Replica) -> u64 {
    let space = &replica.disk_space;
    if space.is_full() || space.log_file_size_limit().is_some() {
        request_all_disk_reports(replica, false).await;
    }
    if space.is_full() {
        return space.budget(WritePurpose::Copies);
    }
    let (own, others) = (space.report(), space.of_members.lock());
    // Divide the free space by the number of members, because they may share one disk.
    let count = others.len() as u64 + 1;
    let reports = others.iter().map(|(_, report)| report).chain([&own]);
    let rooms = reports
        .filter(|report| !report.is_full())
        .map(|report| report.copy_bytes + report.room_bytes() / count);
    rooms.min().unwrap_or(0)
}

/// Returns the names of the members whose disks are full.
pub(crate) async fn members_with_full_disks(replica: &Replica) -> Vec<String> {
    request_all_disk_reports(replica, false).await;
    let mut reports = replica.disk_space.of_members.lock().clone();
    reports.push((replica.own, replica.disk_space.report()));
    let full = reports.iter().filter(|(_, report)| report.is_full());
    let members = replica.raft.state(|state| state.membership()).members;
    let mut names: Vec<_> = full
        .filter_map(|(id, _)| Some(members.get(id)?.name.clone()))
        .collect();
    names.sort();
    names
}

/// Returns the members that are suitable successors for this leader, whose disk is full. A member is suitable if its
/// disk is not full. If all disks are full, a member is suitable if it has at least `min_cleaning_step_bytes` more
/// reserve left than this leader.
pub(crate) async fn members_with_more_space(replica: &Replica) -> Vec<RaftId> {
    request_all_disk_reports(replica, false).await;
    let space = &replica.disk_space;
    let (own, reports) = (space.report(), space.of_members.lock());
    let least_bytes = if reports.iter().all(|(_, report)| report.is_full()) {
        own.spare_bytes.saturating_add(space.min_cleaning_step_bytes())
    } else {
        UNLIMITED
    };
    let better = reports
        .iter()
        .filter(|(_, report)| report.spare_bytes >= least_bytes);
    better.map(|(id, _)| *id).collect()
}

/// Regularly asks the members for their disk reports while this node leads. Runs forever.
pub(super) async fn poll_disk_reports(replica: &Replica) {
    let space = &replica.disk_space;
    let (mut earlier_last, mut was_full) = (None, false);
    // When the members were last asked, and where the log ended then.
    let mut asked: Option<(Instant, Option<u64>)> = None;
    loop {
        replica.await_period(PERIOD).await;
        let (leads, committed, last, has_laggard) = replica.raft.state(|state| {
            let committed = state.commit_index();
            let lags = |(id, _)| id != replica.own && state.match_index(id) < committed;
            (
                state.is_leader(),
                committed,
                state.last_log_index(),
                state.members().any(lags),
            )
        });
        let is_full = space.is_full();
        if is_full {
            space.note_full();
        }
        if leads {
            let is_stalled = committed < earlier_last;
            let has_full_member = space.of_members.lock().iter().any(|(_, report)| report.is_full());
            let is_due = asked.is_none_or(|(at, end)| {
                let pause = space
                    .log_file_size_limit()
                    .map_or(AMPLE_SPACE_POLL_INTERVAL, |_| SCARCE_SPACE_POLL_INTERVAL);
                (has_laggard || end != last) && at.elapsed() >= pause
            });
            if is_due || is_full || was_full || is_stalled || has_full_member {
                request_all_disk_reports(replica, is_stalled).await;
                asked = Some((Instant::now(), last));
            }
        } else {
            space.set_majority_spare_bytes(UNLIMITED, space.spent_bytes());
            space.of_members.lock().clear();
            asked = None;
        }
        (earlier_last, was_full) = (last, is_full);
    }
}

async fn request_all_disk_reports(replica: &Replica, is_stalled: bool) {
    let space = &replica.disk_space;
    let (membership, is_full) = (replica.raft.state(|state| state.membership()), space.is_full());
    let (earlier, spent_before) = (space.of_members.lock().clone(), space.spent_bytes());
    let others = membership.members.iter().filter(|(id, _)| **id != replica.own);
    let lacks_member = is_stalled && earlier.len() + 1 < membership.members.len();
    let asked = others.map(|(id, member)| {
        let known = earlier.iter().find(|(of, _)| of == id);
        let spends_reserve = match known {
            Some((_, report)) if space_remedy_for(replica, report) == Some(SpaceRemedy::Permission) => true,
            Some((_, report)) => is_full && !is_too_far_behind(replica, report, lacks_member),
            None => {
                let end_index = replica
                    .raft
                    .state(|state| state.match_index(*id))
                    .map_or(0, |index| index + 1);
                is_full && committed_bytes_from(replica, end_index) <= space.min_cleaning_step_bytes()
            }
        };
        async move {
            Some((
                *id,
                request_disk_report(replica, *id, member, spends_reserve).await?,
            ))
        }
    });
    let answers: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    let spare_of = |id: &RaftId| {
        let answer = answers.iter().find(|(of, _)| of == id);
        // The leader sends no report to itself, so treat its free space as unlimited here. The leader checks its own
        // disk separately, whenever it computes a budget.
        answer.map_or((*id == replica.own).then_some(UNLIMITED), |(_, report)| {
            Some(report.spare_bytes)
        })
    };
    let of_sets = membership.voter_sets.iter().map(|voters| {
        let mut sizes: Vec<u64> = voters.iter().filter_map(spare_of).collect();
        sizes.sort_unstable();
        sizes.into_iter().nth_back(voters.len() / 2)
    });
    // The estimate of the majority's free space could be too low if a member has not answered. In that case, keep the
    // previous estimate as long as commits still succeed.
    let is_certain = is_full || is_stalled || answers.len() + 1 >= membership.members.len();
    if let Some(spare_bytes) = of_sets.min().flatten().filter(|_| is_certain) {
        space.set_majority_spare_bytes(spare_bytes, spent_before);
    }
    *space.of_members.lock() = answers;
}

async fn request_disk_report(
    replica: &Replica,
    id: RaftId,
    member: &Member,
    spends_reserve: bool,
) -> Option<DiskReport> {
    let link = replica.links.get(member)?;
    link.connected()?;
    let request = Request::DiskReport { spends_reserve };
    match link.call(request, Some(id), replica.timings.comparison).await {
        Ok(Response::DiskReport(report)) => Some(report),
        _ => None,
    }
}
