//! Makes a WebSocket a member of a consumer group. The client receives records, and answers each one by its offset or
//! its receipt.
//!
//! The gateway confirms each answer. The confirmations can arrive in any order, so each contains the record's offset.
//!
//! When the socket closes, the commands that it has sent still run. Then the group redelivers all unacknowledged
//! records. For the exception, a socket that closes because the gateway shuts down, see [`seat`].

mod command;
mod in_flight;
mod running;
mod seat;

use std::sync::Arc;

use async_stream::stream;
use futures_util::{FutureExt as _, Stream};
use parking_lot::Mutex;
use tokio::{sync::mpsc, time::Instant};
use tungstenite::Utf8Bytes;
use wiber_api::service::ServiceError;
use wiber_client::{
    Detailed, Group, GroupOptions, LineError, MemberEvent, MemberHandle, Refusal, Restart, WorkError,
};
use wiber_protocol::{line::WorkRefusal, work::receipt_offset};

use self::{
    command::{Answer, MemberCommand, Target},
    in_flight::InFlight,
    running::{AffectedRecords, RunningCommands},
    seat::MembershipGuard,
};
use super::{
    Sockets,
    frame::{Frame, Gap},
    json,
    pump::Input,
};
use crate::{
    connections::Connection,
    messages::{CHANGE_TIMEOUT, Messages},
    request::ApiError,
    worker,
};

/// Maximum number of messages from the client that wait in the queue.
const MAX_QUEUED_MESSAGES: usize = 16;

/// Joins a consumer group. Returns an `Input` for the client's commands, and the stream of frames for the client. The
/// stream ends when the group is deleted or cannot be joined, or when the cluster is recreated. If the `Input` is
/// dropped, the stream ends after the last command has finished.
pub(super) fn frames(
    messages: &Messages,
    (topic, group): (&str, &str),
    options: GroupOptions,
    sockets: Sockets,
    connection: Arc<Connection>,
) -> Result<(Input, impl Stream<Item = Utf8Bytes> + Send + use<>), LineError> {
    let (commands, mut received) = mpsc::channel::<Vec<u8>>(MAX_QUEUED_MESSAGES);
    let (member, recreated) = messages.join(topic, group, options)?;
    let shared = Arc::new(SharedMemberState {
        messages: messages.clone(),
        topic: topic.to_owned(),
        group: group.to_owned(),
        in_flight: Mutex::default(),
    });
    let mut socket = Socket {
        handle: member.handle(),
        seat: MembershipGuard::new(member, sockets),
        is_draining: false,
        connection,
        shared: shared.clone(),
        running: RunningCommands::new(),
        next: None,
    };
    let frames = stream! {
        tokio::pin!(recreated);
        let mut has_input = true;
        loop {
            if let Some(command) = socket.next.take_if(|command| socket.running.can_start(&command.affected_records()))
                && let Some(frame) = socket.execute(command).unwrap_or_else(Some)
            {
                yield json(&frame);
            }
            if !has_input && socket.running.is_empty() {
                return;
            }
            let frame = tokio::select! {
                () = &mut recreated => break,
                event = socket.seat.member().next_detailed() => match event {
                    Some(_) if matches!(socket.seat.member().restart(), Some(Restart::Cluster { .. })) => break,
                    // The worker accepts no more records, so drop this one. The node will take it back later, using its
                    // receipt. Records in older log formats have no receipt, so they are still sent to the worker.
                    Some(Detailed::Record(job)) if job.receipt.is_some() && (socket.is_draining || received.is_closed()) => continue,
                    Some(event) => socket.on_event(event),
                    None => return,
                },
                completed = socket.running.next() => match completed {
                    Some(Some(frame)) => frame,
                    Some(None) => continue,
                    None => return,
                },
                text = received.recv(), if has_input && socket.next.is_none() => {
                    match text.as_deref().map(MemberCommand::parse).transpose() {
                        Ok(command) => {
                            if command.is_none() {
                                // The client's input has ended, so stop new deliveries. Otherwise the client's last
                                // answers would free capacity, and the node would send jobs that no worker receives.
                                socket.handle.drain();
                            }
                            (has_input, socket.next) = (command.is_some(), command);
                            continue;
                        }
                        Err(error) => error_frame(error, None),
                    }
                }
            };
            // Drop the frame before yielding its text, so that a slow client does not keep both in memory.
            let text = json(&frame);
            drop(frame);
            yield text;
        }
        yield json(&Frame::cluster_replaced());
    };
    let is_busy = Box::new(move |until| shared.clone().is_busy(until).boxed());
    Ok((Input { commands, is_busy }, frames))
}

