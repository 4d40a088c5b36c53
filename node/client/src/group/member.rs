//! The background task of a consumer-group member. The task connects to a node, and joins the group again after
//! each failure.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use wiber_protocol::{
    command::Command,
    config::NodeSpec,
    denial,
    line::{
        Ended, JobRequest, RecordDetails, Reply, StopCommand, SubscribeStart, WorkCommand, WorkReply,
        WorkRequest,
    },
};

use super::{GroupOptions, MemberEvent, deliveries::Deliveries, holding::HoldState, lease::Leases};
use crate::{
    Detailed, Inner, Meter, WorkerInfo,
    connection_error::ConnectionError,
    detailed::Queued,
    dialer::ConnectionPurpose,
    origin::Origin,
    reasons::Reasons,
    wire::{InputMeter, Wire},
};

/// The extra state of a group member that belongs to a worker loop.
#[derive(Default)]
pub(super) struct WorkerState {
    /// This token is cancelled when the worker stops accepting records.
    pub(super) drain: CancellationToken,
    pub(super) holding: Option<HoldState>,
}

/// Which records the program gives back.
#[derive(Debug)]
pub(super) enum ReturnedRecords {
    /// The record at this offset, whose processing has failed.
    Failed(u64),
    /// The records that were delivered but that the program has not accepted, see [`StopCommand`].
    Untaken { after: Option<String>, detaches: bool },
}

pub(super) type Nack = (ReturnedRecords, Waiter);
/// Tells the caller of a nack whether the node has accepted the nack. Dropping the sender ends the caller's wait.
pub(super) type Waiter = Option<oneshot::Sender<bool>>;

pub(super) struct MemberTask {
    pub(super) client: Arc<Inner>,
    pub(super) topic: String,
    pub(super) group: String,
    pub(super) options: GroupOptions,
    pub(super) origin: Origin,
    pub(super) deliveries: Deliveries,
    pub(super) leases: Leases,
    /// Whether the member belongs to a worker: it joins only an existing group, and extends the deadlines of its
    /// records.
    pub(super) is_worker: bool,
    /// Cancelled when the member wants no further records.
    pub(super) drain: CancellationToken,
    pub(super) holding: Option<HoldState>,
    /// Whether the member has ever joined the group.
    pub(super) was_member: bool,
    pub(super) events: mpsc::Sender<Queued<MemberEvent>>,
    pub(super) meter: Option<Arc<dyn Meter>>,
    pub(super) worker: Option<Arc<WorkerInfo>>,
    pub(super) nacks: mpsc::Receiver<Nack>,
    /// The callers that wait for the node to answer their nacks on this connection, oldest first.
    pub(super) unanswered: VecDeque<Waiter>,
}

/// Why a connection ended.
enum Disconnect {
    /// The connection failed, or the node is not the leader. The task tries `leader` next, if that is known.
    Lost {
        reason: ConnectionError,
        leader: Option<usize>,
    },
    /// The group was deleted or cannot be joined, so the task ends.
    Ended(String),
    /// The member was dropped, so the task ends.
    Dropped,
}

impl From<ConnectionError> for Disconnect {
    fn from(reason: ConnectionError) -> Self {
        Self::Lost { reason, leader: None }
    }
}

