//! A member of a consumer group on this node.
//!
//! The replicated state lists the member's records by the numbers of their deliveries. The node sends those after the last
//! one that it has sent, and when the member leaves, it commits that number. So a record that was never sent loses no
//! attempt.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rand::RngExt as _;
use wiber_protocol::work_op::{Parting, Receipt, Verdict, WorkAction};
use wiber_state::{Consumer, Grant, Key};

use super::{Job, OnSend, jobs::JobReader, load::PAGE_RECORDS};
use crate::{
    applied::local_members::LocalMember, platform::runtime, read::fetch::FetchError, replica::Replica,
};

/// A member may leave as soon as its acknowledgement is confirmed. A record waits this long before its last attempt, so
/// that it is not sent to such a member and becomes a dead letter unseen.
const LAST_ATTEMPT_PAUSE: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipEnd {
    /// The member must join again, perhaps at another node.
    NotLeader,
    /// A member that extends its records has let one time out, or the leader took its node for lost. It must join again.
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
    /// Whether the log may have the member.
    pub(crate) may_be_known: bool,
    /// The deliveries whose nacks are not applied yet.
    nacked: BTreeSet<u64>,
}

/// The side of a membership that receives the records.
pub struct Feed {
    reader: JobReader,
    token: u64,
    local: Arc<LocalMember>,
    /// The numbers of the last delivery that was read, and of the last reported skip.
    read: u64,
    skips: u64,
    extends: bool,
}

/// What a member has to be sent.
pub enum News {
    /// The first and last offset of records that were deleted before their delivery.
    Skipped(u64, u64),
    /// [`Feed::read`] has records.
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
            may_be_known: true,
            nacked: BTreeSet::new(),
        }
    }

    /// Returns `None` unless this node's state has the member.
    pub(crate) fn feed(&self) -> Option<Feed> {
        let state = self.replica.state.read();
        let group = state.consumers.get(&self.key)?;
        Some(Feed {
            reader: JobReader::new(&self.replica, &self.key, group.id),
            token: self.token,
            local: self.local.clone(),
            read: 0,
            extends: group.holder(self.token)?.extends,
            skips: group.holder(self.token)?.skips_before,
        })
    }

    /// Asks for no further records, without waiting for the commit.
    pub fn drain(&self) {
        self.replica
            .local_members
            .post(&self.key, WorkAction::Drain { token: self.token });
    }

    /// Gives back a record by its offset, without waiting for the commit. Returns `false` if the member does not hold it.
    pub fn nack(&mut self, offset: u64) -> bool {
        let state = self.replica.state.read();
        let Some(group) = state.consumers.get(&self.key) else {
            return false;
        };
        // The client cannot know of a delivery that is still on its way. It means an earlier one, which has timed out.
        let delivery = group
            .held_by(self.token, offset)
            .filter(|delivery| *delivery <= self.local.sent.load(Relaxed));
        let Some(delivery) = delivery.filter(|delivery| self.nacked.insert(*delivery)) else {
            return false;
        };
        if let Some(member) = group
            .holder(self.token)
            .filter(|_| self.nacked.len() > 2 * wiber_protocol::line::MAX_IN_FLIGHT as usize)
        {
            let held: BTreeSet<_> = group.handouts(member, 0).map(|grant| grant.sequence).collect();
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
        let (token, sent) = (self.token, self.local.sent.load(Relaxed));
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

impl Feed {
    /// Waits until there is something to send. Fails when the membership has ended.
    pub async fn news(&mut self) -> Result<News, MembershipEnd> {
        loop {
            let (skip, next) = self.look(|group, next| {
                let is_last = |grant: &Grant| Some(grant.attempt) >= group.definition.max_deliveries();
                (
                    group.skips(self.skips).next(),
                    next.first().map(|_| next.iter().any(is_last)),
                )
            })?;
            if let Some([number, first, last]) = skip {
                self.skips = number;
                return Ok(News::Skipped(first, last));
            }
            match next {
                Some(has_last_attempt) => {
                    if has_last_attempt && self.read > 0 {
                        tokio::time::sleep(LAST_ATTEMPT_PAUSE).await;
                    }
                    return Ok(News::Jobs);
                }
                None => self.local.wake.notified().await,
            }
        }
    }

    /// Reads the next records, up to about `max_bytes`. There may be none. A failure other than
    /// [`FetchError::Incomplete`] ends the membership as a fault of this node, for which no job is to blame.
    pub async fn read(&mut self, max_bytes: usize) -> Result<(Vec<Job>, OnSend), FetchError> {
        let looked = self.look(|group, next| (next.to_vec(), group.definition.settings.ack_timeout_ms));
        let (grants, ack_timeout_ms) = looked.unwrap_or_default();
        let mut unread = &grants[..];
        let read = self.reader.read(&mut unread, ack_timeout_ms, max_bytes).await;
        let mut jobs = read.inspect_err(|error| {
            if !matches!(error, FetchError::Incomplete) {
                self.local.is_dismissed.store(true, Relaxed);
            }
        })?;
        self.read = grants[..grants.len() - unread.len()]
            .last()
            .map_or(self.read, |grant| grant.sequence);
        // During the read, a record may have been acknowledged or have gone to another member.
        let state = self.reader.replica.state.read();
        let group = self.reader.group(&state);
        jobs.retain(|job| {
            let Receipt { offset, delivery, .. } = job.receipt.receipt;
            group.is_some_and(|group| group.held_by(self.token, offset) == Some(delivery))
        });
        let (local, last) = (self.local.clone(), self.read);
        Ok((jobs, Box::new(move || _ = local.sent.fetch_max(last, Relaxed))))
    }

    /// Looks at the group, and at the member's next unread deliveries.
    fn look<T>(&self, look: impl FnOnce(&Consumer, &[Grant]) -> T) -> Result<T, MembershipEnd> {
        let state = self.reader.replica.state.read();
        let group = self.reader.group(&state).ok_or(MembershipEnd::NoSuchGroup)?;
        let member = match group.holder(self.token) {
            _ if self.local.is_dismissed.load(Relaxed) => return Err(MembershipEnd::NotLeader),
            Some(member) => member,
            None if self.extends => return Err(MembershipEnd::TimedOut),
            None => return Err(MembershipEnd::NotLeader),
        };
        let next = group.handouts(member, self.read);
        Ok(look(group, &next.take(PAGE_RECORDS).collect::<Vec<_>>()))
    }
}
