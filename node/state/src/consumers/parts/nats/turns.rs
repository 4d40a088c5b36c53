//! The order in which nodes should get a consumer's next messages.
//!
//! The leader learns of a new message first, so its clients would get all messages of a quiet stream. To prevent this,
//! nodes take turns: the further back a node is in the order, the longer it waits before it requests messages. The
//! order has no other effect.

use std::sync::Arc;

/// Maximum number of nodes in `NodeRotation`. If another node is added, the node at the front is forgotten.
const MAX_NODES: usize = 16;
/// Nodes take turns to get messages. A node that misses this many turns in a row is dropped, because its clients have
/// probably left.
const MAX_MISSED_TURNS: u64 = 2;

/// The nodes that have asked for messages, as `(node, missed turns)`. The first node has the next turn.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeRotation(pub(crate) Vec<(Arc<str>, u64)>);

impl NodeRotation {
    /// Returns how many nodes get their turn before `node`.
    pub fn nodes_ahead_of(&self, node: &str) -> usize {
        self.position(node).unwrap_or(0)
    }

    /// Returns the number of nodes that want messages, including `node`.
    pub fn count_including(&self, node: &str) -> usize {
        self.0.len() + usize::from(self.position(node).is_none())
    }

    pub fn contains(&self, node: &str) -> bool {
        self.position(node).is_some()
    }

    /// Records that `node` has asked for messages. A new node gets the next turn. If the node received messages
    /// (`is_served`), it goes to the back of the line, and each node that it overtook has missed a turn.
    pub(crate) fn record_request(&mut self, node: &Arc<str>, is_served: bool) {
        let at = self.position(node).unwrap_or_else(|| {
            self.0.drain(..(self.0.len() + 1).saturating_sub(MAX_NODES));
            self.0.insert(0, (node.clone(), 0));
            0
        });
        self.0[at].1 = 0;
        if is_served {
            self.0[..at].iter_mut().for_each(|(_, missed)| *missed += 1);
            self.0[at..].rotate_left(1);
            self.0.retain(|(_, missed)| *missed < MAX_MISSED_TURNS);
        }
    }

    fn position(&self, node: &str) -> Option<usize> {
        self.0.iter().position(|(name, _)| **name == *node)
    }
}
