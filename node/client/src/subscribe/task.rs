//! The background task of a subscription. The task reconnects after each failure, and keeps the position.

mod audited;
mod restart;

use std::{
    pin::{Pin, pin},
    sync::Arc,
};

use bytes::Bytes;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, sleep_until},
};
use wiber_protocol::{
    command::Command,
    denial,
    line::{Ended, Keys, OriginLine, RecordDetails, Reply, SubscribeCommand, SubscribeStart},
    pattern::Pattern,
};

pub(crate) use self::audited::Audited;
use self::restart::PendingRestart;
use super::{SubscriptionEvent, order::ReorderBuffer, position::Position};
use crate::{
    Detailed, Inner, Meter, Refusal, Restart,
    connection_error::ConnectionError,
    detailed::Queued,
    dialer::ConnectionPurpose,
    nodes::Node,
    origin::Origin,
    reasons::{Reason, Reasons},
    wire::{InputMeter, Wire},
};

/// Why a connection ended.
pub(super) enum Disconnect {
    /// The connection failed, so the task connects to the next node.
    Lost(ConnectionError),
    /// The current node is lagging. The task switches to a more up-to-date node, whose index is the second field.
    Behind(Reason, usize),
    /// The task connects to the same node again, for example because the topic's offsets have restarted.
    Moved,
    /// The subscription was dropped, so the task ends.
    Dropped,
}

impl From<ConnectionError> for Disconnect {
    fn from(reason: ConnectionError) -> Self {
        Self::Lost(reason)
    }
}

pub(super) struct SubscriptionTask {
    pub(super) client: Arc<Inner>,
    pub(super) pattern: Pattern,
    pub(super) keys: Option<Keys>,
    /// The position after the last record that a node sent. The application may not have received this record yet.
    pub(super) position: Position,
    pub(super) origin: Origin,
    /// The topic's identity just before the last `SUBSCRIBE`. It is compared with the answer to the following `ORIGIN`
    /// command, to detect a topic that was recreated in between. `None` if the node does not support `ORIGIN`.
    pub(super) unconfirmed: Option<Origin>,
    pub(super) pending_restart: Option<PendingRestart>,
    pub(super) order: Option<ReorderBuffer>,
    pub(super) is_table: bool,
    /// Whether the application has asked for reports of deleted records in a pattern subscription.
    pub(super) deletions: bool,
    /// The offset at which a table subscription has delivered the current value of every key. It is the highest end
    /// that any node has reported, or 0 before the first report. `None` once the table is complete, and for other
    /// subscriptions.
    pub(super) table_end: Option<u64>,
    pub(super) audited: Option<Box<Audited>>,
    pub(super) events: mpsc::Sender<Queued<SubscriptionEvent>>,
    pub(super) meter: Option<Arc<dyn Meter>>,
    pub(super) denial: watch::Sender<Option<String>>,
}

impl SubscriptionTask {
    pub(super) async fn run(mut self) {
        let mut backoff = self.client.backoff();
        let mut node = self.client.preferred_node();
        let mut reasons = Reasons::default();
        loop {
            let before = self.position;
            let (reason, next) = match self.receive_from_node(node).await {
                Err(Disconnect::Lost(reason)) => (reason, self.client.next_node_after(node)),
                Err(Disconnect::Behind(reason, better)) => {
                    (ConnectionError::Refused(reason.to_string()), better)
                }
                Err(Disconnect::Moved) => continue,
                Ok(()) | Err(Disconnect::Dropped) => return,
            };
            let of_connection = reasons.record_disconnect(node, &reason, self.client.nodes.count());
            let is_final = |text| denial::is_of_command(text) || Refusal::of(text).is_some();
            let of_command = matches!(&reason, ConnectionError::Refused(text) if is_final(text))
                .then(|| reason.to_string());
            self.denial.send_replace(of_connection.or(of_command));
            let reason = self.client.prefix_node_name(node, &reason.to_string());
            let emitted = self
                .emit(Detailed::Other(SubscriptionEvent::Disconnected { reason }))
                .await;
            if self.position != before {
                backoff.reset();
            }
            node = next;
            let pause = backoff.next() * self.meter.as_ref().map_or(1, |meter| meter.backoff_factor());
            if emitted.is_err() || self.deliver_due_until(sleep(pause)).await.is_err() {
                return;
            }
        }
    }

    pub(super) async fn emit(&mut self, event: Detailed<SubscriptionEvent>) -> Result<(), Disconnect> {
        let began = Instant::now();
        if let Some(audited) = &mut self.audited {
            audited.note_event(&event, began);
        }
        let sent = self.events.send(event.into_queued(self.meter.as_ref())).await;
        if let Some(audited) = &mut self.audited {
            audited.note_blocked(began.elapsed());
        }
        sent.map_err(|_| Disconnect::Dropped)
    }

    /// Delivers a record, or holds it back if the subscription is ordered.
    async fn deliver_or_hold(&mut self, record: Box<RecordDetails>) -> Result<(), Disconnect> {
        let Some(order) = &mut self.order else {
            return self.emit(Detailed::Record(record)).await;
        };
        order.push(record);
        self.deliver_due().await
    }

