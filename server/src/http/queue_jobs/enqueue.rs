//! The route that adds one job or a batch of jobs to a queue.

use std::collections::BTreeMap;

use axum::{Extension, Json, extract::State};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use wiber_api::role::UserRole;
use wiber_client::{Delay, JobOptions, NewJob, OnDuplicate, Publish, PublishOptions};
use wiber_protocol::{
    job::MAX_PRIORITY,
    line::{check_id, check_key, check_name, check_topic},
};

use crate::{
    batch_message::{BatchMessage, StoredResult, check_one_delay},
    http::{body::JsonBody, trace_context::TraceContext},
    messages::CHANGE_TIMEOUT,
    openapi::{
        Routes, Section,
        schemas::{MessageId, TopicName},
    },
    request::{
        ApiError, FromParams, GatewayState, NoParams, Params, PathOf, QueryOf, batch_error, from_params,
        publish_error,
    },
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Queues)
        .for_publish("POST /api/queues/{queue}/jobs", enqueue)
        .summary("enqueue", "Add jobs to a queue")
        .details(
            "The body is one job, or a batch in `jobs`. A duplicate does not refuse the other jobs. For the role `operate`, a \
             queue that does not exist is created.",
        )
        .errors(&[409, 504, 507])
}

/// A job to add.
#[derive(Default, PartialEq, JsonSchema)]
#[schemars(deny_unknown_fields)]
struct JobToAdd {
    /// The job's data. Without `text`, `base64` and `data`, it is empty.
    text: Option<String>,
    /// The job's data in base64, instead of `text`.
    #[schemars(with = "Option<String>")]
    base64: Option<Vec<u8>>,
    /// An alias of `base64`. Messages use this name for the same field.
    #[schemars(with = "Option<String>")]
    data: Option<Vec<u8>>,
    headers: Option<BTreeMap<String, String>>,
    /// The job's id, which prevents duplicates: a second job with the same id within ten minutes is not stored. By
    /// default, the gateway generates an id.
    #[schemars(with = "Option<MessageId>")]
    id: Option<String>,
    /// The key of the job: any text of 1 to 256 bytes.
    key: Option<String>,
    /// The kind of the job. Its worker finds it in the header `job-name`.
    name: Option<String>,
    /// The job may start after this many milliseconds. Excludes `at`.
    delay_ms: Option<u64>,
    /// When the job may start, in microseconds since the Unix epoch.
    #[schemars(
        with = "Option<f64>",
        description = "When the job may start, in Unix seconds."
    )]
    at: Option<i64>,
    /// The job is deleted after this many milliseconds, even if it has not run.
    #[schemars(range(min = 1))]
    ttl_ms: Option<u64>,
    /// From -2 to 2, by default 0. Within a lane, higher priorities start first.
    priority: Option<i8>,
    /// Replaces the queue's limit of attempts.
    #[schemars(range(min = 1))]
    max_deliveries: Option<u64>,
    /// A name that prevents duplicates: the job holds it until it has ended. `on_duplicate` says what happens if
    /// another job is enqueued with the same name meanwhile.
    unique: Option<String>,
    /// What happens if another job holds the unique name. The default is `keep`.
    on_duplicate: Option<OnDuplicate>,
    /// Limits how long repeated use of `replace` can postpone a job. The job is due at most this long after the first
    /// of the replaced jobs was enqueued.
    max_delay_ms: Option<u64>,
    /// How long the job's result is kept. The default is an hour. With 0, no result is stored.
    keep_result_ms: Option<u64>,
}

from_params!(JobToAdd {
    text: text(),
    base64: base64(),
    data: base64(),
    headers: texts_by_name(),
    id: checked(check_id),
    key: checked(check_key),
    name: checked(check_name),
    delay_ms: number(),
    at: seconds(),
    ttl_ms: number_in(1..=u64::MAX),
    priority: parsed("a whole number from -2 to 2", read_priority),
    max_deliveries: number(),
    unique: text(),
    on_duplicate: one_of(&[("keep", OnDuplicate::Keep), ("replace", OnDuplicate::Replace)]),
    max_delay_ms: number(),
    keep_result_ms: number(),
} then JobToAdd::check);

fn read_priority(value: &Value) -> Option<i8> {
    i8::try_from(value.as_i64()?)
        .ok()
        .filter(|priority| (-MAX_PRIORITY..=MAX_PRIORITY).contains(priority))
}

impl JobToAdd {
    fn check(&self) -> Result<(), ApiError> {
        if self.text.iter().len() + self.base64.iter().len() + self.data.iter().len() > 1 {
            return Err(ApiError::invalid(
                "`text`, `base64` and `data` exclude each other.",
            ));
        }
        if self.on_duplicate.is_some() && self.unique.is_none() {
            return Err(ApiError::invalid("`on_duplicate` needs `unique`."));
        }
        check_one_delay(self.delay_ms, self.at)
    }

    fn into_job(self, only_own: bool) -> NewJob {
        let body = self.text.map(String::into_bytes).or(self.base64).or(self.data);
        let message = Publish::new("", body.unwrap_or_default()).options(PublishOptions {
            key: self.key,
            ttl_ms: self.ttl_ms,
            delay: self.delay_ms.map(Delay::ForMs).or(self.at.map(Delay::UntilUs)),
            ..PublishOptions::default()
        });
        let mut options = JobOptions::default();
        (options.name, options.priority) = (self.name, self.priority.unwrap_or(0));
        (options.unique, options.on_duplicate) = (self.unique, self.on_duplicate.unwrap_or_default());
        (options.max_deliveries, options.max_delay_ms) = (self.max_deliveries, self.max_delay_ms);
        (options.keep_result_ms, options.only_own) = (self.keep_result_ms, only_own);
        let headers = self.headers.into_iter().flatten();
        headers.fold(NewJob::from(message).options(options), |job, (key, value)| {
            job.header(key, value)
        })
    }
}

