//! Simulated users of jobs that have steps, signals and child jobs. There are two queues. A producer enqueues parent
//! jobs, and a second client sends them signals. An operator retries, cancels, purges and deletes. In each queue, one
//! worker does not support steps, and the other workers run the code in [`handler`].

mod handler;
mod pairs;

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::sleep;
use wiber_client::{
    Detailed, GroupOptions, JobHandle, JobSignal, NewJob, OnExhausted, Order, PublishError, QUEUE_GROUP,
    QueueChanges, Refusal, TopicAction, TopicChange, WorkError, WorkRefusal, WorkerInfo,
};
use wiber_state::mutant::{self, Mutant};

use self::handler::{ACK_TIMEOUT_MS, Run, SIGNAL};
use super::Program;
use crate::{
    clients::{Clients, TIMEOUT},
    cluster::Cluster,
    count::Count,
    say,
    topic_names::FLOW_QUEUES,
    world::oracle::{AwaitedInput, Report},
};

const PAUSE: Duration = Duration::from_millis(100);
/// The producer pauses while this many jobs are open or dead.
const MAX_UNFINISHED_JOBS: usize = 30;

impl Clients {
    pub(crate) fn start_steps(cluster: &Cluster) -> Self {
        let clients = Self::without_tasks(cluster, 2);
        tokio::spawn(clients.publisher(0).run());
        let all = clients.clone();
        tokio::spawn(async move {
            let operator = all.flow_program("sop", 0, false);
            for queue in FLOW_QUEUES {
                operator.declare_flows(queue).await;
            }
            tokio::spawn(all.flow_program("spub", 0, false).enqueue_flows());
            tokio::spawn(all.flow_program("ssig", 0, false).signal_flows());
            for (number, queue) in (0..6).zip(FLOW_QUEUES.into_iter().cycle()) {
                let knows_steps = number < 4;
                tokio::spawn(
                    all.flow_program("swork", number, knows_steps)
                        .serve_flows(queue, knows_steps),
                );
            }
            operator.operate_flows().await;
            operator.clear_flows().await;
        });
        clients
    }

    fn flow_program(&self, kind: &str, number: u64, knows_steps: bool) -> Program {
        let (mut program, mut worker) = (self.program(kind, number), WorkerInfo::default());
        (worker.name, worker.knows_steps) = (program.name.clone(), knows_steps);
        program.client = program
            .client
            .creating_queues(false)
            .as_worker(worker)
            .expect("the name is valid");
        program
    }
}

fn is_expected_error(error: &PublishError) -> bool {
    match error {
        PublishError::Unknown(_) | PublishError::Unavailable(_) => true,
        PublishError::Rejected(why) => Refusal::of(why) == Some(Refusal::NoQueue),
        _ => false,
    }
}

impl Program {
    /// Converts `result` to an `Option`. Fails the simulation if the error cannot have been caused by an injected fault
    /// or by the operator. Refusals are checked by the oracle, which sees them in the log.
    fn tolerate_flow_error<T>(&self, result: Result<T, WorkError>) -> Option<T> {
        self.clients.count_operation();
        match result {
            Err(
                WorkError::Cancelled
                | WorkError::NoSuchGroup
                | WorkError::Refused(WorkRefusal::OtherChildren | WorkRefusal::SignalRefused, _),
            ) => None,
            Err(WorkError::Message(refused)) if is_expected_error(&refused.error) => None,
            result => self.tolerate_fault_error(result),
        }
    }

    async fn declare_flows(&self, queue: &str) {
        let (dice, mut changes) = (self.clients.dice(queue, 0), QueueChanges::default());
        changes.keep_done_ms = Some(dice.pick(&[0, 0, 1_000, 600_000]));
        let group = &mut changes.group;
        (group.ack_timeout_ms, group.max_deliveries) = (Some(ACK_TIMEOUT_MS), Some(3));
        (group.backoff_ms, group.lanes) = (Some(vec![0, 100]), Some(dice.pick(&[0, 1])));
        group.max_running = Some(dice.pick(&[None, None, Some(2)]));
        if dice.permille(300) {
            group.order = Some(Order::Key);
            group.on_exhausted = Some(dice.pick(&[OnExhausted::DeadLetter, OnExhausted::Hold]));
        }
        while self
            .tolerate_queue_error(self.client.declare_queue(queue, changes.clone()).await)
            .is_none()
        {
            sleep(PAUSE).await;
        }
    }

