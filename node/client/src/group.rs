//! Consumer groups: each record is delivered to one member, and redelivered if that member does not acknowledge it.
//!
//! A member connects to any node, follows redirects, and joins again when that node is lost. When the member's
//! connection ends, the group redelivers the member's unacknowledged records. So a record can arrive more than once.
//! The code that processes records must tolerate duplicates or check [`RecordDetails::delivery`].

mod ack;
mod deliveries;
mod holding;
pub(crate) mod job;
mod lease;
mod member;
pub(crate) mod pause_meter;
pub(crate) mod result;
pub(crate) mod result_error;
pub(crate) mod work;
pub(crate) mod worker;

use std::{collections::VecDeque, ops::RangeInclusive, sync::Arc, time::Duration};

use tokio::sync::{mpsc, oneshot};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use wiber_protocol::{
    command::Command,
    line::{DEFAULT_IN_FLIGHT, LineError, Membership, RecordDetails, SubscribeCommand, SubscribeStart},
};

pub use self::{
    ack::{AckError, DEFAULT_ACK_DEADLINE},
    lease::Lease,
};
use self::{
    deliveries::Deliveries,
    lease::Leases,
    member::{MemberTask, Nack, ReturnedRecords, Waiter, WorkerState},
};
use crate::{Client, Detailed, Restart, detailed::Queued, origin::Origin};

/// Maximum number of nacks that wait to be sent. At this limit, [`MemberHandle::nack`] waits.
const MAX_WAITING_NACKS: usize = 64;

/// Options for joining a consumer group. An option that is not set keeps the group's value, or gets a default if the
/// group is new.
///
/// ```
/// use std::time::Duration;
/// use wiber_client::{GroupOptions, SubscribeStart};
///
/// let options = GroupOptions::new()
///     .start(SubscribeStart::Beginning)
///     .ack_timeout(Duration::from_secs(10))
///     .max_deliveries(3);
/// # let _ = options;
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupOptions {
    start: SubscribeStart,
    ack_timeout: Option<Duration>,
    max_deliveries: Option<u32>,
    sets_once: bool,
    max_in_flight: Option<u32>,
    limit: Option<u64>,
}

impl GroupOptions {
    /// Creates options that keep all settings of an existing group. A new group gets the default settings, and starts
    /// with the next record that is published.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets where the group starts if it is new. [`SubscribeStart::After`] is not allowed.
    #[must_use]
    pub fn start(mut self, start: SubscribeStart) -> Self {
        self.start = start;
        self
    }

    /// Sets the acknowledgement timeout, from 100 ms to one day. A record that is not acknowledged within this time is
    /// delivered again. The default for a new group is 30 s.
    #[must_use]
    pub fn ack_timeout(mut self, timeout: Duration) -> Self {
        self.ack_timeout = Some(timeout);
        self
    }

    /// Sets the maximum number of delivery attempts: 1 to 1,000,000. If a record is still not acknowledged after that
    /// many attempts, it moves to the dead-letter topic `dead.<topic>.<group>`. The default for a new group is 5.
    #[must_use]
    pub fn max_deliveries(mut self, deliveries: u32) -> Self {
        self.max_deliveries = Some(deliveries);
        self
    }

    /// Sends the acknowledgement timeout and the maximum number of delivery attempts only on the member's first join.
    /// By default, every rejoin sends them again, which overwrites changes that others have made.
    #[must_use]
    pub fn set_once(mut self) -> Self {
        self.sets_once = true;
        self
    }

    /// Sets how many unacknowledged records this member may have at once: 1 to 1,024. The default is
    /// [`DEFAULT_IN_FLIGHT`].
    #[must_use]
    pub fn max_in_flight(mut self, records: u32) -> Self {
        self.max_in_flight = Some(records);
        self
    }

    /// Sets the maximum number of records that this member receives in total, at least 1. A record that is delivered
    /// twice counts twice.
    ///
    /// Set this if your program stops after a fixed number of records. Otherwise the member also receives records that
    /// the program does not process, and each of them uses up a delivery attempt.
    #[must_use]
    pub fn limit(mut self, records: u64) -> Self {
        self.limit = Some(records);
        self
    }

    /// Returns the maximum number of unacknowledged records that the member has at once.
    pub(crate) fn in_flight(&self) -> usize {
        let records = self.max_in_flight.unwrap_or(DEFAULT_IN_FLIGHT);
        usize::try_from(records).unwrap_or(usize::MAX).max(1)
    }

    fn command<'a>(&self, topic: &'a str, group: &'a str) -> Command<'a> {
        Command::Subscribe(SubscribeCommand {
            group: Some(Membership {
                group,
                ack_timeout: self.ack_timeout,
                max_deliveries: self.max_deliveries,
                max_in_flight: self.max_in_flight,
                limit: self.limit,
            }),
            ..SubscribeCommand::new(topic, self.start)
        })
    }
}

