//! Simulated users of a queue that refer to its jobs by id. A producer enqueues jobs with delays and unique names,
//! named workers process the jobs, and an operator retries, cancels and purges them. The read-only clients are in
//! [`watching`].

mod watching;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::sleep;
use wiber_client::{
    AttemptOutcome, Declarer, DeferScope, Detailed, GroupOptions, JobFailure, JobValue, NewJob, OnDuplicate,
    Publish, PublishError, QUEUE_GROUP, QueueChanges, RecordDetails, Refusal, TopicAction, WorkError,
    WorkerInfo,
};

use super::Program;
use crate::{
    clients::{Clients, TIMEOUT},
    cluster::Cluster,
    say,
    settings::Tasks,
    topic_names::TASKS,
    world::oracle::{RequestKind, SeenAttempt},
};

const ACK_TIMEOUT_MS: u64 = 300;
const PAUSE: Duration = Duration::from_millis(100);

impl Clients {
    pub(crate) fn start_tasks(cluster: &Cluster) -> Self {
        let clients = Self::without_tasks(cluster, 3);
        tokio::spawn(clients.publisher(0).run());
        tokio::spawn(clients.reader(0).run());
        tokio::spawn(clients.program("tpat", 0).read_all_topics());
        let all = clients.clone();
        tokio::spawn(async move {
            let operator = all.program("top", 0);
            operator.declare_tasks().await;
            tokio::spawn(Arc::new(all.task_program("tpub", 0)).enqueue_tasks());
            for number in 0..3 {
                tokio::spawn(all.task_program("twork", number).serve_tasks());
            }
            Arc::new(operator).operate_tasks().await;
        });
        clients
    }

    /// Returns a simulated client that identifies itself as a named worker. It never creates the queue, which is left
    /// to the operator.
    fn task_program(&self, kind: &str, number: u64) -> Program {
        let (mut program, mut worker) = (self.program(kind, number), WorkerInfo::default());
        worker.name.clone_from(&program.name);
        (worker.version, worker.host) = (Some(number.to_string()), Some(kind.to_owned()));
        program.client = program
            .client
            .creating_queues(false)
            .as_worker(worker)
            .expect("the name is valid");
        program
    }
}

impl Program {
    fn deletes_tasks(&self) -> bool {
        self.world().settings().tasks == Some(Tasks::WithDeletions)
    }

    /// Converts `result` to an `Option`. Fails the simulation if the error cannot have been caused by an injected fault
    /// or by the operator.
    fn tolerate_task_error<T>(&self, result: Result<T, WorkError>) -> Option<T> {
        self.clients.count_operation();
        match result {
            Err(WorkError::Cancelled) => None,
            Err(WorkError::NoSuchGroup) if self.deletes_tasks() => None,
            result => self.tolerate_fault_error(result),
        }
    }

    fn new_task(&self, id: &str) -> Publish {
        let dice = &self.dice;
        let mut job = NewJob::new("t".repeat(1 + dice.index(600))).id(id).name("task");
        if dice.permille(300) {
            job = job.delay(dice.duration_between(1, 800));
        }
        if dice.permille(200) {
            job = job.max_deliveries(1);
        }
        if dice.permille(650) {
            job = job.unique(dice.pick(&["a", "a", "b", "c"]));
            job = match dice.between(0, 4) {
                0 => job,
                1 => job
                    .on_duplicate(OnDuplicate::Replace)
                    .max_delay(dice.duration_between(1, 400)),
                _ => job.on_duplicate(OnDuplicate::Replace),
            };
        }
        job.to(TASKS)
    }

