//! The nodes that a client uses. A node's position in the list never changes, so a running command can refer to a node
//! by position even while nodes are added or removed.

use std::sync::{Arc, PoisonError, RwLock, atomic::Ordering::Relaxed};

use tokio::{
    sync::{Mutex, Semaphore, watch},
    time::Instant,
};
use wiber_protocol::{config::NodeSpec, line::Consistency};

use crate::{
    call_link::CallLink,
    dialer::{ConnectionPurpose, Dialer},
    link::Link,
    reasons::Reason,
    spare::IdleConnections,
};

/// A node and the connections to it.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) spec: NodeSpec,
    pub(crate) publishes: Link,
    pub(crate) calls: std::sync::OnceLock<CallLink>,
    /// Lets only one call at a time ask this node to revoke the client's lost connections. Later calls wait, and then
    /// find that the work is already done.
    pub(crate) revocation_turn: Semaphore,
    pub(crate) spare: IdleConnections,
    /// The result and time of the last check whether the node has the newest records. The lock is held during a check.
    pub(crate) has_newest: Mutex<Option<(Result<(), Reason>, Instant)>>,
    strong_reads: Link,
    local_reads: Link,
    /// Whether the client currently uses the node. An unused node stays in the list, so it keeps its connections and
    /// its position if the client uses it again.
    pub(crate) is_used: watch::Sender<bool>,
}

impl Node {
    pub(crate) fn read_link(&self, consistency: Consistency) -> &Link {
        match consistency {
            Consistency::Strong => &self.strong_reads,
            Consistency::Local => &self.local_reads,
        }
    }

    fn is_used(&self) -> bool {
        *self.is_used.borrow()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Nodes(RwLock<Vec<Arc<Node>>>);

impl Nodes {
    /// Uses exactly the nodes in `specs` from now on. Does nothing if `specs` is empty.
    pub(crate) fn set(&self, specs: &[NodeSpec], dialer: &Arc<Dialer>) {
        if specs.is_empty() {
            return;
        }
        let mut nodes = self.0.write().unwrap_or_else(PoisonError::into_inner);
        dialer.set_used_nodes(specs);
        for spec in specs {
            if nodes.iter().any(|node| node.spec == *spec) {
                continue;
            }
            nodes.push(Arc::new(Node {
                spec: spec.clone(),
                publishes: Link::open(spec, dialer, ConnectionPurpose::Changes),
                calls: std::sync::OnceLock::new(),
                revocation_turn: Semaphore::new(1),
                spare: IdleConnections::default(),
                has_newest: Mutex::default(),
                strong_reads: Link::open(spec, dialer, ConnectionPurpose::Reads),
                local_reads: Link::open(spec, dialer, ConnectionPurpose::Reads),
                is_used: watch::Sender::new(true),
            }));
        }
        for node in nodes.iter() {
            node.is_used.send_replace(specs.contains(&node.spec));
        }
    }

    /// Returns the node at this position, even if the client no longer uses that node.
    pub(crate) fn get(&self, at: usize) -> Arc<Node> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner)[at])
    }

    /// Returns the nodes in use.
    pub(crate) fn used_specs(&self) -> Vec<NodeSpec> {
        let nodes = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let used = nodes.iter().filter(|node| node.is_used());
        used.map(|node| node.spec.clone()).collect()
    }

    /// Returns the number of nodes in use.
    pub(crate) fn count(&self) -> usize {
        let nodes = self.0.read().unwrap_or_else(PoisonError::into_inner);
        nodes.iter().filter(|node| node.is_used()).count()
    }

    /// Returns a wrapping count of the records that strong reads have received. If the count changes between two calls,
    /// strong reads are making progress.
    pub(crate) fn strong_read_progress(&self) -> usize {
        let nodes = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let counts = nodes.iter().map(|node| node.strong_reads.records.load(Relaxed));
        counts.fold(0, usize::wrapping_add)
    }

    /// Returns the position of the first node in use, searching from `at` and wrapping around at the end.
    pub(crate) fn first_used_from(&self, at: usize) -> usize {
        let nodes = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let positions = (0..nodes.len()).map(|step| (at + step) % nodes.len());
        let mut used = positions.filter(|at| nodes[*at].is_used());
        used.next().unwrap_or(at)
    }

    /// Returns the position of the used node with this address.
    pub(crate) fn position_of(&self, host: &str, port: u16) -> Option<usize> {
        let nodes = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let is_it = |node: &Arc<Node>| node.is_used() && node.spec.port == port && node.spec.host == host;
        nodes.iter().position(is_it)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClientOptions, outside::SystemEnvironment};

    #[tokio::test]
    async fn the_next_node_is_always_one_in_use() {
        let spec = |id: &str| NodeSpec {
            id: id.into(),
            host: id.into(),
            port: 9101,
        };
        let (nodes, options) = (Nodes::default(), ClientOptions::default());
        let dialer = Dialer::new(options, Arc::new(SystemEnvironment));
        let set = |ids: &[&str]| {
            let specs: Vec<NodeSpec> = ids.iter().map(|id| spec(id)).collect();
            nodes.set(&specs, &dialer);
        };
        set(&["n1", "n2", "n3"]);
        set(&["n1", "n3", "n4"]);
        assert_eq!(nodes.count(), 3);
        assert_eq!(
            [0, 1, 2, 3, 4].map(|at| nodes.first_used_from(at)),
            [0, 2, 2, 3, 0]
        );
        assert_eq!(nodes.get(1).spec.id, "n2", "a command may still refer to it");
        assert_eq!(nodes.position_of("n2", 9101), None);
        set(&[]);
        assert_eq!(nodes.count(), 3);
        set(&["n2"]);
        assert_eq!(
            (nodes.first_used_from(0), nodes.count()),
            (1, 1),
            "n2 is used again"
        );
    }
}
