//! A queue consists of a topic and its consumer group `workers`. The topic removes jobs when they are done, and the
//! group has safe defaults.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::time::{Instant, timeout};
use wiber_protocol::{
    job::{JobOptions, keep_result_ms},
    jobs::{Declarer, QUEUE_GROUP, Queue, QueueChanges},
    line::{Crashed, JobReply, JobRequest, JobsCommand, MAX_LISTED, WorkReply},
};

use super::{Group, WorkError, jobs::encode_command};
use crate::{Client, NewJob, Publish, PublishError, Published, Refusal, attempts::Idempotency};

/// A handle for a queue; made by [`Client::queue`]. It declares the queue before its first job. Keep it or clone it, because
/// each new handle declares again.
///
/// ```no_run
/// # async fn example(client: &wiber_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mails = client.queue("mails");
/// mails.enqueue("welcome, Ada").await?;
/// mails.enqueue_with("your invoice", |job| job.key("ada")).await?;
///
/// let send = async |job: wiber_client::RecordDetails| Ok(println!("{}", job.text));
/// mails.worker().parallel(8).run(send).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct QueueHandle {
    pub(in crate::group) group: Group,
    pub(in crate::group) changes: Arc<QueueChanges>,
    pub(in crate::group) by: Option<Declarer>,
    is_declared: Arc<AtomicBool>,
}

impl Client {
    /// Returns a handle for a queue. The queue need not exist yet.
    pub fn queue(&self, name: &str) -> QueueHandle {
        QueueHandle {
            group: self.group(name, QUEUE_GROUP),
            changes: Arc::default(),
            by: None,
            is_declared: Arc::default(),
        }
    }

    /// Creates a queue, or updates it with the settings given in `changes`. The `manage` right is needed only if this
    /// changes something. If a topic of that name already exists, it keeps its settings, and [`Queue::notice`] warns if
    /// it keeps done jobs.
    pub async fn declare_queue(&self, name: &str, changes: QueueChanges) -> Result<Queue, WorkError> {
        self.group(name, QUEUE_GROUP).declare(changes, None).await
    }

