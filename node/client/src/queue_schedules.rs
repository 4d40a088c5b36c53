//! The schedules that belong to one queue (`docs/schedules.md`).

use wiber_protocol::{
    job::Enqueued,
    line::{MAX_LISTED, QueueScheduleCommand as Command, ScheduleCommand, ScheduleReply},
};

use crate::{Client, Schedule, ScheduleDetails, ScheduleError, SchedulePage};

/// The schedules of one queue. Their names hold only within it. All methods need log format 5.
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
    queue: String,
}

impl Client {
    /// Returns a handle for the schedules of a queue. This sends nothing.
    pub fn queue_schedules(&self, queue: &str) -> QueueSchedules {
        QueueSchedules {
            client: self.clone(),
            queue: queue.to_owned(),
        }
    }
}

impl QueueSchedules {
    /// Creates or replaces a schedule, whose topic must be this queue. The next run moves only if the times change, and a pause
    /// goes on.
    pub async fn set(&self, name: &str, schedule: &Schedule) -> Result<ScheduleDetails, ScheduleError> {
        self.set_by(false, name, schedule).await
    }

    /// Like [`Self::set`], for a worker. The schedule is [`ScheduleDetails::abandoned`] while no connected worker names it in its
    /// [`WorkerInfo`](wiber_protocol::job::WorkerInfo).
    pub async fn declare(&self, name: &str, schedule: &Schedule) -> Result<ScheduleDetails, ScheduleError> {
        self.set_by(true, name, schedule).await
    }

    /// Leaves out all runs until [`Self::resume`].
    pub async fn pause(&self, name: &str) -> Result<ScheduleDetails, ScheduleError> {
        let command = self.command(Command::Pause(name.to_owned()));
        self.client.change_schedule(&command).await
    }

    /// Ends a pause. The next run comes at its usual time.
    pub async fn resume(&self, name: &str) -> Result<ScheduleDetails, ScheduleError> {
        let command = self.command(Command::Resume(name.to_owned()));
        self.client.change_schedule(&command).await
    }

    /// Enqueues one extra run, also during a pause or an open run. Calling it again after [`ScheduleError::Unknown`] may enqueue a
    /// second one; [`Self::run_once`] avoids that.
    pub async fn run_now(&self, name: &str) -> Result<Enqueued, ScheduleError> {
        let mut job = self
            .run_once(name, self.client.inner.outside.random_u64())
            .await?;
        // Only an earlier attempt of this call can have had the token.
        job.duplicate = false;
        Ok(job)
    }

    /// Like [`Self::run_now`], but calls with the same `token` enqueue one job, for as long as the cluster remembers ids.
    pub async fn run_once(&self, name: &str, token: u64) -> Result<Enqueued, ScheduleError> {
        let (name, token) = (name.to_owned(), Some(token));
        let command = self.command(Command::Run { name, token });
        let job = |reply, _| match reply {
            ScheduleReply::Run(job) => Some(job),
            _ => None,
        };
        self.client.ask_schedules(&command, job).await
    }

    /// Ends a schedule. Its jobs stay.
    pub async fn delete(&self, name: &str) -> Result<(), ScheduleError> {
        let command = self.command(Command::Delete(name.to_owned()));
        self.client.end_schedule(&command).await
    }

    /// Returns a schedule with its last runs, or `None` if the queue has no such schedule.
    pub async fn get(&self, name: &str) -> Result<Option<ScheduleDetails>, ScheduleError> {
        let command = self.command(Command::Show(name.to_owned()));
        Ok(self.client.read_schedules(&command).await?.schedules.pop())
    }

    /// Returns all schedules of the queue, sorted by name.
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
        let command = self.command(Command::List { after, limit });
        self.client.read_schedules(&command).await
    }

    async fn set_by(
        &self,
        by_worker: bool,
        name: &str,
        schedule: &Schedule,
    ) -> Result<ScheduleDetails, ScheduleError> {
        let (name, schedule) = (name.to_owned(), schedule.clone());
        let command = self.command(Command::Set {
            name,
            schedule,
            by_worker,
        });
        self.client.change_schedule(&command).await
    }

    fn command(&self, command: Command) -> ScheduleCommand {
        ScheduleCommand::OfQueue(self.queue.clone(), command)
    }
}
