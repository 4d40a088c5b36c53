//! Declares, lists, pauses and deletes schedules (`docs/jobs/schedules.md`).

mod error;

use tokio::time::Instant;
use wiber_protocol::{
    job::Enqueued,
    line::{MAX_LISTED, QueueScheduleCommand as Command, ScheduleCommand, ScheduleReply},
};

pub use self::error::ScheduleError;
use crate::{
    Client, DEFAULT_PUBLISH_DEADLINE, Schedule, ScheduleDetails, SchedulePage,
    attempts::{GaveUp, Idempotency, Outcome},
    link::Answer,
};

/// A handle for the schedules of one queue, or of the whole cluster.
///
/// A schedule can be identified in two ways: by its name in the cluster, or by its name within its queue. Only a handle
/// for a queue can declare, pause, resume and run a schedule.
///
/// ```no_run
/// # async fn example(client: &wiber_client::Client) -> Result<(), wiber_client::ScheduleError> {
/// let nightly = wiber_client::Schedule::cron("reports", "30 2 * * *", "UTC").job_name("sales");
/// let schedules = client.queue_schedules("reports");
/// schedules.set("nightly", &nightly).await?;
/// println!("{}", schedules.run_now("nightly").await?.id);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct QueueSchedules {
    client: Client,
    queue: Option<String>,
}

/// An alias of [`QueueSchedules`], for a handle that may cover the whole cluster.
pub type Schedules = QueueSchedules;

impl Client {
    /// Returns a handle for the schedules of a queue, or with `None` for all schedules. This sends nothing.
    pub fn schedules_of(&self, queue: Option<&str>) -> Schedules {
        Schedules {
            client: self.clone(),
            queue: queue.map(str::to_owned),
        }
    }

    /// Returns a handle for the schedules of a queue. This sends nothing.
    pub fn queue_schedules(&self, queue: &str) -> QueueSchedules {
        self.schedules_of(Some(queue))
    }

    /// Creates or replaces a schedule. A program may repeat this at each start: the next run moves only if the times
    /// change. A cron expression that is valid but probably a mistake is accepted; its [`ScheduleDetails::warning`] is
    /// also logged.
    ///
    /// ```no_run
    /// # async fn example(client: &wiber_client::Client) -> Result<(), wiber_client::ScheduleError> {
    /// use wiber_client::{Overlap, Schedule};
    ///
    /// let report = Schedule::cron("reports", "30 2 * * *", "Europe/Berlin").text("sales");
    /// client.set_schedule("nightly", &report.overlap(Overlap::Skip)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn set_schedule(
        &self,
        name: &str,
        schedule: &Schedule,
    ) -> Result<ScheduleDetails, ScheduleError> {
        self.schedules_of(None).set(name, schedule).await
    }

    /// Deletes a schedule. The runs that it has already published stay.
    pub async fn delete_schedule(&self, name: &str) -> Result<(), ScheduleError> {
        self.schedules_of(None).delete(name).await
    }

    /// Returns a schedule with its last and its next run, or `None` if there is no such schedule.
    pub async fn schedule(&self, name: &str) -> Result<Option<ScheduleDetails>, ScheduleError> {
        self.schedules_of(None).get(name).await
    }

    /// Returns all schedules, sorted by name. If several schedules have the same name, a queue's schedule is listed as
    /// `<queue>/<name>`.
    pub async fn schedules(&self) -> Result<Vec<ScheduleDetails>, ScheduleError> {
        self.schedules_of(None).list().await
    }

    /// Returns up to `limit` schedules whose names sort after `after`. A page has at most [`MAX_LISTED`], and fewer if they
    /// are large.
    pub async fn schedules_page(
        &self,
        after: Option<&str>,
        limit: u64,
    ) -> Result<SchedulePage, ScheduleError> {
        self.schedules_of(None).page(after, limit).await
    }
}

impl QueueSchedules {
    /// Creates or replaces a schedule. If this handle is for a queue, the schedule's topic must be that queue.
    /// Replacing a schedule moves its next run only if the schedule's times have changed. A paused schedule stays
    /// paused.
    pub async fn set(&self, name: &str, schedule: &Schedule) -> Result<ScheduleDetails, ScheduleError> {
        self.set_with_declarer(false, name, schedule).await
    }

    /// Like [`Self::set`], but for a schedule that belongs to a worker. Workers list their schedules in
    /// [`WorkerInfo`](wiber_protocol::job::WorkerInfo). While no connected worker lists this one, it is reported as
    /// [`ScheduleDetails::abandoned`].
    pub async fn declare(&self, name: &str, schedule: &Schedule) -> Result<ScheduleDetails, ScheduleError> {
        self.set_with_declarer(true, name, schedule).await
    }

    /// Skips all runs until [`Self::resume`].
    pub async fn pause(&self, name: &str) -> Result<ScheduleDetails, ScheduleError> {
        self.send_change(Command::Pause(name.to_owned())).await
    }

    /// Ends a pause. The next run comes at its usual time.
    pub async fn resume(&self, name: &str) -> Result<ScheduleDetails, ScheduleError> {
        self.send_change(Command::Resume(name.to_owned())).await
    }

    /// Enqueues one extra run, even if the schedule is paused or its previous run has not ended. Calling this again
    /// after [`ScheduleError::Unknown`] can enqueue a second run. To retry safely, use [`Self::run_once`].
    pub async fn run_now(&self, name: &str) -> Result<Enqueued, ScheduleError> {
        let mut job = self
            .run_once(name, self.client.inner.outside.random_u64())
            .await?;
        // Do not report a duplicate: the token is new, so a duplicate can only come from an earlier attempt of this
        // call.
        job.duplicate = false;
        Ok(job)
    }

