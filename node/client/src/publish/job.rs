//! `NewJob`, a job that is not enqueued yet.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use wiber_protocol::job::{JobOptions, OnDuplicate};

use super::{Publish, options::duration_to_ms};

/// A job for [`crate::Client::enqueue`]. Its data may be any bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct NewJob {
    message: Publish,
    options: JobOptions,
}

/// Copies everything from the message except its topic.
impl From<Publish> for NewJob {
    fn from(mut message: Publish) -> Self {
        let options = *message.job.take().unwrap_or_default();
        Self { message, options }
    }
}

impl NewJob {
    /// Creates a job whose result will be kept.
    pub fn new(data: impl Into<Bytes>) -> Self {
        Publish::new("", data).into()
    }

    fn map_message(self, change: impl FnOnce(Publish) -> Publish) -> Self {
        Self {
            message: change(self.message),
            ..self
        }
    }

    /// Sets the id, which guards against sending the job twice, like [`Publish::id`].
    pub fn id(self, id: impl Into<String>) -> Self {
        self.map_message(|message| message.id(id))
    }

    /// Sets the job's key. A queue can use the key to order its jobs and to assign them to lanes.
    pub fn key(self, key: impl Into<String>) -> Self {
        self.map_message(|message| message.key(key))
    }

    /// Adds a header, like [`Publish::header`].
    pub fn header(self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.map_message(|message| message.header(key, value))
    }

    /// Delays the job's start by this duration. Only time during which the cluster is running counts.
    pub fn delay(self, delay: Duration) -> Self {
        self.map_message(|message| message.delay(delay))
    }

    /// Like [`Self::delay`], but until this cluster time.
    pub fn at(self, time: SystemTime) -> Self {
        self.map_message(|message| message.at(time))
    }

    /// Sets how long the client retries the enqueue, like [`Publish::deadline`].
    pub fn deadline(self, deadline: Duration) -> Self {
        self.map_message(|message| message.deadline(deadline))
    }

    /// Sets the job's name, which says what kind of job it is, such as `send-invoice`. The worker receives the name in
    /// the header `job-name`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.options.name = Some(name.into());
        self
    }

    /// Sets the priority within the job's lane: -2 to 2, by default 0. Higher priorities start first.
    pub fn priority(mut self, priority: i8) -> Self {
        self.options.priority = priority;
        self
    }

    /// Replaces the queue's limit of attempts for this job.
    pub fn max_deliveries(mut self, deliveries: u32) -> Self {
        self.options.max_deliveries = Some(deliveries.into());
        self
    }

    /// Sets the job's unique name. Until this job has ended, another job with the same unique name counts as a
    /// duplicate. See [`Self::on_duplicate`].
    pub fn unique(mut self, name: impl Into<String>) -> Self {
        self.options.unique = Some(name.into());
        self
    }

    /// Sets what happens if an existing job already has the unique name. By default, the existing job is kept and the
    /// new job is not stored.
    pub fn on_duplicate(mut self, then: OnDuplicate) -> Self {
        self.options.on_duplicate = then;
        self
    }

    /// Limits how long repeated replacements can postpone a unique job. A replacement is due at most `delay` after the
    /// original job was enqueued.
    pub fn max_delay(mut self, delay: Duration) -> Self {
        self.options.max_delay_ms = Some(duration_to_ms(delay));
        self
    }

    /// Sets how long the result is kept, by default an hour. With zero, no result is kept.
    pub fn keep_result(mut self, time: Duration) -> Self {
        self.options.keep_result_ms = Some(duration_to_ms(time));
        self
    }

    /// Replaces all options from [`Self::name`] to [`Self::keep_result`] at once.
    pub fn options(self, options: JobOptions) -> Self {
        Self { options, ..self }
    }

    /// Turns the job into a message for `queue`, to be sent with [`send_batch`](crate::Client::send_batch) or
    /// [`finish`](crate::Group::finish). Both calls declare `queue` if it does not exist.
    #[must_use]
    pub fn to(self, queue: impl Into<String>) -> Publish {
        Publish {
            topic: queue.into(),
            job: Some(Box::new(self.options)),
            ..self.message
        }
    }
}
