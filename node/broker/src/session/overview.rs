//! Lists the workers of the queues, and the figures (counts and durations) for each job name.
//!
//! Operators need these lists most during an outage. So a node that cannot confirm that its state is up to date still
//! answers, and marks the answer as stale.

use std::{collections::BTreeMap, ops::Bound, sync::Arc, time::Duration};

use tokio::time::timeout;
use wiber_protocol::job::{
    Figures, ListedWorker, MAX_LISTED_RUNNING, MAX_LISTED_WORKERS, WorkerList, WorkerQueue,
};
use wiber_state::{Holder, Key};

use super::{AccessError, Session};
use crate::{
    budget::output::Account, platform::pauses::yield_if_slice_used, refusal::GroupRefusal, replica::Replica,
};

/// How long a request waits for a majority to confirm that this node is up to date.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(500);
/// A listing releases the state's lock after it has visited about this many items. Each consumer, group member and pull
/// counts as one.
const VISITS_PER_LOCK: usize = 512;
/// Once a page of job statistics holds this many job names, no further queue is added to it.
const JOB_NAMES_PER_PAGE: usize = 32;

/// One item for each group member or pull to list: `(its group, its token, the number of jobs that it runs)`.
type ListedHolders = Vec<(Key, u64, u64)>;

impl Session {
    /// Lists the workers of the queues that are visible to the user. A worker's running jobs are listed only if the
    /// user also has the right to read that queue's records.
    pub async fn workers(
        &self,
        queue: Option<&str>,
        name: Option<&str>,
        account: &Arc<Account>,
    ) -> Result<WorkerList, AccessError> {
        let (replica, is_stale) = self.possibly_stale_replica().await?;
        let _room = account.reserve_answer_page(0).await;
        let (mut seats, left_out) = self.list_holders(&replica, queue, name).await;
        // At most `MAX_LISTED_RUNNING` running jobs are listed. Give each group member and each pull request an equal
        // share. Start with those that run the fewest jobs, so that their unused share goes to the busier ones.
        seats.sort_by_key(|(.., running)| *running);
        let (mut workers, mut places) = (BTreeMap::<_, ListedWorker>::new(), MAX_LISTED_RUNNING);
        for (at, (key, token, _)) in seats.iter().enumerate() {
            yield_if_slice_used().await;
            let share = self
                .check_reader(&key.topic)
                .map_or(0, |()| places / (seats.len() - at));
            let (date_ms, state) = (self.now_us() / 1_000, replica.state.read());
            let Some(holder) = state.consumers.get(key).and_then(|group| group.holder(*token)) else {
                continue;
            };
            let age_ms = replica
                .deliveries
                .clock_ms(state.clock_ms)
                .saturating_sub(holder.joined_ms);
            let new = describe_worker(holder, date_ms.saturating_sub_unsigned(age_ms));
            let (identity, since_ms) = (
                (new.name.clone(), new.host.clone(), new.version.clone()),
                new.since_ms,
            );
            let worker = workers.entry(identity).or_insert(new);
            worker.since_ms = worker.since_ms.min(since_ms);
            add_holder_to_queues(&mut worker.queues, &key.topic, holder);
            for job in state.running_jobs(key, holder).take(share) {
                worker.jobs.push(job);
                places -= 1;
            }
        }
        let mut list = WorkerList::default();
        (list.at_ms, list.stale, list.left_out) = (self.now_us() / 1_000, is_stale, left_out);
        list.workers = workers.into_values().collect();
        for worker in &mut list.workers {
            worker.jobs.sort_by_key(|job| job.started_ms);
        }
        Ok(list)
    }

