//! Declares, lists and deletes schedules (`docs/schedules.md`).

use tokio::time::Instant;
use wiber_protocol::line::{LineError, MAX_LISTED, Reply, ScheduleCommand, ScheduleReply, WorkRefusal};

use crate::{
    Client, DEFAULT_PUBLISH_DEADLINE, Refusal, Schedule, ScheduleDetails, SchedulePage,
    attempts::{GaveUp, Outcome, Repeat},
    link::Answer,
};

const NO_QUEUE_SCHEDULES: &str =
    "the schedules of a queue need log format 5: upgrade all nodes, and run `wiber switch-format`";

/// Why a request about schedules failed. Only after [`Self::Unknown`] can it have had an effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ScheduleError {
    /// No schedule has this name.
    #[error("there is no such schedule")]
    NoSuchSchedule,
    /// No queue has this name.
    #[error("there is no such queue; declare it first")]
    NoSuchQueue,
    /// The queue did not take a run that was requested. The text says why.
    #[error("{0}")]
    RunRefused(String),
    /// The request is invalid. The text says why.
    #[error("{0}")]
    Invalid(String),
    /// The cluster has no room for the schedule. The text names the limits.
    #[error("{0}")]
    TooMany(String),
    /// A member of the cluster is too old for schedules, or is pinned to an older log format.
    #[error("{0}")]
    NeedsUpgrade(String),
    /// Access was denied.
    #[error("{0}")]
    Rejected(String),
    /// The change may have been made, or may still be made. It is safe to repeat it.
    #[error("it is not known whether the schedule was changed: {0}")]
    Unknown(String),
    /// The deadline passed. The text lists each node's error.
    #[error("no node could serve the schedules: {0}")]
    Unavailable(String),
}

impl From<LineError> for ScheduleError {
    fn from(error: LineError) -> Self {
        Self::Invalid(error.to_string().replace("ERR usage: ", ""))
    }
}

impl ScheduleError {
    /// Returns the error for a definite refusal.
    fn of(line: &str) -> Option<Self> {
        Some(match (ScheduleReply::parse(line), WorkRefusal::parse(line)) {
            (Some(ScheduleReply::NoSchedule(_)), _) => Self::NoSuchSchedule,
            (Some(ScheduleReply::BadSchedule(cause)), _) => Self::Invalid(cause),
            (Some(ScheduleReply::TooMany(cause)), _) => Self::TooMany(cause),
            (Some(ScheduleReply::RunRefused(cause)), _) => Self::RunRefused(cause),
            _ if matches!(Reply::parse(line), Some(Reply::NoSuchGroup { .. })) => Self::NoSuchQueue,
            // The client checks each command, so only a node that does not know `--queue` explains the verb.
            _ if line.starts_with("ERR usage: SCHEDULE") => Self::NeedsUpgrade(NO_QUEUE_SCHEDULES.to_owned()),
            (_, Some((WorkRefusal::NeedsUpgrade, cause))) => Self::NeedsUpgrade(cause.to_owned()),
            _ if line == "ERR unknown" => Self::NeedsUpgrade(Refusal::Unsupported.to_string()),
            _ if let Some(max) = line.strip_prefix("ERR too_large ") => {
                Self::Invalid(format!("a message of this cluster has at most {max} bytes"))
            }
            _ if matches!(Reply::parse(line), Some(Reply::Refused { .. })) => Self::Rejected(line.to_owned()),
            _ => return None,
        })
    }
}

