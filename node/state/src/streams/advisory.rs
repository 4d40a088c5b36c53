//! The advisories of NATS consumers, and their subjects.

use crate::{AdvisoryKind, DeliveryGrant, Key};

/// An event about one message of a NATS consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advisory {
    pub kind: AdvisoryKind,
    /// A number that identifies this advisory uniquely within the cluster.
    pub serial: u64,
    pub consumer: Key,
    /// The last delivery of the message.
    pub grant: DeliveryGrant,
    /// Why a message was terminated. It may be empty.
    pub reason: String,
}

impl Advisory {
    pub fn subject(&self) -> String {
        let kind = match self.kind {
            AdvisoryKind::MaxDeliveries => "ADVISORY.CONSUMER.MAX_DELIVERIES",
            AdvisoryKind::Terminated => "ADVISORY.CONSUMER.MSG_TERMINATED",
            AdvisoryKind::Naked => "ADVISORY.CONSUMER.MSG_NAKED",
            AdvisoryKind::Acknowledged(_) => "METRIC.CONSUMER.ACK",
        };
        format!("$JS.EVENT.{kind}.{}.{}", self.consumer.topic, self.consumer.name)
    }
}
