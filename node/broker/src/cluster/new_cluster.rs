//! `--force-new-cluster`: starts a new cluster from one node, after the old cluster has permanently lost its majority.
//!
//! The node keeps its log and gets a new identity: a new cluster id and a new Raft id. So it can no longer communicate
//! with the members of the old cluster. The node writes the new membership to the log when it opens the log
//! ([`ContinuedLog::founding_entry`]).
//!
//! This is also the only way to give up entries in the middle of a log. New messages then reuse the offsets of the lost
//! messages. Readers can detect the reuse because the cluster id has changed.

mod give_up;
mod losses;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use anyhow::{Context as _, bail};
use rand::Rng;
use wiber_folder::{
    atomic_file::OsFiles,
    data_dir::DataDir,
    identity::{ContinuedLog, Identity, member_from_spec, random_cluster_id},
};
use wiber_net::admin::fetch_statuses;
use wiber_protocol::{
    config::{ClusterConfig, NodeSpec},
    entry::{Entry, EntryKind},
    ids::{ClusterId, LogId, RaftId},
    membership::Membership,
    status::NodeStatus,
};
use wiber_state::StateLimits;
use wiber_storage::{Log, LogOptions, NoObserver, RealDisk, Stamp};

use crate::{index, raft::term_of_vote};

/// Maximum size of one read from the log, in bytes.
const READ_BYTES: usize = 4 << 20;

/// The running members of the old cluster.
type RunningMembers = BTreeMap<RaftId, NodeStatus>;

/// What a stopped node's data folder contains.
struct FolderContents {
    /// The newest membership in the log, committed or not.
    membership: Membership,
    last: LogId,
    /// The newest entry that is known to be committed.
    committed: Option<u64>,
}

/// Gives the data folder of the node `own` a new identity, as the first member of a new cluster. First logs which messages
/// may be missing. Does nothing if an earlier start with `--force-new-cluster` has already changed the identity.
///
/// `given_up` is the value of `--give-up-entry`, and `only_prepares` is the value of `--prepare`. Fails if the old cluster
/// still has a majority.
pub fn force_new_cluster(
    identity: Identity,
    own: &NodeSpec,
    config: &ClusterConfig,
    folder: &DataDir,
    given_up: Option<u64>,
    only_prepares: bool,
    rng: &mut dyn Rng,
) -> anyhow::Result<Identity> {
    let id = &own.id;
    let Some(old_cluster) = identity.cluster_id.filter(|_| identity.log_started) else {
        bail!(
            "--force-new-cluster: {id} has no data to begin a cluster with. Use the option on a node that has data, and \
             start {id} without it"
        );
    };
    let log_cluster = identity.continued_log.map_or(old_cluster, |log| log.cluster_id);
    let options = LogOptions {
        must_exist: true,
        term_of_vote,
        ..LogOptions::new(Stamp {
            cluster: log_cluster.0,
            group: 0,
        })
    };
    let others: Vec<NodeSpec> = config
        .nodes
        .iter()
        .filter(|node| node.id != *id)
        .cloned()
        .collect();
    let founding_index = identity.continued_log.map(|log| log.founding_entry.index);
    let other_entry = given_up.filter(|from| Some(*from) != founding_index);
    // Decide whether the options are a new request, or are left over in the service's command line from an earlier
    // start. A new request has `--prepare`, which is never left there, and names a different entry in
    // `--give-up-entry`.
    let is_new_request = only_prepares && other_entry.is_some();
    let is_repeated = identity.continued_log.is_some_and(|log| log.forced) && !is_new_request;
    // If `--force-new-cluster` is left over from an earlier start, only warn about a failure here: the node must start,
    // so that the other nodes can repair its log.
    let is_cut = match give_up::truncate_damaged_log(folder, &options, given_up, &others) {
        Err(error) if is_repeated => {
            tracing::warn!(target: "node", "{error:#}");
            false
        }
        result => result?,
    };
    if is_repeated && !is_cut {
        tracing::warn!(
            target: "node",
            "ignored --force-new-cluster: an earlier start has already made the new cluster {old_cluster}. Remove the \
             option from the command. It takes effect again after a start without it"
        );
        if let Some(from) = other_entry {
            tracing::warn!(target: "node", "log entry {from} is kept. To give it up, run this command once with --prepare");
        }
        return Ok(identity);
    }
    if let Some(from) = given_up.filter(|_| !is_cut) {
        // Fail if `--give-up-entry` names the entry with which the current cluster began. The operator has probably
        // repeated the command that created this cluster. Giving up that entry would delete everything that the cluster
        // has stored since.
        if other_entry.is_none() {
            bail!(
                "--give-up-entry: cluster {old_cluster} begins with entry {from}, so the former entry {from} is already \
                 given up. Start {id} without both options"
            );
        }
        let FolderContents { membership, last, .. } = read_folder_contents(folder, options.clone())?;
        if let Some((_, running)) = answering_members(&membership, &identity, own, config)?.pop_first() {
            return Err(give_up::still_running_error(&running.id));
        }
        give_up::truncate_intact_log(folder, &options, from, last)?;
    }
    let found = read_folder_contents(folder, options)?;
    let answering = answering_members(&found.membership, &identity, own, config)?;
    ensure_majority_lost(&found.membership, &identity, &answering)?;
    ensure_newest_log(id, found.last, &answering)?;
    report_missing(&found, id, old_cluster, &answering);
    let forced = Identity::for_new_cluster(
        member_from_spec(own),
        others.iter().map(member_from_spec).collect(),
        random_cluster_id(rng),
        ContinuedLog::new(log_cluster, found.last, true),
        rng,
    );
    forced.store(&folder.identity_path(), &OsFiles)?;
    if let Some(new_cluster) = forced.cluster_id {
        tracing::warn!(
            target: "node",
            "{id} is now the only member of the new cluster {new_cluster}. Start the other nodes with --rebuild: they \
             join it and copy its data. Never start them with their old data"
        );
    }
    Ok(forced)
}

