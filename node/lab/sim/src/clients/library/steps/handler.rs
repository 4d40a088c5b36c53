//! One run of a job handler. It is built from the Rust library's primitives, as described in
//! `docs/reference/protocol.md`.
//!
//! A job's data determines its steps and children, so they are the same in every run. Before each write, the worker can
//! fail, crash, or stall until its receipt is stale.

use std::time::Duration;

use tokio::time::sleep;
use wiber_client::{
    ChildQuery, DeferScope, Group, JobFailure, JobProgress, JobStep, JobValue, NewJob, Piece, Publish,
    QUEUE_GROUP, RecordDetails, Step, StepState, Stepped, WorkError, result_ttl_of,
};

use crate::{clients::library::Program, count::Count, say, topic_names::FLOW_QUEUES, world::oracle::Report};

pub(super) const ACK_TIMEOUT_MS: u64 = 400;
/// The name of a job's only wait.
pub(super) const SIGNAL: &str = "go";

pub(super) enum Action {
    /// A step that stores a value, and enqueues these jobs.
    Value(Vec<Publish>),
    Wait(Option<Duration>),
    Join {
        children: Vec<Publish>,
        is_detached: bool,
    },
}

/// Why a run ends before its job is done.
pub(super) enum Exit {
    /// The handler stops without an answer, because the job has gone to sleep or because the worker has abandoned a
    /// request.
    Leave,
    Fail,
    Reject,
    /// The job fails because a child job has no result. The string is the name of the step that waited for the
    /// children.
    Blame(String),
    Defer,
    Crash,
}

pub(super) struct Run<'a> {
    program: &'a Program,
    pub group: Group,
    record: &'a RecordDetails,
    /// The queue and the offset.
    job: (&'static str, u64),
    pub receipt: &'a str,
}

impl<'a> Run<'a> {
    pub(super) fn new(program: &'a Program, queue: &'static str, record: &'a RecordDetails) -> Self {
        Self {
            program,
            group: program.client.group(queue, QUEUE_GROUP),
            record,
            job: (queue, record.offset),
            receipt: record.receipt.as_deref().unwrap_or_default(),
        }
    }

    fn delivery(&self) -> u64 {
        let number = self.receipt.rsplit('-').next();
        number
            .and_then(|number| u64::from_str_radix(number, 16).ok())
            .expect("a receipt ends with its delivery")
    }

    /// Runs the handler, and then reports the job's outcome to the cluster. Returns false if the worker crashes.
    pub(super) async fn work(self, knows_steps: bool) -> bool {
        let Self {
            program,
            receipt,
            record,
            job,
            ..
        } = self;
        say!(
            program.world(),
            program.name,
            "runs {} {job:?} with {receipt}",
            record.text
        );
        let actions = self.actions();
        let ended = if knows_steps {
            Box::pin(self.handle(actions)).await
        } else if actions.is_empty() || program.dice.permille(100) {
            self.maybe_stall_or_fail().await
        } else {
            Err(Exit::Defer)
        };
        Box::pin(self.answer_job(ended)).await
    }

    /// Reports the job's outcome to the cluster. Returns false if the worker crashes instead.
    pub(super) async fn answer_job(&self, ended: Result<(), Exit>) -> bool {
        let Self {
            program,
            group,
            receipt,
            record,
            ..
        } = self;
        let failure = JobFailure::new("a whim");
        program.tolerate_flow_error(match ended {
            Ok(()) if result_ttl_of(record).is_none() => group.ack(receipt).await,
            Ok(()) => Box::pin(group.done(receipt, &JobValue::new(record.text.clone()), &[], None))
                .await
                .map(drop),
            Err(Exit::Leave) => Ok(()),
            Err(Exit::Fail) => group.fail(receipt, &failure).await,
            Err(Exit::Reject) => group.fail(receipt, &failure.reject()).await,
            Err(Exit::Blame(join)) => {
                let failure = if program.dice.permille(750) {
                    failure.reject()
                } else {
                    failure
                };
                group.fail(receipt, &failure.join(join)).await
            }
            Err(Exit::Defer) => {
                group
                    .defer(receipt, Duration::from_millis(100), DeferScope::Job)
                    .await
            }
            Err(Exit::Crash) => return false,
        });
        true
    }

