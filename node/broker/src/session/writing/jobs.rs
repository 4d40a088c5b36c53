//! Writes jobs, and the results and errors of their attempts. The node enforces the rules for results here, so that the
//! workers of all libraries behave alike.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use wiber_protocol::{
    job::{
        DEFAULT_KEEP_RESULT_MS, HEADER_JOB_NAME, HEADER_MAX_DELIVERIES, HEADER_RESULT_TTL, JobOptions,
        OnDuplicate, keep_result_ms,
    },
    job_op::{
        HEADER_CONTENT_TYPE, HEADER_ERROR_KIND, HEADER_FAILED_JOIN, JobOp, NOTES_TOPIC, Replaceable, Terms,
        Unique, serial_at,
    },
    jobs::{HEADER_RESULT_ERROR, QUEUE_GROUP, RESULTS_PREFIX},
    line::{DoneCommand, FailCommand, PublishCommand, check_headers},
    record::{Extras, MAX_KEY_BYTES, MAX_TOPIC_BYTES, Record},
    work_op::{Receipt, Verdict},
};
use wiber_state::Key;

use super::{Finish, Message, WriteError, Writer};
use crate::{
    delivery::results_topic::{EMPTY_RESULT_BODY, JSON_CONTENT_TYPE, ResultOwner, convert_to_result_message},
    refusal::AccessError,
    session::Session,
};

/// The maximum length of a worker's explanation of why a job has no result. A longer text is truncated.
const MAX_CAUSE_BYTES: usize = 180;

/// The result of a job that is about to be acknowledged.
pub struct JobResult {
    body: Bytes,
    header: Option<(&'static str, String)>,
    /// Where to store the result in the topic `results.<queue>`. Set only if the job's producer expects the result
    /// there.
    address: Option<ResultOwner>,
    /// Whether this is a copy of a child job's result, made for its parent from the worker's message to
    /// `results.<queue>`. A copy is stored even if it is empty.
    is_copy: bool,
}

impl JobResult {
    /// Returns whether the result will not be stored. The caller must then skip the result's body.
    pub fn is_missing(&self) -> bool {
        matches!(self.header, Some((HEADER_RESULT_ERROR, _)))
    }

    fn is_absent(&self) -> bool {
        self.header
            .as_ref()
            .map_or(self.body.is_empty(), |(_, content_type)| {
                content_type == JSON_CONTENT_TYPE && self.body == EMPTY_RESULT_BODY
            })
    }

    pub fn set_body(&mut self, body: Bytes) {
        self.body = body;
    }

    pub fn bytes(&self) -> usize {
        self.body.len()
    }