impl MemberTask {
    pub(super) async fn run(mut self) {
        let mut backoff = self.client.backoff();
        let mut node = self.client.preferred_node();
        let (mut reasons, mut denied_since) = (Reasons::default(), None);
        loop {
            if self.options.limit == Some(0) || self.drain.is_cancelled() {
                // The member wants no further records, so it does not join again.
                return self.idle().await;
            }
            let mut joined = false;
            let Err(left) = self.serve(node, &mut joined).await else {
                return;
            };
            self.unanswered.clear();
            if joined {
                backoff.reset();
                denied_since = None;
                // Prefer another node, so that deadline extensions do not also wait for this failed node.
                if self.client.preferred_node() == node {
                    self.client.set_preferred_node(self.client.next_node_after(node));
                }
                self.leases.shorten_extension_pauses();
                self.was_member = true;
            }
            let (reason, leader) = match left {
                Disconnect::Lost { reason, leader } => (reason, leader),
                Disconnect::Ended(reason) => {
                    let reason = self.client.prefix_node_name(node, &reason);
                    let _ = self.emit(MemberEvent::Ended { reason }).await;
                    return;
                }
                Disconnect::Dropped => return,
            };
            if self.is_shut_out(&reason, &mut denied_since) {
                let reason = self.client.prefix_node_name(node, &reason.to_string());
                let _ = self.emit(MemberEvent::Ended { reason }).await;
                return;
            }
            // A member that has joined before gives up here only if every node denies its login. Any other failure
            // resets the list of denials, because a node that is down now might accept the login later.
            if self.was_member && !matches!(reason, ConnectionError::Denied(_)) {
                reasons.clear();
            } else if let Some(reason) = reasons.record_disconnect(node, &reason, self.client.nodes.count()) {
                let _ = self.emit(MemberEvent::Ended { reason }).await;
                return;
            }
            // Do not report a redirect to the leader: it is normal.
            if leader.is_none() {
                let reason = self.client.prefix_node_name(node, &reason.to_string());
                if self.emit(MemberEvent::Disconnected { reason }).await.is_err() {
                    return;
                }
            }
            node = leader.unwrap_or_else(|| self.client.next_node_after(node));
            let factor = self.meter.as_ref().map_or(1, |meter| meter.backoff_factor());
            self.wait(backoff.next() * factor).await;
        }
    }

    /// Returns whether the member should give up: either its login has been denied for `denial::PATIENCE`, or for a
    /// long time only nodes of another cluster have answered.
    fn is_shut_out(&self, reason: &ConnectionError, denied_since: &mut Option<Instant>) -> bool {
        match reason {
            ConnectionError::Denied(_) => {
                denied_since.get_or_insert_with(Instant::now).elapsed() >= denial::PATIENCE
            }
            ConnectionError::Refused(text) => !text.starts_with("ERR ") && self.client.dialer.is_stranded(),
            _ => false,
        }
    }

    /// Waits until the member is dropped. Discards nacks meanwhile, so that `nack` does not block.
    async fn idle(&mut self) {
        loop {
            tokio::select! {
                biased;
                () = self.events.closed() => return,
                Some(_) = self.nacks.recv() => {}
            }
        }
    }

    /// Waits for `time` before the next connection. Discards nacks meanwhile, because the group redelivers the records
    /// of the lost connection anyway.
    async fn wait(&mut self, time: Duration) {
        let mut time = std::pin::pin!(sleep(time));
        loop {
            tokio::select! {
                biased;
                () = &mut time => return,
                Some(_) = self.nacks.recv() => {}
            }
        }
    }

    async fn emit(&self, event: MemberEvent) -> Result<(), Disconnect> {
        self.events
            .send((Detailed::Other(event), None, None))
            .await
            .map_err(|_| Disconnect::Dropped)
    }

    /// Waits until the program accepts `event`, and sends the program's nacks to the node meanwhile. Otherwise the two
    /// would deadlock: a program that is blocked in `nack` never reads the event.
    async fn emit_and_send_nacks(
        &mut self,
        wire: &mut Wire,
        event: Detailed<MemberEvent>,
    ) -> Result<(), Disconnect> {
        let event = event.into_queued(self.meter.as_ref());
        loop {
            let nack = tokio::select! {
                biased;
                permit = self.events.reserve() => {
                    permit.map_err(|_| Disconnect::Dropped)?.send(event);
                    return Ok(());
                }
                reason = wire.send() => return Err(reason.into()),
                Some(nack) = self.nacks.recv() => nack,
            };
            self.nack(wire, nack)?;
        }
    }

    fn nack(&mut self, wire: &mut Wire, (returned, waiter): Nack) -> Result<(), ConnectionError> {
        self.unanswered.push_back(waiter);
        let (topic, group) = (&self.topic, &self.group);
        match returned {
            ReturnedRecords::Failed(offset) => wire.queue(&Command::Nack { topic, group, offset }),
            ReturnedRecords::Untaken { after, detaches } => {
                let (mut line, stop) = (
                    Vec::new(),
                    StopCommand {
                        topic,
                        group,
                        after,
                        detaches,
                    },
                );
                stop.write(&mut line)?;
                wire.queue_line(&line);
                Ok(())
            }
        }
    }

