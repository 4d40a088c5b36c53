//! Chooses the addresses that this node uses to connect to the other nodes.
//!
//! The membership in the log contains an address for each member. That address is wrong if the node has moved, or if
//! its data folder was copied. So this node tries these sources, in this order:
//!
//! 1. the address that the peer announced when it last connected to this node
//! 2. the leader's address, as reported by another node
//! 3. this node's own `cluster.yaml`
//! 4. the membership, but only for a name that is not in `cluster.yaml`, and only once this node has found its own
//!    address in the membership.
//!
//! A node whose log is not open yet does not know which nodes are members. To repair its log, it tries as a last resort
//! any address that was announced under the wanted name. A node with an empty data folder never uses this last resort,
//! because it might belong to a new cluster while reusing an old member's address.
//!
//! A copy of a whole cluster has other addresses in its `cluster.yaml`, so its nodes never connect to the original.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use wiber_protocol::{ids::RaftId, membership::Member};

/// Maximum number of addresses in each of two maps: `announced` (members) and `waiting` (other nodes).
const MAX_ANNOUNCED: usize = 64;

/// The addresses of the other nodes, by name.
#[derive(Debug, Default)]
pub(crate) struct Addresses {
    configured: BTreeMap<String, Member>,
    announced: Mutex<BTreeMap<String, Member>>,
    /// The leader's address as reported by another node. It can be outdated.
    hinted: Mutex<Option<Member>>,
    /// The addresses announced by nodes that are not known to be members yet.
    waiting: Mutex<BTreeMap<RaftId, Member>>,
    /// Whether this node runs at the address that the Raft membership lists for it. False until
    /// [`Self::check_own_address`] has checked that.
    ///
    /// While false, the node ignores the addresses in the membership. It might belong to a copy of a cluster, and those
    /// addresses would lead to the original.
    is_at_home: AtomicBool,
    /// Whether connection attempts also try the addresses in `waiting`, although those nodes are not known to be
    /// members.
    tries_noted: AtomicBool,
}

impl Addresses {
    pub(crate) fn new(configured: &[Member]) -> Self {
        let by_name = |member: &Member| (member.name.clone(), member.clone());
        Self {
            configured: configured.iter().map(by_name).collect(),
            ..Self::default()
        }
    }

    /// Returns the names of the nodes in this node's `cluster.yaml`.
    pub(crate) fn configured(&self) -> impl Iterator<Item = &String> {
        self.configured.keys()
    }

    /// Returns the addresses to try for `member`, the most likely one first. `member` itself carries the address from
    /// the Raft membership or from another node's report.
    pub(crate) fn candidates_for(&self, member: &Member) -> Vec<Member> {
        let configured = self.configured.get(&member.name);
        let stored = (configured.is_none() && self.is_at_home.load(Ordering::Relaxed)).then_some(member);
        let mut found: Vec<Member> = Vec::new();
        let announced = self.announced.lock().get(&member.name).cloned();
        let hinted = self.hinted.lock().clone();
        let said = announced
            .iter()
            .chain(hinted.iter().filter(|hinted| hinted.name == member.name));
        let waiting = self.waiting.lock();
        let tries_noted = self.tries_noted.load(Ordering::Relaxed);
        let noted = waiting
            .values()
            .filter(|noted| tries_noted && noted.name == member.name);
        for address in said.chain(configured).chain(stored).chain(noted) {
            if !found.contains(address) {
                found.push(address.clone());
            }
        }
        found
    }

    /// Stores the leader's address as reported by another node.
    pub(crate) fn record_leader_hint(&self, leader: Member) {
        *self.hinted.lock() = Some(leader);
    }

    /// Remembers the address that a member of the cluster has announced as its own.
    fn announce(&self, member: Member) {
        let mut announced = self.announced.lock();
        if announced.len() >= MAX_ANNOUNCED && !announced.contains_key(&member.name) {
            announced.pop_first();
        }
        announced.insert(member.name.clone(), member);
    }

    /// Stores a member's address, like [`Self::announce`]. Also removes the node from `waiting`, where
    /// [`Self::record_non_member`] put it before it was known to be a member.
    pub(crate) fn announce_as(&self, id: RaftId, member: Member) {
        self.waiting.lock().remove(&id);
        self.announce(member);
    }

    /// Remembers the address of a node that is not known to be a member. The address is used once [`Self::promote_new_members`] finds
    /// that the node has joined.
    pub(crate) fn record_non_member(&self, id: RaftId, member: Member) {
        let mut waiting = self.waiting.lock();
        if waiting.len() >= MAX_ANNOUNCED && !waiting.contains_key(&id) {
            waiting.pop_first();
        }
        waiting.insert(id, member);
    }

    /// Lets [`Self::candidates_for`] fall back on the addresses in `waiting`, whose nodes are not known to be members. The next
    /// [`Self::promote_new_members`] turns the fallback off.
    pub(crate) fn enable_non_member_fallback(&self) {
        self.tries_noted.store(true, Ordering::Relaxed);
    }