impl Client {
    /// Creates or replaces a schedule. A program may repeat this at each start: the next run moves only if the times change.
    /// A cron expression that cannot mean what it gets is accepted; its [`ScheduleDetails::warning`] is also logged.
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
        let command = ScheduleCommand::Set(name.to_owned(), schedule.clone());
        self.change_schedule(&command).await
    }

    pub(crate) async fn change_schedule(
        &self,
        command: &ScheduleCommand,
    ) -> Result<ScheduleDetails, ScheduleError> {
        self.ask_schedules(command, |reply, _| match reply {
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

    /// Ends a schedule. Its stored runs stay.
    pub async fn delete_schedule(&self, name: &str) -> Result<(), ScheduleError> {
        self.end_schedule(&ScheduleCommand::Delete(name.to_owned())).await
    }

    pub(crate) async fn end_schedule(&self, command: &ScheduleCommand) -> Result<(), ScheduleError> {
        self.ask_schedules(command, |reply, may_be_done| match reply {
            ScheduleReply::Deleted(_) => Some(()),
            ScheduleReply::NoSchedule(_) if may_be_done => Some(()),
            _ => None,
        })
        .await
    }

    /// Returns a schedule with its last and its next run, or `None` if there is no such schedule.
    pub async fn schedule(&self, name: &str) -> Result<Option<ScheduleDetails>, ScheduleError> {
        let mut page = self
            .read_schedules(&ScheduleCommand::Show(name.to_owned()))
            .await?;
        Ok(page.schedules.pop())
    }

    /// Returns all schedules, sorted by name. A queue's schedule that shares its name is called `<queue>/<name>`.
    pub async fn schedules(&self) -> Result<Vec<ScheduleDetails>, ScheduleError> {
        let mut all = self.schedules_page(None, MAX_LISTED).await?;
        while let Some(after) = all.next_after {
            let page = self.schedules_page(Some(&after), MAX_LISTED).await?;
            all.schedules.extend(page.schedules);
            all.next_after = page.next_after;
        }
        Ok(all.schedules)
    }

    /// Returns up to `limit` schedules behind the name `after`. A page has at most [`MAX_LISTED`], and fewer if they are large.
    pub async fn schedules_page(
        &self,
        after: Option<&str>,
        limit: u64,
    ) -> Result<SchedulePage, ScheduleError> {
        let after = after.map(str::to_owned);
        self.read_schedules(&ScheduleCommand::List { after, limit }).await
    }

    pub(crate) async fn read_schedules(
        &self,
        command: &ScheduleCommand,
    ) -> Result<SchedulePage, ScheduleError> {
        let page = self.ask_schedules(command, |reply, _| match reply {
            ScheduleReply::Page(page) => Some(page),
            _ => None,
        });
        page.await.map_err(|error| match error {
            ScheduleError::Unknown(reason) => ScheduleError::Unavailable(reason),
            other => other,
        })
    }

    /// Sends a command with retries. `result` returns `None` for a reply that is no success. Its second argument is true if an
    /// earlier attempt may have taken effect.
    pub(crate) async fn ask_schedules<T>(
        &self,
        command: &ScheduleCommand,
        result: impl Fn(ScheduleReply, bool) -> Option<T>,
    ) -> Result<T, ScheduleError> {
        let (mut line, until) = (Vec::new(), Instant::now() + DEFAULT_PUBLISH_DEADLINE);
        command.write(&mut line)?;
        let judge = |Answer { reply, .. }: &Answer, may_be_done| {
            if let Some(result) = ScheduleReply::parse(reply).and_then(|reply| result(reply, may_be_done)) {
                return Outcome::Done(Ok(result));
            }
            match ScheduleError::of(reply) {
                Some(error) if may_be_done => Outcome::Done(Err(ScheduleError::Unknown(error.to_string()))),
                Some(error) => Outcome::Done(Err(error)),
                None => self.inner.judge_failure(reply),
            }
        };
        let asked = self
            .inner
            .retry_until(&line.into(), Repeat::Idempotent, until, judge)
            .await;
        asked.map_err(|why| match why {
            GaveUp::Denied(reason) => ScheduleError::Rejected(reason),
            GaveUp::Unknown(reason) => ScheduleError::Unknown(reason),
            GaveUp::Unavailable(reason) => ScheduleError::Unavailable(reason),
        })?
    }
}