    async fn enqueue_tasks(self: Arc<Self>) {
        for number in (1..).take_while(|_| !self.clients.is_winding_down()) {
            sleep(self.dice.duration_between(0, 300)).await;
            let ids: Vec<_> = (0..self.dice.pick(&[1, 1, 3]))
                .map(|part| format!("{number}.{part}t"))
                .collect();
            if self.dice.permille(300) {
                self.watch(self.client.job(TASKS, &ids[0]).ahead(), RequestKind::EndAhead);
            }
            let jobs: Vec<_> = ids.iter().map(|id| self.new_task(id)).collect();
            let sent = self.client.send_batch(&jobs, TIMEOUT).await;
            say!(self.world(), self.name, "{ids:?}: {sent:?}");
            self.clients.count_operation();
            match sent.map_err(|refused| refused.error) {
                Ok(stored) => self.watch(self.client.job_of(TASKS, &stored[0]), RequestKind::End),
                Err(PublishError::Unknown(_) | PublishError::Unavailable(_)) => {}
                Err(PublishError::Rejected(why))
                    if self.deletes_tasks() && Refusal::of(&why) == Some(Refusal::NoQueue) => {}
                Err(error) => self.fail(&format!("{ids:?}: {error}")),
            }
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }

    /// Works on the queue alternately by pulling and as a group member, and switches after each simulated crash.
    async fn serve_tasks(self) {
        loop {
            sleep(PAUSE).await;
            let queue = self.client.queue(TASKS);
            if let Some(Some(job)) = self.tolerate_task_error(queue.next_crash().await)
                && self.dice.permille(500)
            {
                self.tolerate_task_error(queue.crash_reported(&job).await);
            }
            if self.dice.permille(800) {
                let pulled = self
                    .client
                    .group(TASKS, QUEUE_GROUP)
                    .pull(2, Duration::from_secs(1))
                    .await;
                for job in self.tolerate_task_error(pulled).unwrap_or_default() {
                    self.do_task(&job).await;
                }
                continue;
            }
            let joined = self
                .client
                .join(TASKS, QUEUE_GROUP, GroupOptions::new().max_in_flight(2));
            let mut member = joined.expect("the names are valid");
            while let Some(event) = member.next_detailed().await {
                if let Detailed::Record(job) = event
                    && !self.do_task(&job).await
                {
                    break;
                }
            }
        }
    }

    /// Works on a job. Returns false if the worker crashes.
    async fn do_task(&self, job: &RecordDetails) -> bool {
        let (group, whim) = (self.client.group(TASKS, QUEUE_GROUP), self.pick_job_behaviour());
        let receipt = job.receipt.as_deref().unwrap_or_default();
        let delivery = receipt
            .rsplit('-')
            .next()
            .and_then(|number| u64::from_str_radix(number, 16).ok());
        let outcome = match whim {
            0..55 => AttemptOutcome::Done,
            55..77 => AttemptOutcome::Failed,
            77..85 => AttemptOutcome::Rejected,
            85..90 => AttemptOutcome::Deferred,
            _ => AttemptOutcome::WorkerLost,
        };
        let text = format!("{outcome:?} with {receipt}");
        say!(
            self.world(),
            self.name,
            "{} at offset {}: {text}",
            job.id,
            job.offset
        );
        self.oracle().record_seen_attempt(SeenAttempt {
            offset: job.offset,
            delivery: delivery.expect("a receipt ends with its delivery"),
            attempt: job.delivery.unwrap_or(0).into(),
            worker: Some(self.name.clone()),
            outcome,
            text: text.clone(),
        });
        sleep(self.dice.duration_between(
            0,
            if whim % 8 == 7 {
                3 * ACK_TIMEOUT_MS
            } else {
                3 * whim
            },
        ))
        .await;
        let failure = JobFailure::new(&text).kind(self.dice.pick(&[None, Some("Whim")]));
        self.tolerate_task_error(match outcome {
            AttemptOutcome::Done => {
                let next = (whim >= 40).then(|| self.new_task(&format!("after.{}t", job.offset)));
                let (value, older) = (JobValue::new(text), Publish::result_of(job));
                Box::pin(group.done(receipt, &value, next.as_slice(), older.as_ref()))
                    .await
                    .map(drop)
            }
            AttemptOutcome::Failed => group.fail(receipt, &failure).await,
            AttemptOutcome::Rejected => group.fail(receipt, &failure.reject()).await,
            AttemptOutcome::Deferred => group.defer(receipt, PAUSE, DeferScope::Job).await,
            _ => return false,
        });
        true
    }

    fn task_settings(&self) -> QueueChanges {
        let mut changes = QueueChanges::default();
        changes.keep_done_ms = Some(self.dice.pick(&[0, 1_000, 600_000]));
        (changes.group.ack_timeout_ms, changes.group.max_deliveries) = (Some(ACK_TIMEOUT_MS), Some(3));
        changes.group.backoff_ms = Some(vec![0, self.dice.between(390, 400)]);
        changes
    }

    async fn declare_tasks(&self) {
        let changes = self.task_settings();
        while self
            .tolerate_queue_error(self.client.declare_queue(TASKS, changes.clone()).await)
            .is_none()
        {
            sleep(PAUSE).await;
        }
    }

    async fn operate_tasks(self: Arc<Self>) {
        while !self.clients.is_winding_down() {
            sleep(self.dice.duration_between(20, 200)).await;
            let ids = self.oracle().newest_and_dead_tasks();
            let Some(id) = ids.get(self.dice.index(ids.len())) else {
                continue;
            };
            let (job, verb) = (self.client.job(TASKS, id), self.dice.between(0, 100));
            say!(self.world(), self.name, "verb {verb} for {id}");
            match verb {
                0..25 => _ = self.tolerate_task_error(job.retry().await),
                25..35 => _ = self.tolerate_task_error(job.cancel().await),
                35..45 => _ = self.tolerate_task_error(job.kill().await),
                45..53 => self.watch(job, RequestKind::End),
                53..55 => {
                    _ = self
                        .send_topic_change(&wiber_client::TopicChange::purge_with_jobs(TASKS))
                        .await;
                }
                55 => {
                    _ = self
                        .change_queue_topic(
                            TASKS,
                            TopicAction::Purge {
                                before: None,
                                key: None,
                            },
                        )
                        .await;
                }
                56..60 if self.deletes_tasks() => {
                    self.change_queue_topic(TASKS, TopicAction::Delete).await;
                    self.declare_tasks().await;
                }
                60..68 => self.declare_tasks().await,
                68..78 => {
                    let by = self.dice.pick(&[
                        Declarer::Reader,
                        Declarer::Use,
                        Declarer::Use,
                        Declarer::Use,
                        Declarer::Declare,
                    ]);
                    self.tolerate_queue_error(
                        self.client
                            .queue(TASKS)
                            .settings(self.task_settings())
                            .declared_by(by)
                            .declare()
                            .await,
                    );
                }
                _ => self.read_task(id).await,
            }
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }
}