    /// Discards the result, and stores `cause` as the reason. The job still ends as done.
    pub fn discard_with_cause(&mut self, mut cause: String) {
        cause.truncate(cause.floor_char_boundary(MAX_CAUSE_BYTES));
        (self.body, self.header) = (Bytes::new(), Some((HEADER_RESULT_ERROR, cause)));
    }
}

impl Session {
    /// Returns where to store a job's result, if the job's producer expects it in the topic `results.<queue>`. Returns
    /// `None` if the result is to be stored with the job instead.
    async fn results_topic_address(
        &self,
        key: &Key,
        receipt: Receipt,
    ) -> Result<Option<ResultOwner>, WriteError> {
        let (replica, offset) = (
            self.broker.serving_replica().map_err(AccessError::from)?,
            receipt.offset,
        );
        if RESULTS_PREFIX.len() + key.topic.len() > MAX_TOPIC_BYTES
            || key.topic.starts_with("dead.")
            || replica.state.read().is_enqueued(&key.topic, offset)
        {
            return Ok(None);
        }
        Box::pin(async {
            let find = || replica.state.read().job_at(&key.topic, serial_at(offset), 0);
            // If this node does not know the job, catch up with the leader and look again. The node that delivered the
            // job to the worker can be ahead of this node.
            let job = if let Some(job) = find() {
                Some(job)
            } else {
                self.strong_replica().await.map(|_| find())?
            };
            let (id, keep_ms) = match job.filter(|job| !job.is_enqueued) {
                None => return Ok(None),
                Some(job) if !job.details.id.is_empty() => (job.details.id, job.keep_result_ms),
                Some(_) => {
                    let loaded = replica
                        .load(key, &[offset], 1)
                        .await
                        .map_err(WriteError::UnreadableJob)?;
                    let Some(job) = loaded.into_iter().flatten().next() else {
                        return Ok(None);
                    };
                    (job.record.id, keep_result_ms(&job.record.headers).unwrap_or(0))
                }
            };
            Ok((keep_ms > 0 && id.len() <= MAX_KEY_BYTES).then_some(ResultOwner { id, offset, keep_ms }))
        })
        .await
    }
}

impl Writer {
    /// Validates a new job and builds its message. Pass the message to [`Self::publish`] or [`Self::publish_all`].
    pub async fn build_job_message(
        &self,
        mut command: PublishCommand<'_>,
        options: JobOptions,
    ) -> Result<Message, WriteError> {
        let headers = &mut command.headers;
        let keep_ms = options.keep_result_ms.or(keep_result_ms(headers)
            .is_none()
            .then_some(DEFAULT_KEEP_RESULT_MS));
        let own = [
            (HEADER_JOB_NAME, options.name),
            (
                HEADER_MAX_DELIVERIES,
                options.max_deliveries.map(|count| count.to_string()),
            ),
            (HEADER_RESULT_TTL, keep_ms.map(|ms| ms.to_string())),
        ];
        for (name, value) in own.into_iter().filter_map(|(name, value)| Some((name, value?))) {
            headers.retain(|(other, _)| other != name);
            headers.push((name.to_owned(), value));
        }
        headers.pop_if(|_| keep_ms == Some(0));
        check_headers(headers).map_err(WriteError::Invalid)?;
        let (session, queue, replaces) = (
            &self.session,
            command.topic,
            options.on_duplicate == OnDuplicate::Replace,
        );
        let message = self.check_message(command).await?;
        let may_replace = if replaces && options.unique.is_some() {
            Box::pin(session.replaceable_jobs(queue, options.only_own)).await?
        } else {
            Replaceable::None
        };
        let terms = Terms {
            priority: options.priority,
            max_deliveries: options.max_deliveries,
            unique: options.unique.map(|name| Unique {
                name,
                replaces,
                max_delay_ms: options.max_delay_ms,
            }),
            user: session.user().map(Into::into),
            may_replace,
            is_sole: options.is_sole,
        };
        Ok(Message {
            job_op: Some(JobOp::Enqueue(terms).into()),
            ..message
        })
    }

    /// Validates a worker's report that a job is done. Returns a `Finish` with the job's result, to pass to
    /// [`Self::acknowledge`] or [`Self::publish_all`].
    pub async fn build_done_finish(&mut self, command: DoneCommand) -> Result<Finish, WriteError> {
        let mut finish = self
            .check_finish((&command.queue, QUEUE_GROUP), command.receipt)
            .await?;
        let result = finish.result.insert(JobResult {
            body: Bytes::new(),
            header: command
                .content_type
                .map(|content_type| (HEADER_CONTENT_TYPE, content_type)),
            address: self
                .session
                .results_topic_address(&finish.key, finish.receipt)
                .await?,
            is_copy: false,
        });
        let (bytes, max_bytes) = (command.result_bytes, self.session.max_message_bytes() as u64);
        let too_large = (bytes > max_bytes).then(|| {
            format!("it is too large: it has {bytes} bytes, and limits.max_message allows {max_bytes}")
        });
        if let Some(cause) = command.missing.or(too_large) {
            result.discard_with_cause(cause);
        }
        Ok(finish)
    }