    /// Delivers the held-back records that are due.
    async fn deliver_due(&mut self) -> Result<(), Disconnect> {
        while let Some(record) = self.order.as_mut().and_then(ReorderBuffer::pop_due) {
            self.emit(Detailed::Record(record)).await?;
        }
        Ok(())
    }

    /// Delivers held-back records until the future `what` completes, and returns its result.
    async fn deliver_due_until<T>(&mut self, what: impl Future<Output = T>) -> Result<T, Disconnect> {
        let mut what = pin!(what);
        loop {
            let Some(due) = self.order.as_ref().and_then(ReorderBuffer::next_due) else {
                return Ok(what.await);
            };
            tokio::select! {
                biased;
                done = &mut what => return Ok(done),
                () = sleep_until(due) => self.deliver_due().await?,
            }
        }
    }

    /// Subscribes at the current position. With `kept`, a pattern subscription accepts that retention has deleted some
    /// records after that position, and gets those that remain.
    fn subscribe(&mut self, wire: &mut Wire, kept: bool) -> Result<(), ConnectionError> {
        let topic = self.pattern.as_str();
        wire.queue(&Command::Subscribe(SubscribeCommand {
            table: self.table_end.is_some(),
            kept,
            keys: self.keys.clone(),
            deletions: self.deletions,
            ..SubscribeCommand::new(topic, self.position.start())
        }))?;
        if let Some(unconfirmed) = &mut self.unconfirmed {
            unconfirmed.clone_from(&self.origin);
            wire.queue(&Command::Origin { topic })?;
        }
        Ok(())
    }

    /// Connects to a node and subscribes there.
    async fn connect(&mut self, client: &Inner, node: &Node) -> Result<Wire, Disconnect> {
        let pattern = self.pattern.as_str().to_owned();
        let mut wire = self
            .deliver_due_until(Wire::connect(client, node, ConnectionPurpose::Reads))
            .await??;
        wire.intake = self.meter.as_ref().map(InputMeter::for_records);
        let line = self.deliver_due_until(wire.origin(&pattern)).await??;
        self.check_origin(&wire, line)?;
        self.unconfirmed = (line.is_some() && self.pattern.is_literal()).then(Origin::default);
        self.subscribe(&mut wire, false)?;
        if let Some(audited) = &mut self.audited {
            audited.reconnect();
        }
        Ok(wire)
    }

    /// Handles the answer to the `ORIGIN` that follows a `SUBSCRIBE`. Restarts the subscription if the topic was
    /// recreated meanwhile.
    fn confirm_origin(&mut self, line: OriginLine) -> Result<(), Disconnect> {
        if (self.unconfirmed.as_ref()).is_some_and(|origin| origin.has_restarted(line)) {
            self.origin.clear_topic();
            self.restart(Restart::Topic, SubscribeStart::Beginning);
            return Err(Disconnect::Moved);
        }
        self.origin.update_from_line(line);
        Ok(())
    }

    /// Stores the offset at which the node's table (the current value of each key) ends. Fails if a previous node
    /// reported a higher end.
    ///
    /// A lower end would lose keys. The previous node skipped every value that is replaced before its end, and the
    /// replacements might lie beyond the lower end.
    fn end_table_at(&mut self, end: u64) -> Result<(), ConnectionError> {
        match self.table_end {
            Some(known) if end < known => Err(ConnectionError::Unexpected(format!(
                "has the table only up to offset {end} of {known}"
            ))),
            Some(_) => {
                self.table_end = Some(end);
                Ok(())
            }
            None => Err(ConnectionError::Unexpected(
                "sent a table that was not requested".to_owned(),
            )),
        }
    }

