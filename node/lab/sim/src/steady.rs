//! Waits until the cluster is healthy. Scenarios that inject a single fault do this first.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use wiber_broker::Leader;

use crate::{clients::Clients, cluster::Cluster, count::Count, wait::PROGRESS_TIMEOUT};

/// How long to wait for the aftereffects of earlier faults to end, such as a suspected node or a connection reset that
/// is not noticed yet.
const CALM_PERIOD: Duration = Duration::from_millis(500);

/// Waits until all nodes have followed one leader for a while, and have caught up. Returns the leader's index and term.
pub(crate) async fn wait_for_stable_leader(cluster: &Cluster) -> Option<(usize, u64)> {
    let steady = async {
        loop {
            let (before, committed) = (
                unanimous_leader(cluster),
                cluster.world.oracle().committed_entry_count(),
            );
            sleep(CALM_PERIOD).await;
            let have_all = cluster.hosts.iter().all(|host| {
                host.replica().is_some_and(|replica| {
                    replica.applied_index() + 1 >= committed && replica.state().is_readable()
                })
            });
            if let Some(leader) = before.filter(|_| have_all && before == unanimous_leader(cluster)) {
                return leader;
            }
        }
    };
    timeout(PROGRESS_TIMEOUT, steady).await.ok()
}

/// Returns the index and the term of the leader. Returns `None` unless all nodes follow the same leader.
pub(crate) fn unanimous_leader(cluster: &Cluster) -> Option<(usize, u64)> {
    if !cluster.all_nodes_joined() {
        return None;
    }
    let groups: Option<Vec<_>> = cluster.hosts.iter().map(|host| host.replica()).collect();
    let groups = groups?;
    let leads = |replica: &wiber_broker::Replica| match replica.followed_leader() {
        Leader::Own { term } => Some(term),
        _ => None,
    };
    let leader = groups.iter().position(|replica| leads(replica).is_some())?;
    let (own, term) = (groups[leader].own_id(), leads(&groups[leader])?);
    let follows = |replica: &wiber_broker::Replica| match replica.followed_leader() {
        Leader::Own { .. } => replica.own_id() == own,
        Leader::Other { id, term: of, .. } => id == own && of == term,
        Leader::Unknown => false,
    };
    groups
        .iter()
        .all(|replica| follows(replica))
        .then_some((leader, term))
}

/// Publishes through every node except `absent`, and waits until all messages are acknowledged.
pub(crate) async fn check_progress(cluster: &Cluster, clients: &Clients, absent: Option<usize>) {
    for host in (0..cluster.hosts.len()).filter(|host| Some(*host) != absent) {
        clients.publish_through(host).await;
        cluster.world.count(Count::Progress);
    }
}