    fn complete_oldest_nack(&mut self, is_accepted: bool) {
        if let Some(waiter) = self.unanswered.pop_front().flatten() {
            // Ignore a failed send, because the program may have stopped waiting.
            let _ = waiter.send(is_accepted);
        }
    }

    /// Checks on a new connection that the cluster and the topic have not been replaced. If they have, reports a
    /// restart to the program.
    async fn check_origin(&mut self, wire: &mut Wire, node: &str) -> Result<(), Disconnect> {
        let line = wire.origin(&self.topic).await?;
        if !self.was_member {
            self.origin.clear();
        }
        let restart = self.origin.detect_restart(wire.cluster.as_ref(), line);
        self.deliveries
            .on_connected(wire.cluster.clone(), restart.is_some());
        let Some((restart, unseen)) = restart else {
            return Ok(());
        };
        tracing::warn!(
            "the member of {} in {} starts anew: {restart}",
            self.group,
            self.topic
        );
        // If the restart has removed the group, joining creates it again. Choose the start position so that the new
        // group does not miss the records published meanwhile.
        self.options.start = match self.options.start {
            SubscribeStart::New => unseen,
            SubscribeStart::From(_) => SubscribeStart::Beginning,
            start => start,
        };
        let reason = format!("{node}: {restart}");
        loop {
            tokio::select! {
                biased;
                permit = self.events.reserve() => {
                    let event = Detailed::Other(MemberEvent::Disconnected { reason });
                    permit.map_err(|_| Disconnect::Dropped)?.send((event, Some(restart), None));
                    return Ok(());
                }
                // Discard these nacks, because they refer to records from before the restart.
                Some(_) = self.nacks.recv() => {}
            }
        }
    }

    /// Receives records from one node until the connection ends.
    async fn serve(&mut self, at: usize, joined: &mut bool) -> Result<(), Disconnect> {
        let client = Arc::clone(&self.client);
        let node = client.nodes.get(at);
        let spec = &node.spec;
        let mut wire = Wire::connect(&client, &node, ConnectionPurpose::Changes).await?;
        // First make the cluster refuse requests from this client's lost connections. Otherwise a delayed join request
        // on one of them could create the group again, or undo a change of its timeouts.
        let revoked = client
            .revoke_lost(at, Instant::now() + client.options.attempt_timeout)
            .await;
        revoked.map_err(|reason| ConnectionError::Refused(reason.to_string()))?;
        wire.intake = self.meter.as_ref().map(InputMeter::for_records);
        self.check_origin(&mut wire, &spec.id).await?;
        if let Some(worker) = &self.worker {
            wire.queue_with(|line| JobRequest::Worker((**worker).clone()).write(line))?;
            // Ignore the reply to the worker's name. If the name was refused,
            // the join below fails for the same reason.
            wire.next().await?;
        }
        let mut drain = Some(self.drain.clone());
        let max_in_flight = self.options.in_flight() as u64;
        wire.queue(&if self.is_worker {
            self.work_command(WorkRequest::Work { max_in_flight })
        } else {
            self.options.command(&self.topic, &self.group)
        })?;
        if let Some(holding) = &self.holding {
            holding.queue_hold(&mut wire)?;
        }
        loop {
            let line = tokio::select! {
                biased;
                Some(()) = OptionFuture::from(drain.clone().map(CancellationToken::cancelled_owned)) => {
                    drain = None;
                    wire.queue(&self.work_command(WorkRequest::Drain))?;
                    continue;
                }
                Some(()) = OptionFuture::from(self.holding.as_ref().map(HoldState::tick)) => continue,
                line = wire.next() => line,
                Some(nack) = self.nacks.recv() => {
                    self.nack(&mut wire, nack)?;
                    continue;
                }
            };
            if !*joined {
                client
                    .dialer
                    .lost
                    .mark_lost_unless_decided(wire.name, line.as_deref().ok());
            }
            let line = line?;
            let line = std::str::from_utf8(&line).map_err(ConnectionError::NotUtf8)?;
            if !*joined && let Some(Reply::OffsetOutOfRange { start, .. }) = Reply::parse(line) {
                let event = Detailed::Other(self.skip_to(start)?);
                wire.queue(&self.options.command(&self.topic, &self.group))?;
                self.emit_and_send_nacks(&mut wire, event).await?;
                continue;
            }
            if let Some(event) = self.parse_event(line, spec, joined)? {
                if *joined && self.options.sets_once {
                    (self.options.ack_timeout, self.options.max_deliveries) = (None, None);
                }
                if let Detailed::Record(record) = &event {
                    if let Some(holding) = &self.holding {
                        holding.confirm(&mut wire).await?;
                    }
                    self.origin.update_from_record(record);
                    self.options.limit = self.options.limit.map(|left| left.saturating_sub(1));
                    if self.leases.renew(record) {
                        continue;
                    }
                }
                self.emit_and_send_nacks(&mut wire, event).await?;
            }
        }
    }