/// What a socket shares with its running commands.
struct SharedMemberState {
    messages: Messages,
    topic: String,
    group: String,
    in_flight: Mutex<InFlight>,
}

impl SharedMemberState {
    fn group(&self) -> Result<Group, ServiceError> {
        self.messages.group(&self.topic, &self.group)
    }

    /// Returns whether a record that this socket delivered at or before `until` could still be unacknowledged.
    ///
    /// Asks the cluster, because the socket alone cannot tell: the worker can also answer records, or extend their
    /// deadlines, on other connections.
    async fn is_busy(self: Arc<Self>, until: Instant) -> bool {
        let Some(offset) = self.in_flight.lock().highest_open(until) else {
            return false;
        };
        let Ok(client) = self.messages.running_client() else {
            return false;
        };
        let Ok(groups) = client.groups(Some(&self.topic)).await else {
            return true;
        };
        groups
            .iter()
            .any(|line| line.group == self.group && line.outstanding > 0 && line.next_offset <= offset)
    }
}

struct Socket {
    handle: MemberHandle,
    seat: MembershipGuard,
    is_draining: bool,
    connection: Arc<Connection>,
    shared: Arc<SharedMemberState>,
    /// The client's running commands. A command's result is `None` if the client already got the confirmation when the
    /// command started.
    running: RunningCommands<Option<Frame>>,
    /// The next command. It waits here until the running commands allow it to start.
    next: Option<MemberCommand>,
}

fn error_frame(error: ApiError, offset: Option<u64>) -> Frame {
    Frame::Error {
        code: error.code_word(),
        detail: error.into_detail(),
        offset,
    }
}

fn not_in_flight(offset: u64) -> Frame {
    let detail = format!(
        "Offset {offset} is not in flight on this socket: it was not delivered here, or was acknowledged or nacked already."
    );
    Frame::Error {
        detail,
        code: "not_delivered",
        offset: Some(offset),
    }
}

impl Socket {
    fn on_event(&mut self, event: Detailed<MemberEvent>) -> Frame {
        let event = match event {
            Detailed::Record(payload) => {
                // A redelivery can be a sign that the client's machine is gone, so check that the client still answers.
                // Otherwise the group would keep delivering jobs to this member until their attempts are used up.
                if payload.delivery > Some(1) {
                    self.connection.probe_peer();
                }
                self.shared
                    .in_flight
                    .lock()
                    .record_delivery(payload.offset, payload.receipt.clone());
                self.seat.last_receipt.clone_from(&payload.receipt);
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
                group: Some(self.shared.group.clone()),
                cluster: self.shared.messages.cluster_id(),
                log_index: None,
            },
            MemberEvent::Record(_) => unreachable!("`Detailed::Other` contains no record"),
            MemberEvent::Skipped { first, last } => Frame::Skipped(Gap {
                from: Some(first),
                to: last.saturating_add(1),
                detail: None,
            }),
            MemberEvent::Disconnected { reason } => {
                // The connection to the node was lost, so the group redelivers all records that the client has not
                // acknowledged.
                self.shared
                    .in_flight
                    .lock()
                    .mark_answered(0..=u64::MAX, Instant::now());
                Frame::Disconnected {
                    detail: reason,
                    is_stale: false,
                }
            }
            MemberEvent::Ended { reason } => Frame::Ended { detail: reason },
        }
    }

