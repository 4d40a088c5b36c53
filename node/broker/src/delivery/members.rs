//! A member of a consumer group on this node.
//!
//! Deliveries are numbered, and the node sends them to the member in that order. When the member leaves, the node
//! commits the last number that it has sent. Deliveries with higher numbers never reached the member, so they do not
//! count as attempts.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rand::RngExt as _;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use wiber_protocol::work_op::{Parting, Receipt, Verdict, WorkAction};
use wiber_state::{Consumer, DeliveryGrant, Key};

use super::{
    Job, OnSend, contact::WorkerContact, holding::DeadlineExtender, jobs::JobReader, load::PAGE_RECORDS,
};
use crate::{
    applied::local_members::LocalMember, platform::runtime, read::fetch::FetchError, replica::Replica,
};

/// The pause before a record's last delivery attempt, so that a member that is about to leave can leave first.
/// Otherwise the last attempt could go to that member, and the record would become a dead letter without being
/// processed. Some members leave as soon as their previous acknowledgement is confirmed.
const LAST_ATTEMPT_PAUSE: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipEnd {
    /// The member must join again, perhaps at another node.
    NotLeader,
    /// The member was removed from the group and must join again. Either the leader considered the member's node lost,
    /// or a record timed out although the member normally extends its deadlines.
    TimedOut,
    /// The group was deleted.
    NoSuchGroup,
}

/// A membership in a consumer group. Dropping it leaves the group.
pub struct Membership {
    replica: Arc<Replica>,
    key: Key,
    pub(crate) token: u64,
    local: Arc<LocalMember>,
    contact: Arc<WorkerContact>,
    /// Whether this member might exist in the replicated state. If so, dropping the membership must commit a `Leave`.
    pub(crate) may_be_known: bool,
    /// The delivery numbers of the client's nacks that this node has not applied yet.
    nacked: BTreeSet<u64>,
    /// The number of the last delivery that the client keeps when it calls `stop`. Later deliveries go back to the
    /// group. `u64::MAX` until the client calls `stop`.
    taken: u64,
    /// The task that keeps extending the deadlines of the member's records, if the client has asked for that.
    holding: Option<AbortOnDropHandle<()>>,
}

/// The side of a membership that receives the records.
pub struct DeliveryFeed {
    reader: JobReader,
    token: u64,
    local: Arc<LocalMember>,
    contact: Arc<WorkerContact>,
    /// The sequence number of the last delivery that was read. `skips` is the same for the reports that tell the client
    /// of records deleted before their delivery.
    read: u64,
    skips: u64,
    extends: bool,
}

/// The next output for a member's client.
pub enum MemberOutput {
    /// The first and last offset of records that were deleted before their delivery.
    Skipped(u64, u64),
    /// There are records to send. The caller gets them with [`DeliveryFeed::read`].
    Jobs,
}

impl Membership {
    pub(crate) fn new(replica: &Arc<Replica>, key: Key) -> Self {
        let token = runtime::rng().random();
        Self {
            replica: replica.clone(),
            key,
            token,
            local: replica.local_members.add(token),
            contact: Arc::default(),
            may_be_known: true,
            nacked: BTreeSet::new(),
            taken: u64::MAX,
            holding: None,
        }
    }

    /// Creates the feed of this member's records. Returns `None` if this node's state does not contain the member.
    pub(crate) fn feed(&self) -> Option<DeliveryFeed> {
        let state = self.replica.state.read();
        let group = state.consumers.get(&self.key)?;
        Some(DeliveryFeed {
            reader: JobReader::new(&self.replica, &self.key, group.id),
            token: self.token,
            local: self.local.clone(),
            contact: self.contact.clone(),
            read: 0,
            extends: group.holder(self.token)?.extends,
            skips: group.holder(self.token)?.skips_before,
        })
    }

    /// Starts a task that keeps extending the deadline of each of the member's records, for at most `longest` per
    /// record. The task ends with the membership.
    pub fn start_extending_deadlines(&mut self, longest: Duration) {
        let holding = DeadlineExtender {
            replica: self.replica.clone(),
            key: self.key.clone(),
            token: self.token,
            local: self.local.clone(),
            contact: self.contact.clone(),
            longest,
        };
        self.holding = Some(AbortOnDropHandle::new(runtime::spawn(holding.run())));
        self.record_ping();
    }

    pub fn record_ping(&self) {
        if self.holding.is_some() {
            self.contact.record_ping(Instant::now());
        }
    }

    /// Records that the worker has received all jobs that were sent so far. Returns whether this node extends their
    /// deadlines on the worker's behalf.
    pub fn record_taken(&self) -> bool {
        self.contact.record_taken(Instant::now());
        self.holding.is_some()
    }

    /// Tells the group to deliver no further records to this member. Does not wait for the commit.
    pub fn drain(&self) {
        self.local.has_drained.store(true, Relaxed);
        self.replica
            .local_members
            .post(&self.key, WorkAction::Drain { token: self.token });
    }

