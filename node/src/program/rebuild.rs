//! `--rebuild`: checks that the cluster does not need the data that the node is about to discard.
//!
//! A rebuilt node joins as a new member, and a majority of the current voters must admit it. Its old identity still
//! counts as a voter, but can no longer vote. So if two of three nodes were rebuilt at the same time, no majority would
//! be left to admit either of them.

use std::{
    collections::BTreeSet,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::bail;
use wiber_folder::{atomic_file::OsFiles, data_dir::IDENTITY_FILE, identity::Identity};
use wiber_net::admin::fetch_statuses;
use wiber_protocol::{
    config::{ClusterConfig, NodeSpec},
    ids::RaftId,
    status::{MemberList, NodeStatus},
};

/// How long to wait for the other nodes, which may still be starting.
const MAX_WAIT: Duration = Duration::from_secs(5);
/// The pause between two status requests to the other nodes.
const PAUSE: Duration = Duration::from_millis(200);

/// Fails if the cluster still needs the data folder of the node `own` in `data_root`. Waits up to `MAX_WAIT` for other
/// nodes that are still starting.
///
/// Succeeds without a check if the identity file is missing or damaged, because the cluster cannot use the data without
/// it.
pub(crate) fn check(data_root: &Path, own: &NodeSpec, config: &ClusterConfig) -> anyhow::Result<()> {
    let path = data_root.join(&own.id).join(IDENTITY_FILE);
    let Ok(Some(identity)) = Identity::load(&path, &own.id, &OsFiles) else {
        return Ok(());
    };
    let Some(cluster) = identity.cluster_id else {
        return Ok(());
    };
    let others = config.nodes.iter().filter(|node| node.id != own.id);
    let others: Vec<NodeSpec> = others.cloned().collect();
    let since = Instant::now();
    loop {
        let mut running: Vec<NodeStatus> = fetch_statuses(&others)?.into_iter().flatten().collect();
        running.retain(|status| status.cluster_id.is_some());
        let checked = if running.is_empty() {
            Err(no_data_source_error(&own.id))
        } else {
            running.retain(|status| status.cluster_id == Some(cluster));
            check_majority_without_node(&own.id, identity.raft_id, &running)
        };
        if checked.is_ok() || since.elapsed() > MAX_WAIT {
            return checked;
        }
        thread::sleep(PAUSE);
    }
}

fn no_data_source_error(id: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "--rebuild: no other node with data answers, so {id} could copy its data from nobody. Start another node first, \
         without --rebuild"
    )
}

/// Returns an error if `raft_id` is a voter, and the `running` nodes of its cluster do not form a majority of the voters.
fn check_majority_without_node(id: &str, raft_id: RaftId, running: &[NodeStatus]) -> anyhow::Result<()> {
    let live: Vec<&NodeStatus> = running.iter().collect();
    let Some(members) = MemberList::newest(&live, &[]) else {
        if let Some(other) = running.first() {
            bail!(
                "--rebuild: {} does not know the members yet, so the cluster may need the data of {id}. Try again when \
                 `wiber status` shows a leader",
                other.id
            );
        }
        return Ok(());
    };
    if members.voters().all(|voter| voter.raft_id != raft_id) {
        return Ok(());
    }
    let live: BTreeSet<RaftId> = running.iter().map(|status| status.raft_id).collect();
    let others = members.voters().filter(|voter| voter.raft_id != raft_id);
    let (live, missing): (Vec<_>, Vec<_>) = others.partition(|voter| live.contains(&voter.raft_id));
    let voters = members.voters().count();
    if live.len() * 2 > voters {
        return Ok(());
    }
    let start = match &missing[..] {
        [] => String::new(),
        missing => {
            let names: Vec<&str> = missing.iter().map(|voter| voter.id.as_str()).collect();
            format!(
                "Start {} first, with its data, or wait until it has joined. ",
                names.join(", ")
            )
        }
    };
    bail!(
        "--rebuild: the cluster needs the data of {id}: without it, {} of {voters} members run, which is no majority. \
         {start}If too much data is lost for good, restart a member that has data with --force-new-cluster",
        live.len()
    )
}

#[cfg(test)]
mod tests {
    use wiber_protocol::{
        ids::ClusterId,
        status::{Formation, MemberStatus, PeerStatus},
    };

    use super::*;

    /// Runs the rebuild check for the node with Raft id 1. `voters` and `running` list the Raft ids of the voters and
    /// of the running nodes.
    fn rebuild(voters: &[u64], running: &[u64]) -> Result<(), String> {
        let member = |id: &u64| MemberStatus {
            id: format!("n{id}"),
            raft_id: RaftId(*id),
            voter: true,
            ..MemberStatus::default()
        };
        let status = |id: &u64| NodeStatus {
            id: format!("n{id}"),
            raft_id: RaftId(*id),
            cluster_id: Some(ClusterId(1)),
            members: voters.iter().map(member).collect(),
            ..NodeStatus::default()
        };
        let running: Vec<NodeStatus> = running.iter().map(status).collect();
        check_majority_without_node("n1", RaftId(1), &running).map_err(|error| error.to_string())
    }

    /// If three nodes start at once and two of them have `--rebuild`, the check must stop those two from both
    /// discarding their data.
    #[test]
    fn a_node_that_is_still_starting_allows_no_rebuild() {
        let starting = NodeStatus {
            id: "n2".to_owned(),
            formation: Formation::Formed,
            peers: vec![PeerStatus::default()],
            ..NodeStatus::default()
        };
        let refused = check_majority_without_node("n1", RaftId(1), &[starting])
            .unwrap_err()
            .to_string();
        assert!(refused.contains("n2 does not know the members yet"), "{refused}");
    }

    #[test]
    fn a_node_is_rebuilt_only_if_the_others_are_a_majority() {
        assert_eq!(rebuild(&[1, 2, 3], &[2, 3]), Ok(()));
        assert_eq!(rebuild(&[1, 2, 3, 4, 5], &[2, 3, 4]), Ok(()));
        // A rebuild is also allowed if n1 was removed from the cluster, or if no node of its cluster runs.
        assert_eq!(rebuild(&[2, 3], &[2]), Ok(()));
        assert_eq!(rebuild(&[1, 2, 3], &[]), Ok(()));
        // n3 runs with a new data folder (Raft id 9), so it is not a voter yet.
        let refused = rebuild(&[1, 2, 3], &[2, 9]).unwrap_err();
        assert!(
            refused.contains("1 of 3 members run") && refused.contains("Start n3 first"),
            "{refused}"
        );
        let refused = rebuild(&[1, 2], &[2]).unwrap_err();
        assert!(
            refused.contains("1 of 2 members run, which is no majority. If"),
            "{refused}"
        );
    }
}