/// An event of a [`Member`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberEvent {
    /// The member joined the group. `node` delivers the records from now on.
    Joined {
        /// The node's id.
        node: String,
    },
    /// A record to process and then to acknowledge. [`RecordDetails::delivery`] is the delivery attempt, counted from 1.
    Record(Box<RecordDetails>),
    /// Retention deleted these offsets before the group processed them.
    Skipped {
        /// The first deleted offset.
        first: u64,
        /// The last deleted offset.
        last: u64,
    },
    /// The connection was lost or could not be opened. The member rejoins automatically, and the group redelivers its
    /// unacknowledged records.
    ///
    /// This event also reports a restart: the cluster was replaced, or the topic's offsets began at 1 again. See
    /// [`Member::restart`].
    Disconnected {
        /// The node's name, and why the connection failed.
        reason: String,
    },
    /// The group was deleted or cannot be joined. This is the last event.
    Ended {
        /// Why the group ended or cannot be joined.
        reason: String,
    },
}

/// A member of a consumer group. Dropping it leaves the group.
///
/// ```no_run
/// # async fn example(client: &wiber_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use wiber_client::GroupOptions;
///
/// let mut member = client.join("orders", "billing", GroupOptions::new())?;
/// while let Some(record) = member.next_record().await {
///     println!("{} (delivery {:?}): {}", record.offset, record.delivery, record.text);
///     member.ack(&record).await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Member {
    events: mpsc::Receiver<Queued<MemberEvent>>,
    restart: Option<Restart>,
    handle: MemberHandle,
    _task: AbortOnDropHandle<()>,
}

impl Member {
    /// Waits for the next event; `None` after [`MemberEvent::Ended`]. Cancel safe: no event is lost if the future is
    /// dropped, as in a `select!`.
    pub async fn next(&mut self) -> Option<MemberEvent> {
        loop {
            match self.next_detailed().await? {
                Detailed::Record(record) => return Some(MemberEvent::Record(record)),
                Detailed::Other(event) => return Some(event),
                Detailed::Live => {}
            }
        }
    }

    /// Like [`Self::next`], but each record includes its key.
    pub async fn next_detailed(&mut self) -> Option<Detailed<MemberEvent>> {
        let event;
        (event, self.restart, _) = self.events.recv().await?;
        match &event {
            Detailed::Record(record) => self.handle.deliveries.on_record_taken(record),
            _ if self.restart.is_some() => self.handle.deliveries.on_restart_reported(),
            _ => {}
        }
        Some(event)
    }

    /// Returns why the offsets have restarted, if the last event was a [`MemberEvent::Disconnected`] that reports a
    /// restart. The member continues at the group's position in the new cluster or topic.
    ///
    /// Acknowledging a record from before the restart fails with [`AckError::NotDelivered`], because its offset might
    /// now belong to another record.
    pub fn restart(&self) -> Option<&Restart> {
        self.restart.as_ref()
    }

    /// Waits for the next record and skips all other events; `None` if the group was deleted or cannot be joined.
    pub async fn next_record(&mut self) -> Option<RecordDetails> {
        loop {
            if let MemberEvent::Record(record) = self.next().await? {
                return Some(*record);
            }
        }
    }

    /// Returns a handle that lets other tasks acknowledge this member's records.
    pub fn handle(&self) -> MemberHandle {
        self.handle.clone()
    }

    /// Acknowledges a record, like [`MemberHandle::ack`].
    ///
    /// # Errors
    /// See [`AckError`].
    pub async fn ack(&self, record: &RecordDetails) -> Result<(), AckError> {
        self.handle.ack(record).await
    }

    /// Rejects a record, like [`MemberHandle::nack`].
    pub async fn nack(&self, record: &RecordDetails) {
        self.handle.nack(record).await;
    }
}

/// Acknowledges or rejects records of a [`Member`]. Can be used by any task.
#[derive(Clone, Debug)]
pub struct MemberHandle {
    client: Client,
    topic: String,
    group: String,
    nacks: mpsc::Sender<Nack>,
    deliveries: Deliveries,
    leases: Leases,
    drain: CancellationToken,
}

impl MemberHandle {
    /// Stops asking for further records. The member keeps the records that it has, and records in flight may still arrive.
    pub fn drain(&self) {
        self.drain.cancel();
    }

    /// Like [`Self::drain`], but also gives back the records that were delivered after the one with the receipt
    /// `after`. If `after` is `None`, gives back all records. This uses up no delivery attempt. Some of these records
    /// can still arrive, and the program must ignore them.
    ///
    /// If `detaches` is true, the member also leaves the group. Its worker keeps the other records until their
    /// deadlines.
    ///
    /// Another task must keep reading the member's events during this call. Returns `false` if the node or the log
    /// format is too old for this request.
    #[doc(hidden)]
    pub async fn stop(&self, after: Option<String>, detaches: bool) -> bool {
        self.drain();
        let (waiter, answered) = oneshot::channel();
        // Ignore a failure or a missing answer: in both cases the membership has ended, and the member does not join
        // again.
        let _ = self
            .nacks
            .send((ReturnedRecords::Untaken { after, detaches }, Some(waiter)))
            .await;
        answered.await.unwrap_or(true)
    }

