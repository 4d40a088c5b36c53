//! The connections to all peers. A connection is opened when it is first used, and all callers share it.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use wiber_protocol::{ids::RaftId, membership::Member, rpc::Hello};

use super::{addresses::Addresses, link::Link, local_node::LocalNode};
use crate::platform::transport::Transport;

/// This node's links, one per peer name. There are only a few, because the names come only from the configuration and
/// the membership.
pub(crate) struct Links {
    local: Arc<LocalNode>,
    pub transport: Arc<dyn Transport>,
    stop: CancellationToken,
    pub addresses: Arc<Addresses>,
    by_name: Mutex<BTreeMap<String, Link>>,
}

impl Links {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        transport: Arc<dyn Transport>,
        stop: CancellationToken,
        addresses: Arc<Addresses>,
    ) -> Self {
        Self {
            local,
            transport,
            stop,
            addresses,
            by_name: Mutex::new(BTreeMap::new()),
        }
    }

    /// Returns the handshake message that describes this node on a new connection.
    pub(crate) fn hello(&self) -> Hello {
        self.local.hello()
    }

    /// Returns the link to the node with the name of `member`. A new link starts to connect at once.
    pub(crate) fn link_to(&self, member: &Member) -> Link {
        let mut links = self.by_name.lock();
        if let Some(link) = links.get(&member.name) {
            link.store_address(member);
            return link.clone();
        }
        let link = Link::start(
            member.clone(),
            self.local.clone(),
            self.transport.clone(),
            self.addresses.clone(),
            self.stop.clone(),
        );
        links.insert(member.name.clone(), link.clone());
        link
    }

    /// Returns the link to the node with the name of `member` if it exists.
    pub(crate) fn get(&self, member: &Member) -> Option<Link> {
        self.by_name.lock().get(&member.name).cloned()
    }

    /// Returns whether this node is connected to the member `id`. Returns false if the connected process has the
    /// member's name but another data folder, and so another Raft id.
    pub(crate) fn reaches(&self, id: RaftId, member: &Member) -> bool {
        let connected = self.get(member).and_then(|link| link.connected());
        connected.is_some_and(|connected| {
            // Accept a missing cluster id, because the peer may have connected before it joined.
            let is_own = |cluster| Some(cluster) == self.local.identity.ids().0;
            connected.hello.raft_id == id && connected.hello.cluster.is_none_or(is_own)
        })
    }

    /// Closes the links to the nodes that `is_needed` rejects.
    ///
    /// A link that is still in use stays open, so that a second link to the same node is never created. With two links,
    /// the nodes could compare their logs on the first link, while the Raft engine waits forever for that comparison on
    /// the second.
    pub(crate) fn close_unneeded(&self, is_needed: impl Fn(&str) -> bool) {
        let mut links = self.by_name.lock();
        links.retain(|name, link| is_needed(name) || link.is_shared());
    }

    /// Returns the current address of `member`: the address of the open connection, or else the address that this node
    /// would try first. `None` if this node has no usable address for the member.
    pub(crate) fn current_address(&self, member: &Member) -> Option<Member> {
        let connected = self.get(member).and_then(|link| link.connected_to());
        connected.or_else(|| self.addresses.candidates_for(member).into_iter().next())
    }

    /// Returns the id of the cluster that this node is in.
    pub(crate) fn cluster_id(&self) -> Option<wiber_protocol::ids::ClusterId> {
        self.local.identity.ids().0
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::Path;

    use tokio::sync::watch;
    use wiber_folder::{atomic_file::DiskFiles, identity::Identity};
    use wiber_memory_disk::MemoryDisk;
    use wiber_protocol::config::{FileSummary, NetworkKind};

    use super::*;
    use crate::{
        clock::{ClusterClock, Lamport, SystemClock},
        observe::trace::Trace,
        platform::transport::Connecting,
        rpc::{peer_formats::PeerFormats, shared_identity::SharedIdentity},
        timings::Timings,
    };

    /// A transport that never establishes a connection.
    struct NoNetwork;

    impl Transport for NoNetwork {
        fn connect<'a>(&'a self, _member: &'a Member) -> Connecting<'a> {
            Box::pin(std::future::pending())
        }
    }

    pub(crate) fn member_named(name: &str) -> Member {
        Member {
            name: name.into(),
            host: "127.0.0.1".into(),
            port: 9101,
        }
    }

    /// Returns the links of the node n1, which never reaches another node.
    pub(crate) fn links() -> Links {
        let files = DiskFiles(Arc::new(MemoryDisk::new()));
        let clock = Arc::new(SystemClock::new());
        let cluster_clock = ClusterClock::standalone(clock.clone());
        let lamport = Lamport::open_threadless(Path::new("/lamport"), files.clone()).expect("a clock");
        let lamport = Arc::new(lamport);
        let identity = Identity {
            version: 1,
            name: "n1".into(),
            raft_id: RaftId(1),
            cluster_id: None,
            founding: None,
            awaited: Vec::new(),
            log_started: false,
            continued_log: None,
        };
        let local = LocalNode {
            member: member_named("n1"),
            run: 1,
            max_format: wiber_protocol::rpc::MaxFormat::own(None),
            peer_formats: PeerFormats::default(),
            agreement: crate::agreement::ConfigAgreement::new(FileSummary::default(), false),
            rejected: watch::Sender::new(None),
            identity: SharedIdentity::new(identity, "/identity".into(), Arc::new(files)),
            clock,
            cluster_clock: cluster_clock.clone(),
            lamport: lamport.clone(),
            trace: Trace::new("n1".into(), 0, cluster_clock, lamport, 1),
            counters: Arc::default(),
            timings: Timings::for_network(NetworkKind::Lan),
        };
        let (stop, addresses) = (
            CancellationToken::new(),
            Arc::new(Addresses::new(&[member_named("n2")])),
        );
        Links::new(Arc::new(local), Arc::new(NoNetwork), stop, addresses)
    }

    /// The Raft engine connects to a new member before the membership lists that member. So a link in use must stay
    /// open, even if its node is not listed as needed.
    #[tokio::test]
    async fn a_link_is_closed_only_when_nobody_uses_it() {
        let links = links();
        let used = links.link_to(&member_named("n2"));
        links.close_unneeded(|_| false);
        assert!(links.get(&member_named("n2")).is_some());
        drop(used);
        links.close_unneeded(|_| false);
        assert!(links.get(&member_named("n2")).is_none());
    }
}
