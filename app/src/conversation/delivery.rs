//! The delivery state of the messages that this page sends, and the cluster's answers to them.

use serde::{Deserialize, Serialize};
use wiber_api::service::MessageView;

/// Begins the id of every message that is written in a dashboard.
pub(super) const OWN_ID_PREFIX: &str = "dashboard-";

/// The delivery state of a message that this page sends. A message can skip states, but never returns to an earlier
/// state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// Not sent yet. Earlier messages are sent first, so that the cluster stores all messages in order.
    Waiting,
    /// Sent for the first time, and not answered yet.
    Sending,
    /// Sent, but not confirmed: the request got no answer, or a retryable error. The cluster may have stored the
    /// message anyway, so the page resends it with the same id. `sent` is the number of attempts so far.
    Unknown { sent: u32, why: String },
    /// Stored on the disks of a majority of nodes.
    Acknowledged(Receipt),
    /// The cluster refused the message permanently, so the page does not retry.
    Refused { why: String },
}

/// The cluster's acknowledgement of a stored message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    pub offset: Option<u64>,
    pub logical_time: Option<u64>,
    /// True if an earlier attempt had already stored the message, but the answer to that attempt was lost.
    pub duplicate: bool,
    /// The time from the first attempt to the answer, in microseconds.
    pub took_us: u64,
}

/// A message that the user has sent. It stays outgoing until the page receives it back from the topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutgoingMessage {
    pub message_id: String,
    pub sender: String,
    pub text: String,
    /// The newest offset that the page had when the message was written.
    pub(super) seen: u64,
    pub delivery: Delivery,
    /// The number of attempts to send the message so far.
    pub(super) sent: u32,
    /// The time of the first attempt to send the message, in microseconds since the page was opened.
    pub(super) first_sent_us: Option<u64>,
}

/// A message that the page has received from the topic. `own` is set if this page sent the message.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredMessage {
    pub view: MessageView,
    pub own: Option<OwnDelivery>,
}

/// The delivery details of a stored message that this page sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnDelivery {
    /// The number of attempts to send the message.
    pub sent: u32,
    /// The time of the first attempt to send the message, in microseconds since the page was opened.
    pub(super) first_sent_us: Option<u64>,
    /// The cluster's acknowledgement, if it has arrived.
    pub receipt: Option<Receipt>,
}

/// An unconfirmed message, as saved in the browser's session storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnconfirmedMessage {
    pub message_id: String,
    pub sender: String,
    pub text: String,
    /// The number of attempts to send the message so far.
    pub sent: u32,
    #[serde(default)]
    pub(super) seen: u64,
    /// Why the cluster has refused the message. It is then kept for its text, and not sent again.
    #[serde(default)]
    pub(super) refusal: Option<String>,
}

impl Delivery {
    /// Returns true once the cluster has acknowledged or refused the message.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Acknowledged(_) | Self::Refused { .. })
    }
}

/// Parses the cluster's answer to a publish request. A successful answer has the form
/// `OK published|duplicate <id> [<offset> <logical_time>]`. Returns `None` if the answer does not start with `OK`.
pub(super) fn parse_receipt(status: &str) -> Option<Receipt> {
    let mut words = status.split_ascii_whitespace();
    if words.next()? != "OK" {
        return None;
    }
    let duplicate = words.next()? == "duplicate";
    words.next()?;
    let offset = words.next().and_then(|word| word.parse().ok());
    let logical_time = words.next().and_then(|word| word.parse().ok());
    Some(Receipt {
        offset,
        logical_time,
        duplicate,
        took_us: 0,
    })
}
