//! The frames of `/live/records`. Server-sent event streams use the same frames as their events.

use schemars::JsonSchema;
use serde::Serialize;
use wiber_client::{RecordDetails, SubscriptionEvent};
use wiber_feeds::Notice;

use crate::{batch_message::StoredResult, messages::CLUSTER_REPLACED};

/// A frame of a socket that delivers records.
#[derive(Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "snake_case")]
#[schemars(rename = "RecordFrame")]
pub(super) enum Frame {
    /// The gateway is connected to a node. For a single topic, delivery continues at `next_offset`. For a pattern, it
    /// continues after the Lamport time `logical_time`.
    Connected {
        node: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        next_offset: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        logical_time: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        group: Option<String>,
        /// The cluster's id. A client needs it to resume the subscription later.
        #[serde(skip_serializing_if = "Option::is_none")]
        cluster: Option<String>,
        /// The log index for resuming a single topic. Once a record has arrived, use the record's `log_index` instead.
        #[serde(skip_serializing_if = "Option::is_none")]
        log_index: Option<u64>,
    },
    Record {
        payload: Box<RecordDetails>,
    },
    /// Sent if `table` was requested: the current value of every key has been sent, and all further records are
    /// changes.
    Live,
    /// The browser reads too slowly and is this many records behind. It will still receive all of them.
    Lagging {
        records: u64,
    },
    /// The subscription skipped deleted records, from `from` up to but not including `to`. Both are offsets for a
    /// single topic, and Lamport times for a pattern.
    ///
    /// If `from` equals `to`, some later records are deleted, but the frame does not say which. The remaining records
    /// are still delivered.
    Skipped(Gap),
    /// Shows that the connection to the gateway works. Sent only if `heartbeat` was requested.
    Heartbeat,
    /// The gateway is connected to no node, or cannot confirm that it has the newest records. It keeps trying, and sends
    /// `connected` when it has succeeded.
    Disconnected {
        detail: String,
        /// See [`Notice::is_stale`].
        #[serde(skip)]
        is_stale: bool,
    },
    /// The browser's acknowledgement is stored.
    Acked {
        offset: u64,
        /// If the browser sent messages with its acknowledgement, the result of storing each one.
        #[serde(skip_serializing_if = "Option::is_none")]
        messages: Option<Vec<StoredResult>>,
    },
    /// The record's deadline has started again.
    Extended {
        offset: u64,
        ack_timeout_ms: u64,
    },
    /// The record is delivered again after the delay, and this attempt does not count.
    Deferred {
        offset: u64,
    },
    /// The record becomes a dead letter.
    Rejected {
        offset: u64,
    },
    /// The nack was sent to the group, which will redeliver the record.
    Nacked {
        offset: u64,
    },
    /// The group member receives no new records, but keeps the ones that it is working on.
    Draining,
    /// A command from the browser is invalid or has failed.
    Error {
        detail: String,
        /// As in the errors of the HTTP API, for example `receipt_expired`, or `cancelled` for a cancelled job.
        code: &'static str,
        #[serde(skip_serializing_if = "Option::is_none")]
        offset: Option<u64>,
    },
    /// The consumer group was deleted or cannot be joined, or the cluster was replaced. This is the last frame.
    Ended {
        detail: String,
    },
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SkippedRecords")]
pub(super) struct Gap {
    pub from: Option<u64>,
    pub to: u64,
    /// Present if the topic's offsets have restarted at 1, or the cluster went back to an older copy of its data. Earlier
    /// positions are then invalid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

impl Frame {
    pub(super) fn cluster_replaced() -> Self {
        Self::Ended {
            detail: CLUSTER_REPLACED.to_owned(),
        }
    }
}

impl From<Notice> for Frame {
    fn from(
        Notice {
            event,
            restart,
            is_stale,
        }: Notice,
    ) -> Self {
        let connected = |node, next_offset, logical_time| Self::Connected {
            node,
            next_offset,
            logical_time,
            group: None,
            cluster: None,
            log_index: None,
        };
        match event {
            SubscriptionEvent::Connected { node, next_offset } => connected(node, Some(next_offset), None),
            SubscriptionEvent::ConnectedAfter { node, logical_time } => {
                connected(node, None, Some(logical_time))
            }
            SubscriptionEvent::Record(_) => unreachable!("a notice is no record"),
            SubscriptionEvent::Lagging { records } => Self::Lagging { records },
            SubscriptionEvent::Skipped { from, to } => Self::Skipped(Gap {
                from,
                to,
                detail: restart,
            }),
            SubscriptionEvent::Disconnected { reason } => Self::Disconnected {
                detail: reason,
                is_stale,
            },
        }
    }
}
