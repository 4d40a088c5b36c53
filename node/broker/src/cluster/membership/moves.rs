//! Keeps the addresses in the membership up to date, after nodes have moved to other hosts or ports. Closes the links
//! to nodes that were removed.
//!
//! Nodes find each other without these addresses (see [`crate::rpc::addresses`]). But clients, the gateway and nodes of
//! the first release read them.
//!
//! There is one exception. If every member that answers has moved, the leader stores no address until it knows the
//! addresses of all members. This keeps a copy of a whole cluster, started on other machines, from connecting to the
//! original:
//!
//! - A node suspects that it is a copy as long as its actual address differs from its stored address.
//! - If the copy's `cluster.yaml` omits a member, that member's stored address still leads to the original.
//! - Storing the other members' new addresses would end their suspicion, and they would connect to the original.

use std::{sync::Arc, time::Duration};

use wiber_protocol::{ids::RaftId, membership::Member};

use crate::{raft::MembershipId, replica::Replica};

/// The pause between two comparisons of the addresses.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Compares the members' addresses with the stored ones. While this node leads, stores the addresses that have changed.
/// Runs until it is dropped.
pub(crate) async fn run(replica: Arc<Replica>, own: Member) {
    loop {
        let (members, known, leads) = replica.raft.state(|state| {
            let members = state.membership().members;
            (members, state.membership_id(), state.is_leader())
        });
        check_own_address(&replica, &own);
        replica
            .links
            .addresses
            .promote_new_members(|id| members.contains_key(&id));
        // Close the links to non-members, but only while there is a leader. Without one, this node may need links to
        // nodes that are missing from its copy of the membership.
        if leads || replica.hears_leader() {
            let is_member = |name: &str| members.values().any(|member| member.name == name);
            replica.links.close_unneeded(is_member);
        }
        if leads {
            let found = members.into_iter().map(|(id, stored)| {
                let found = address_of(&replica, &own, id, &stored);
                (id, stored, found)
            });
            let changed = changed_addresses(found.collect());
            if !changed.is_empty() {
                store_addresses(&replica, &changed, &known).await;
            }
        }
        replica.await_period(ADDRESS_CHECK_INTERVAL).await;
    }
}

/// Compares this node's address with the one in the membership. Must be called before the node connects to others.
pub(crate) fn check_own_address(replica: &Replica, own: &Member) {
    let stored = replica.raft.state(|state| state.member(replica.own).cloned());
    if let Some(stored) = stored {
        replica.links.addresses.check_own_address(own, &stored);
    }
}

/// Returns the members whose stored address must be replaced. Input and result are `(id, stored address, actual
/// address)`. The actual address is `None` if the member was not found.
fn changed_addresses(members: Vec<(RaftId, Member, Option<Member>)>) -> Vec<(RaftId, Member, Member)> {
    let are_all_found = members.iter().all(|(_, _, found)| found.is_some());
    let mut found = members
        .iter()
        .filter_map(|(_, stored, found)| Some((stored, found.as_ref()?)));
    let may_be_copy = !are_all_found && found.all(|(stored, found)| stored != found);
    if may_be_copy {
        return Vec::new();
    }
    let changed = members
        .into_iter()
        .filter_map(|(id, stored, found)| Some((id, stored, found?)));
    changed.filter(|(_, stored, found)| stored != found).collect()
}

/// Returns the address of this node's connection to the member `id`. Returns `None` unless the node at that address has
/// identified itself as this member.
fn address_of(replica: &Replica, own: &Member, id: RaftId, stored: &Member) -> Option<Member> {
    if id == replica.own {
        return Some(own.clone());
    }
    let connected = replica.links.get(stored)?.connected()?;
    let is_member = connected.hello.raft_id == id;
    is_member.then(|| connected.address.clone())
}

/// Stores the new addresses of members. Each item of `changed` is `(id, stored address, new address)`.
async fn store_addresses(replica: &Replica, changed: &[(RaftId, Member, Member)], known: &MembershipId) {
    let found = changed.iter().map(|(id, _, found)| (*id, found.clone()));
    if let Err(error) = replica.raft.set_addresses(found.collect(), known).await {
        // The change fails if another membership change is in progress, or if this node no longer leads. `run` retries
        // it after `ADDRESS_CHECK_INTERVAL`.
        tracing::debug!(target: "raft", "could not store new addresses of members, trying again: {error}");
        return;
    }
    for (_, stored, Member { name, host, port }) in changed {
        let (old_host, old_port) = (&stored.host, stored.port);
        tracing::info!(target: "raft", "{name} has moved from {old_host}:{old_port} to {host}:{port}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many addresses would be replaced. Each member is given as `(stored port, port at which it was
    /// found)`.
    fn count_replaced_addresses(members: &[(u16, Option<u16>)]) -> usize {
        let at = |port: u16| Member {
            name: "n".into(),
            host: "127.0.0.1".into(),
            port,
        };
        let members = members.iter().zip(1..);
        let members = members.map(|((stored, found), id)| (RaftId(id), at(*stored), found.map(at)));
        changed_addresses(members.collect()).len()
    }

    #[test]
    fn a_possible_copy_stores_no_address_until_it_knows_all() {
        assert_eq!(
            count_replaced_addresses(&[(1, Some(11)), (2, Some(12)), (3, None)]),
            0
        );
        assert_eq!(
            count_replaced_addresses(&[(1, Some(11)), (2, Some(12)), (3, Some(13))]),
            3
        );
        // One member is still at its stored address. That proves this is the original cluster and not a copy, so the
        // moved member's new address is stored.
        assert_eq!(
            count_replaced_addresses(&[(1, Some(11)), (2, Some(2)), (3, None)]),
            1
        );
    }
}
