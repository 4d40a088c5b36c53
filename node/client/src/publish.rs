//! Publishes single messages, with retries.
//!
//! If an earlier attempt already stored the message, the retry succeeds and stores nothing. The retry also succeeds
//! with [`Publish::expect`], because a node checks for a duplicate id before it checks the expected offset.

mod job;
mod options;
mod trace;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use wiber_protocol::{
    command::Command,
    job::JobOptions,
    job_op::serial_at,
    line::{JobReply, JobWrite, LineError, PublishCommand, PublishOptions, Reply},
    record::LARGEST_BODY_BYTES,
};

pub use self::job::NewJob;
use crate::{
    Client, Inner,
    attempts::{GaveUp, Outcome},
    link::Answer,
    reasons::Reason,
    refusal::{Refusal, explain_answer},
};

/// The prefix of the node's answer when it accepts a job.
pub(crate) const ENQUEUED_PREFIX: &str = "OK enqueued ";

/// The default deadline of a [`Publish`].
pub const DEFAULT_PUBLISH_DEADLINE: Duration = Duration::from_secs(10);

/// A message to publish. Its body may be any bytes.
///
/// ```no_run
/// # use std::time::Duration;
/// # async fn example(client: &wiber_client::Client) -> Result<(), wiber_client::PublishError> {
/// use wiber_client::Publish;
///
/// let picture = Publish::new("pictures", vec![0xff, 0xd8, 0xff])
///     .header("content-type", "image/jpeg")
///     .id("picture-17")
///     .deadline(Duration::from_secs(5));
/// let published = client.send(&picture).await?;
/// println!("stored at offset {:?}", published.offset);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    pub(crate) topic: String,
    body: Bytes,
    pub(crate) id: Option<String>,
    pub(crate) headers: Vec<(String, String)>,
    expect: Option<u64>,
    pub(crate) options: PublishOptions,
    pub(crate) deadline: Duration,
    /// See [`NewJob::to`].
    pub(crate) job: Option<Box<JobOptions>>,
}

impl Publish {
    /// Creates a message with a body of 0 bytes to 1 MiB. The cluster's configuration may set another
    /// limit.
    pub fn new(topic: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self {
            topic: topic.into(),
            body: body.into(),
            id: None,
            headers: Vec::new(),
            expect: None,
            options: PublishOptions::default(),
            deadline: DEFAULT_PUBLISH_DEADLINE,
            job: None,
        }
    }

    /// Sets the message's id. The cluster stores a message only once, even if it is sent several times with the same
    /// id. The default is a new id for each [`Client::send`].
    ///
    /// The cluster forgets an id after ten minutes, or earlier if a million newer ids have arrived. If the message is
    /// sent again after that, it is stored twice.
    ///
    /// Ids from [`Client::make_id`] prevent this: the cluster rejects a message with a forgotten id of this kind, and
    /// the result is [`PublishError::IdExpired`].
    ///
    /// You can also make such ids yourself, in the form `<16 hexadecimal digits>-<number>`. Choose new digits whenever
    /// your program starts, and use a higher number for each message. When the cluster forgets an id, it also rejects
    /// all lower numbers with the same digits.
    #[must_use]
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// Replaces the body.
    #[must_use]
    pub fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    /// Adds a header. A key has 1 to 64 characters of `A-Z a-z 0-9 . _ -` and must be unique within the message. For
    /// all limits see [`wiber_protocol::line::check_headers`].
    #[must_use]
    pub fn header(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.push((key.into(), value.into()));
        self
    }

    /// Stores the message only if the topic's newest offset is `offset` (0: it never had a record). Otherwise the
    /// publish fails with [`PublishError::OffsetMismatch`].
    #[must_use]
    pub fn expect(mut self, offset: u64) -> Self {
        self.expect = Some(offset);
        self
    }

    /// Sets how long the client retries the publish. The default is [`DEFAULT_PUBLISH_DEADLINE`].
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    pub(crate) fn id_or_new(&self, client: &Client) -> String {
        self.id.clone().unwrap_or_else(|| client.make_id())
    }