    /// Lists the group members and the pull requests that match `queue` and `name`, up to [`MAX_LISTED_WORKERS`]. Also
    /// returns how many were left out.
    async fn list_holders(
        &self,
        replica: &Replica,
        queue: Option<&str>,
        name: Option<&str>,
    ) -> (ListedHolders, u64) {
        let (mut seats, mut left_out) = (ListedHolders::new(), 0);
        let mut next = Some(Key::queue(queue.unwrap_or_default()));
        while let Some(first) = next.take() {
            yield_if_slice_used().await;
            let (state, mut visits) = (replica.state.read(), 0);
            let consumers = state.consumers.starting_at(Bound::Included(&first));
            for (key, group) in consumers.take_while(|(key, _)| queue.is_none() || **key == first) {
                if visits >= VISITS_PER_LOCK {
                    next = Some(key.clone());
                    break;
                }
                visits += 1;
                if !key.is_queue() || !self.rights.may_list(&key.topic) {
                    continue;
                }
                visits += group.holders().len();
                for holder in group
                    .holders()
                    .filter(|holder| name.is_none_or(|name| name == holder.name()))
                {
                    if seats.len() < MAX_LISTED_WORKERS {
                        seats.push((key.clone(), holder.token, holder.running_count()));
                    } else {
                        left_out += 1;
                    }
                }
            }
        }
        (seats, left_out)
    }

    /// Returns the job statistics of `queue`. Without `queue`, returns one page of statistics for the queues that the
    /// user may read, starting after the name `after`.
    pub async fn figures(
        &self,
        queue: Option<&str>,
        after: Option<&str>,
        account: &Arc<Account>,
    ) -> Result<Figures, GroupRefusal> {
        queue.map_or(Ok(()), |queue| self.check_reader(queue))?;
        let (replica, is_stale) = self.possibly_stale_replica().await?;
        let _room = account.reserve_answer_page(0).await;
        let (mut page, mut names) = (Figures::default(), 0);
        (page.at_ms, page.stale) = (self.now_us() / 1_000, is_stale);
        let mut queues = replica.state.read().queues_with_figures();
        queues.retain(|name| {
            Some(&**name) > after
                && queue.is_none_or(|queue| *queue == **name)
                && self.check_reader(name).is_ok()
        });
        let state = replica.state.read();
        page.full = state.are_figures_full();
        for queue in queues {
            if names >= JOB_NAMES_PER_PAGE {
                page.next_after = page.queues.last().map(|last| last.queue.clone());
                break;
            }
            if let Some(figures) = state.figures(&queue, page.at_ms.cast_unsigned()) {
                names += figures.names.len();
                page.queues.push(figures);
            }
        }
        Ok(page)
    }

    /// Returns `(replica, is_stale)`. `is_stale` is true if this node could not confirm that it is up to date.
    async fn possibly_stale_replica(&self) -> Result<(Arc<Replica>, bool), AccessError> {
        let replica = self.broker.serving_replica()?;
        let is_current = matches!(
            timeout(CONFIRMATION_TIMEOUT, replica.await_read_index()).await,
            Ok(Ok(()))
        );
        Ok((replica, !is_current))
    }
}

fn describe_worker(holder: &Holder, since_ms: i64) -> ListedWorker {
    let mut worker = ListedWorker::default();
    (worker.name, worker.since_ms) = (holder.name().to_owned(), since_ms);
    if let Some(info) = &holder.worker {
        (worker.host, worker.version) = (info.host.clone(), info.version.clone());
    }
    worker
}

fn add_holder_to_queues(queues: &mut Vec<WorkerQueue>, queue: &str, holder: &Holder) {
    let at = queues
        .binary_search_by(|seat| seat.queue.as_str().cmp(queue))
        .unwrap_or_else(|at| {
            queues.insert(at, WorkerQueue::default());
            queue.clone_into(&mut queues[at].queue);
            at
        });
    let seat = &mut queues[at];
    seat.running += holder.running_count();
    seat.silent |= holder.is_silent();
    if holder.node.is_some() {
        seat.capacity = Some(seat.capacity.unwrap_or(0) + holder.join_request().max_in_flight);
    }
}