    /// Stops further deliveries, and gives back the records that were delivered after the one with the receipt `after`.
    /// If `after` is `None`, gives back all records. These deliveries do not count as attempts.
    ///
    /// Returns `false` if the receipt belongs to another group.
    pub fn stop(&mut self, after: Option<&str>) -> bool {
        let receipts = self.replica.receipts(&self.key.topic, &self.key.name);
        let Some(taken) = after.map_or(Some(0), |text| Some(receipts.parse(text)?.delivery)) else {
            return false;
        };
        self.taken = self.taken.min(taken);
        self.local.has_drained.store(true, Relaxed);
        self.local.has_stopped.store(true, Relaxed);
        let untaken = self.build_answers(&Verdict::Unsent, |delivery| delivery > self.taken);
        // Queue the returned records before the `Drain`, which stops deliveries to this member. Before log format 4,
        // each returned record allows one more delivery, and so would undo an earlier `Drain`.
        let drain = WorkAction::Drain { token: self.token };
        self.replica
            .local_members
            .post_all(&self.key, untaken.into_iter().chain([drain]));
        true
    }

    /// Leaves the group, but the worker keeps its records until their deadlines.
    pub fn detach(mut self) {
        let leave = WorkAction::Leave {
            token: self.token,
            parting: Parting::Detached {
                sent: self.last_sent_delivery(),
            },
        };
        self.replica.local_members.post(&self.key, leave);
        self.may_be_known = false;
    }

    /// Returns the number of the last delivery that may have reached the worker.
    fn last_sent_delivery(&self) -> u64 {
        self.local.sent.load(Relaxed).min(self.taken)
    }

    /// Builds the actions that answer the member's current deliveries with `verdict`. `is_meant` selects the deliveries
    /// by their numbers.
    fn build_answers(&self, verdict: &Verdict, is_meant: impl Fn(u64) -> bool) -> Vec<WorkAction> {
        let state = self.replica.state.read();
        let group = state.consumers.get(&self.key);
        let Some((group, member)) = group.and_then(|group| Some((group, group.holder(self.token)?))) else {
            return Vec::new();
        };
        let reader = JobReader::new(&self.replica, &self.key, group.id);
        let meant = group
            .held_deliveries(member, 0)
            .filter(|grant| is_meant(grant.sequence));
        meant
            .map(|grant| reader.answer_action(&grant, verdict.clone()))
            .collect()
    }

    /// Gives back a record by its offset, without waiting for the commit. Returns `false` if the member does not hold it.
    pub fn nack(&mut self, offset: u64) -> bool {
        let state = self.replica.state.read();
        let Some(group) = state.consumers.get(&self.key) else {
            return false;
        };
        // Ignore the nack if the record's current delivery has not been sent yet. The nack must then refer to an
        // earlier delivery that has timed out.
        let delivery = group
            .delivery_held_by(self.token, offset)
            .filter(|delivery| *delivery <= self.local.sent.load(Relaxed));
        let Some(delivery) = delivery.filter(|delivery| self.nacked.insert(*delivery)) else {
            return false;
        };
        if let Some(member) = group
            .holder(self.token)
            .filter(|_| self.nacked.len() > 2 * wiber_protocol::line::MAX_IN_FLIGHT as usize)
        {
            let held: BTreeSet<_> = group
                .held_deliveries(member, 0)
                .map(|grant| grant.sequence)
                .collect();
            self.nacked.retain(|delivery| held.contains(delivery));
        }
        let receipt = Receipt {
            consumer: group.id,
            offset,
            delivery,
        };
        let verdict = Verdict::Nack {
            delay_ms: None,
            error: None,
        };
        self.replica
            .local_members
            .post(&self.key, WorkAction::Answer { receipt, verdict });
        true
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        let (token, sent) = (self.token, self.last_sent_delivery());
        let is_dismissed = self.local.is_dismissed.load(Relaxed) || self.replica.out_of_service().is_some();
        let parting = if is_dismissed {
            Parting::Dismissed { sent }
        } else {
            Parting::Left { sent }
        };
        if self.may_be_known {
            self.replica
                .local_members
                .post(&self.key, WorkAction::Leave { token, parting });
        }
        self.replica.local_members.remove(token);
    }
}

impl DeliveryFeed {
    /// Waits until there is something to send. Fails when the membership has ended.
    pub async fn next_output(&mut self) -> Result<MemberOutput, MembershipEnd> {
        loop {
            let (skip, next) = self.with_unread_deliveries(|group, next| {
                let is_last = |grant: &DeliveryGrant| Some(grant.attempt) >= group.max_attempts(grant.offset);
                (
                    group.skipped_ranges(self.skips).next(),
                    next.first().map(|_| next.iter().any(is_last)),
                )
            })?;
            if let Some([number, first, last]) = skip {
                self.skips = number;
                return Ok(MemberOutput::Skipped(first, last));
            }
            match next {
                Some(has_last_attempt) => {
                    if has_last_attempt && self.read > 0 {
                        tokio::time::sleep(LAST_ATTEMPT_PAUSE).await;
                    }
                    return Ok(MemberOutput::Jobs);
                }
                None => self.local.wake.notified().await,
            }
        }
    }