    /// Returns the size of body, key and headers.
    pub(crate) fn size_bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(key, value)| key.len() + value.len());
        self.body.len() + self.options.key.as_ref().map_or(0, String::len) + headers.sum::<usize>()
    }

    /// Encodes the `PUBLISH` or `ENQUEUE` command: its line and the body.
    pub(crate) fn encode(&self, id: &str) -> Result<Bytes, PublishError> {
        self.encode_with_optional_id(Some(id))
    }

    /// Like [`Self::encode`]. Without an id, the node chooses one.
    pub(crate) fn encode_with_optional_id(&self, id: Option<&str>) -> Result<Bytes, PublishError> {
        if self.body.len() > LARGEST_BODY_BYTES {
            let max_bytes = LARGEST_BODY_BYTES as u64;
            return Err(PublishError::TooLarge { max_bytes });
        }
        let line = PublishCommand {
            topic: &self.topic,
            body_bytes: self.body.len() as u64,
            id,
            headers: self.headers.clone(),
            expect: self.expect,
            options: self.options.clone(),
        };
        let command = match &self.job {
            None => encode_with_body(&Command::Publish(line), &self.body),
            Some(job) => frame_line_and_body(
                |out| JobWrite::Enqueue(line, JobOptions::clone(job)).write(out),
                &self.body,
            ),
        };
        command.map_err(rejected_error)
    }
}

/// Encodes a `PUBLISH` line and its body. Adds the optional line end after the body, so that captured network traffic
/// is readable.
pub(crate) fn encode_with_body(line: &Command<'_>, body: &[u8]) -> Result<Bytes, LineError> {
    frame_line_and_body(|out| line.write(out), body)
}

fn frame_line_and_body(
    write_line: impl FnOnce(&mut Vec<u8>) -> Result<(), LineError>,
    body: &[u8],
) -> Result<Bytes, LineError> {
    let mut command = Vec::with_capacity(body.len() + 256);
    write_line(&mut command)?;
    command.extend_from_slice(body);
    command.push(b'\n');
    Ok(command.into())
}

/// The result of a successful publish: the message is committed, which means stored durably by a majority of the nodes,
/// and stored exactly once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// The message's id.
    pub id: String,
    /// The record's offset, or `None` for a delayed message.
    ///
    /// [`Client::publish`] has two more cases: it returns `None` for a duplicate, and can return `None` if a follower
    /// answered.
    pub offset: Option<u64>,
    /// The record's Lamport time. `None` for a duplicate, and for a [`NewJob`].
    pub logical_time: Option<u64>,
    /// Whether the cluster already had a message with this id, for example because the answer to an earlier attempt was
    /// lost.
    pub duplicate: bool,
    /// The node's answer, as a line of the protocol.
    pub line: String,
}

impl Published {
    /// Returns whether the message was stored for later delivery, so that it has no offset yet.
    pub fn is_delayed(&self) -> bool {
        matches!(Reply::parse(&self.line), Some(Reply::Delayed { .. }))
            || (self.offset.is_none() && self.serial().is_some())
    }

    /// Returns the job's serial number, if this is the answer to an enqueue.
    pub(crate) fn serial(&self) -> Option<u64> {
        match JobReply::parse(&self.line)? {
            JobReply::Enqueued(job) => job.serial,
            _ => None,
        }
    }

    fn from_job_reply(line: &str) -> Option<Self> {
        let JobReply::Enqueued(job) = JobReply::parse(line)? else {
            return None;
        };
        let offset = job
            .serial
            .map(|serial| serial / 2)
            .filter(|offset| job.serial == Some(serial_at(*offset)));
        Some(Self {
            id: job.id,
            offset,
            logical_time: None,
            duplicate: job.duplicate,
            line: line.to_owned(),
        })
    }
}

