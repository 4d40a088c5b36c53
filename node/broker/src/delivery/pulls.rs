//! Implements pulls. A pull takes records from a group without joining the group, and waits if there are none.
//!
//! A waiting pull writes nothing to the log. It commits a request only when this node's state shows records to deliver.

use std::sync::Arc;

use rand::RngExt as _;
use tokio::time::timeout;
use wiber_protocol::{
    rpc::PublishOutcome,
    work_op::{Parting, WorkAction},
};
use wiber_state::{ChoiceLimits, Key};

use super::{Job, forecast::DeliveryForecast, jobs::JobReader};
use crate::{platform::runtime, read::fetch::FetchError, refusal::GroupRefusal, replica::Replica};

/// At most this many waiting pulls of a group watch for new records at the same time. The other pulls wait for their
/// turn, so that one new record does not make every pull commit a request.
pub(crate) const MAX_WATCHING_PULLS: usize = 4;
/// Once a waiting pull has searched this many offsets without a match, it commits its progress. Otherwise it would
/// search them again each time it wakes.
const MAX_UNCOMMITTED_OFFSETS: u64 = 512;
/// Maximum total size of the records that one pull returns. The replicated state only estimates the sizes of records
/// without a key, so it can assign too many records to a pull. The excess goes back to the group.
const MAX_PULL_BYTES: usize = 3 << 20;

/// The records that a pull has received. If this value is dropped before [`Self::into_jobs`], the records go back to
/// the group and their attempts do not count.
pub struct PulledJobs {
    replica: Arc<Replica>,
    pub(crate) key: Key,
    pub(crate) token: u64,
    /// Whether the group might have assigned records to this pull. If so, dropping this value must give them back.
    pub(crate) may_hold: bool,
    jobs: Vec<Job>,
}

impl PulledJobs {
    pub(crate) fn new(replica: &Arc<Replica>, key: &Key) -> Self {
        Self {
            replica: replica.clone(),
            key: key.clone(),
            token: runtime::rng().random(),
            may_hold: true,
            jobs: Vec::new(),
        }
    }

    /// Returns the jobs for the caller to send. After this call, they no longer go back to the group on drop.
    pub fn into_jobs(mut self) -> Vec<Job> {
        self.may_hold = false;
        std::mem::take(&mut self.jobs)
    }

    /// Reads the records of a committed pull, once this node has applied it. Returns whether any record was read.
    ///
    /// Fails if all records are unreadable, so that the client can try another node. A single-node cluster instead
    /// postpones the records and returns false, provided that its log format supports postponing.
    pub(crate) async fn read(&mut self) -> Result<bool, FetchError> {
        let (replica, key, token) = (&*self.replica, &self.key, self.token);
        let granted = || {
            let state = replica.state.read();
            let group = state.consumers.get(key)?;
            let grants: Vec<_> = group.held_deliveries(group.holder(token)?, 0).collect();
            Some((group.id, group.definition.settings.ack_timeout_ms, grants))
        };
        let mut applied = replica.watermarks.watch_applied();
        // Wait until this node has applied the pull. If this node lags too far, the read fails below with `Incomplete`,
        // and the records are given back to the group.
        drop(
            timeout(
                replica.timings.read_index,
                applied.wait_for(|_| granted().is_some()),
            )
            .await,
        );
        let (consumer, ack_timeout_ms, grants) = granted().ok_or(FetchError::Incomplete)?;
        let reader = JobReader::new(&self.replica, key, consumer);
        let (mut unread, mut bytes, mut failure) = (&grants[..], 0, None);
        while !unread.is_empty() && bytes < MAX_PULL_BYTES {
            let (jobs, unreadable) = reader
                .read(&mut unread, ack_timeout_ms, MAX_PULL_BYTES - bytes)
                .await?;
            bytes += jobs
                .iter()
                .map(|job| job.committed.record.size_bytes())
                .sum::<usize>();
            self.jobs.extend(jobs);
            failure = failure.or(unreadable);
        }
        for grant in unread {
            reader.give_back(grant);
        }
        match failure.filter(|_| self.jobs.is_empty()) {
            Some(error) if !replica.other_members().is_empty() => Err(error.into()),
            _ => Ok(!self.jobs.is_empty()),
        }
    }
}

impl Drop for PulledJobs {
    fn drop(&mut self) {
        if self.may_hold {
            let (token, parting) = (self.token, Parting::Dismissed { sent: 0 });
            self.replica
                .local_members
                .post(&self.key, WorkAction::Leave { token, parting });
        }
    }
}

impl Replica {
    /// Decides whether a pull is worth writing to the log now. Returns `None` if it is, because it would deliver
    /// records or advance the search for them. Otherwise returns a forecast that tells the caller what to wait for.
    pub(crate) fn pull_obstacle(
        &self,
        key: &Key,
        knows_steps: bool,
    ) -> Result<Option<DeliveryForecast>, GroupRefusal> {
        let state = self.state.read();
        let group = state
            .consumers
            .get(key)
            .ok_or(GroupRefusal::Refused(PublishOutcome::NoSuchGroup))?;
        let forecast =
            DeliveryForecast::compute(self, &state, key, group, ChoiceLimits::for_record_count(1, 0));
        let is_worthwhile = forecast.has_work()
            || forecast.plan.is_unfinished
            || group.has_overdue(forecast.now_ms)
            || (knows_steps && group.has_set_aside(forecast.now_ms))
            || group.must_announce_pull(forecast.now_ms)
            || forecast.plan.next >= state.position(key, group) + MAX_UNCOMMITTED_OFFSETS;
        Ok((!is_worthwhile).then_some(forecast))
    }
}
