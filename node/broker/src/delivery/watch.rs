//! Removes the group members that have no working connection, so that their records are delivered to other members.
//!
//! - The leader removes the members of a node that is lost or lags too far.
//! - Each node removes the members that are left over from before its restart.
//! - A node that lags too far ends its memberships, so that the clients join at another node.
//!
//! On a full disk, the leader also removes members and pulls that cannot acknowledge, because their timeouts would
//! waste attempts. (Only the workers of queues can still acknowledge, while reserved disk space is left.) The removal
//! comes just before the deadline, and no attempt is counted. Before log format 4, it comes after a member's first
//! timeout.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_protocol::work_op::{Parting, WorkAction};
use wiber_state::{Key, State};

use crate::{
    clock::TICK,
    replica::{Replica, leader::Leader},
    rpc::link::PeerProcessState,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often a node that serves group members checks that it keeps up with the leader.
const LAG_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// On a full disk, the leader removes a group member or a pull this many milliseconds before its records time out.
/// Workers may be unable to answer then, and a timeout would unfairly use up an attempt.
const EARLY_REMOVAL_MS: u64 = 250;

/// Returns the timeout for a silent or lagging node. After this time, the leader removes the group members that are
/// connected to that node.
fn lost_node_timeout(replica: &Replica) -> Duration {
    replica.timings.election_timeout_max * 4
}

/// The leader's observations of a node that serves group members.
#[derive(Clone, Copy)]
struct WatchedNode {
    since: Instant,
    /// `(commit index that the node has not reached yet, when it began to lag behind that index)`.
    lag: (Option<u64>, Instant),
}

type WatchedNodes = BTreeMap<Arc<str>, WatchedNode>;

/// Regularly removes the group members that have no working connection. Runs forever. `node` is the name of this node.
pub(crate) async fn remove_lost(replica: Arc<Replica>, node: String) {
    let (mut applied, mut lagging) = (replica.watermarks.watch_applied(), WatchedNodes::new());
    loop {
        applied.mark_unchanged();
        let is_idle = {
            let consumers = &replica.state.read().consumers;
            consumers.with_members().next().is_none() && consumers.next_wake_ms().is_none()
        };
        if is_idle && applied.changed().await.is_err() {
            return;
        }
        replica
            .await_period(if is_idle { TICK } else { CHECK_INTERVAL })
            .await;
        // Skip this round if the state may be outdated: a member's `Leave` may still be queued or not applied yet.
        if replica.local_members.has_posts() || !replica.is_caught_up() {
            continue;
        }
        let began = Instant::now();
        remove_holders_on_full_disk(&replica);
        // Count an attempt for every record assigned to a lost member, because we cannot tell which of them it
        // received.
        let parting = Parting::Dismissed { sent: u64::MAX };
        for (key, token) in lost_members(&replica, &node, &mut lagging) {
            replica
                .local_members
                .post(&key, WorkAction::Leave { token, parting });
        }
        // Sleep 100 times as long as the check took, so that this task stays cheap even with very many members.
        let pause = began.elapsed() * 100;
        if pause > CHECK_INTERVAL {
            sleep(pause.min(lost_node_timeout(&replica))).await;
        }
    }
}

fn can_ack_on_full_disk(replica: &Replica, state: &State, key: &Key) -> bool {
    state.deletes_consumed(&key.topic) && !replica.disk_space.is_starved()
}

fn remove_holders_on_full_disk(replica: &Replica) {
    let Leader::Own { term } = replica.leader() else {
        return;
    };
    if replica.disk_space.is_full() {
        let (until_ms, parting) = (
            replica.leader_clock.now_ms(term) + EARLY_REMOVAL_MS,
            Parting::Excused,
        );
        let state = replica.state.read();
        let due = state.consumers.holders_due_by(until_ms);
        for (key, token) in due.filter(|(key, _)| !can_ack_on_full_disk(replica, &state, key)) {
            replica
                .local_members
                .post(key, WorkAction::Leave { token, parting });
        }
    }
}

fn lost_members(replica: &Replica, own: &str, lagging: &mut WatchedNodes) -> Vec<(Key, u64)> {
    let members: Vec<_> = {
        let state = replica.state.read();
        let all = state
            .consumers
            .with_members()
            .flat_map(|(key, group)| group.members().map(move |member| (key, member)));
        all.filter_map(|(key, member)| {
            Some((
                key.clone(),
                member.token,
                member.node.clone()?,
                member.is_silent(),
            ))
        })
        .collect()
    };
    let (before, mut verdicts) = (std::mem::take(lagging), BTreeMap::new());
    // Declare other nodes lost only if a majority has recently confirmed this leader. A frozen or isolated leader would
    // see all nodes as lost, and append entries that remove their group members. The next leader could commit those
    // entries.
    let confirmed = replica
        .raft
        .state(|state| state.since_quorum_ack().filter(|_| state.is_leader()));
    let leads = confirmed.is_some_and(|age| age < replica.timings.lease());
    let is_full = leads && replica.disk_space.is_full();
    let lost = members.into_iter().filter(|(key, token, node, is_silent)| {
        let is_gone = if **node == *own {
            !replica.local_members.contains(*token)
        } else {
            leads
                && *verdicts
                    .entry(node.clone())
                    .or_insert_with(|| is_lost(replica, node, before.get(node).copied(), lagging))
        };
        is_gone || (is_full && *is_silent && !can_ack_on_full_disk(replica, &replica.state.read(), key))
    });
    lost.map(|(key, token, ..)| (key, token)).collect()
}

/// Returns whether this leader considers `node` lost: it has left the cluster, refuses connections, or has been silent
/// or behind for too long.
fn is_lost(
    replica: &Replica,
    node: &Arc<str>,
    before: Option<WatchedNode>,
    lagging: &mut WatchedNodes,
) -> bool {
    let (found, committed) = replica.raft.state(|state| {
        let found = state.members().find(|(_, member)| member.name == **node);
        (
            found.map(|(id, member)| (member.clone(), state.match_index(id), state.since_ack(id))),
            state.commit_index(),
        )
    });
    let Some((member, matched, since_ack)) = found else {
        return true;
    };
    let now = Instant::now();
    let lag = before
        .map(|before| before.lag)
        .filter(|(index, _)| matched < *index)
        .unwrap_or((committed, now));
    let since = before.map_or(now, |before| before.since);
    lagging.insert(node.clone(), WatchedNode { since, lag });
    let silence = since_ack.unwrap_or_default().min(now - since);
    let has_ended = replica
        .links
        .get(&member)
        .is_some_and(|link| *link.presence().borrow() == PeerProcessState::Refused);
    has_ended || silence.max(now - lag.1) > lost_node_timeout(replica)
}

/// Disconnects this node's group members if the node has not kept up with the leader for a while. Runs forever.
pub(crate) async fn dismiss_if_behind(replica: Arc<Replica>) {
    let mut failing_since = None;
    // An election can take half of `lost_node_timeout`. Wait longer than that, so that an ordinary election does not
    // disconnect this node's group members.
    let longest = lost_node_timeout(&replica) * 3 / 4;
    loop {
        replica.await_period(LAG_CHECK_INTERVAL).await;
        let began = Instant::now();
        let asked = replica.leader();
        let is_fine = match asked {
            _ if replica.local_members.is_empty() => true,
            Leader::Own { .. } => replica.has_working_leader(),
            Leader::Other { .. } => replica.await_read_index().await.is_ok(),
            Leader::Unknown => false,
        };
        // Clear `failing_since` if the check has passed. Also clear it if a new leader was elected during the check,
        // because the failure then concerns only the old leader.
        if is_fine || ![asked, Leader::Unknown].contains(&replica.leader()) {
            failing_since = None;
        } else if failing_since.get_or_insert(began).elapsed() >= longest {
            replica.local_members.dismiss_all();
        }
    }
}