    /// Moves the address of each node that has become a member from `waiting` to `announced`, so that connections use
    /// it. Also turns off the fallback to `waiting`.
    pub(crate) fn promote_new_members(&self, is_member: impl Fn(RaftId) -> bool) {
        self.tries_noted.store(false, Ordering::Relaxed);
        let joined = {
            let mut waiting = self.waiting.lock();
            let joined = waiting.extract_if(.., |id, _| is_member(*id));
            joined.map(|(_, member)| member).collect::<Vec<_>>()
        };
        for member in joined {
            self.announce(member);
        }
    }

    /// Sets `is_at_home` if this node's actual address (`own`) equals its address in the membership (`stored`).
    pub(crate) fn check_own_address(&self, own: &Member, stored: &Member) {
        self.is_at_home.store(own == stored, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member_at_port(name: &str, port: u16) -> Member {
        Member {
            name: name.into(),
            host: "127.0.0.1".into(),
            port,
        }
    }

    #[test]
    fn a_configured_node_is_never_reached_at_its_stored_address() {
        let addresses = Addresses::new(&[member_at_port("n1", 1), member_at_port("n2", 2)]);
        assert_eq!(
            addresses.candidates_for(&member_at_port("n2", 902)),
            [member_at_port("n2", 2)]
        );
    }

    #[test]
    fn a_node_that_moved_is_first_looked_for_where_it_said() {
        let addresses = Addresses::new(&[member_at_port("n2", 2)]);
        addresses.announce(member_at_port("n2", 22));
        assert_eq!(
            addresses.candidates_for(&member_at_port("n2", 2)),
            [member_at_port("n2", 22), member_at_port("n2", 2)]
        );
    }

    /// A node announces its own address only once per connection, so a later hint must not overwrite that address.
    #[test]
    fn an_outdated_hint_does_not_replace_what_the_node_said() {
        let addresses = Addresses::new(&[member_at_port("n2", 2), member_at_port("n3", 3)]);
        addresses.announce(member_at_port("n2", 42));
        addresses.record_leader_hint(member_at_port("n2", 32));
        assert_eq!(
            addresses.candidates_for(&member_at_port("n2", 2)),
            [42, 32, 2].map(|port| member_at_port("n2", port))
        );
        assert_eq!(
            addresses.candidates_for(&member_at_port("n3", 3)),
            [member_at_port("n3", 3)]
        );
    }

    #[test]
    fn the_address_of_a_joining_node_counts_once_it_is_a_member() {
        let addresses = Addresses::new(&[member_at_port("n2", 2)]);
        addresses.record_non_member(RaftId(7), member_at_port("n2", 22));
        addresses.promote_new_members(|id| id == RaftId(6));
        assert_eq!(
            addresses.candidates_for(&member_at_port("n2", 2)),
            [member_at_port("n2", 2)]
        );
        addresses.promote_new_members(|id| id == RaftId(7));
        assert_eq!(
            addresses.candidates_for(&member_at_port("n2", 2)),
            [member_at_port("n2", 22), member_at_port("n2", 2)]
        );
    }

    #[test]
    fn a_node_that_repairs_its_log_also_tries_the_address_that_another_node_said() {
        let addresses = Addresses::new(&[member_at_port("n2", 2)]);
        addresses.record_non_member(RaftId(7), member_at_port("n2", 22));
        addresses.record_non_member(RaftId(8), member_at_port("n3", 33));
        assert_eq!(
            addresses.candidates_for(&member_at_port("n2", 2)),
            [member_at_port("n2", 2)]
        );
        addresses.enable_non_member_fallback();
        assert_eq!(
            addresses.candidates_for(&member_at_port("n2", 2)),
            [member_at_port("n2", 2), member_at_port("n2", 22)]
        );
    }

    #[test]
    fn an_address_that_was_noted_earlier_does_not_replace_a_newer_one() {
        let addresses = Addresses::new(&[member_at_port("n2", 2)]);
        addresses.record_non_member(RaftId(7), member_at_port("n2", 2));
        addresses.announce_as(RaftId(7), member_at_port("n2", 22));
        addresses.promote_new_members(|_| true);
        assert_eq!(
            addresses.candidates_for(&member_at_port("n2", 2)),
            [member_at_port("n2", 22), member_at_port("n2", 2)]
        );
    }

    #[test]
    fn stored_addresses_are_used_only_by_a_node_that_has_not_moved() {
        let addresses = Addresses::new(&[member_at_port("n1", 1)]);
        assert!(addresses.candidates_for(&member_at_port("n4", 4)).is_empty());
        addresses.check_own_address(&member_at_port("n1", 1), &member_at_port("n1", 901));
        assert!(addresses.candidates_for(&member_at_port("n4", 4)).is_empty());
        addresses.check_own_address(&member_at_port("n1", 1), &member_at_port("n1", 1));
        assert_eq!(
            addresses.candidates_for(&member_at_port("n4", 4)),
            [member_at_port("n4", 4)]
        );
    }
}