/// A job that a running job enqueues, either with one of its steps or as its child.
#[derive(JsonSchema)]
pub(super) struct FurtherJob {
    /// The default is the queue of the running job.
    #[schemars(with = "Option<TopicName>")]
    queue: Option<String>,
    #[schemars(flatten)]
    job: JobToAdd,
}

/// Returns the parameter names of a job, followed by `others`.
const fn with_job_keys<const N: usize>(others: &[&'static str]) -> [&'static str; N] {
    let mut names = [""; N];
    let (of_job, own) = names.split_at_mut(JobToAdd::NAMES.len());
    of_job.copy_from_slice(JobToAdd::NAMES);
    own.copy_from_slice(others);
    names
}

impl FromParams for FurtherJob {
    const NAMES: &'static [&'static str] = &with_job_keys::<{ JobToAdd::NAMES.len() + 1 }>(&["queue"]);

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            queue: params.checked("queue", check_topic)?,
            job: JobToAdd::from_params(params)?,
        })
    }
}

impl FurtherJob {
    pub(super) fn into_publish(mut self, own_queue: &str, only_own: bool) -> Publish {
        let id = self.job.id.take();
        id.into_iter()
            .fold(self.job.into_job(only_own), NewJob::id)
            .to(self.queue.as_deref().unwrap_or(own_queue))
    }
}

#[derive(JsonSchema)]
struct Enqueue {
    /// Instead of one job, 1 to 1,000 jobs with at most 2 MiB together. They are stored in one commit.
    #[schemars(length(min = 1))]
    jobs: Option<Vec<JobToAdd>>,
    /// Messages for any topics, to store in the same commit as `jobs`. They have the same form as in `/api/batch`. If
    /// the `expect_key` of one message is not met, nothing is stored.
    messages: Option<Vec<BatchMessage>>,
    #[schemars(flatten)]
    job: JobToAdd,
}

impl FromParams for Enqueue {
    const NAMES: &'static [&'static str] =
        &with_job_keys::<{ JobToAdd::NAMES.len() + 2 }>(&["jobs", "messages"]);

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        let read = Self {
            jobs: params.optional_objects("jobs")?,
            messages: params.optional_objects("messages")?,
            job: JobToAdd::from_params(params)?,
        };
        Err(ApiError::invalid(match &read.jobs {
            Some(jobs) if jobs.is_empty() => "`jobs` must have 1 to 1,000 jobs.",
            Some(_) if read.job != JobToAdd::default() => {
                "With `jobs`, the keys of a job belong into each of its objects."
            }
            None if read.messages.is_some() => "`messages` needs `jobs`.",
            _ => return Ok(read),
        }))
    }
}

/// The outcome of adding one job.
#[derive(Serialize, JsonSchema)]
struct AddedJob {
    /// For a duplicate, this is the id of the job that was kept.
    id: String,
    /// Whether nothing was stored, because the id or the unique name belongs to another job.
    duplicate: bool,
}

/// The answer to one job, or to a batch.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum Added {
    One(AddedJob),
    Batch {
        /// In the order of the request.
        jobs: Vec<AddedJob>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        messages: Vec<StoredResult>,
    },
}

/// Returns whether a user with `role` may replace only their own delayed jobs.
pub(super) fn replaces_only_own(role: UserRole) -> bool {
    role < UserRole::Operate
}

async fn enqueue(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    PathOf(queue): PathOf<String>,
    _: QueryOf<NoParams>,
    trace: TraceContext,
    JsonBody(Enqueue { jobs, messages, job }): JsonBody<Enqueue>,
) -> Result<Json<Added>, ApiError> {
    check_topic(&queue)?;
    // Allow only operators to create a queue. The gateway must enforce this, because the nodes see only the gateway's
    // login.
    let client = gateway
        .messages
        .running_client()?
        .creating_queues(role == UserRole::Operate);
    let only_own = replaces_only_own(role);
    let (is_batch, jobs) = (jobs.is_some(), jobs.unwrap_or_else(|| vec![job]));
    let are_ids_made: Vec<_> = jobs.iter().map(|job| job.id.is_none()).collect();
    let jobs = jobs
        .into_iter()
        .map(|mut job| (job.id.take(), job.into_job(only_own).to(&queue)));
    let messages = messages
        .into_iter()
        .flatten()
        .map(|mut message| (message.id.take(), message.into_publish()));
    let with_id = |(id, part): (Option<String>, Publish)| {
        let id = id.unwrap_or_else(|| client.make_id());
        (trace.add_to(part).id(&id), id)
    };
    let (parts, ids): (Vec<_>, Vec<_>) = jobs.chain(messages).map(with_id).unzip();
    let mut stored = match client.send_batch(&parts, CHANGE_TIMEOUT).await {
        Ok(stored) => stored,
        Err(refused) if is_batch => return Err(batch_error(refused, &ids)),
        Err(refused) => return Err(publish_error(refused.error, &ids[0])),
    };
    let messages = stored.drain(are_ids_made.len()..).map(Into::into).collect();
    let answers = stored.into_iter().zip(ids).zip(are_ids_made);
    let mut jobs: Vec<_> = answers
        .map(|((job, id), is_made)| AddedJob {
            // If the gateway generated the id, a duplicate under that id can only come from the gateway's own retry. Do
            // not report it to the client.
            duplicate: job.duplicate && !(is_made && job.id == id),
            id: job.id,
        })
        .collect();
    Ok(Json(if is_batch {
        Added::Batch { jobs, messages }
    } else {
        Added::One(jobs.remove(0))
    }))
}
