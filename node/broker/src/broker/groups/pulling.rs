//! Handles a pull: waits until this node's state shows available jobs, commits a request for them, and reads the
//! granted jobs. While a pull waits, it writes nothing to the log.

use std::{pin::pin, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_protocol::work_op::{WorkAction, WorkOutcome};
use wiber_state::Key;

use super::{GroupRefusal, GroupRequests, only_outcome, require_effect};
use crate::{
    broker::{PendingWrite, Route, Write},
    delivery::{PulledJobs, forecast::DeliveryForecast},
    replica::Replica,
};

/// The time allowed for a pull's search for records, even if the client asked not to wait. The search takes time when a
/// filter has to skip many records.
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// The pause after a committed pull that got no jobs. A pull can come back empty if this node's state lags or its clock
/// runs ahead.
const EMPTY_PAUSE: Duration = Duration::from_millis(2);

/// A pull whose request has been submitted to the leader. Dropping this value returns the jobs to the group, without
/// using up their attempts.
pub struct BegunPull {
    pub max: u64,
    pulled: PulledJobs,
    pending: PendingWrite,
}

impl BegunPull {
    pub fn key(&self) -> &Key {
        &self.pulled.key
    }

    /// Waits for the commit, and reads the jobs. Returns `None` if there are none.
    pub(crate) async fn await_jobs(mut self) -> Result<Option<PulledJobs>, GroupRefusal> {
        let outcome = only_outcome(self.pending.result().await.0).and_then(require_effect);
        self.pulled.may_hold = matches!(outcome, Ok(WorkOutcome::Done(1..)) | Err(GroupRefusal::Unknown));
        let has_jobs = outcome? != WorkOutcome::Done(0) && self.pulled.read().await?;
        Ok(has_jobs.then_some(self.pulled))
    }
}

impl GroupRequests<'_> {
    fn worker_supports_steps(&self) -> bool {
        self.worker
            .is_some_and(|worker| worker.lock().as_ref().is_some_and(|worker| worker.knows_steps))
    }

    pub(crate) async fn begin_pull(&self, replica: &Arc<Replica>, key: &Key, max: u64) -> BegunPull {
        let pulled = PulledJobs::new(replica, key);
        let token = pulled.token;
        let write = Write {
            records: vec![self.work_op(key, WorkAction::Pull { token, max })],
            ..Write::default()
        };
        let pending = self.broker.submit(write, Route::Known).await;
        BegunPull { max, pulled, pending }
    }

    /// Pulls up to `max` records, waiting if none are available. Returns `None` if `give_up` completes first.
    pub(crate) async fn pull(
        &self,
        replica: &Arc<Replica>,
        key: &Key,
        max: u64,
        give_up: impl Future<Output = ()>,
    ) -> Result<Option<PulledJobs>, GroupRefusal> {
        let mut give_up = pin!(give_up);
        if !matches!(replica.pull_obstacle(key, self.worker_supports_steps()), Ok(None)) {
            // Catch up with the leader first, so that a node that is behind does not wrongly answer that there are no
            // jobs.
            replica.await_read_index().await?;
        }
        if let Ok(pulled) = self.try_pull(replica, key, max).await? {
            return Ok(Some(pulled));
        }
        let turns = self.broker.pull_turns.of(key);
        let _turn = tokio::select! {
            biased;
            () = &mut give_up => return Ok(None),
            turn = turns.acquire() => turn,
        };
        loop {
            let changed = replica.watch_topic(&key.topic);
            let mut forecast = match self.try_pull(replica, key, max).await? {
                Ok(pulled) => return Ok(Some(pulled)),
                Err(forecast) => forecast,
            };
            forecast.due_in = forecast.due_in.map(|time| time.max(EMPTY_PAUSE));
            tokio::select! {
                biased;
                () = &mut give_up => return Ok(None),
                () = forecast.wait(replica, key, changed, SEARCH_TIME) => {}
            }
        }
    }

    /// Pulls the records that are available now. If there are none, the inner `Err` holds a forecast that tells the
    /// caller what to wait for.
    async fn try_pull(
        &self,
        replica: &Arc<Replica>,
        key: &Key,
        max: u64,
    ) -> Result<Result<PulledJobs, DeliveryForecast>, GroupRefusal> {
        let until = Instant::now() + SEARCH_TIME;
        while Instant::now() < until {
            if let Some(forecast) = replica.pull_obstacle(key, self.worker_supports_steps())? {
                return Ok(Err(forecast));
            }
            if let Some(pulled) = self.begin_pull(replica, key, max).await.await_jobs().await? {
                return Ok(Ok(pulled));
            }
            sleep(EMPTY_PAUSE).await;
        }
        Ok(Err(DeliveryForecast {
            due_in: Some(Duration::ZERO),
            ..DeliveryForecast::default()
        }))
    }
}
