//! Spends the log's reserved space on entries that can free a full disk: changes that delete records, consuming a work
//! queue, and cleaning.
//!
//! A log has no gaps, so a full follower needs all earlier records before such an entry. It can afford them only if no
//! new ones follow. So a leader whose commits stall asks the followers for their space. If it has no majority with space,
//! it refuses new records and tells the followers, which then accept everything that it sends.
//!
//! Consuming a message can take more space than the message frees, and space returns only in whole segments. So no fixed
//! reserve lasts for every work queue. Each node reserves extra space for every message that waits in one.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_protocol::{
    ids::RaftId,
    membership::Member,
    rpc::{FORMAT_2_FRAMES, Request, Response},
};
use wiber_state::{
    State, Topic,
    mutant::{self, Mutant},
};
use wiber_storage::Log;

use crate::{replica::Replica, timings::Timings};

/// How often the leader checks whether commits stall, and asks the followers while they do or disks are full.
const PERIOD: Duration = Duration::from_millis(250);
/// The spare bytes of a disk that is not full.
const UNLIMITED: u64 = u64::MAX;
/// More than the two log entries take that deliver and acknowledge a single message, without the names of its stream and
/// its consumer.
const CONSUMING_BYTES: u64 = 384;
/// The limit of the extra reserve. A larger work queue relies on cleaning, which has space for its copies long before.
const MAX_EXTRA_BYTES: u64 = 1 << 30;

/// A use of the reserved space. Each purpose leaves space for the more urgent ones below it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// The deliveries and acknowledgements of a work queue.
    Consuming,
    Copies,
    Expiry,
    TopicChange,
    /// The entries of a leader that refuses new records. The rest is for elections and cuts.
    Replication,
}

impl Purpose {
    /// Returns how many sixteenths of the log's reserve the purpose leaves.
    fn kept_sixteenths(self) -> u64 {
        match self {
            Self::Consuming => 8,
            Self::Copies => 4,
            Self::Expiry => 3,
            Self::TopicChange => 2,
            Self::Replication => 1,
        }
    }
}

/// The space for new log entries.
pub struct DiskSpace {
    log: Log,
    /// The space that the log reserves for consuming the work queues.
    extra_bytes: AtomicU64,
    /// While this node leads, the spare bytes that a majority has.
    of_majority: Mutex<u64>,
    /// The leader that refuses new records, and until when this node relies on that.
    refusing_leader: Mutex<Option<(RaftId, Instant)>>,
}

impl DiskSpace {
    pub(crate) fn new(log: Log) -> Self {
        Self {
            log,
            extra_bytes: AtomicU64::new(0),
            of_majority: Mutex::new(UNLIMITED),
            refusing_leader: Mutex::new(None),
        }
    }

    /// Returns whether this leader must refuse new records.
    pub(crate) fn is_full(&self) -> bool {
        self.spare_bytes() < UNLIMITED
    }

    /// Returns how many bytes may still be appended for `purpose`.
    pub(crate) fn budget(&self, purpose: Purpose) -> u64 {
        let mut kept_bytes = self.log.reserve_bytes() / 16 * purpose.kept_sixteenths();
        if matches!(purpose, Purpose::Copies) {
            kept_bytes += self.extra_bytes.load(Relaxed);
        }
        self.spare_bytes().saturating_sub(kept_bytes)
    }

    /// Returns how many bytes of any entries this follower accepts from `leader` on a full disk.
    pub(crate) fn budget_of(&self, leader: RaftId) -> u64 {
        if self.is_refusing(leader) {
            self.budget(Purpose::Replication)
        } else {
            0
        }
    }

    /// Returns whether `leader` accepts records for which this follower has no space.
    pub(crate) fn is_left_behind_by(&self, leader: RaftId) -> bool {
        !self.log.has_disk_space() && !self.is_refusing(leader)
    }

    fn is_refusing(&self, leader: RaftId) -> bool {
        let refusing = *self.refusing_leader.lock();
        refusing.is_some_and(|(id, until)| id == leader && Instant::now() < until)
    }