    /// Starts a command. Returns its confirmation frame if that is available at once, or an error frame if the command
    /// is refused.
    fn execute(&mut self, command: MemberCommand) -> Result<Option<Frame>, Frame> {
        let (handle, about) = (self.handle.clone(), command.affected_records());
        match command {
            MemberCommand::Ack { first, last } => self.start(about, true, Some(last), async move {
                handle.ack_offsets(first..=last, CHANGE_TIMEOUT).await?;
                Ok(Frame::Acked {
                    offset: last,
                    messages: None,
                })
            }),
            MemberCommand::Nack { offset } if self.shared.in_flight.lock().take_unanswered(offset) => {
                let receipt = self.shared.in_flight.lock().receipt(offset);
                let by_receipt = self.shared.group().ok().zip(receipt);
                self.running
                    .start(about, nack(handle, by_receipt, offset).map(|()| None));
                return Ok(Some(Frame::Nacked { offset }));
            }
            MemberCommand::Nack { offset } => return Err(not_in_flight(offset)),
            MemberCommand::Drain => {
                self.is_draining = true;
                let after = self.seat.last_receipt.clone();
                self.start(about, false, None, async move {
                    if handle.stop(after, false).await {
                        return Ok(Frame::Draining);
                    }
                    Err(
                        WorkError::Refused(WorkRefusal::NeedsUpgrade, Refusal::Unsupported.to_string())
                            .into(),
                    )
                });
            }
            MemberCommand::Answer(target, answer) => {
                let receipt = match target {
                    Target::Offset(offset) => self
                        .shared
                        .in_flight
                        .lock()
                        .receipt(offset)
                        .ok_or_else(|| not_in_flight(offset))?,
                    Target::Receipt(receipt) => receipt,
                };
                let (offset, group) = (receipt_offset(&receipt), self.shared.group());
                self.start(about, answer != Answer::Extend, offset, async move {
                    Ok(send_answer(&group?, &receipt, offset.unwrap_or(0), answer).await?)
                });
            }
        }
        Ok(None)
    }

    /// Runs a client's `command`, which concerns the records in `about`.
    ///
    /// Set `is_answer` for a command that ends a delivery, such as an ack or a nack. Its success then marks the records
    /// as answered. `offset` goes into the error frame if the command fails.
    fn start(
        &mut self,
        about: AffectedRecords,
        is_answer: bool,
        offset: Option<u64>,
        command: impl Future<Output = Result<Frame, ApiError>> + Send + 'static,
    ) {
        let (shared, sent) = (self.shared.clone(), Instant::now());
        self.running.start(about.clone(), async move {
            let result = command.await;
            // An answer that is refused with `cancelled` counts too, because any answer ends the delivery of a
            // cancelled job.
            if is_answer
                && result
                    .as_ref()
                    .err()
                    .is_none_or(|error| error.code_word() == "cancelled")
            {
                shared.in_flight.lock().mark_answered(about.offsets, sent);
            }
            Some(result.unwrap_or_else(|error| error_frame(error, offset)))
        });
    }
}

/// Nacks the record at `offset`. Prefers the receipt, because a nack by receipt uses the same connection as the other
/// commands, which keeps them in order. Records in older log formats have no receipt, and are nacked by offset.
async fn nack(handle: MemberHandle, by_receipt: Option<(Group, String)>, offset: u64) {
    let Some((group, receipt)) = by_receipt else {
        return handle.nack_offset_and_wait(offset).await;
    };
    if let Err(error) = group.nack(&receipt, None, None).await {
        tracing::debug!(%error, offset, "a nack has failed, so the timeout returns its record");
    }
}

async fn send_answer(group: &Group, receipt: &str, offset: u64, answer: Answer) -> Result<Frame, WorkError> {
    Ok(match answer {
        Answer::Finish(results, value) => {
            let stored =
                worker::finish(group, receipt, value, results.as_deref().unwrap_or_default()).await?;
            Frame::Acked {
                offset,
                messages: results.map(|_| stored.into_iter().map(Into::into).collect()),
            }
        }
        Answer::Nack(failure) => {
            group.fail(receipt, &failure).await?;
            Frame::Nacked { offset }
        }
        Answer::Defer(delay, scope) => {
            group.defer(receipt, delay, scope).await?;
            Frame::Deferred { offset }
        }
        Answer::Extend => {
            let ack_timeout_ms = group
                .extend(receipt)
                .await?
                .as_millis()
                .try_into()
                .unwrap_or(u64::MAX);
            Frame::Extended {
                offset,
                ack_timeout_ms,
            }
        }
        Answer::Reject(failure) => {
            group.fail(receipt, &failure.reject()).await?;
            Frame::Rejected { offset }
        }
    })
}