    fn work_command(&self, request: WorkRequest) -> Command<'_> {
        Command::Work(WorkCommand {
            topic: &self.topic,
            group: &self.group,
            request,
        })
    }

    /// Handles the case that retention has already deleted the requested start offset. Moves the start to `start`, the
    /// oldest remaining offset, and returns a `Skipped` event for the deleted offsets.
    fn skip_to(&mut self, start: u64) -> Result<MemberEvent, ConnectionError> {
        match self.options.start {
            SubscribeStart::From(from) if from.max(1) < start => {
                self.options.start = SubscribeStart::From(start);
                Ok(MemberEvent::Skipped {
                    first: from.max(1),
                    last: start - 1,
                })
            }
            asked => Err(ConnectionError::Unexpected(format!(
                "rejected the start {asked:?}, although its oldest offset is {start}"
            ))),
        }
    }

    fn parse_event(
        &mut self,
        line: &str,
        spec: &NodeSpec,
        joined: &mut bool,
    ) -> Result<Option<Detailed<MemberEvent>>, Disconnect> {
        let event = match Reply::parse(line) {
            Some(Reply::Joined { .. }) if !*joined => {
                *joined = true;
                MemberEvent::Joined {
                    node: spec.id.clone(),
                }
            }
            Some(Reply::Redirect { host, port }) if !*joined => {
                return Err(Disconnect::Lost {
                    reason: ConnectionError::Refused(line.to_owned()),
                    leader: self.client.nodes.position_of(host, port),
                });
            }
            // These lines answer a nack. The program needs no event for them.
            Some(reply @ (Reply::Nacked { .. } | Reply::NotDelivered { .. })) if *joined => {
                self.complete_oldest_nack(matches!(reply, Reply::Nacked { .. }));
                return Ok(None);
            }
            Some(Reply::Skipped { first, last, .. }) => MemberEvent::Skipped { first, last },
            Some(
                Reply::Ended {
                    reason: Ended::NoSuchGroup,
                    ..
                }
                | Reply::NoSuchGroup { .. },
            ) => return Err(Disconnect::Ended("the group was deleted".to_owned())),
            Some(Reply::TooManyGroups { .. } | Reply::Refused { .. })
                if !*joined && !denial::is_of_connection(line) =>
            {
                return Err(Disconnect::Ended(line.to_owned()));
            }
            None if let Some(reply) = WorkReply::parse(line) => {
                if let WorkReply::Stopped(has_stopped) = reply {
                    self.complete_oldest_nack(has_stopped);
                }
                return Ok(None);
            }
            None if *joined && !line.starts_with("ENDED ") => {
                return Ok(Some(Detailed::Record(Box::new(self.parse_record(line)?))));
            }
            _ => return Err(ConnectionError::from_answer(line).into()),
        };
        Ok(Some(Detailed::Other(event)))
    }

    fn parse_record(&self, line: &str) -> Result<RecordDetails, ConnectionError> {
        let record = RecordDetails::parse(line)?;
        if record.topic != self.topic || record.group.as_ref() != Some(&self.group) {
            return Err(ConnectionError::Unexpected(format!(
                "sent offset {} of `{}` instead of the group's",
                record.offset, record.topic
            )));
        }
        Ok(record)
    }
}