    /// Answers [`Request::DiskSpace`].
    pub(crate) fn answer(&self, leader: RaftId, refuses_records: bool, timings: &Timings) -> Response {
        let until = Instant::now() + 2 * (PERIOD + timings.comparison);
        *self.refusing_leader.lock() = refuses_records.then_some((leader, until));
        Response::DiskSpace {
            spare_bytes: self.own_spare_bytes(),
        }
    }

    fn spare_bytes(&self) -> u64 {
        self.own_spare_bytes().min(*self.of_majority.lock())
    }

    fn own_spare_bytes(&self) -> u64 {
        if self.log.has_disk_space() {
            return UNLIMITED;
        }
        self.log.spare_bytes().saturating_sub(self.log.unflushed_bytes())
    }
}

/// Returns the space that it takes to deliver and acknowledge all messages of the work queues one by one.
fn consuming_bytes(state: &State) -> u64 {
    let queues = state
        .streams
        .iter()
        .filter(|(_, stream)| stream.definition.is_work_queue);
    let of_queues = queues.map(|(name, stream)| {
        let names = name.len() + stream.consumers.keys().map(|name| name.len()).max().unwrap_or(0);
        let messages = state.topics.get(name).map_or(0, Topic::records);
        messages * (CONSUMING_BYTES + 2 * names as u64)
    });
    of_queues.sum()
}

/// Adjusts the reserves of the log and the index, and keeps track of the followers' space while this node leads. Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    let space = &replica.disk_space;
    let (mut earlier_last, mut was_full) = (None, false);
    loop {
        if !mutant::is_broken(Mutant::NoRoomToConsume) {
            let extra_bytes = consuming_bytes(&replica.state.read()).min(MAX_EXTRA_BYTES);
            space.extra_bytes.store(extra_bytes, Relaxed);
            space.log.reserve_extra(extra_bytes);
        }
        replica.index.expect(&replica.state.read());
        replica.await_period(PERIOD).await;
        let (leads, committed, last) = replica
            .raft
            .state(|state| (state.is_leader(), state.commit_index(), state.last_log_index()));
        let is_full = space.is_full();
        if !leads {
            *space.of_majority.lock() = UNLIMITED;
        } else if (is_full || was_full || committed < earlier_last)
            && let Some(spare_bytes) = ask_members(&replica, is_full).await
        {
            *space.of_majority.lock() = spare_bytes;
        }
        (earlier_last, was_full) = (last, is_full);
    }
}

/// Returns the spare bytes that a majority has, or `None` if no majority answers.
async fn ask_members(replica: &Replica, refuses_records: bool) -> Option<u64> {
    let membership = replica.raft.state(|state| state.membership());
    let asked = membership
        .members
        .iter()
        .map(|(id, member)| async move { Some((*id, ask(replica, *id, member, refuses_records).await?)) });
    let answers: BTreeMap<RaftId, u64> = join_all(asked).await.into_iter().flatten().collect();
    let of_sets = membership.voter_sets.iter().map(|voters| {
        let mut spare: Vec<u64> = voters.iter().filter_map(|id| answers.get(id).copied()).collect();
        spare.sort_unstable();
        spare.into_iter().nth_back(voters.len() / 2)
    });
    of_sets.min().flatten()
}

async fn ask(replica: &Replica, id: RaftId, member: &Member, refuses_records: bool) -> Option<u64> {
    // The leader's own disk is checked at each use.
    if id == replica.own {
        return Some(UNLIMITED);
    }
    let link = replica.links.get(member)?;
    if link.connected()?.frames() < FORMAT_2_FRAMES {
        return Some(UNLIMITED);
    }
    match link
        .call(
            Request::DiskSpace { refuses_records },
            Some(id),
            replica.timings.comparison,
        )
        .await
    {
        Ok(Response::DiskSpace { spare_bytes }) => Some(spare_bytes),
        _ => None,
    }
}
