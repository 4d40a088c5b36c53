//! Tracks the NATS addresses of the other cluster members. Each node announces its own addresses. So the list follows
//! membership changes, and omits a node that is about to stop.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;
use wiber_protocol::config::NodeEntry;

use super::Port;

/// A node's announcement to the other nodes: its NATS addresses, and whether it keeps up with a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Presence {
    pub address: Option<String>,
    pub websocket: Option<String>,
    /// Whether the node keeps up with a leader. Only then can it deliver messages to the clients of other nodes.
    pub is_fit: bool,
}

/// The other members by name.
pub(super) type Directory = BTreeMap<String, Presence>;

impl Presence {
    pub(super) fn from_node_entry(node: &NodeEntry) -> Self {
        Self {
            address: node.nats.map(|port| node.address(port)),
            websocket: node.nats_websocket.map(|port| node.address(port)),
            is_fit: false,
        }
    }
}

impl Port {
    /// Keeps this node's announced `Presence` and its list of the other nodes' NATS addresses up to date. Runs until
    /// the engine stops.
    pub(super) async fn maintain_directory(&self) {
        let (node, hub, lame_duck) = (&self.node, &self.hub, &self.info.lame_duck);
        let (mut presences, mut fitness) = (hub.presences.subscribe(), node.standing.watch_check_failure());
        let (own_id, mut members) = node.members().await;
        loop {
            let is_leaving = lame_duck.is_cancelled();
            let own = Presence {
                is_fit: !*fitness.borrow_and_update(),
                ..if is_leaving {
                    Presence::default()
                } else {
                    self.info.own.clone()
                }
            };
            let told = presences.borrow_and_update().clone();
            // Use the entry in `cluster.yaml` for a node that has not announced its presence yet, or that runs an earlier
            // release.
            let known = members.iter().filter_map(|(id, member)| {
                let presence = told.get(id).or(self.info.configured.get(&member.name))?;
                Some((
                    member.name.clone(),
                    Presence {
                        is_fit: false,
                        ..presence.clone()
                    },
                ))
            });
            let known: Directory = known.collect();
            // Update the directory only once the cluster has formed. Before that, keep the entries from `cluster.yaml`,
            // because nothing else is known.
            if node.has_voters() {
                hub.directory
                    .send_if_modified(|old| std::mem::replace(old, known) != *old);
            }
            {
                let mut router = hub.router.lock();
                router.set_presence(&json!(own).to_string());
                let seniors = told.range(..own_id).filter(|(_, presence)| presence.is_fit);
                router.seniors = seniors.map(|(id, _)| *id).collect();
            }
            hub.subscribed.notify_waiters();
            tokio::select! {
                biased;
                () = lame_duck.cancelled(), if !is_leaving => {}
                _ = presences.changed() => {}
                _ = fitness.changed() => {}
                changed = node.await_other_members(&members) => match changed {
                    Some(changed) => members = changed,
                    None => return,
                },
            }
        }
    }
}