    /// Returns all queues with their counts, sorted by name.
    pub async fn queues(&self) -> Result<Vec<Queue>, WorkError> {
        let mut all = Vec::<Queue>::new();
        loop {
            let page = self
                .queues_page(all.last().map(|last| &*last.name), MAX_LISTED)
                .await?;
            let is_last = (page.len() as u64) < MAX_LISTED;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// Returns up to `limit` queues whose names sort after `after`. A page has at most 1,000 queues.
    pub async fn queues_page(&self, after: Option<&str>, limit: u64) -> Result<Vec<Queue>, WorkError> {
        let after = after.map(str::to_owned);
        self.list_queues(&JobsCommand::Queues { after, limit }).await
    }

    /// Returns one queue with its counts. Does not create a missing queue.
    pub async fn find_queue(&self, name: &str) -> Result<Option<Queue>, WorkError> {
        Ok(self
            .list_queues(&JobsCommand::FindQueue(name.to_owned()))
            .await?
            .pop())
    }

    async fn list_queues(&self, command: &JobsCommand) -> Result<Vec<Queue>, WorkError> {
        let result = |reply| match reply {
            WorkReply::Queues(page) => Some(page),
            _ => None,
        };
        self.list(command, result).await
    }
}

impl Group {
    /// Declares the queue of this group's topic.
    pub(in crate::group) async fn declare(
        &self,
        changes: QueueChanges,
        by: Option<Declarer>,
    ) -> Result<Queue, WorkError> {
        let name = self.topic.to_string();
        let command = encode_command(&match by {
            Some(by) => JobsCommand::QueueBy { name, changes, by },
            None => JobsCommand::Queue { name, changes },
        })?;
        let result = |line: &str| match WorkReply::parse(line)? {
            WorkReply::Queue(queue) => Some(*queue),
            _ => None,
        };
        self.send_encoded_request(&command, Idempotency::Idempotent, result)
            .await
    }
}

impl QueueHandle {
    /// Sets the settings that this handle uses when it declares the queue.
    #[must_use]
    pub fn settings(self, changes: QueueChanges) -> Self {
        Self {
            changes: Arc::new(changes),
            is_declared: Arc::default(),
            ..self
        }
    }

    /// Sets how long to keep retrying a request, like [`Group::deadline`]. Applies to declaring the queue, and to the
    /// requests of [`Self::group`].
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        Self {
            group: self.group.deadline(deadline),
            ..self
        }
    }

    /// Declares the queue now, like [`Client::declare_queue`].
    pub async fn declare(&self) -> Result<Queue, WorkError> {
        let queue = self
            .group
            .declare(QueueChanges::clone(&self.changes), self.by)
            .await?;
        self.is_declared.store(true, Relaxed);
        Ok(queue)
    }

    /// Tells the cluster that the queue settings of this handle and its workers come from application code.
    ///
    /// With [`Declarer::Use`], restarting the program then does not overwrite an operator's changes.
    #[must_use]
    pub fn declared_by(self, by: Declarer) -> Self {
        Self {
            by: Some(by),
            is_declared: Arc::default(),
            ..self
        }
    }

    /// Returns the next job that became dead because its worker never answered, for example after a crash. Call
    /// [`Self::crash_reported`] for it within a minute. Otherwise the cluster offers the job again, up to three times
    /// in total.
    pub async fn next_crash(&self) -> Result<Option<Crashed>, WorkError> {
        self.ask_about_crash(None).await
    }

    /// Confirms that the application has received a job from [`Self::next_crash`], so that the cluster does not offer
    /// the job again.
    pub async fn crash_reported(&self, job: &Crashed) -> Result<(), WorkError> {
        self.ask_about_crash(Some(job.ticket)).await.map(drop)
    }

    async fn ask_about_crash(&self, reported: Option<u64>) -> Result<Option<Crashed>, WorkError> {
        let (queue, mut command) = (self.group.topic.to_string(), Vec::new());
        JobRequest::Crashed { queue, reported }.write(&mut command)?;
        let result = |line: &str| match JobReply::parse(line)? {
            JobReply::Crashed(job) => Some(job.map(|job| *job)),
            _ => None,
        };
        self.group
            .send_encoded_request(&command.into(), Idempotency::Idempotent, result)
            .await
    }

    /// Adds a job. The errors are those of [`Client::send`]; if the declaration fails, the job is not sent.
    /// [`Self::add`] has more options, and returns a handle.
    pub async fn enqueue(&self, body: impl Into<Bytes>) -> Result<Published, PublishError> {
        self.enqueue_with(body, |job| job).await
    }

    /// Like [`Self::enqueue`]. `options` gives the job a key, an id, headers or a delay.
    pub async fn enqueue_with(
        &self,
        body: impl Into<Bytes>,
        options: impl FnOnce(Publish) -> Publish,
    ) -> Result<Published, PublishError> {
        let job = options(Publish::new(&*self.group.topic, body));
        self.declare_once().await?;
        let (client, until) = (&self.group.client, Instant::now() + job.deadline);
        let id = job.id_or_new(client);
        // Publish a job as a plain message if a header asks to keep its result. Programs that set this header expect
        // the result in `results.<queue>`, which receives only the results of plain messages.
        if keep_result_ms(&job.headers).is_some() {
            // Ignore a failed lookup of the queue, because the publish below retries and reports the cause.
            if let Ok(Ok(None)) = timeout(job.deadline / 2, client.find_queue(&self.group.topic)).await {
                self.declare_again(until).await?;
            }
            return client.inner.send_one(&job, &id, until).await;
        }
        let mut terms = job.job.as_deref().map_or_else(JobOptions::default, Clone::clone);
        (terms.keep_result_ms, terms.is_sole) = (Some(0), terms.unique.is_none());
        let enqueued = NewJob::from(job.clone()).options(terms).to(&job.topic);
        loop {
            match client.inner.send_one(&enqueued, &id, until).await {
                Err(error) if error.lacks_queue() && *job.topic == *self.group.topic => {
                    self.declare_for_jobs(until).await?;
                }
                Err(error) if error.refusal() == Some(Refusal::NoQueue) => {
                    return client.inner.send_one(&job, &id, until).await;
                }
                answered => return answered,
            }
        }
    }

    pub(crate) fn has_settings(&self) -> bool {
        *self.changes != QueueChanges::default()
    }

    /// Declares the queue, unless this handle has already done so. Without a declaration, the first job would create an
    /// ordinary topic, which keeps its done jobs.
    pub(crate) async fn declare_once(&self) -> Result<(), PublishError> {
        if self.is_declared.load(Relaxed) {
            return Ok(());
        }
        let queue = Box::pin(self.declare_for_jobs(Instant::now() + self.group.deadline)).await?;
        if let Some(notice) = queue.notice {
            tracing::warn!("{notice}");
        }
        Ok(())
    }

    /// Declares a queue that a lookup did not find. Ignores a rejection if this handle has declared the queue before,
    /// because the queue then probably exists.
    ///
    /// That happens to a user who may only publish. The lookup misses the queue because the user cannot list queues.
    /// The declaration is then rejected if an operator has changed the queue's settings.
    pub(super) async fn declare_again(&self, until: Instant) -> Result<(), PublishError> {
        match self.declare_for_jobs(until).await {
            Err(PublishError::Rejected(cause)) if self.is_declared.load(Relaxed) => {
                tracing::debug!("{cause}");
                Ok(())
            }
            declared => declared.map(drop),
        }
    }

    pub(super) async fn declare_for_jobs(&self, until: Instant) -> Result<Queue, PublishError> {
        let handle = self
            .clone()
            .deadline(until.saturating_duration_since(Instant::now()));
        handle.declare().await.map_err(|error| match error {
            WorkError::Unknown(reason) | WorkError::Unavailable(reason) => PublishError::Unavailable(reason),
            refusal => PublishError::Rejected(format!("cannot declare the queue: {refusal}")),
        })
    }

    /// Returns the queue's group. Use it to list, pause, run, cancel and redrive the queue's jobs.
    pub fn group(&self) -> &Group {
        &self.group
    }
}