    /// Handles a line about the topic's origin or about deletions. Returns false for other lines.
    async fn handle_control_line(&mut self, line: &str) -> Result<bool, Disconnect> {
        if let Some(origin) = OriginLine::parse(line) {
            self.confirm_origin(origin)?;
        } else if line.starts_with("DELETED ")
            && let Position::After(to) = self.position
        {
            self.emit(Detailed::Other(SubscriptionEvent::Skipped { from: Some(to), to }))
                .await?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Waits for a line of the node `at`. Returns `None` if a review is due first. Fails if `newer` finds a better node.
    async fn next_line(
        &mut self,
        at: usize,
        wire: &mut Wire,
        newer: Pin<&mut impl Future<Output = (Reason, usize)>>,
    ) -> Result<Option<Bytes>, Disconnect> {
        self.review(at, wire).await?;
        let due_at = self.review_due_at();
        let next = async {
            tokio::select! {
                biased;
                line = wire.next() => Ok(Some(line?)),
                (reason, better) = newer => Err(Disconnect::Behind(reason, better)),
                () = sleep_until(due_at.unwrap_or_else(Instant::now)), if due_at.is_some() => Ok(None),
            }
        };
        self.deliver_due_until(next).await?
    }

    /// Receives records from one node until the connection ends.
    async fn receive_from_node(&mut self, at: usize) -> Result<(), Disconnect> {
        let client = Arc::clone(&self.client);
        let pattern = self.pattern.as_str().to_owned();
        let (node, keys) = (client.nodes.get(at), self.keys.clone());
        let key = keys.as_ref().map(Keys::as_str);
        let mut wire = Box::pin(self.connect(&client, &node)).await?;
        let (mut connected, is_shared) = (false, wire.is_shared);
        // The range of Lamport times that a pattern subscription has missed because of retention. Set only while
        // waiting for the answer to a new `SUBSCRIBE` with `--kept`.
        let mut deleted: Option<(u64, u64)> = None;
        let watch = || client.await_newer_node(at, &pattern, key, is_shared);
        let mut newer = pin!(watch());
        loop {
            let Some(line) = self.next_line(at, &mut wire, newer.as_mut()).await? else {
                continue;
            };
            let line = std::str::from_utf8(&line).map_err(ConnectionError::NotUtf8)?;
            if self.take_progress(line, connected) {
                continue;
            }
            newer.set(watch());
            if self.handle_control_line(line).await? {
                continue;
            }
            let event = match Reply::parse(line) {
                Some(Reply::Subscribed {
                    next_offset: Some(next_offset),
                    ..
                }) if !connected => {
                    connected = true;
                    self.accept_node_start(Position::Offset(next_offset)).await?;
                    SubscriptionEvent::Connected {
                        node: node.spec.id.clone(),
                        next_offset,
                    }
                }
                Some(Reply::SubscribedTable { next_offset, end, .. }) if !connected => {
                    connected = true;
                    self.end_table_at(end)?;
                    self.accept_node_start(Position::Offset(next_offset)).await?;
                    let node = node.spec.id.clone();
                    SubscriptionEvent::Connected { node, next_offset }
                }
                Some(Reply::Live { .. }) if connected && let Some(end) = self.table_end => {
                    self.table_end = None;
                    self.position.advance_past_table(end);
                    self.emit(Detailed::Live).await?;
                    continue;
                }
                Some(Reply::SubscribedAfter { logical_time, .. }) if !connected => {
                    connected = true;
                    if let Some((from, to)) = deleted.take() {
                        self.position = Position::After(logical_time.max(from));
                        let (from, to) = (Some(from), to.max(logical_time));
                        self.emit(Detailed::Other(SubscriptionEvent::Skipped { from, to }))
                            .await?;
                    }
                    self.accept_node_start(Position::After(logical_time)).await?;
                    SubscriptionEvent::ConnectedAfter {
                        node: node.spec.id.clone(),
                        logical_time,
                    }
                }
                Some(Reply::Lag { records, .. }) => SubscriptionEvent::Lagging { records },
                Some(
                    Reply::OffsetOutOfRange { start, .. }
                    | Reply::Ended {
                        reason: Ended::OffsetOutOfRange { start, .. },
                        ..
                    },
                ) => {
                    let was_connected = std::mem::take(&mut connected);
                    if let Position::After(after) = self.position
                        && after < start
                    {
                        // Retention has deleted the records before `start`, except in topics with their own settings.
                        // Subscribe again with `--kept` to get those that remain.
                        deleted = Some((after, start));
                        self.subscribe(&mut wire, true)?;
                    } else {
                        self.skip_deleted(&mut wire, start, was_connected).await?;
                    }
                    continue;
                }
                None if connected => {
                    let record = Box::new(self.accept(line)?);
                    self.deliver_or_hold(record).await?;
                    continue;
                }
                _ => return Err(ConnectionError::from_answer(line).into()),
            };
            self.denial.send_replace(None);
            self.emit(Detailed::Other(event)).await?;
        }
    }

    /// Subscribes again at `start`, because the records before it are deleted.
    async fn skip_deleted(
        &mut self,
        wire: &mut Wire,
        start: u64,
        was_connected: bool,
    ) -> Result<(), Disconnect> {
        self.denial.send_replace(None);
        // If `start` is not ahead of the position, the topic was deleted and created again from offset 1. Report a
        // restart.
        if was_connected && matches!(self.position, Position::Offset(next) if start <= next) {
            self.position = Position::Offset(start);
            self.table_end = self.table_end.and(Some(0));
            self.origin.clear_topic();
            self.emit_restart(Restart::Topic).await?;
        } else {
            let from = self.position.skip_to(start)?;
            self.emit(Detailed::Other(SubscriptionEvent::Skipped { from, to: start }))
                .await?;
        }
        Ok(self.subscribe(wire, false)?)
    }

    /// Parses a record from a line, and checks that it is the next record of the subscription.
    fn accept(&mut self, line: &str) -> Result<RecordDetails, ConnectionError> {
        let record = RecordDetails::parse(line)?;
        if !self.pattern.matches(&record.topic) {
            let (offset, topic) = (record.offset, &record.topic);
            return Err(ConnectionError::Unexpected(format!(
                "sent offset {offset} of `{topic}` instead of `{}`",
                self.pattern.as_str()
            )));
        }
        self.position.accept(&record)?;
        self.origin.update_from_record(&record);
        Ok(record)
    }
}
