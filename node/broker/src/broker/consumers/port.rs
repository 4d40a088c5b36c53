//! The interface that the broker uses to deliver messages to the NATS port. The port handles the clients and the wire
//! format. The broker decides which messages are sent, and when.
//!
//! The port numbers a consumer's pulls in order of arrival. A parameter named `added` is the number of pulls that had
//! arrived at some earlier moment. So "the first `added` pulls" excludes all pulls that arrived after that moment.

use std::{any::Any, sync::Arc};

use futures_util::future::BoxFuture;
use tokio::{sync::futures::Notified, time::Instant};
use wiber_protocol::record::Record;
use wiber_state::DeliveryGrant;

use super::NatsConsumer;
use crate::jetstream::config::ConsumerConfig;

/// The NATS side of a node, see [`crate::NatsNode::attach`].
pub trait NatsPort: Send + Sync {
    /// Creates the `Receivers` of one consumer, initially empty.
    fn receivers(self: Arc<Self>) -> Box<dyn Receivers>;

    /// Returns whether this node lagged behind the leader at the last check.
    fn is_behind(&self) -> bool;

    /// Sends an advisory to the subscribers of its subject.
    fn advise(&self, subject: &str, body: &[u8]);

    /// Republishes a stored message on `subject`. The first `header_bytes` of `message` are the headers, and the rest
    /// is the body.
    fn republish(&self, subject: &str, header_bytes: usize, message: &[u8]);

    /// Tells the port that streams or consumers have changed.
    fn streams_changed(&self);

    /// Tells the NATS port whether this node is the leader. This matters for a replicated push consumer whose messages
    /// go into another stream instead of to a subscriber. Only the leader makes those deliveries.
    fn set_leading(&self, leads: bool);
}

/// The pulls of one consumer that wait on this node. The subscription of a push consumer is treated as a pull that
/// never ends.
///
/// The broker sometimes holds the consumer's lock while it calls these methods. To avoid a deadlock, only [`Self::run`]
/// is allowed to take that lock.
pub trait Receivers: Any + Send + Sync {
    /// Runs the timers of the pulls, and never returns. The consumer's delivery task polls this future.
    fn run<'a>(&'a self, consumer: &'a NatsConsumer) -> BoxFuture<'a, ()>;

    fn demand(&self, consumer: &NatsConsumer, config: &Arc<ConsumerConfig>) -> ReceiverDemand<'_>;

    /// Returns how many of `offers` the waiting pulls would accept. Only the first `added` pulls, by arrival, count. If
    /// none of them has room for the first offer, also ends those pulls.
    fn fit(&self, consumer: &NatsConsumer, added: u64, offers: &[OfferedMessage<'_>]) -> usize;

    /// Sends `offers` in order to the waiting pulls, until the pulls are full. Only the first `added` pulls, by
    /// arrival, get any. Returns how many offers were sent.
    fn send(&self, consumer: &NatsConsumer, added: u64, offers: &[OfferedMessage<'_>]) -> usize;

    /// Answers "no messages" to those of the first `added` pulls that asked not to wait.
    ///
    /// Pulls after the first `current_for` get no answer yet, because this node's state might be too old for them.
    /// Returns false if any pull was left unanswered for this reason.
    fn end_empty(&self, added: u64, current_for: u64) -> bool;

    /// Watches the pull request with the number `serial`, and notifies [`NatsConsumer::demand_signal`] whenever its
    /// client might have left. Pass `None` to stop watching.
    fn watch(&self, consumer: &NatsConsumer, serial: Option<u64>);

    /// Counts the pulls whose clients are still listening. A push consumer's subscription is not counted.
    fn count_pulls(&self) -> usize;

    /// Removes the pulls whose clients have left. Returns whether there was any pull before the removal.
    fn forget_abandoned(&self) -> bool;

    fn end(&self, reason: PullEndReason);
}

/// The reason why the broker ends a consumer's waiting pull requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PullEndReason {
    /// This node cannot deliver now. Only the pull requests that asked not to wait are ended. The others keep waiting.
    Failure,
    Deletion,
    Shutdown,
}

/// Whether the receivers of a consumer can take messages now, and how many.
pub enum ReceiverDemand<'a> {
    None,
    /// Pulls are waiting, but their clients must first read the output that was already sent.
    Congested,
    /// A push consumer has no subscriber. The future completes at the next subscription to any subject.
    Unbound(Notified<'a>),
    Messages(PullDemand),
}

/// The combined demand of the waiting pulls.
#[derive(Clone, Copy)]
pub struct PullDemand {
    pub messages: u64,
    pub has_byte_limit: bool,
    pub added: u64,
    /// How many pulls have arrived so far that are willing to wait for messages.
    pub added_patient: u64,
    /// Whether there is a no-wait pull, which ends as soon as no message is available.
    pub has_impatient: bool,
    /// Whether the clients are only polling: every pull request asked not to wait, and none has received a message yet.
    pub only_look: bool,
    pub first: FirstPull,
}

/// The waiting pull that is next in line for a message.
#[derive(Clone, Copy)]
pub struct FirstPull {
    pub serial: u64,
    pub messages: u64,
    pub expires: Option<Instant>,
}

/// A message that the broker offers to a consumer's waiting pulls.
#[derive(Clone, Copy)]
pub struct OfferedMessage<'a> {
    pub record: &'a Record,
    pub grant: DeliveryGrant,
    /// The id that the consumer's receipts carry, see [`wiber_state::Consumer::receipt_id`].
    pub receipt_id: u64,
    /// The number of new messages after this one.
    pub remaining: u64,
}
