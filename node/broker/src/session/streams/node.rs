//! The operations of the NATS port that belong to no user: connecting to the other nodes, and storing the node's own
//! messages.
//!
//! Only the [`Broker`] can create a [`NatsNode`], so these operations cannot be reached through a user's session.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tokio_util::sync::CancellationToken;
use wiber_protocol::{ids::RaftId, membership::Member, pattern::PatternMap};

use super::{Message, NodeFreshness, Publisher};
use crate::{
    broker::{
        Broker,
        consumers::{NatsPort, PullEndReason},
    },
    platform::transport::Connection,
    rights::Rights,
    session::Session,
    timings::Timings,
};

/// The handle through which the NATS port acts on behalf of the node, rather than of a user.
#[derive(Clone)]
pub struct NatsNode {
    /// A session without any right.
    pub session: Session,
    pub standing: Arc<NodeFreshness>,
    broker: Arc<Broker>,
}

impl Broker {
    pub fn nats_node(self: &Arc<Self>) -> NatsNode {
        NatsNode {
            session: self.session(Rights::none()),
            standing: Arc::default(),
            broker: self.clone(),
        }
    }
}

impl NatsNode {
    pub fn timings(&self) -> &'static Timings {
        self.broker.timings()
    }

    /// Puts the address of the port into the node's status.
    pub fn set_status_address(&self, address: Option<String>) {
        *self.broker.board.nats.lock() = address;
        self.broker.board.notify_changed();
    }

    /// Records that the node is about to stop. From now on, the node reports itself as not ready.
    pub fn begin_lame_duck(&self) {
        self.broker.board.is_lame_duck.store(true, Relaxed);
        self.set_status_address(None);
    }

    /// Starts the broker's tasks that deliver through `port`. They run until `stop` is cancelled.
    pub fn attach(&self, port: Arc<dyn NatsPort>, stop: &CancellationToken) {
        self.broker.attach_nats(port, stop);
    }

    /// Ends the waiting pulls of all NATS consumers before the node stops, so that their clients ask again.
    pub fn end_pulls(&self) {
        for consumer in self.broker.consumers.all() {
            consumer.receivers.end(PullEndReason::Shutdown);
            consumer.demand_signal().notify_one();
        }
    }

    /// Returns the id of this node, and all other voters and learners. Waits until the node has opened its log.
    pub async fn members(&self) -> (RaftId, Vec<(RaftId, Member)>) {
        let replica = self.broker.await_replica().await;
        (replica.own_id(), replica.other_members())
    }

    /// Waits until the list of the other members differs from `known`, and returns the new list. Returns `None` when
    /// the node stops.
    pub async fn await_other_members(&self, known: &[(RaftId, Member)]) -> Option<Vec<(RaftId, Member)>> {
        self.broker.await_replica().await.await_other_members(known).await
    }

    /// Returns whether the cluster has formed.
    pub fn has_voters(&self) -> bool {
        self.broker
            .replica()
            .is_some_and(|replica| !replica.voters().is_empty())
    }

    /// Opens a connection to another node for NATS messages. Returns `None` if that node is unreachable or does not
    /// support this kind of connection.
    pub async fn connect(&self, id: RaftId, member: &Member) -> io::Result<Option<Connection>> {
        self.broker.connect_side(id, member).await
    }

    /// Repeatedly checks whether this node keeps up with the leader, and stores the result in [`Self::standing`]. Runs
    /// forever. `has_port(name)` returns whether the node `name` serves NATS clients.
    pub async fn monitor_freshness(&self, has_port: impl Fn(&str) -> bool) {
        self.standing
            .keep_checking(&*self.broker.await_replica().await, has_port)
            .await;
    }

    /// If the streams have changed since `revision`, updates `revision` and returns the subjects of all streams.
    pub fn changed_subjects(&self, revision: &mut u64) -> Option<PatternMap<()>> {
        let routes = self.broker.routes();
        (std::mem::replace(revision, routes.revision) != routes.revision).then(|| {
            let mut stored = PatternMap::default();
            for subject in routes.all().flat_map(|target| &target.subjects) {
                stored.change(subject, |()| true);
            }
            stored
        })
    }

    /// Stores a reply, a delivery or a republished message in the stream that captures the subject `to`. The rights
    /// were already checked when the client chose that subject.
    pub fn store(&self, publisher: &mut Publisher, to: &str, message: &Message<'_>) {
        publisher.store_own_message(to, message);
    }
}