    /// Returns the handler's steps with their names. A child's data has the form `<parent's data>/<child's position>`.
    fn actions(&self) -> Vec<(String, Action)> {
        let path = &self.record.text;
        let (dice, level) = (self.program.clients.dice(path, 0), path.matches('/').count());
        let count: u64 = dice.pick(match level {
            0 => &[2, 3, 4],
            1 => &[0, 0, 1, 2],
            _ => &[0, 0, 0, 1],
        });
        let job = |number: u64, position: u64| {
            let job = NewJob::new(format!("{path}/{number}.{position}"));
            let job = if dice.permille(200) {
                job.max_deliveries(1)
            } else {
                job
            };
            let job = job.to(dice.pick(&[FLOW_QUEUES[0], FLOW_QUEUES[1], FLOW_QUEUES[1]]));
            if dice.permille(100) {
                job.ttl(dice.duration_between(1, 200))
            } else {
                job
            }
        };
        let waits_at = dice.between(0, 5);
        let action = |number| {
            if number == waits_at {
                return (
                    SIGNAL.to_owned(),
                    Action::Wait(dice.permille(600).then(|| dice.duration_between(1, 700))),
                );
            }
            let action = if level < 3 && dice.permille(450) {
                let size = dice.pick(if level == 0 { &[0, 2, 3, 4, 7] } else { &[1, 2, 3] });
                Action::Join {
                    children: (0..size).map(|position| job(number, position)).collect(),
                    is_detached: dice.permille(150),
                }
            } else {
                Action::Value(Vec::from_iter(dice.permille(200).then(|| job(number, 0))))
            };
            (format!("s{number}"), action)
        };
        (0..count).map(action).collect()
    }

    /// Runs one action, unless an earlier run has already stored its outcome.
    pub(super) async fn run_action(&self, name: &str, action: Action) -> Result<(), Exit> {
        Box::pin(self.handle(vec![(name.to_owned(), action)])).await
    }

    async fn handle(&self, actions: Vec<(String, Action)>) -> Result<(), Exit> {
        let stored = if self.record.steps {
            self.read_steps(None).await?
        } else {
            Vec::new()
        };
        for (name, action) in actions {
            let old = stored.iter().find(|step| step.name == name);
            let ended = old.filter(|step| matches!(step.state, StepState::Done | StepState::TimedOut));
            let value = match (action, ended) {
                (
                    Action::Join {
                        children,
                        is_detached,
                    },
                    _,
                ) => {
                    if ended.is_none() {
                        self.list_children(&name, children, is_detached, old.is_some())
                            .await?;
                    }
                    if !is_detached {
                        self.read_children(name).await?;
                    }
                    continue;
                }
                (_, Some(step)) => {
                    self.program.world().count(Count::StepSkipped);
                    step.text.clone()
                }
                (Action::Value(messages), None) => self.run_step(&name, messages).await?,
                (Action::Wait(timeout), None) => {
                    self.write(&Step::wait(&name, timeout)).await?;
                    self.read_value(&name).await?
                }
            };
            self.program.oracle().report_step(Report::Value {
                job: self.job,
                name,
                value,
            });
        }
        self.maybe_stall_or_fail().await
    }

    pub(super) async fn maybe_stall_or_fail(&self) -> Result<(), Exit> {
        let dice = &self.program.dice;
        match self.program.pick_job_behaviour() {
            0..88 => sleep(dice.duration_between(0, 20)).await,
            88..91 => sleep(dice.duration_between(ACK_TIMEOUT_MS, 2 * ACK_TIMEOUT_MS)).await,
            // With `--pairs`, only the features under test may make jobs dead.
            94..98 if self.program.world().settings().pairs.is_empty() => return Err(Exit::Reject),
            91..98 => return Err(Exit::Fail),
            _ => return Err(Exit::Crash),
        }
        Ok(())
    }

    /// Sends the request that stores `step`. Sometimes sends it again, to simulate a lost answer.
    async fn write(&self, step: &Step) -> Result<Stepped, Exit> {
        let (program, world) = (self.program, self.program.world());
        self.maybe_stall_or_fail().await?;
        let mut staying = (!world.settings().pairs.is_empty()).then(|| step.clone().stay());
        let answer = loop {
            let answer = Box::pin(self.group.step(self.receipt, staying.as_ref().unwrap_or(step))).await;
            say!(world, program.name, "writes with {}: {answer:?}", self.receipt);
            if answer == Ok(Stepped::Leaving) {
                staying = None;
                self.maybe_stall_or_fail().await?;
            } else if !matches!(answer, Err(WorkError::Unknown(_))) && program.pick_job_behaviour() < 93 {
                break program.tolerate_flow_error(answer).ok_or(Exit::Leave)?;
            }
        };
        let mut hosts = program.clients.cluster.hosts.iter();
        if hosts.any(|host| host.leads() && host.log_has_disk_space() == Some(false)) {
            world.count(Count::StepOnFullDisk);
        }
        if answer == Stepped::Sleeping {
            Err(Exit::Leave)
        } else {
            Ok(answer)
        }
    }