    /// Like [`Self::run_now`], but safe to repeat: several calls with the same `token` enqueue only one job. This lasts
    /// as long as the cluster remembers the job's id.
    pub async fn run_once(&self, name: &str, token: u64) -> Result<Enqueued, ScheduleError> {
        let (name, token) = (name.to_owned(), Some(token));
        let job = |reply, _| match reply {
            ScheduleReply::Run(job) => Some(job),
            _ => None,
        };
        self.send_with_retries(Command::Run { name, token }, job).await
    }

    /// Deletes a schedule. The jobs that it has already enqueued stay.
    pub async fn delete(&self, name: &str) -> Result<(), ScheduleError> {
        let deleted = |reply, may_be_done| match reply {
            ScheduleReply::Deleted(_) => Some(()),
            ScheduleReply::NoSchedule(_) if may_be_done => Some(()),
            _ => None,
        };
        self.send_with_retries(Command::Delete(name.to_owned()), deleted)
            .await
    }

    /// Returns a schedule with its last runs, or `None` if there is no such schedule.
    pub async fn get(&self, name: &str) -> Result<Option<ScheduleDetails>, ScheduleError> {
        Ok(self
            .read_schedules(Command::Show(name.to_owned()))
            .await?
            .schedules
            .pop())
    }

    /// Returns all schedules, sorted by name.
    pub async fn list(&self) -> Result<Vec<ScheduleDetails>, ScheduleError> {
        let mut all = self.page(None, MAX_LISTED).await?;
        while let Some(after) = all.next_after {
            let page = self.page(Some(&after), MAX_LISTED).await?;
            all.schedules.extend(page.schedules);
            all.next_after = page.next_after;
        }
        Ok(all.schedules)
    }

    /// Returns a part of the list, like [`Client::schedules_page`].
    pub async fn page(&self, after: Option<&str>, limit: u64) -> Result<SchedulePage, ScheduleError> {
        let after = after.map(str::to_owned);
        self.read_schedules(Command::List { after, limit }).await
    }

    async fn set_with_declarer(
        &self,
        by_worker: bool,
        name: &str,
        schedule: &Schedule,
    ) -> Result<ScheduleDetails, ScheduleError> {
        let (name, schedule) = (name.to_owned(), schedule.clone());
        self.send_change(Command::Set {
            name,
            schedule,
            by_worker,
        })
        .await
    }

    async fn send_change(&self, command: Command) -> Result<ScheduleDetails, ScheduleError> {
        self.send_with_retries(command, |reply, _| match reply {
            ScheduleReply::Set(details) => {
                if let Some(warning) = &details.warning {
                    tracing::warn!("the schedule {}: {warning}", details.name);
                }
                Some(*details)
            }
            _ => None,
        })
        .await
    }

    async fn read_schedules(&self, command: Command) -> Result<SchedulePage, ScheduleError> {
        let page = self.send_with_retries(command, |reply, _| match reply {
            ScheduleReply::Page(page) => Some(page),
            _ => None,
        });
        page.await.map_err(|error| match error {
            ScheduleError::Unknown(reason) => ScheduleError::Unavailable(reason),
            other => other,
        })
    }

    /// Wraps `command` for this handle's scope: one queue, or the whole cluster.
    fn scope_command(&self, command: Command) -> Result<ScheduleCommand, ScheduleError> {
        Ok(match (&self.queue, command) {
            (Some(queue), command) => ScheduleCommand::OfQueue(queue.clone(), command),
            (
                None,
                Command::Set {
                    name,
                    schedule,
                    by_worker: false,
                },
            ) => ScheduleCommand::Set(name, schedule),
            (None, Command::Delete(name)) => ScheduleCommand::Delete(name),
            (None, Command::Show(name)) => ScheduleCommand::Show(name),
            (None, Command::List { after, limit }) => ScheduleCommand::List { after, limit },
            (None, _) => {
                let cause = "this request needs the schedule's queue; use `Client::queue_schedules`";
                return Err(ScheduleError::Invalid(cause.to_owned()));
            }
        })
    }

    /// Sends a command with retries. `result` parses a successful reply, and returns `None` for any other reply. Its
    /// second argument is true if an earlier attempt may have taken effect.
    async fn send_with_retries<T>(
        &self,
        command: Command,
        result: impl Fn(ScheduleReply, bool) -> Option<T>,
    ) -> Result<T, ScheduleError> {
        let (mut line, until) = (Vec::new(), Instant::now() + DEFAULT_PUBLISH_DEADLINE);
        self.scope_command(command)?.write(&mut line)?;
        let judge = |Answer { reply, .. }: &Answer, may_be_done| {
            if let Some(result) = ScheduleReply::parse(reply).and_then(|reply| result(reply, may_be_done)) {
                return Outcome::Done(Ok(result));
            }
            match ScheduleError::from_refusal_line(reply) {
                Some(error) if may_be_done => Outcome::Done(Err(ScheduleError::Unknown(error.to_string()))),
                Some(error) => Outcome::Done(Err(error)),
                None => self.client.inner.judge_failure(reply),
            }
        };
        let asked = self
            .client
            .inner
            .retry_until(&line.into(), Idempotency::Idempotent, until, judge)
            .await;
        asked.map_err(|why| match why {
            GaveUp::Denied(reason) => ScheduleError::Rejected(reason),
            GaveUp::Unknown(reason) => ScheduleError::Unknown(reason),
            GaveUp::Unavailable(reason) => ScheduleError::Unavailable(reason),
        })?
    }
}