/// Reads the data folder of a stopped node.
fn read_folder_contents(folder: &DataDir, options: LogOptions) -> anyhow::Result<FolderContents> {
    let stamp = options.stamp;
    let disk = Arc::new(RealDisk::new());
    let (log, recovered) = Log::open(&folder.log_dir(), options, disk.clone(), Arc::new(NoObserver))?;
    let indexed = index::open(folder.index_dir(), disk, stamp, StateLimits::default(), &log)?.state;
    let (term, index) = log
        .last()
        .context("--force-new-cluster: the log of this node is empty")?;
    if let Some(needed) = indexed.upkeep.cut_entry.filter(|needed| *needed > index) {
        bail!(
            "--force-new-cluster: this node was still copying the cluster's data: its log ends with entry {index}, and \
             its records are complete only with entry {needed}. Use the option on another node, or restore a backup"
        );
    }
    let mut next = indexed.applied.map_or(0, |at| at.index + 1);
    let mut membership = indexed.membership.1;
    while next <= index {
        let entries = log.read(next, u64::MAX, READ_BYTES)?;
        next = entries.last().context("the log ends early")?.index + 1;
        for stored in entries {
            let entry = Entry::decode(stored.bytes)?;
            if entry.kind == EntryKind::Membership {
                membership = Membership::decode(entry.payload())?;
            }
        }
    }
    log.close();
    let committed = recovered.committed.map(|(_, index)| index);
    Ok(FolderContents {
        membership,
        last: LogId { term, index },
        committed: committed.max(indexed.applied.map(|at| at.index)),
    })
}

/// Asks the other members of the old cluster for their status, and returns those that answer. Ignores a process that
/// runs under a member's name but without that member's data.
fn answering_members(
    membership: &Membership,
    identity: &Identity,
    own: &NodeSpec,
    config: &ClusterConfig,
) -> anyhow::Result<RunningMembers> {
    // If the stored membership has another address for this node, the node might belong to a copy of the cluster. The
    // other stored addresses then lead to the original's nodes, which must not count as peers.
    let has_moved = membership.members.get(&identity.raft_id) != Some(&member_from_spec(own));
    let others = membership
        .members
        .iter()
        .filter(|(id, _)| **id != identity.raft_id);
    let asked = others.filter_map(|(id, other)| {
        let stored = || NodeSpec {
            id: other.name.clone(),
            host: other.host.clone(),
            port: other.port,
        };
        let node = config.node(&other.name).cloned();
        Some((*id, node.or_else(|| (!has_moved).then(stored))?))
    });
    let (ids, nodes): (Vec<RaftId>, Vec<NodeSpec>) = asked.unzip();
    let answers = fetch_statuses(&nodes)?;
    let answering = ids.into_iter().zip(answers).filter_map(|(id, status)| {
        let status = status?;
        (status.raft_id == id).then_some((id, status))
    });
    Ok(answering.collect())
}

/// Fails if this node and the answering members form a majority, because the old cluster then needs no replacement.
fn ensure_majority_lost(
    membership: &Membership,
    identity: &Identity,
    answering: &RunningMembers,
) -> anyhow::Result<()> {
    let is_alive = |id: &&RaftId| **id == identity.raft_id || answering.contains_key(id);
    let has_majority = |voters: &BTreeSet<RaftId>| voters.iter().filter(is_alive).count() * 2 > voters.len();
    if answering.is_empty() || !membership.voter_sets.iter().all(has_majority) {
        return Ok(());
    }
    let (id, names) = (&identity.name, join_member_names(answering));
    bail!(
        "--force-new-cluster: {id} and the running members ({names}) are a majority of the cluster, so it needs no \
         replacement: start {id} without the option. Only if the data of {id} shall replace theirs, stop them first"
    );
}