    /// Runs one step of the job and stores the step's value. The value contains the delivery number, so the oracle can
    /// later tell which attempt stored it.
    async fn run_step(&self, name: &str, messages: Vec<Publish>) -> Result<Option<String>, Exit> {
        let (dice, delivery) = (&self.program.dice, self.delivery());
        self.program.oracle().report_step(Report::Ran {
            job: self.job,
            name: name.to_owned(),
            delivery,
        });
        let value = format!("{name} by {delivery}{}", ".".repeat(dice.pick(&[0, 0, 0, 1_500])));
        let (mut step, progress) = (
            Step::value(name, value.clone()).messages(messages),
            JobProgress {
                fraction: 0.5,
                text: Some(name.to_owned()),
            },
        );
        match dice.between(0, 8) {
            0 => step = step.with_progress(progress),
            1 => _ = self.write(&Step::progress(progress, false)).await?,
            _ => {}
        }
        match self.write(&step).await? {
            Stepped::Stored => Ok(Some(value)),
            _ => self.read_value(name).await,
        }
    }

    /// Sends the list of children in pieces. The piece sizes differ from run to run. A rerun sometimes lists a wrong
    /// child on purpose.
    async fn list_children(
        &self,
        name: &str,
        mut children: Vec<Publish>,
        is_detached: bool,
        is_rerun: bool,
    ) -> Result<(), Exit> {
        if let Some(first) = children
            .first_mut()
            .filter(|_| is_rerun && self.program.pick_job_behaviour() >= 92)
        {
            *first = NewJob::new("another child").to(FLOW_QUEUES[1]);
        }
        let mut from = 0;
        loop {
            let end = children.len().min(from + 1 + self.program.dice.index(5));
            let piece = Piece {
                from: from as u64,
                has_more: end < children.len(),
                is_detached,
            };
            let answer = self
                .write(&Step::join(name, piece, children[from..end].to_vec()))
                .await?;
            if answer == Stepped::Known || !piece.has_more {
                return Ok(());
            }
            from = end;
        }
    }

    /// Reads the job's stored steps with a single request: their values are so small that they fit into one page.
    pub(super) async fn read_steps(&self, name: Option<&str>) -> Result<Vec<JobStep>, Exit> {
        let page = self.group.steps(self.receipt, name, 0).await;
        Ok(self.program.tolerate_flow_error(page).ok_or(Exit::Leave)?.steps)
    }

    async fn read_value(&self, name: &str) -> Result<Option<String>, Exit> {
        Ok(self
            .read_steps(Some(name))
            .await?
            .pop()
            .and_then(|step| step.text))
    }

    pub(super) async fn read_children(&self, name: String) -> Result<(), Exit> {
        let (mut children, mut next) = (Vec::new(), Some(0));
        while let Some(from) = next {
            let query = ChildQuery {
                join: name.clone(),
                state: None,
                from,
                limit: Some(4),
            };
            let page = self.group.children(self.receipt, &query).await;
            let page = self
                .program
                .tolerate_flow_error(page)
                .ok_or(Exit::Leave)?
                .unwrap_or_default();
            children.extend(page.children);
            next = page.next;
        }
        let lacks_result = children.iter().any(|child| child.result.is_none());
        self.program.oracle().report_step(Report::Children {
            job: self.job,
            name: name.clone(),
            delivery: self.delivery(),
            children,
        });
        // With `--pairs`, a parent job always fails if one of its children has no result.
        let insists = !self.program.world().settings().pairs.is_empty();
        match self.program.pick_job_behaviour() {
            // Sometimes fail the parent without saying that a child job is the cause. A retry must still make the
            // parent wait for these children again.
            _ if lacks_result && insists && self.program.dice.permille(300) => Err(Exit::Reject),
            _ if lacks_result && insists => Err(Exit::Blame(name)),
            // Fail without saying that a child job is the cause, as a worker with an older library does.
            40..55 if lacks_result => Err(Exit::Reject),
            55.. if lacks_result => Err(Exit::Blame(name)),
            _ => Ok(()),
        }
    }
}
