//! Makes a browser a member of a consumer group. The browser receives records over the WebSocket, and answers each one
//! with `{"ack": offset}` or `{"nack": offset}`.
//!
//! The gateway confirms each answer. The confirmations may be sent in any order, so each contains the record's offset.
//!
//! When the socket closes, the group redelivers all unacknowledged records.

use std::{collections::BTreeSet, ops::RangeInclusive};

use async_stream::stream;
use axum::extract::ws::Utf8Bytes;
use futures_util::Stream;
use tokio::{sync::mpsc, task::JoinSet};
use wiber_client::{Detailed, GroupOptions, LineError, MemberEvent, MemberHandle, Restart};

use super::{json, records::Frame};
use crate::{
    messages::{CHANGE_TIMEOUT, Messages},
    request::{ApiError, Params, from_params},
};

/// Maximum number of messages from the browser that wait in the queue.
const MAX_QUEUED_MESSAGES: usize = 16;
/// Maximum number of commands of one browser that run at the same time. Further commands wait in the queue.
const MAX_CONCURRENT_COMMANDS: usize = 64;
/// Maximum number of unacknowledged offsets to remember. A member of a group never has more unacknowledged records.
const MAX_IN_FLIGHT: usize = 1_024;

/// The keys of a JSON message from the browser.
#[derive(Debug)]
struct MemberMessage {
    ack: Option<u64>,
    /// If set, every offset from `ack` to this one is acknowledged, both included. Otherwise only `ack` is
    /// acknowledged.
    through: Option<u64>,
    nack: Option<u64>,
}

from_params!(MemberMessage {
    ack: number(),
    through: number(),
    nack: number(),
});

/// A valid command from the browser.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberCommand {
    Ack { first: u64, last: u64 },
    Nack { offset: u64 },
}

impl MemberCommand {
    fn parse(text: &str) -> Result<Self, String> {
        let message = Params::read_json::<MemberMessage>(text.as_bytes());
        match message.map_err(ApiError::into_detail)? {
            MemberMessage {
                ack: Some(first),
                through,
                nack: None,
            } => Ok(Self::Ack {
                first,
                last: through.unwrap_or(first),
            }),
            MemberMessage {
                ack: None,
                through: None,
                nack: Some(offset),
            } => Ok(Self::Nack { offset }),
            _ => Err(
                r#"Expected {"ack":offset}, {"ack":offset,"through":offset} or {"nack":offset}."#.to_owned(),
            ),
        }
    }
}

/// The offsets that were delivered on this socket and are not yet acknowledged or nacked.
#[derive(Debug, Default)]
struct InFlight(BTreeSet<u64>);

impl InFlight {
    fn delivered(&mut self, offset: u64) {
        self.0.insert(offset);
        if self.0.len() > MAX_IN_FLIGHT {
            self.0.pop_first();
        }
    }

    fn acked(&mut self, offsets: &RangeInclusive<u64>) {
        self.0.retain(|offset| !offsets.contains(offset));
    }

    /// Removes an offset from this set. Returns whether the set contained it.
    fn take(&mut self, offset: u64) -> bool {
        self.0.remove(&offset)
    }
}

/// Joins a consumer group for a browser. Returns a channel for the browser's commands, and the frames to send to the
/// browser. The frames end when the group is deleted or cannot be joined, or when the cluster is recreated.
pub(super) fn frames(
    messages: &Messages,
    topic: &str,
    group: &str,
    options: GroupOptions,
) -> Result<
    (
        mpsc::Sender<Utf8Bytes>,
        impl Stream<Item = Utf8Bytes> + Send + use<>,
    ),
    LineError,
> {
    let (input, mut received) = mpsc::channel::<Utf8Bytes>(MAX_QUEUED_MESSAGES);
    let (mut member, recreated) = messages.join(topic, group, options)?;
    let mut socket = Socket {
        handle: member.handle(),
        group: group.to_owned(),
        in_flight: InFlight::default(),
        running: JoinSet::new(),
    };
    let frames = stream! {
        tokio::pin!(recreated);
        loop {
            let frame = tokio::select! {
                () = &mut recreated => break,
                event = member.next_detailed() => match event {
                    Some(_) if matches!(member.restart(), Some(Restart::Cluster { .. })) => break,
                    Some(event) => socket.on_event(event),
                    None => return,
                },
                Some(completed) = socket.running.join_next() => match completed {
                    Ok(completed) => socket.on_completed(completed),
                    Err(error) => Frame::Error { detail: format!("It is unknown whether the command succeeded: {error}."), offset: None },
                },
                Some(text) = received.recv(), if socket.running.len() < MAX_CONCURRENT_COMMANDS => match socket.execute(&text) {
                    Ok(()) => continue,
                    Err(frame) => frame,
                },
            };
            yield json(&frame);
        }
        yield json(&Frame::cluster_replaced());
    };
    Ok((input, frames))
}