/// Returns an error if a running member's log is newer than this node's log, because the newer log could contain
/// acknowledged messages that this node lacks. `last` is this node's last entry.
///
/// As in an election, logs are compared by term first and by length second: a former leader can have a long log that
/// was never committed.
fn ensure_newest_log(id: &str, last: LogId, answering: &RunningMembers) -> anyhow::Result<()> {
    let ends = answering.values().map(|status| {
        let term = status.terms.last().map(|run| run.term);
        let term = term.or(status.tail.last().map(|entry| entry.term));
        // A member reports no term if all entries of its log are deleted. Assume this node's last term then.
        let end = LogId {
            term: term.unwrap_or(last.term),
            index: status.last_log_index,
        };
        (end, &status.id)
    });
    let Some((end, newer)) = ends.max().filter(|(end, _)| *end > last) else {
        return Ok(());
    };
    bail!(
        "--force-new-cluster: the log of {newer} goes to entry {} of term {}, that of {id} only to entry {} of term {}. \
         Stop {newer} and use the option there. Only if the data of {id} shall be used although it is older, stop {newer} \
         first",
        end.index,
        end.term,
        last.index,
        last.term
    )
}

fn join_member_names(members: &RunningMembers) -> String {
    let names: BTreeSet<&str> = members.values().map(|status| status.id.as_str()).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

/// Logs how the new cluster's messages may differ from those that the old cluster acknowledged.
fn report_missing(found: &FolderContents, id: &str, old_cluster: ClusterId, answering: &RunningMembers) {
    let last = found.last.index;
    tracing::warn!(
        target: "node",
        "--force-new-cluster: making a new cluster of the data of {id}, which ends with log entry {last}. Messages that \
         cluster {old_cluster} acknowledged later are lost, if there were any: they were on the other nodes only"
    );
    if let Some(committed) = found.committed.map(|committed| committed.min(last)) {
        tracing::warn!(
            target: "node",
            "log entry {committed} is the last one known to be committed. Later entries are kept, although their messages may \
             never have been acknowledged"
        );
    }
    if !answering.is_empty() {
        let names = join_member_names(answering);
        tracing::warn!(
            target: "node",
            "{names} still run as members of the old cluster: stop them, and start them with --rebuild"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows_new_cluster(voter_sets: &[&[u64]], answering: &[u64]) -> bool {
        let set = |ids: &&[u64]| ids.iter().copied().map(RaftId).collect();
        let membership = Membership {
            voter_sets: voter_sets.iter().map(set).collect(),
            members: BTreeMap::new(),
        };
        let identity = Identity {
            version: 1,
            name: "n1".to_owned(),
            raft_id: RaftId(1),
            cluster_id: None,
            founding: None,
            awaited: Vec::new(),
            log_started: true,
            continued_log: None,
        };
        let answering = answering.iter().map(|id| (RaftId(*id), status(*id, 0))).collect();
        ensure_majority_lost(&membership, &identity, &answering).is_ok()
    }

    fn status(id: u64, last_log_index: u64) -> NodeStatus {
        NodeStatus {
            id: format!("n{id}"),
            last_log_index,
            ..NodeStatus::default()
        }
    }

    #[test]
    fn the_survivor_with_the_newest_entries_must_be_used() {
        let answering = BTreeMap::from([(RaftId(2), status(2, 40)), (RaftId(3), status(3, 50))]);
        let check = |index| ensure_newest_log("n1", LogId { term: 7, index }, &answering);
        assert!(check(50).is_ok());
        let refused = check(49).unwrap_err().to_string();
        assert!(refused.contains("Stop n3 and use the option there"), "{refused}");
    }

    /// Regression: the long, uncommitted log of a former leader was preferred to acknowledged messages.
    #[test]
    fn a_later_term_is_newer_than_a_longer_log() {
        let mut other = status(2, 40);
        other.terms.push(wiber_protocol::status::TermRun {
            term: 7,
            first_index: 30,
            last_index: 40,
        });
        let answering = BTreeMap::from([(RaftId(2), other)]);
        let check = |term, index| ensure_newest_log("n1", LogId { term, index }, &answering).is_ok();
        assert!(!check(6, 90) && !check(7, 39));
        assert!(check(7, 40) && check(8, 35));
    }

    #[test]
    fn a_new_cluster_is_refused_while_the_old_one_has_a_majority() {
        assert!(allows_new_cluster(&[&[1, 2, 3]], &[]));
        assert!(!allows_new_cluster(&[&[1, 2, 3]], &[2]));
        assert!(allows_new_cluster(&[&[1, 2, 3, 4, 5]], &[2]));
        assert!(!allows_new_cluster(&[&[1, 2, 3, 4, 5]], &[2, 3]));
        // Refused: the other nodes are a majority even without this node, which is not a voter.
        assert!(!allows_new_cluster(&[&[2, 3, 4]], &[2, 3]));
        // Allowed: this node is a copy of a single-node cluster.
        assert!(allows_new_cluster(&[&[1]], &[]));
        // During a change of voters, both the old and the new voters need a majority.
        assert!(allows_new_cluster(&[&[1, 2, 3], &[1, 4, 5]], &[2]));
        assert!(!allows_new_cluster(&[&[1, 2, 3], &[1, 4, 5]], &[2, 4]));
    }
}
