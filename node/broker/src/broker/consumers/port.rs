//! What the broker needs of the NATS port in order to deliver. The port knows the clients and their wire. The broker
//! decides which messages go out, and when.
//!
//! The port numbers the pulls of a consumer in the order of their arrival. `added` is a count of these: the pulls with
//! lower numbers had arrived by then.

use std::{any::Any, sync::Arc};

use futures_util::future::BoxFuture;
use tokio::{sync::futures::Notified, time::Instant};
use wiber_protocol::record::Record;
use wiber_state::Grant;

use super::NatsConsumer;
use crate::jetstream::config::ConsumerConfig;

/// The NATS side of a node, see [`crate::NatsNode::attach`].
pub trait NatsPort: Send + Sync {
    /// Returns an empty list of receivers for a further consumer.
    fn receivers(self: Arc<Self>) -> Box<dyn Receivers>;

    /// Returns whether the last check has found this node behind the leader.
    fn is_behind(&self) -> bool;

    /// Sends an advisory to the subscribers of its subject.
    fn advise(&self, subject: &str, body: &[u8]);

    /// Publishes the copy of a stored message. `message` begins with the headers.
    fn republish(&self, subject: &str, header_bytes: usize, message: &[u8]);

    /// Notes that streams or consumers have changed.
    fn streams_changed(&self);

    /// Notes whether this node leads. Only the leader pushes a consumer's messages into a stream.
    fn set_leading(&self, leads: bool);
}

/// The pulls of one consumer that wait on this node. The subscription of a push consumer is a pull without an end.
///
/// The broker may call these methods while it has locked the consumer. So they must not lock it, except [`Self::run`].
pub trait Receivers: Any + Send + Sync {
    /// Keeps the timers of the pulls, forever. It runs in the task that delivers.
    fn run<'a>(&'a self, consumer: &'a NatsConsumer) -> BoxFuture<'a, ()>;

    fn demand(&self, consumer: &NatsConsumer, config: &Arc<ConsumerConfig>) -> Demand<'_>;

    /// Returns how many of `offers` the first `added` pulls would take. If the first offer fits none, ends these pulls.
    fn fit(&self, consumer: &NatsConsumer, added: u64, offers: &[Offer<'_>]) -> usize;

    /// Sends `offers` in order to the first `added` pulls, until these take no more. Returns how many were sent.
    fn send(&self, consumer: &NatsConsumer, added: u64, offers: &[Offer<'_>]) -> usize;

    /// Tells the non-waiting pulls among the first `added` that there are no messages. That answer needs a state that is
    /// newer than the pull, which only the first `current_for` pulls have. Returns false if a pull must wait for a newer
    /// state.
    fn end_empty(&self, added: u64, current_for: u64) -> bool;

    /// Notifies [`NatsConsumer::demand_signal`] whenever the pull with this number may have lost its client. `None` ends that.
    fn watch(&self, consumer: &NatsConsumer, serial: Option<u64>);

    /// Counts the pulls whose clients still listen, without the subscription of a push consumer.
    fn count_pulls(&self) -> usize;

    /// Forgets the pulls whose clients have left. Returns whether any pull was waiting before.
    fn forget_abandoned(&self) -> bool;

    fn end(&self, reason: Ending);
}

/// Why pulls end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// This node cannot deliver now. Only the pulls that do not wait end.
    Failure,
    Deletion,
    Shutdown,
}

/// What the receivers of a consumer take now.
pub enum Demand<'a> {
    None,
    /// Pulls wait, but their clients must read first.
    Congested,
    /// A push consumer has no subscriber. The future completes at the next subscription to any subject.
    Unbound(Notified<'a>),
    Messages(Wants),
}

/// The sum of the waiting pulls.
#[derive(Clone, Copy)]
pub struct Wants {
    pub messages: u64,
    pub has_byte_limit: bool,
    pub added: u64,
    /// How many of the added pulls were ready to wait for messages.
    pub added_patient: u64,
    /// Whether a pull ends as soon as there are no messages.
    pub has_impatient: bool,
    /// Whether all pulls only ask if there is a message.
    pub only_look: bool,
    pub first: FirstPull,
}

/// The pull whose turn it is.
#[derive(Clone, Copy)]
pub struct FirstPull {
    pub serial: u64,
    pub messages: u64,
    pub expires: Option<Instant>,
}

/// A message for the receivers.
#[derive(Clone, Copy)]
pub struct Offer<'a> {
    pub record: &'a Record,
    pub grant: Grant,
    /// See [`wiber_state::Consumer::receipt_id`].
    pub receipt_id: u64,
    /// The number of new messages after this one.
    pub remaining: u64,
}
