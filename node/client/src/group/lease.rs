//! Extends the deadlines of records while a program works on them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{sync::watch, time::sleep};
use wiber_protocol::line::RecordDetails;

use super::pause_meter::Moment;
use crate::{Group, WorkError};

/// The number of extensions per acknowledgement timeout. With three, the job does not time out even if one extension
/// is lost.
const EXTENSIONS_PER_TIMEOUT: u32 = 3;

/// The pause between extensions after the connection to a node is lost. It is short, because the cluster then waits
/// only a few seconds for an extension.
const FAILOVER_EXTENSION_INTERVAL: Duration = Duration::from_millis(500);

/// The longest pause between extensions for work that can be cancelled. A worker learns of a cancellation only from the
/// reply to an extension, so this pause determines how soon the worker notices it.
const CANCELLATION_POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Before it starts a job that was delivered longer ago than this, the worker checks that it still owns the job. This
/// must be below 2 s, the earliest that a node takes back a job that has not reached its worker.
const MAX_UNCHECKED_AGE: Duration = Duration::from_millis(1_500);

/// The terms of a record's newest delivery: `(receipt, acknowledgement timeout, longest pause between extensions)`.
type LeaseTerms = (String, Duration, Duration);
/// Identifies a record by its offset and its id. The offset alone is not enough, because in a new cluster it can belong
/// to another record.
type RecordIdentity = (u64, String);

fn lease_terms(record: &RecordDetails) -> Option<LeaseTerms> {
    Some((
        record.receipt.clone()?,
        Duration::from_millis(record.ack_timeout_ms?),
        Duration::MAX,
    ))
}

/// The leases of one member.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases(Arc<Mutex<BTreeMap<RecordIdentity, watch::Sender<LeaseTerms>>>>);

impl Leases {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<RecordIdentity, watch::Sender<LeaseTerms>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn create_lease(&self, group: Group, record: &RecordDetails) -> Option<Lease> {
        let (name, terms) = (
            (record.offset, record.id.clone()),
            watch::Sender::new(lease_terms(record)?),
        );
        self.lock().insert(name.clone(), terms.clone());
        Some(Lease {
            group,
            all: self.clone(),
            name,
            terms,
        })
    }

    /// Shortens the pause between extensions for all leases. Called when the member's connection has ended.
    pub(super) fn shorten_extension_pauses(&self) {
        for terms in self.lock().values() {
            terms.send_if_modified(|(.., longest)| {
                std::mem::replace(longest, FAILOVER_EXTENSION_INTERVAL) != FAILOVER_EXTENSION_INTERVAL
            });
        }
    }

    /// If the redelivered `record` already has a lease, updates that lease with the new receipt and returns true.
    pub(super) fn renew(&self, record: &RecordDetails) -> bool {
        let all = self.lock();
        let lease = (!all.is_empty()).then(|| all.get(&(record.offset, record.id.clone())));
        lease
            .flatten()
            .zip(lease_terms(record))
            .map(|(lease, terms)| lease.send_replace(terms))
            .is_some()
    }
}

/// Extends the deadline of a record while a member works on it. Returned by [`crate::MemberHandle::lease`].
///
/// The group can redeliver the record to this member, for example after a lost connection. The lease then switches to
/// the new receipt, and the member does not report the record a second time.
#[derive(Debug)]
pub struct Lease {
    group: Group,
    all: Leases,
    name: RecordIdentity,
    terms: watch::Sender<LeaseTerms>,
}

impl Lease {
    /// Checks that this member still owns the record. Call it just before the work begins.
    ///
    /// `age` is an upper bound for the time since the delivery. The cluster is asked only if the record could have gone
    /// to another member in that time. During an outage, this waits until the cluster answers.
    ///
    /// After an error, such as [`WorkError::ReceiptExpired`] or [`WorkError::Cancelled`], do not begin the work.
    pub async fn confirm(&self, mut age: Duration) -> Result<(), WorkError> {
        let mut patience = MAX_UNCHECKED_AGE.min(self.terms.borrow().1 * 3 / 4);
        while age > patience {
            let (receipt, asked) = (self.receipt(), Moment::now());
            match Box::pin(self.group.extend(&receipt)).await {
                // This answer can be stale too, if the process was frozen before reading it, so the loop checks its age
                // again. Double the accepted age each time, or the work would never start on a slow cluster.
                Ok(_) => (age, patience) = (asked.elapsed(), patience * 2),
                Err(_) if receipt != self.receipt() => {}
                Err(WorkError::Unavailable(reason) | WorkError::Unknown(reason)) => {
                    tracing::debug!("cannot extend offset {} before its start: {reason}", self.name.0);
                    sleep(FAILOVER_EXTENSION_INTERVAL).await;
                }
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(())
    }

    /// Runs `work`, and keeps extending the record's deadline until `work` ends, even if the job is cancelled. A
    /// cancelled job therefore still locks its key and its unique name while `work` runs.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = self.extend(Duration::MAX) => {}
            }
        }
    }

    /// Like [`Self::during`], but drops `work` and returns `None` within about 3 s after the job is cancelled. You
    /// should still answer the job afterwards, for example with an ack or a nack. Until then, or until the deadline,
    /// the job's key stays locked.
    pub async fn unless_cancelled<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.extend(CANCELLATION_POLL_INTERVAL) => None,
        }
    }

    /// Like [`Self::during`], but stops extending the deadline after `longest`. `work` keeps running after that.
    pub async fn during_at_most<T>(&self, longest: Duration, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        match self.during(tokio::time::timeout(longest, &mut work)).await {
            Ok(done) => done,
            Err(_) => work.await,
        }
    }

    /// Ends the lease and returns the newest receipt. Call this before a nack. Otherwise the redelivered record would
    /// be taken for one that is still being worked on, and would not be passed to the application.
    pub fn end(self) -> String {
        // Read the receipt after the drop, because the member's task can renew the lease until then.
        let terms = self.terms.subscribe();
        drop(self);
        terms.borrow().0.clone()
    }

    pub(crate) fn receipt(&self) -> String {
        self.terms.borrow().0.clone()
    }

    /// Extends the deadline repeatedly, with at most `pause` between two extensions. Returns when the job is cancelled.
    async fn extend(&self, pause: Duration) {
        let mut terms = self.terms.subscribe();
        loop {
            let (receipt, mut timeout, longest) = terms.borrow_and_update().clone();
            let extending = async {
                loop {
                    sleep(longest.min(pause).min(timeout / EXTENSIONS_PER_TIMEOUT)).await;
                    match self.group.extend(&receipt).await {
                        Ok(current) => timeout = current,
                        Err(WorkError::Cancelled) => return,
                        Err(WorkError::ReceiptExpired(_)) => return std::future::pending().await,
                        Err(error) => tracing::debug!("cannot extend offset {}: {error}", self.name.0),
                    }
                }
            };
            tokio::select! {
                biased;
                _ = terms.changed() => {}
                () = extending => return,
            }
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        if all
            .get(&self.name)
            .is_some_and(|terms| terms.same_channel(&self.terms))
        {
            all.remove(&self.name);
        }
    }
}