struct Socket {
    handle: MemberHandle,
    group: String,
    in_flight: InFlight,
    /// The running commands of the browser. They are cancelled when the socket closes.
    running: JoinSet<Completed>,
}

/// The result of a command from the browser.
struct Completed {
    frame: Frame,
    /// The offsets that the command acknowledged.
    acked: Option<RangeInclusive<u64>>,
}

impl Socket {
    fn on_event(&mut self, event: Detailed<MemberEvent>) -> Frame {
        let event = match event {
            Detailed::Record(payload) => {
                self.in_flight.delivered(payload.offset);
                return Frame::Record { payload };
            }
            Detailed::Live => return Frame::Live,
            Detailed::Other(event) => event,
        };
        match event {
            MemberEvent::Joined { node } => Frame::Connected {
                node,
                next_offset: None,
                logical_time: None,
                group: Some(self.group.clone()),
            },
            MemberEvent::Record(_) => unreachable!("`Detailed::Other` contains no record"),
            MemberEvent::Skipped { first, last } => Frame::Skipped {
                from: Some(first),
                to: last.saturating_add(1),
                detail: None,
            },
            MemberEvent::Disconnected { reason } => {
                // The connection to the node was lost, so the group redelivers all records that this browser has not
                // acknowledged.
                self.in_flight = InFlight::default();
                Frame::Disconnected { detail: reason }
            }
            MemberEvent::Ended { reason } => Frame::Ended { detail: reason },
        }
    }

    fn on_completed(&mut self, Completed { frame, acked }: Completed) -> Frame {
        if let Some(offsets) = acked {
            self.in_flight.acked(&offsets);
        }
        frame
    }

    /// Starts the command in `text`, a message from the browser. If the command is invalid, returns a frame with the
    /// error.
    fn execute(&mut self, text: &str) -> Result<(), Frame> {
        let command = MemberCommand::parse(text).map_err(|detail| Frame::Error { detail, offset: None })?;
        match command {
            MemberCommand::Ack { first, last } => {
                let handle = self.handle.clone();
                self.running.spawn(async move {
                    let offsets = first..=last;
                    match handle.ack_offsets(offsets.clone(), CHANGE_TIMEOUT).await {
                        Ok(()) => Completed {
                            frame: Frame::Acked { offset: last },
                            acked: Some(offsets),
                        },
                        // The group may have missed the acknowledgement, so the browser may still nack these offsets.
                        Err(error) => Completed {
                            frame: Frame::Error {
                                detail: ApiError::from(error).into_detail(),
                                offset: Some(last),
                            },
                            acked: None,
                        },
                    }
                });
            }
            MemberCommand::Nack { offset } if self.in_flight.take(offset) => {
                let handle = self.handle.clone();
                self.running.spawn(async move {
                    handle.nack_offset(offset).await;
                    Completed {
                        frame: Frame::Nacked { offset },
                        acked: None,
                    }
                });
            }
            MemberCommand::Nack { offset } => {
                return Err(Frame::Error {
                    detail: format!(
                        "Offset {offset} is not in flight on this socket: it was not delivered here, or was acknowledged or nacked already."
                    ),
                    offset: Some(offset),
                });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_an_ack_or_a_nack_and_nothing_else() {
        let parse = |text| MemberCommand::parse(text).ok();
        assert_eq!(
            parse(r#"{"ack":3}"#),
            Some(MemberCommand::Ack { first: 3, last: 3 })
        );
        assert_eq!(
            parse(r#"{"ack":3,"through":5}"#),
            Some(MemberCommand::Ack { first: 3, last: 5 })
        );
        assert_eq!(parse(r#"{"nack":3}"#), Some(MemberCommand::Nack { offset: 3 }));
        for text in [
            "",
            "hello",
            "{}",
            r#"{"ack":3,"nack":3}"#,
            r#"{"nack":3,"through":4}"#,
            r#"{"through":4}"#,
            r#"{"ack":-1}"#,
            r#"{"ack":"3"}"#,
            r#"{"ack":3,"why":1}"#,
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_delivered_offset_can_be_nacked_once_and_the_oldest_is_dropped() {
        let mut in_flight = InFlight::default();
        (1..=5).for_each(|offset| in_flight.delivered(offset));
        in_flight.acked(&(2..=3));
        assert!(in_flight.take(1) && !in_flight.take(1) && !in_flight.take(2) && in_flight.take(4));
        let many = 10 + MAX_IN_FLIGHT as u64;
        (10..=many).for_each(|offset| in_flight.delivered(offset));
        assert!(!in_flight.take(10) && in_flight.take(11) && in_flight.take(many));
    }
}
