//! Opens connections to the nodes of the client's cluster, and refuses nodes of other clusters.
//!
//! Each connection begins with `NODES`, whose answer names the node's cluster. If that is not the client's cluster, the
//! client asks all addresses for their cluster (a [`Census`]). The first census chooses the cluster. Later, the client
//! switches to another cluster only if a majority of the addresses, or of the last known members, reports that cluster.

mod greeting;

use std::{
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};
use wiber_protocol::{
    census::{Census, GRACE, Progress},
    config::NodeSpec,
    line::NodesLine,
    revocation::ConnectionName,
};

pub(crate) use self::greeting::OpenError;
use crate::{
    ClientOptions, Connecting, Incoming, Outgoing, Outside, connection_error::ConnectionError,
    lost::LostConnections,
};

/// How long the client remembers which cluster each of its addresses leads to. It needs this to decide whether to
/// refuse a node. Without the cache, each retry of a command would ask all addresses again, and open many connections.
const CENSUS_LIFETIME: Duration = Duration::from_millis(500);

/// A group member gives up if only nodes of other clusters have answered for this long. The delay gives the nodes of a
/// restored cluster time to start.
const FOREIGN_CLUSTER_TIMEOUT: Duration = Duration::from_mins(5);

/// The id of a cluster.
pub(crate) type ClusterId = Arc<str>;

/// A connection to a node of the client's cluster.
pub(crate) struct OpenedConnection {
    pub(crate) incoming: Incoming,
    pub(crate) outgoing: Outgoing,
    /// The node's cluster id. `None` for a node of the first release, which does not report it.
    pub(crate) cluster: Option<ClusterId>,
    /// The connection's name, which the client needs to revoke the connection. `None` if the connection only reads, or
    /// if the node is too old to support names.
    pub(crate) name: Option<ConnectionName>,
}

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionPurpose {
    Reads,
    /// The connection carries commands that change data. It gets a name, so that the client can later tell the cluster
    /// to refuse its remaining commands.
    Changes,
}

#[derive(Debug, Default)]
struct CensusVoters {
    used: Vec<NodeSpec>,
    witnesses: Vec<NodeSpec>,
    /// The members that the client's cluster has last listed.
    members: Vec<NodeSpec>,
    /// A node that was removed from the cluster refers clients to other addresses. These are the addresses from the
    /// latest referral.
    referred: Vec<NodeSpec>,
    /// Since when only nodes of other clusters have answered. Reset to `None` when a node of the client's own cluster
    /// answers.
    stranded_since: Option<Instant>,
}

impl CensusVoters {
    /// Returns whether a majority of the members reports the cluster `new`, and no address reports another one. Silent
    /// addresses are ignored. Otherwise a former member could block the switch to a restored cluster for ever.
    fn have_changed_to(&self, new: &str, census: &Census) -> bool {
        let vote = |node| census.vote_of(node);
        let mut votes = self.used.iter().chain(&self.witnesses).filter_map(vote);
        votes.all(|named| named == new)
            && 2 * self.members.iter().filter_map(vote).count() > self.members.len()
    }
}

#[derive(Debug)]
pub(crate) struct Dialer {
    pub(crate) options: ClientOptions,
    outside: Arc<dyn Outside>,
    voters: Mutex<CensusVoters>,
    /// The client's cluster. `None` until a node has named one.
    cluster: watch::Sender<Option<ClusterId>>,
    /// If set, the first cluster that the client connects to must have this id.
    pub(crate) expected: OnceLock<ClusterId>,
    /// The result and the time of the last poll that asked all addresses for their cluster id. The lock is held during
    /// a poll.
    last: tokio::sync::Mutex<Option<(Census, Instant)>>,
    /// Whether a background task keeps asking all addresses for their cluster id. It runs until a majority of the
    /// current addresses agrees.
    is_confirming: AtomicBool,
    pub(crate) lost: LostConnections,
}

impl Dialer {
    pub(crate) fn new(options: ClientOptions, outside: Arc<dyn Outside>) -> Arc<Self> {
        Arc::new(Self {
            options,
            outside,
            voters: Mutex::default(),
            cluster: watch::Sender::new(None),
            expected: OnceLock::new(),
            last: tokio::sync::Mutex::new(None),
            is_confirming: AtomicBool::new(false),
            lost: LostConnections::default(),
        })
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.cluster.borrow().clone()
    }