    /// Looks in `messages` for the result of a child job, and returns a copy of that result for the parent job.
    ///
    /// A worker may send the result as a message to `results.<queue>`. There the result could expire
    /// before the parent wakes. The copy is kept as long as the parent needs it.
    pub(super) fn result_for_parent(&self, finish: &Finish, messages: &[Message]) -> Option<JobResult> {
        let (queue, replica) = (&*finish.key.topic, self.session.broker.serving_replica().ok()?);
        let is_own = |id: &str| {
            replica
                .state
                .read()
                .is_awaited_child(queue, finish.receipt.offset, Some(id))
        };
        let result = messages.iter().find(|message| {
            message.topic.strip_prefix(RESULTS_PREFIX) == Some(queue)
                && finish.key.is_queue()
                && message.options.key.as_deref().is_some_and(is_own)
        })?;
        let header = [HEADER_RESULT_ERROR, HEADER_CONTENT_TYPE]
            .into_iter()
            .find_map(|wanted| {
                let (_, value) = result.headers.iter().find(|(name, _)| name == wanted)?;
                Some((wanted, value.clone()))
            });
        Some(JobResult {
            body: result.body.clone(),
            header,
            address: None,
            is_copy: true,
        })
    }

    /// Adds a job's acknowledgement and its result, for a job that publishes no messages when it ends.
    pub fn acknowledge(&mut self, finish: Finish) {
        self.add_answer(&finish.key, finish.receipt, Verdict::Ack);
        self.add_result(finish);
    }

    /// Adds the records for a failed attempt to this writer: the worker's answer, and a hidden record with the error.
    /// If waiting for child jobs made the attempt fail, `join` names that step.
    pub async fn fail(&mut self, command: FailCommand, join: Option<String>) -> Result<(), WriteError> {
        let (key, receipt) = self
            .authorize_and_parse_receipt((&command.queue, QUEUE_GROUP), &command.receipt)
            .await?;
        self.add_answer(&key, receipt, command.verdict());
        self.add_error(&key.topic, receipt, command.error, command.kind);
        if let Some((join, note)) = join.zip(self.records.last_mut()) {
            note.headers.push((HEADER_FAILED_JOIN.to_owned(), join));
        }
        Ok(())
    }

    /// Adds the job's result as a record in a hidden topic.
    ///
    /// Skips an empty result, unless the producer expects it in `results.<queue>` or the result is a copy made for the
    /// job's parent.
    pub(super) fn add_result(
        &mut self,
        Finish {
            key, receipt, result, ..
        }: Finish,
    ) {
        if let Some(result) = result.filter(|of| !of.is_absent() || of.address.is_some() || of.is_copy) {
            self.add_note(&key.topic, receipt, result);
        }
    }

    /// Adds an attempt's error as a *note*: a record in the hidden topic that also stores job results. The header
    /// `HEADER_ERROR_KIND` distinguishes an error from a result, so it is set even if `kind` is `None`.
    pub(super) fn add_error(
        &mut self,
        queue: &Arc<str>,
        receipt: Receipt,
        error: String,
        kind: Option<String>,
    ) {
        self.add_note(
            queue,
            receipt,
            JobResult {
                body: error.into(),
                header: Some((HEADER_ERROR_KIND, kind.unwrap_or_default())),
                address: None,
                is_copy: false,
            },
        );
    }

    fn add_note(&mut self, queue: &Arc<str>, receipt: Receipt, note: JobResult) {
        static NOTES: LazyLock<Arc<str>> = LazyLock::new(|| NOTES_TOPIC.into());
        self.add(queue, |stamper, moment, queue| {
            let job_op = Some(
                JobOp::Note {
                    queue: queue.clone(),
                    receipt,
                }
                .into(),
            );
            let mut record = Record {
                headers: Vec::from_iter(note.header.map(|(name, value)| (name.to_owned(), value))),
                extras: Some(Box::new(Extras {
                    job_op,
                    ..Extras::default()
                })),
                body: note.body,
                ..stamper.stamped(moment, NOTES.clone())
            };
            if let Some(address) = note.address {
                convert_to_result_message(&mut record, &queue, address);
            }
            record
        });
    }
}
