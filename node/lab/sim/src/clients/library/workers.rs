//! Simulated workers of a group that keeps the order within each key. They finish jobs with a result, but sometimes
//! fail, stall, crash or finish a job twice. A simulated operator retries or drops the dead letters.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{sleep, timeout};
use wiber_client::{
    Detailed, Group, GroupOptions, GroupSetup, JobError, Letters, OnExhausted, Order, Publish, PublishError,
    RecordDetails, SubscribeStart, WorkError,
};
use wiber_protocol::work::LastAnswer;

use super::Program;
use crate::{
    clients::Clients,
    cluster::Cluster,
    count::Count,
    say,
    topic_names::JOBS,
    world::oracle::{self, Headers, IdSource},
};

const GROUP: &str = "crew";
const RESULTS: &str = "work.results";
const ACK_TIMEOUT_MS: u64 = 300;
/// The first key is listed several times, so it gets more jobs.
const KEYS: [&str; 12] = ["a", "a", "a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];

impl Clients {
    /// Starts the workers after `delay`. A publisher, a reader and some group members, which acknowledge by
    /// offset, start at once.
    pub(crate) fn start_workers(cluster: &Cluster, delay: Duration) -> Self {
        let clients = Self::without_tasks(cluster, 2);
        tokio::spawn(clients.publisher(0).run());
        tokio::spawn(clients.reader(0).run());
        for member in clients.members() {
            tokio::spawn(member.run());
        }
        let all = clients.clone();
        tokio::spawn(async move {
            sleep(delay).await;
            let operator = all.program("wop", 0);
            operator.set_up().await;
            tokio::spawn(all.program("wpub", 0).publish_jobs());
            tokio::spawn(all.program("wpull", 0).pull_jobs());
            tokio::spawn(all.program("wmem", 0).take_jobs());
            tokio::spawn(Arc::new(all.program("wloop", 0)).run_worker());
            tokio::spawn(all.program("wset", 0).change_settings());
            tokio::spawn(all.program("wcron", 0).manage_schedules());
            tokio::spawn(all.program("wqcron", 0).manage_queue_schedules());
            all.start_calls();
            operator.resolve_dead_letters().await;
        });
        clients
    }
}

impl Program {
    fn group(&self) -> Group {
        self.client.group(JOBS, GROUP)
    }

    /// Converts `result` to an `Option`. Fails the simulation if the error cannot have been caused by an injected
    /// fault.
    pub(super) fn tolerate_fault_error<T>(&self, result: Result<T, WorkError>) -> Option<T> {
        match &result {
            Ok(_) | Err(WorkError::Unknown(_) | WorkError::Unavailable(_) | WorkError::ReceiptExpired(_)) => {
            }
            Err(error) => self.fail(&error.to_string()),
        }
        result.ok()
    }

    /// Returns a random number below 100 that selects what the worker does with a job. Near the end of the simulation,
    /// always returns 0, which selects finishing the job.
    pub(super) fn pick_job_behaviour(&self) -> u64 {
        if self.clients.is_winding_down() {
            0
        } else {
            self.dice.between(0, 100)
        }
    }

    async fn set_up(&self) {
        let setup = GroupSetup::new()
            .start(SubscribeStart::Beginning)
            .order(Order::Key)
            .ack_timeout(Duration::from_millis(ACK_TIMEOUT_MS))
            .max_deliveries(self.dice.pick(&[2, 5]))
            .backoff([0, 80].map(Duration::from_millis))
            .on_exhausted(self.dice.pick(&[OnExhausted::DeadLetter, OnExhausted::Hold]));
        while let Err(error) = self.group().set(&setup).await {
            say!(self.world(), self.name, "no group yet: {error}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Changes the group's backoff again and again, so that changes are always in flight.
    async fn change_settings(self) {
        while !self.clients.is_winding_down() {
            sleep(self.dice.duration_between(50, 600)).await;
            let backoff = [0, self.dice.between(40, 120)].map(Duration::from_millis);
            self.tolerate_fault_error(self.group().set(&GroupSetup::new().backoff(backoff)).await);
        }
    }

    async fn resolve_dead_letters(&self) {
        loop {
            sleep(self.dice.duration_between(200, 1_500)).await;
            self.tolerate_fault_error(if self.dice.permille(750) {
                self.group().redrive(Letters::All).await
            } else {
                self.group().drop_dead_letters(Letters::All).await
            });
        }
    }

    async fn publish_jobs(self) {
        for number in (1..).take_while(|_| !self.clients.is_winding_down()) {
            if number % 12 == 0 {
                sleep(self.dice.duration_between(200, 1_200)).await;
            }
            let id = format!("job-{number}");
            self.register_publish(oracle::Publish {
                topic: JOBS.to_owned(),
                body: id.clone().into(),
                headers: Headers::NONE,
                ids: IdSource::FirstWord,
            });
            match self
                .client
                .send(&Publish::new(JOBS, id.clone()).id(&id).key(self.dice.pick(&KEYS)))
                .await
            {
                Err(PublishError::Unknown(_)) => {}
                sent => {
                    self.clients.cluster.run_oracle_checks();
                    self.report_publish_result(JOBS, &id, sent);
                }
            }
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }

    async fn pull_jobs(self) {
        loop {
            let pulled = self
                .group()
                .pull(self.dice.pick(&[1, 6]), Duration::from_secs(1))
                .await;
            for job in self.tolerate_fault_error(pulled).unwrap_or_default() {
                if !self.work_on_job(&job).await {
                    break;
                }
            }
        }
    }

    /// Processes jobs as a group member, which buffers up to `max_in_flight` jobs.
    async fn take_jobs(self) {
        loop {
            let options = GroupOptions::new().max_in_flight(self.dice.pick(&[1, 8, 8]));
            let mut member = self
                .client
                .join(JOBS, GROUP, options)
                .expect("the names are valid");
            while let Some(event) = member.next_detailed().await {
                if let Detailed::Record(job) = event
                    && !self.work_on_job(&job).await
                {
                    break;
                }
            }
        }
    }

    /// Runs the library's worker loop, and now and then drops it in the middle of its jobs.
    async fn run_worker(self: Arc<Self>) {
        let handler = |job: RecordDetails| {
            let (result, whim) = (self.result_of(&job), self.pick_job_behaviour());
            async move {
                sleep(Duration::from_millis(if whim % 10 == 9 {
                    2 * ACK_TIMEOUT_MS
                } else {
                    whim
                }))
                .await;
                match whim {
                    0..85 => Ok(Publish::new(RESULTS, result)),
                    85..95 => Err(JobError::retry("not now")),
                    _ => Err(JobError::reject("never")),
                }
            }
        };
        loop {
            let worker = self.group().worker().parallel(2).on_event(drop);
            if let Ok(ended) = timeout(self.dice.duration_between(300, 4_000), worker.run(handler)).await {
                return self.fail(&format!("the worker loop has ended: {ended:?}"));
            }
            self.world().count(Count::WorkerCrashed);
        }
    }

    /// Reports the delivery of `job` to the oracle, and returns the body to publish as the job's result.
    fn result_of(&self, job: &RecordDetails) -> String {
        say!(
            self.world(),
            self.name,
            "offset {}, attempt {:?}, {:?}",
            job.offset,
            job.delivery,
            job.receipt
        );
        // Compare only the content, because a redriven job can carry the timestamps of its dead letter.
        if job.text != job.id || job.key.is_none() || !job.headers.is_empty() {
            self.fail(&format!("this job was not published: {job:?}"));
        }
        let hand_out = oracle::HandOut {
            topic: job.topic.clone(),
            group: GROUP.to_owned(),
            offset: job.offset,
            delivery: job.delivery.unwrap_or(0),
        };
        self.oracle().record_delivery(hand_out, &self.name);
        format!("{} {}", job.offset, job.receipt.as_deref().unwrap_or_default())
    }

    /// Works on a job. Returns false if the worker crashes.
    async fn work_on_job(&self, job: &RecordDetails) -> bool {
        let (group, result, whim) = (self.group(), self.result_of(job), self.pick_job_behaviour());
        let receipt = job.receipt.as_deref().unwrap_or_default();
        let finish = async || {
            let finished = group
                .finish(receipt, &[Publish::new(RESULTS, result.clone())])
                .await;
            if matches!(finished, Ok(_) | Err(WorkError::ReceiptExpired(_))) {
                self.oracle().record_finish_outcome(&result, finished.is_ok());
            }
            self.tolerate_fault_error(finished);
        };
        let told = |answer, result: Result<(), WorkError>| {
            if matches!(result, Ok(()) | Err(WorkError::ReceiptExpired(_))) {
                self.oracle()
                    .record_answer_outcome(receipt, answer, result.is_ok());
            }
            self.tolerate_fault_error(result);
        };
        sleep(Duration::from_millis(2 * whim)).await;
        match whim {
            0..30 => finish().await,
            30..55 => told(LastAnswer::Acked, group.ack(receipt).await),
            55..70 => {
                finish().await;
                finish().await;
            }
            70..75 => {
                self.tolerate_fault_error(group.extend(receipt).await);
                finish().await;
            }
            75..83 => {
                self.world().count(Count::WorkerStalled);
                sleep(self.dice.duration_between(ACK_TIMEOUT_MS, 2 * ACK_TIMEOUT_MS)).await;
                finish().await;
            }
            83..91 => {
                let delay = self
                    .dice
                    .permille(500)
                    .then(|| self.dice.duration_between(0, 300));
                told(
                    LastAnswer::Nacked,
                    group.nack(receipt, delay, Some("not now")).await,
                );
            }
            91..95 => told(LastAnswer::Rejected, group.reject(receipt, Some("never")).await),
            _ => self.world().count(Count::WorkerCrashed),
        }
        whim < 95
    }
}
