//! Information about this node, shared by all of its connections to other nodes.

use std::sync::Arc;

use tokio::sync::watch;
use wiber_protocol::{membership::Member, rpc::MaxFormat};

use super::{peer_formats::PeerFormats, shared_identity::SharedIdentity};
use crate::{
    agreement::ConfigAgreement,
    clock::{Clock, ClusterClock, Lamport},
    observe::{counters::Counters, trace::Trace},
    timings::Timings,
};

/// The parts of this node that its outgoing connections use.
pub(crate) struct LocalNode {
    /// The name and the address that other nodes use to reach this node.
    pub member: Member,
    /// A random number that identifies this process. Peers use it to detect two processes with the same Raft id, see
    /// [`Hello::run`].
    pub run: u64,
    /// Why another member has rejected this process, which makes this node stop. A process is rejected if it runs on a
    /// copy of another running node's data folder.
    pub rejected: watch::Sender<Option<String>>,
    pub identity: SharedIdentity,
    /// The newest log format that this node accepts.
    pub max_format: MaxFormat,
    pub peer_formats: PeerFormats,
    pub agreement: ConfigAgreement,
    pub clock: Arc<dyn Clock>,
    pub cluster_clock: Arc<ClusterClock>,
    pub lamport: Arc<Lamport>,
    pub trace: Trace,
    pub counters: Arc<Counters>,
    pub timings: &'static Timings,
}