    async fn enqueue_flows(self) {
        for number in (1..).take_while(|_| !self.clients.is_winding_down()) {
            sleep(self.dice.duration_between(0, 500)).await;
            if self.oracle().open_flows().len() >= MAX_UNFINISHED_JOBS {
                continue;
            }
            let id = format!("{number}f");
            let job = NewJob::new(id.clone()).id(&id);
            let kind = self.dice.between(0, 10);
            let job = match kind {
                0..2 => job.delay(self.dice.duration_between(1, 800)),
                2..6 => job.key(self.dice.pick(&["a", "b", "c"])),
                _ => job,
            };
            match self.client.send_batch(&[job.to(FLOW_QUEUES[0])], TIMEOUT).await {
                Ok(_) if self.dice.permille(300) => self.signal_flow(FLOW_QUEUES[0], id).await,
                // `id_conflict` is expected in one case: a delayed job was stored but the answer was lost, the operator
                // cancelled the job, and the client library then sent it again.
                Err(refused) if kind < 2 && refused.to_string().contains("id_conflict") => {}
                Err(refused) if !is_expected_error(&refused.error) => self.fail(&format!("{id}: {refused}")),
                _ => {}
            }
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }

    /// Returns the queue and the id of a job that is open or dead. If `need` is given, the job must be waiting for that
    /// input.
    fn pick_unfinished_flow(&self, need: Option<AwaitedInput>) -> Option<(&'static str, String)> {
        let mut jobs = self.oracle().open_flows();
        jobs.retain(|job| need.is_none_or(|need| need == job.2));
        let at = self.dice.index(jobs.len());
        jobs.into_iter().nth(at).map(|(queue, id, _)| (queue, id))
    }

    fn flow_handle(&self, need: Option<AwaitedInput>) -> Option<JobHandle> {
        let (queue, id) = self.pick_unfinished_flow(need)?;
        say!(self.world(), self.name, "chooses {id} in {queue}");
        Some(self.client.job(queue, &id))
    }

    async fn signal_flows(self) {
        loop {
            sleep(self.dice.duration_between(20, 300)).await;
            if let Some((queue, id)) =
                self.pick_unfinished_flow((self.pick_job_behaviour() < 60).then_some(AwaitedInput::Signal))
            {
                self.signal_flow(queue, id).await;
            }
        }
    }

    async fn signal_flow(&self, queue: &str, id: String) {
        let data = format!("{} for {id}", self.dice.pick(&["yes", "no"]));
        let signal = JobSignal {
            name: SIGNAL.to_owned(),
            data: data.clone().into(),
            content_type: None,
        };
        let sent = self.client.job(queue, &id).signal(&signal).await;
        say!(self.world(), self.name, "signals {data}: {sent:?}");
        if self.tolerate_flow_error(sent) == Some(true) {
            self.oracle().report_step(Report::Signalled { id, data });
        }
    }

    /// Works on the queue alternately by pulling and as a group member, and switches after each simulated crash.
    async fn serve_flows(self, queue: &'static str, knows_steps: bool) {
        let group = self.client.group(queue, QUEUE_GROUP);
        loop {
            sleep(self.dice.duration_between(1, 60)).await;
            if self.dice.permille(850) {
                let pulled = group.pull(2, Duration::from_secs(1)).await;
                for job in self.tolerate_flow_error(pulled).unwrap_or_default() {
                    Box::pin(Run::new(&self, queue, &job).work(knows_steps)).await;
                }
                continue;
            }
            let joined = self
                .client
                .join(queue, QUEUE_GROUP, GroupOptions::new().max_in_flight(2));
            let mut member = joined.expect("the names are valid");
            while let Some(event) = member.next_detailed().await {
                if let Detailed::Record(job) = event
                    && !Box::pin(Run::new(&self, queue, &job).work(knows_steps)).await
                {
                    break;
                }
            }
        }
    }

    /// Sends a change to the queue, and returns whether it was confirmed. Does not report to the oracle, because the
    /// oracle sees in the log whether the change was applied.
    async fn change_flows(&self, queue: &str, action: TopicAction) -> bool {
        let change = TopicChange::new(queue, action);
        let changed = Box::pin(self.client.change_topic(&change)).await;
        say!(self.world(), self.name, "{change:?}: {changed:?}");
        changed.is_ok()
    }

    async fn operate_flows(&self) {
        let deletes = self.dice.permille(500) || mutant::is_broken(Mutant::DeletedChildNotCounted);
        while !self.clients.is_winding_down() {
            sleep(self.dice.duration_between(20, 300)).await;
            let (queue, verb) = (
                self.dice.pick(&[FLOW_QUEUES[0], FLOW_QUEUES[1], FLOW_QUEUES[1]]),
                self.dice.between(0, 100),
            );
            say!(self.world(), self.name, "verb {verb}");
            match verb {
                0..40 if let Some(job) = self.flow_handle(Some(AwaitedInput::Operator)) => {
                    _ = self.tolerate_flow_error(job.retry().await);
                }
                40..45 if let Some(job) = self.flow_handle(None) => {
                    _ = self.tolerate_flow_error(job.retry().await);
                }
                45..70 if let Some(job) = self.flow_handle(None) => {
                    _ = self.tolerate_flow_error(job.cancel().await);
                }
                70..73 => {
                    _ = self
                        .change_flows(
                            queue,
                            TopicAction::Purge {
                                before: None,
                                key: None,
                            },
                        )
                        .await;
                }
                73..79 if deletes => {
                    if self.change_flows(queue, TopicAction::Delete).await {
                        self.world().count(Count::FlowsDeleted);
                    }
                    self.declare_flows(queue).await;
                }
                _ => {}
            }
        }
    }

    /// Retries the dead jobs until all have ended, and then deletes the queues. Never returns.
    async fn clear_flows(&self) {
        // Declare the queues once more, because a deletion that got no answer may have taken effect after the last
        // declaration.
        for queue in FLOW_QUEUES {
            self.declare_flows(queue).await;
        }
        loop {
            sleep(PAUSE).await;
            self.clients.cluster.run_oracle_checks();
            if let Some(job) = self.flow_handle(Some(AwaitedInput::Operator)) {
                self.tolerate_flow_error(job.retry().await);
            } else if self.clients.busy.load(Relaxed) == 0
                && self.oracle().open_flows().is_empty()
                && self.oracle().unfinished_step_work().is_some()
            {
                for queue in FLOW_QUEUES {
                    self.change_flows(queue, TopicAction::Delete).await;
                }
                sleep(TIMEOUT).await;
            }
        }
    }
}