    /// Returns a lease for `record`. The program uses the lease to extend the record's deadline while it works. Returns
    /// `None` if the record has no receipt.
    pub fn lease(&self, record: &RecordDetails) -> Option<Lease> {
        self.leases
            .create_lease(self.client.group(&self.topic, &self.group), record)
    }

    /// Acknowledges the record, with retries for up to [`DEFAULT_ACK_DEADLINE`]. The acknowledgement counts even if the
    /// group has delivered the record to another member meanwhile.
    ///
    /// # Errors
    /// See [`AckError`]. After [`AckError::Unknown`], the record can be acknowledged again.
    pub async fn ack(&self, record: &RecordDetails) -> Result<(), AckError> {
        let offsets = record.offset..=record.offset;
        self.ack_delivered(offsets, Some(&record.id), DEFAULT_ACK_DEADLINE)
            .await
    }

    /// Acknowledges the records with these offsets, with retries for up to `deadline`. When the member reports a
    /// [restart](Member::restart), discard any offsets that you have collected, because they might now belong to other
    /// records.
    ///
    /// # Errors
    /// See [`AckError`].
    pub async fn ack_offsets(
        &self,
        offsets: RangeInclusive<u64>,
        deadline: Duration,
    ) -> Result<(), AckError> {
        self.ack_delivered(offsets, None, deadline).await
    }

    /// Rejects the record, so that the group delivers it again at once. This has no effect after the acknowledgement
    /// timeout or a lost connection, because the group then delivers the record again anyway.
    pub async fn nack(&self, record: &RecordDetails) {
        self.queue_nack(record.offset, Some(&record.id), None).await;
    }

    /// Rejects the record with this offset, like [`Self::nack`].
    pub async fn nack_offset(&self, offset: u64) {
        self.queue_nack(offset, None, None).await;
    }

    /// Like [`Self::nack_offset`], but waits until the node has answered or the connection has ended. Another task must
    /// keep reading the member's events during this call, because the answer arrives on the same connection, behind
    /// earlier records.
    pub async fn nack_offset_and_wait(&self, offset: u64) {
        let (waiter, answered) = oneshot::channel();
        self.queue_nack(offset, None, Some(waiter)).await;
        // Ignore the error, which only means that the connection ended before the node answered.
        let _ = answered.await;
    }

    async fn queue_nack(&self, offset: u64, id: Option<&str>, waiter: Waiter) {
        if self.deliveries.cluster_for_ack(offset, id).is_err() {
            return;
        }
        // Sending fails only after the member's task has ended. Then the group delivers the record again anyway, unless
        // the group was deleted.
        let _ = self.nacks.send((ReturnedRecords::Failed(offset), waiter)).await;
    }
}

impl Client {
    /// Joins a consumer group of a topic. Creates the group if it does not exist. Returns at once and connects in the
    /// background.
    ///
    /// # Errors
    /// If an argument is invalid: a wrong name, a pattern instead of a topic, or an option out of its range.
    pub fn join(&self, topic: &str, group: &str, options: GroupOptions) -> Result<Member, LineError> {
        self.join_as(topic, group, options, None)
    }

    /// Like [`Self::join`]. If `terms` is set, the group must already exist, and the member joins it as a worker.
    fn join_as(
        &self,
        topic: &str,
        group: &str,
        options: GroupOptions,
        terms: Option<WorkerState>,
    ) -> Result<Member, LineError> {
        options.command(topic, group).write(&mut Vec::new())?;
        // Size the channel for the maximum number of unacknowledged records.
        let (events, receiver) = mpsc::channel(options.in_flight());
        let (nacks, given_back) = mpsc::channel(MAX_WAITING_NACKS);
        let (deliveries, leases) = (Deliveries::default(), Leases::default());
        let (is_worker, WorkerState { drain, holding }) = (terms.is_some(), terms.unwrap_or_default());
        let task = MemberTask {
            origin: Origin::new(false),
            deliveries: deliveries.clone(),
            leases: leases.clone(),
            is_worker,
            drain: drain.clone(),
            holding,
            was_member: false,
            client: Arc::clone(&self.inner),
            topic: topic.to_owned(),
            group: group.to_owned(),
            options,
            events,
            meter: self.meter.clone(),
            worker: self.worker.clone(),
            nacks: given_back,
            unanswered: VecDeque::new(),
        };
        Ok(Member {
            events: receiver,
            restart: None,
            handle: MemberHandle {
                client: self.clone(),
                topic: topic.to_owned(),
                group: group.to_owned(),
                nacks,
                deliveries,
                leases,
                drain,
            },
            _task: AbortOnDropHandle::new(tokio::spawn(task.run())),
        })
    }
}