    /// Reads the next records, up to about `max_bytes`. The result can be empty.
    ///
    /// Any error except [`FetchError::Incomplete`] ends the membership, and is blamed on this node, not on a job.
    ///
    /// An unreadable record is an error only if the member could move to another node: there is one, and the member is
    /// not running a job.
    pub async fn read(&mut self, max_bytes: usize) -> Result<(Vec<Job>, OnSend), FetchError> {
        let looked = self
            .with_unread_deliveries(|group, next| (next.to_vec(), group.definition.settings.ack_timeout_ms));
        let (grants, ack_timeout_ms) = looked.unwrap_or_default();
        if self.local.has_stopped.load(Relaxed) {
            self.give_back(&grants);
            return Ok((Vec::new(), Box::new(|| ())));
        }
        let mut unread = &grants[..];
        let read = self.reader.read(&mut unread, ack_timeout_ms, max_bytes).await;
        let (mut jobs, unreadable) = read.inspect_err(|error| {
            if !matches!(error, FetchError::Incomplete) {
                self.local.is_dismissed.store(true, Relaxed);
            }
        })?;
        self.read = grants[..grants.len() - unread.len()]
            .last()
            .map_or(self.read, |grant| grant.sequence);
        if let Some(error) = unreadable.filter(|_| jobs.is_empty()) {
            self.handle_unreadable_page(error, &grants[..grants.len() - unread.len()])?;
        }
        // Drop the jobs that this member no longer holds. During the read, a job may have been acknowledged or have
        // gone to another member.
        let state = self.reader.replica.state.read();
        let group = self.reader.group(&state);
        jobs.retain(|job| {
            let Receipt { offset, delivery, .. } = job.receipt.receipt;
            group.is_some_and(|group| group.delivery_held_by(self.token, offset) == Some(delivery))
        });
        if let Some(member) = group.and_then(|group| group.holder(self.token)) {
            (self.contact).record_sent(
                self.read,
                member.ended_delivery_stats(),
                ack_timeout_ms,
                Instant::now(),
            );
        }
        let (local, last) = (self.local.clone(), self.read);
        Ok((jobs, Box::new(move || _ = local.sent.fetch_max(last, Relaxed))))
    }

    /// Returns `grants` to the group as unsent. Use it for deliveries that the group made after the client asked to
    /// stop, but before that request was committed.
    fn give_back(&mut self, grants: &[DeliveryGrant]) {
        let JobReader { replica, key, .. } = &self.reader;
        let unsent = grants
            .iter()
            .map(|grant| self.reader.answer_action(grant, Verdict::Unsent));
        replica
            .local_members
            .post_all(key, unsent.chain([WorkAction::Drain { token: self.token }]));
        self.read = grants.last().map_or(self.read, |grant| grant.sequence);
    }

    /// Handles a `page` in which no record was readable. If the member is running no job and the cluster has other
    /// nodes, ends the membership so that the client can join elsewhere.
    fn handle_unreadable_page(
        &mut self,
        error: std::io::Error,
        page: &[DeliveryGrant],
    ) -> Result<(), FetchError> {
        let replica = &self.reader.replica;
        let oldest = self.reader.group(&replica.state.read()).and_then(|group| {
            let oldest = group.held_deliveries(group.holder(self.token)?, 0).next()?;
            Some(oldest.sequence)
        });
        let runs_job = oldest
            .zip(page.first())
            .is_some_and(|(oldest, first)| oldest < first.sequence);
        if !runs_job && !replica.other_members().is_empty() {
            self.local.is_dismissed.store(true, Relaxed);
            return Err(error.into());
        }
        Ok(())
    }

    /// Calls `look` with the group and the member's next unread deliveries. Fails if the membership has ended.
    fn with_unread_deliveries<T>(
        &self,
        look: impl FnOnce(&Consumer, &[DeliveryGrant]) -> T,
    ) -> Result<T, MembershipEnd> {
        let state = self.reader.replica.state.read();
        let group = self.reader.group(&state).ok_or(MembershipEnd::NoSuchGroup)?;
        let member = match group.holder(self.token) {
            _ if self.local.is_dismissed.load(Relaxed) => return Err(MembershipEnd::NotLeader),
            Some(member) => member,
            None if self.extends => return Err(MembershipEnd::TimedOut),
            None => return Err(MembershipEnd::NotLeader),
        };
        let next = group.held_deliveries(member, self.read);
        Ok(look(group, &next.take(PAGE_RECORDS).collect::<Vec<_>>()))
    }
}