/// Why a publish failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The id was already used in this topic for a message with other content.
    #[error("id_conflict {id}: the id was used for another message")]
    IdConflict {
        /// The id that was used for two messages.
        id: String,
    },
    /// The id is too old: the cluster has forgotten whether it stored a message with this id; see [`Publish::id`]. This
    /// call stored nothing.
    #[error("id_expired {id}: it is too old to tell whether the message was stored under it")]
    IdExpired {
        /// The expired id.
        id: String,
    },
    /// The topic's newest offset is not the expected one ([`Publish::expect`]). Nothing was published.
    #[error("offset_mismatch: the topic's newest offset is {end}")]
    OffsetMismatch {
        /// The topic's newest offset; 0 if it has no record.
        end: u64,
    },
    /// The body is larger than the cluster accepts. Nothing was published.
    #[error("too_large: a message has at most {max_bytes} bytes")]
    TooLarge {
        /// Maximum size of a body in bytes.
        max_bytes: u64,
    },
    /// The topic does not exist, and the cluster already has the maximum number of topics. Nothing was published.
    #[error("too_many_topics: there are {max} already")]
    TooManyTopics {
        /// The maximum number of topics.
        max: u64,
    },
    /// The message is invalid (for example its topic or a header), access was denied, or the cluster refused it for a
    /// reason that [`Self::refusal`] returns. Nothing was published.
    #[error("{0}")]
    Rejected(String),
    /// The message might have been stored, or might still be stored later. It is safe to publish it again with the same
    /// id. The text lists each node's error. The nodes that might have stored the message come first.
    #[error("it is not known whether the message was published: {0}")]
    Unknown(String),
    /// The deadline passed, and the message was certainly not stored. The text lists each node's error. The nodes that
    /// answered come first.
    #[error("no node could take the message: {0}")]
    Unavailable(String),
}

pub(crate) type PublishResult = Result<Published, PublishError>;

impl From<GaveUp> for PublishError {
    fn from(why: GaveUp) -> Self {
        match why {
            GaveUp::Denied(reason) => Self::Rejected(reason),
            GaveUp::Unknown(reason) => Self::Unknown(reason),
            GaveUp::Unavailable(reason) => Self::Unavailable(reason),
        }
    }
}

impl Client {
    /// Publishes a message. Returns when the message is committed, or at the latest at its deadline. The result
    /// contains the offset, even if a follower answered. It also contains the Lamport time, unless the message is a
    /// duplicate.
    ///
    /// # Errors
    /// See [`PublishError`]. After [`PublishError::Unknown`], the message can be sent again with the same id.
    pub async fn send(&self, publish: &Publish) -> Result<Published, PublishError> {
        if publish.job.is_some() {
            let sent = Box::pin(self.send_jobs(std::slice::from_ref(publish), None, publish.deadline)).await;
            return Ok(sent.map_err(|refused| refused.error)?.remove(0));
        }
        let until = Instant::now() + publish.deadline;
        self.inner
            .send_one(publish, &publish.id_or_new(self), until)
            .await
    }

    /// Publishes one line of text. Returns when the message is committed, or at the latest after `deadline`.
    ///
    /// The text is trimmed. It must not be empty or contain a line feed. Without an `id` the client makes one.
    /// [`Client::send`] also publishes other content, and its result always has the offset.
    ///
    /// # Errors
    /// Like [`Client::send`].
    pub async fn publish(
        &self,
        topic: &str,
        text: &str,
        id: Option<String>,
        deadline: Duration,
    ) -> Result<Published, PublishError> {
        let until = Instant::now() + deadline;
        let id = id.unwrap_or_else(|| self.inner.make_id());
        let mut line = Vec::new();
        let command = Command::Pub {
            topic,
            id: Some(&id),
            text,
        };
        command.write(&mut line).map_err(rejected_error)?;
        self.inner.publish_command(&id, None, &line.into(), until).await
    }
}

pub(crate) fn rejected_error(error: LineError) -> PublishError {
    PublishError::Rejected(error.to_string())
}

impl Inner {
    pub(crate) async fn send_one(&self, publish: &Publish, id: &str, until: Instant) -> PublishResult {
        self.publish_command(id, publish.expect, &publish.encode(id)?, until)
            .await
    }

    async fn publish_command(
        &self,
        id: &str,
        expect: Option<u64>,
        command: &Bytes,
        until: Instant,
    ) -> PublishResult {
        let judge =
            |answer: &Answer, may_be_stored| self.judge_attempt(id, expect, &answer.reply, may_be_stored);
        self.retry_idempotent(command, until, judge).await?
    }