    /// Waits until the client has switched from `cluster` to another cluster. If `cluster` is `None`, waits forever.
    pub(crate) fn await_cluster_change(
        &self,
        cluster: Option<ClusterId>,
    ) -> impl Future<Output = ()> + use<> {
        let mut current = self.cluster.subscribe();
        async move {
            if cluster.is_none() || current.wait_for(|current| *current != cluster).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Sets the nodes that the client uses. Their cluster ids decide which cluster the client belongs to.
    pub(crate) fn set_used_nodes(self: &Arc<Self>, nodes: &[NodeSpec]) {
        let is_changed = std::mem::replace(&mut self.voters().used, nodes.to_vec()) != nodes;
        if is_changed && self.cluster().is_some() {
            self.start_confirming_cluster();
        }
    }

    /// Sets extra nodes to ask when the client determines which cluster its addresses belong to. They are asked even if
    /// the client does not otherwise use them.
    pub(crate) fn set_witnesses(&self, nodes: &[NodeSpec]) {
        self.voters().witnesses = nodes.to_vec();
    }

    fn voters(&self) -> MutexGuard<'_, CensusVoters> {
        self.voters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores the member list from a node's answer to `NODES`, if that node is in the client's cluster.
    pub(crate) fn record_members(&self, line: &NodesLine) {
        if self.cluster().is_some_and(|own| *own == line.cluster_id) {
            let mut voters = self.voters();
            voters.members.clone_from(&line.nodes);
            voters.stranded_since = None;
        }
    }

    /// If `line` refuses `NODES` and refers the client to other addresses, stores these addresses.
    pub(crate) fn record_referral(&self, line: &str) {
        if let Some(referred) = NodesLine::referred(line) {
            self.voters().referred = referred;
        }
    }

    /// Returns the addresses to try if none of the client's current nodes serves its cluster: the last known members,
    /// and the addresses that nodes have redirected the client to.
    pub(crate) fn fallback_addresses(&self) -> Vec<NodeSpec> {
        let voters = self.voters();
        [&voters.members[..], &voters.referred].concat()
    }

    /// Returns whether the client has been stuck for `FOREIGN_CLUSTER_TIMEOUT`: it reaches only nodes of another
    /// cluster, and is not allowed to switch to that cluster.
    pub(crate) fn is_stranded(&self) -> bool {
        self.voters()
            .stranded_since
            .is_some_and(|since| since.elapsed() >= FOREIGN_CLUSTER_TIMEOUT)
    }

    /// Connects to `node`, if it is in the client's cluster.
    pub(crate) async fn open(
        self: &Arc<Self>,
        node: &NodeSpec,
        used: ConnectionPurpose,
    ) -> Result<OpenedConnection, OpenError> {
        self.open_with(self.outside.connect(node), node, used).await
    }

    /// Like [`Self::open`], but the caller supplies the future that opens the connection.
    pub(crate) async fn open_with(
        self: &Arc<Self>,
        connecting: Connecting<'_>,
        node: &NodeSpec,
        used: ConnectionPurpose,
    ) -> Result<OpenedConnection, OpenError> {
        let name = (used == ConnectionPurpose::Changes)
            .then(|| ConnectionName::from_random(self.outside.random_u64()));
        let greeted = greeting::greet(connecting, node, &self.options, name).await;
        if let Err(OpenError::Unavailable(line)) = &greeted {
            self.record_referral(line);
        }
        let greeted = greeted?;
        let cluster = match greeted.nodes {
            Some(line) => {
                let cluster = self.admit(node, line.clone()).await.map_err(OpenError::Failed)?;
                self.record_members(&line);
                Some(cluster)
            }
            None => None,
        };
        Ok(OpenedConnection {
            incoming: greeted.incoming,
            outgoing: greeted.outgoing,
            cluster,
            name: greeted.name,
        })
    }

    /// Sends `NODES` to `node`, and returns the answer with its cluster id. Returns `None` if the request fails or the
    /// node reports no cluster.
    pub(crate) async fn query_cluster(&self, node: &NodeSpec) -> Option<NodesLine> {
        let greeted = greeting::greet(self.outside.connect(node), node, &self.options, None).await;
        greeted.ok()?.nodes.inspect(|line| self.record_members(line))
    }

    /// Checks `line`, the answer of `node`. Returns the cluster id if the node is in the client's cluster. Otherwise returns
    /// why the node is refused.
    async fn admit(self: &Arc<Self>, node: &NodeSpec, line: NodesLine) -> Result<ClusterId, ConnectionError> {
        let named = line.cluster_id.clone();
        let own = || self.cluster().filter(|own| **own == *named);
        if let Some(own) = own() {
            return Ok(own);
        }
        if let Some(expected) = self
            .expected
            .get()
            .filter(|expected| ***expected != *named && self.cluster().is_none())
        {
            return Err(ConnectionError::Refused(format!(
                "the node at this address is in the cluster {named}, not in {expected}. Start the right cluster; after a \
                 restore, use the new id"
            )));
        }
        let mut last = self.last.lock().await;
        if let Some(own) = own() {
            return Ok(own);
        }
        let is_recent = |(census, at): &(Census, Instant)| {
            at.elapsed() < CENSUS_LIFETIME && census.vote_of(node) == Some(&named)
        };
        let recent = if let Some(recent) = last.take().filter(is_recent) {
            recent
        } else {
            if self.cluster().is_some() {
                self.voters().stranded_since.get_or_insert_with(Instant::now);
            }
            let census = self.take_census(Some((node, line))).await;
            if !self.apply_census(&census) && self.cluster().is_some() {
                self.start_confirming_cluster();
            }
            (census, Instant::now())
        };
        let (census, _) = last.insert(recent);
        own().ok_or_else(|| match (census.check(&named), self.cluster()) {
            (Err(doubt), _) => ConnectionError::Refused(doubt.to_string()),
            (Ok(()), Some(own)) => ConnectionError::Refused(format!(
                "the node at this address is in another cluster ({named}) than before ({own}). The client changes to it \
                 when most of its addresses lead there: start the other nodes, or correct the addresses and restart the \
                 program"
            )),
            (Ok(()), None) => ConnectionError::Refused(ConnectionError::NodeUnused.to_string()),
        })
    }

    /// Asks all addresses for their cluster id. Stops as soon as the missing answers cannot change the result, or after
    /// a timeout.
    async fn take_census(&self, known: Option<(&NodeSpec, NodesLine)>) -> Census {
        let mut census = {
            let voters = self.voters();
            Census::new(voters.used.iter().chain(&voters.witnesses))
        };
        if let Some((node, line)) = known {
            census.note(node, line);
        }
        let ask = async |node: NodeSpec| (self.query_cluster(&node).await, node);
        let mut answers: FuturesUnordered<_> = census.silent().cloned().map(ask).collect();
        // Allow two round trips: one to open a connection, and one to ask for the cluster id.
        let mut until = Instant::now() + self.options.connect_timeout.saturating_mul(2);
        loop {
            match census.progress() {
                Progress::Decided => return census,
                Progress::Likely => until = until.min(Instant::now() + GRACE),
                Progress::Open => {}
            }
            match timeout_at(until, answers.next()).await {
                Ok(Some((Some(line), node))) => census.note(&node, line),
                Ok(Some((None, _))) => {}
                Ok(None) | Err(_) => return census,
            }
        }
    }

    /// Switches the client to the cluster that won the poll of its addresses (`census`), if a switch is allowed.
    /// Returns whether that cluster won with a majority.
    fn apply_census(&self, census: &Census) -> bool {
        let Ok(Some(choice)) = census.choice() else {
            return false;
        };
        let new = choice.cluster_id.as_str();
        let may_change = choice.is_majority || self.voters().have_changed_to(new, census);
        self.cluster.send_if_modified(|own| {
            match own.as_deref() {
                Some(old) if old == new || !may_change => return false,
                Some(old) => {
                    tracing::warn!("most addresses now lead to the new cluster {new} instead of {old}");
                }
                None => {}
            }
            *own = Some(new.into());
            true
        });
        choice.is_majority
    }

    /// Keeps asking all addresses for their cluster id in the background, until a majority agrees. Without this, the
    /// client could stay with the wrong cluster until it next opens a connection.
    fn start_confirming_cluster(self: &Arc<Self>) {
        if !self.is_confirming.swap(true, Ordering::Relaxed) {
            tokio::spawn(repeat_census(Arc::downgrade(self), self.options.keepalive));
        }
    }
}

async fn repeat_census(dialer: Weak<Dialer>, pause: Duration) {
    loop {
        sleep(pause).await;
        let Some(dialer) = dialer.upgrade() else { return };
        let _counting = dialer.last.lock().await;
        // Clear the flag first, so that an address change during the poll can start a new task. This task then finds
        // the flag set again at the `swap` below, and ends.
        dialer.is_confirming.store(false, Ordering::Relaxed);
        if dialer.apply_census(&dialer.take_census(None).await)
            || dialer.is_confirming.swap(true, Ordering::Relaxed)
        {
            return;
        }
    }
}
