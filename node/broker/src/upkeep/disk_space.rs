//! Keeps [`crate::write::disk_space::DiskSpace`] up to date: the reserves of this node, and the space of the followers.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use futures_util::future::join_all;
use wiber_protocol::{
    ids::RaftId,
    membership::Member,
    rpc::{FORMAT_2_FRAMES, Request, Response},
};
use wiber_state::{
    Key, State, Topic,
    mutant::{self, Mutant},
};

use crate::{
    replica::Replica,
    write::disk_space::{PERIOD, UNLIMITED},
};

/// More than the two log entries take that deliver and acknowledge a single message, without the names of its stream and
/// its consumer.
const CONSUMING_BYTES: u64 = 384;

/// The limit of the extra reserve. A larger work queue relies on cleaning, which has space for its copies long before.
const MAX_EXTRA_BYTES: u64 = 1 << 30;

/// Returns the space that it takes to deliver and acknowledge all messages of the work queues one by one.
fn consuming_bytes(state: &State) -> u64 {
    let queues = state
        .streams
        .iter()
        .filter(|(_, stream)| stream.definition.deletes_consumed());
    let of_queues = queues.map(|(name, stream)| {
        let readers = if stream.definition.is_work_queue {
            1
        } else {
            state.consumers.count_in(name).max(1) as u64
        };
        let consumers = state.consumers.of_topic(Key::nats(name.clone(), ""));
        let names = name.len() + consumers.map(|(key, _)| key.name.len()).max().unwrap_or(0);
        let messages = state.topics.get(name).map_or(0, Topic::records);
        readers * messages * (CONSUMING_BYTES + 2 * names as u64)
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