    /// Like [`Self::judge_publish`], after earlier attempts that `may_be_stored`.
    pub(crate) fn judge_attempt(
        &self,
        id: &str,
        expect: Option<u64>,
        line: &str,
        may_be_stored: bool,
    ) -> Outcome<PublishResult> {
        match self.judge_publish(id, line) {
            // The topic has not reached the expected offset yet. An earlier attempt might still be on its way, and
            // succeed once it has. So report the outcome as unknown.
            Outcome::Done(Err(PublishError::OffsetMismatch { end }))
                if may_be_stored && expect.is_some_and(|expect| end < expect) =>
            {
                Outcome::Unknown {
                    reason: Reason::from_error_line(line),
                }
            }
            Outcome::Done(Err(error)) if error.lacks_queue() => Outcome::Done(Err(error)),
            // This attempt was refused, but an earlier one got no definite answer, so the outcome is unknown. The
            // earlier attempt might have stored the message before the cause of the refusal arose. Or it might arrive
            // late, after that cause is gone.
            Outcome::Done(Err(
                PublishError::IdExpired { .. }
                | PublishError::Rejected(_)
                | PublishError::TooLarge { .. }
                | PublishError::TooManyTopics { .. },
            )) if may_be_stored => Outcome::Done(Err(PublishError::Unknown(line.to_owned()))),
            outcome => outcome,
        }
    }

    pub(crate) fn judge_publish(&self, id: &str, line: &str) -> Outcome<PublishResult> {
        if line.starts_with(ENQUEUED_PREFIX)
            && let Some(job) = Published::from_job_reply(line)
        {
            return Outcome::Done(Ok(job));
        }
        let published = |offset, logical_time, duplicate| {
            Outcome::Done(Ok(Published {
                id: id.to_owned(),
                offset,
                logical_time,
                duplicate,
                line: line.to_owned(),
            }))
        };
        let failed = |error| Outcome::Done(Err(error));
        match Reply::parse(line) {
            Some(Reply::Published {
                id: of,
                offset,
                logical_time,
            }) if of == id => published(offset, logical_time, false),
            Some(Reply::Redirected { id: of } | Reply::Delayed { id: of }) if of == id => {
                published(None, None, false)
            }
            Some(Reply::Duplicate { id: of, offset }) if of == id => published(offset, None, true),
            Some(Reply::IdConflict { .. }) => failed(PublishError::IdConflict { id: id.to_owned() }),
            Some(Reply::IdExpired { .. }) => failed(PublishError::IdExpired { id: id.to_owned() }),
            Some(Reply::OffsetMismatch { end }) => failed(PublishError::OffsetMismatch { end }),
            Some(Reply::TooManyTopics { max }) => failed(PublishError::TooManyTopics { max }),
            Some(
                Reply::KeyMismatch { .. }
                | Reply::NoSuchGroup { .. }
                | Reply::TopicFull { .. }
                | Reply::TooManyTracked { .. }
                | Reply::TooManyDelayed { .. },
            ) => failed(PublishError::Rejected(explain_answer(line))),
            Some(Reply::Refused { text }) => failed(match parse_size_limit(text) {
                Some(max_bytes) => PublishError::TooLarge { max_bytes },
                None => PublishError::Rejected(explain_answer(line)),
            }),
            _ => self.judge_failure(line),
        }
    }
}

/// Parses the limit from a `too_large` error; `None` for any other error.
fn parse_size_limit(text: &str) -> Option<u64> {
    text.strip_prefix("too_large ")?.parse().ok()
}

impl PublishError {
    /// Returns whether the job was refused because its queue does not exist. In that case the job is certainly not
    /// stored. Even if an unanswered earlier attempt stored it, deleting the queue has deleted the job too.
    pub(crate) fn lacks_queue(&self) -> bool {
        self.refusal() == Some(Refusal::NoQueue)
    }

    /// Returns why the cluster refused a valid message with [`Self::Rejected`]. Returns `None` if the message was
    /// invalid or access was denied, and for all other errors.
    pub fn refusal(&self) -> Option<Refusal> {
        match self {
            Self::Rejected(text) => Refusal::of(text),
            _ => None,
        }
    }
}
