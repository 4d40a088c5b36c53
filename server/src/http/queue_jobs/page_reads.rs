//! The routes that supply the data for a job's dashboard page. Except for downloads, the size of an answer does not
//! grow with the job's data.
//!
//! The job's id is passed in the query, because a browser would remove an id such as `..` from a path. A step is
//! identified by its number, because the role `look` does not see step names.

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::FromRequestParts,
    http::{StatusCode, request::Parts},
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use futures_util::stream;
use schemars::JsonSchema;
use tokio::time::Instant;
use wiber_api::{
    board::cause_line,
    job_page::{Content, JobOutline, JobTexts, ListedChild, ListedChildren},
    role::UserRole,
};
use wiber_client::{ChildJob, ChildQuery, Client, JobHandle, JobRecord, JobStatus, JobStep};
use wiber_protocol::line::check_id;

use super::{no_job, queue_error};
use crate::{
    connections::Connection,
    http::{board::SEARCH_TIME_BUDGET, download::Download, looking, outage::fail_fast_on_outage},
    openapi::{Describe, Operation, Routes, Section},
    request::{ApiError, GatewayState, PathOf, QueryOf, from_params},
};

const CHILDREN_PER_PAGE: usize = 10;
const PREVIEW_BYTES: usize = 200;
const CHILD_STATES: [(&str, &[JobStatus]); 5] = [
    (
        "open",
        &[
            JobStatus::Waiting,
            JobStatus::Running,
            JobStatus::Retrying,
            JobStatus::Sleeping,
        ],
    ),
    ("done", &[JobStatus::Done]),
    ("dead", &[JobStatus::Dead]),
    ("cancelled", &[JobStatus::Cancelled]),
    ("lost", &[JobStatus::Lost]),
];

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Dashboard)
        .for_look("GET /api/queues/{queue}/job", outline)
        .summary("get_job_outline", "Get a job without its texts")
        .for_look("GET /api/queues/{queue}/job/children", children)
        .summary("get_job_children", "List ten children of a job")
        .for_publish("GET /api/queues/{queue}/job/texts", texts)
        .summary(
            "get_job_texts",
            "Get a job's errors, and the start of its data and result",
        )
        .for_publish("GET /api/queues/{queue}/job/value", value)
        .summary("get_job_value", "Get the start of a step's value")
        .for_publish("GET /api/queues/{queue}/job/download", download)
        .summary(
            "download_job_value",
            "Download a job's data or result, or a step's value",
        )
}

#[derive(JsonSchema)]
struct JobPart {
    /// The job's id. Users with the role `look` are not allowed to pass this parameter.
    id: Option<String>,
    /// The job's serial number, which tells apart jobs with the same id. The default is the newest job with that id.
    serial: Option<u64>,
    /// The index of the step in the job's details, from 0. Selects the step whose value or child jobs are read.
    step: Option<u64>,
    /// Whether to read the job's result instead of its data. Used when reading a value without a `step`.
    #[schemars(with = "Option<bool>")]
    result: bool,
    /// Only the children that are `open`, `done`, `dead`, `cancelled` or `lost`.
    #[schemars(with = "Option<String>")]
    state: Option<&'static [JobStatus]>,
    /// The position at which the list of child jobs starts.
    from: Option<u64>,
    /// Whether each child comes with its key and the start of its data.
    #[schemars(with = "Option<bool>")]
    data: bool,
}

from_params!(JobPart {
    id: checked(check_id),
    serial: number(),
    step: number(),
    result: flag(),
    state: one_of(&CHILD_STATES),
    from: number(),
    data: flag(),
});

/// A request about one job.
struct JobLookup {
    gateway: GatewayState,
    role: UserRole,
    client: Client,
    job: JobHandle,
    part: JobPart,
}

impl FromRequestParts<GatewayState> for JobLookup {
    type Rejection = ApiError;

    async fn from_request_parts(request: &mut Parts, gateway: &GatewayState) -> Result<Self, ApiError> {
        let PathOf::<String>(queue) = PathOf::from_request_parts(request, gateway).await?;
        let QueryOf::<JobPart>(part) = QueryOf::from_request_parts(request, gateway).await?;
        let role = request.extensions.get().copied().unwrap_or(UserRole::Look);
        match (&part.id, part.serial) {
            (None, None) => return Err(ApiError::invalid("Name the job by its `id` or its `serial`.")),
            (Some(_), _) if role == UserRole::Look => {
                return Err(ApiError::new(StatusCode::FORBIDDEN, role.explanation()));
            }
            _ => {}
        }
        let mut client = gateway.messages.running_client()?.clone();
        if let Some(connection) = request.extensions.get::<Arc<Connection>>() {
            client = client.metered(connection.clone());
        }
        Ok(Self {
            gateway: gateway.clone(),
            role,
            job: client
                .job(&queue, part.id.as_deref().unwrap_or_default())
                .with_serial(part.serial),
            client,
            part,
        })
    }
}

impl Describe for JobLookup {
    fn describe(operation: &mut Operation<'_>) {
        PathOf::<String>::describe(operation);
        QueryOf::<JobPart>::describe(operation);
        operation.add_errors(&[409, 503]);
    }
}

impl JobLookup {
    async fn outline_of(&self, job: &JobHandle) -> Result<Option<JobRecord>, ApiError> {
        fail_fast_on_outage(&self.gateway, async { job.outline().await.map_err(queue_error) }).await
    }

    /// Looks up the requested job. Returns a handle that is bound to the job's id and serial, and the requested step,
    /// if any.
    async fn find(&self) -> Result<(JobHandle, Option<JobStep>), ApiError> {
        let found = self.outline_of(&self.job).await?.ok_or_else(no_job)?;
        let job = self
            .client
            .job(self.job.queue(), &found.id)
            .with_serial(found.serial);
        let step = (0..).zip(found.steps).find(|(at, _)| Some(*at) == self.part.step);
        Ok((job, step.map(|(_, step)| step)))
    }

    async fn value(&self) -> Result<Vec<u8>, ApiError> {
        let (job, step) = self.find().await?;
        if self.part.step.is_none() {
            let [data, result] = take_values(&mut fetch_full_job(&job).await?)?;
            return if self.part.result { result } else { data }.ok_or_else(missing_part_error);
        }
        // Also match the step's kind, because steps of different kinds can share a name.
        let (step, mut next) = (step.ok_or_else(missing_part_error)?, Some(0));
        while let Some(from) = next {
            let page = job
                .steps(Some(&step.name), from)
                .await
                .map_err(queue_error)?
                .ok_or_else(no_job)?;
            if let Some(found) = page.steps.into_iter().find(|other| other.kind == step.kind) {
                return Ok(decode_content(found.text, found.base64)?.unwrap_or_default());
            }
            next = page.next;
        }
        Err(missing_part_error())
    }

    async fn load_listed_child(&self, child: ChildJob) -> Result<ListedChild, ApiError> {
        let mut job = JobRecord::default();
        if let (Some(queue), Some(id)) = (&child.queue, &child.id) {
            let handle = self.client.job(queue, id).with_serial(child.serial);
            job = self.outline_of(&handle).await?.unwrap_or_default();
            if self.part.data && self.role > UserRole::Look {
                let found = Box::pin(handle.get())
                    .await
                    .map_err(queue_error)?
                    .unwrap_or_default();
                (job.key, job.text) = (found.key, found.text.map(preview));
            }
        }
        // Show the final state that the parent job recorded for this child, even if the child was retried later.
        if child.state.has_ended() || job.serial.is_none() {
            job.state = child.state;
        }
        (job.steps, job.parent) = (Vec::new(), None);
        job.error = child
            .error
            .map(|error| cause_line(&error, child.error_kind.as_deref()));
        job.result = child.result.map(preview);
        Ok(ListedChild {
            position: child.position,
            queue: child.queue.unwrap_or_default(),
            job: looking::redact_job(self.role, job),
        })
    }
}

fn preview(text: String) -> String {
    match text.floor_char_boundary(PREVIEW_BYTES) {
        end if end < text.len() => format!("{}…", &text[..end]),
        _ => text,
    }
}

fn missing_part_error() -> ApiError {
    ApiError::new(
        StatusCode::NOT_FOUND,
        "The job has no such value or join, or no longer.",
    )
}

pub(super) async fn fetch_full_job(job: &JobHandle) -> Result<JobRecord, ApiError> {
    Box::pin(job.get()).await.map_err(queue_error)?.ok_or_else(no_job)
}

fn decode_content(text: Option<String>, base64: Option<String>) -> Result<Option<Vec<u8>>, ApiError> {
    let binary = base64
        .map(|encoded| BASE64.decode(encoded))
        .transpose()
        .map_err(|error| {
            ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("The node has sent invalid base64: {error}."),
            )
        })?;
    Ok(binary.or(text.map(String::into_bytes)))
}

/// Takes the data and the result out of the job's details.
pub(super) fn take_values(job: &mut JobRecord) -> Result<[Option<Vec<u8>>; 2], ApiError> {
    Ok([
        decode_content(job.text.take(), job.base64.take())?,
        decode_content(job.result.take(), job.result_base64.take())?,
    ])
}

async fn outline(asked: JobLookup) -> Result<Json<JobOutline>, ApiError> {
    let job = asked.outline_of(&asked.job).await?;
    let (id, mut newer_serial) = (job.as_ref().map_or(asked.job.id(), |job| &job.id), None);
    if asked.part.serial.is_some() && !id.is_empty() {
        let newest = asked.outline_of(&asked.client.job(asked.job.queue(), id)).await?;
        let own = job.as_ref().and_then(|job| job.serial);
        newer_serial = newest
            .and_then(|job| job.serial)
            .filter(|serial| Some(*serial) != own);
    }
    let job = job.map(|job| looking::redact_job(asked.role, job));
    Ok(Json(JobOutline { job, newer_serial }))
}

async fn texts(asked: JobLookup) -> Result<Json<JobTexts>, ApiError> {
    let mut job = fetch_full_job(&asked.find().await?.0).await?;
    let [data, result] = take_values(&mut job)?.map(|bytes| bytes.as_deref().map(Content::from_bytes));
    job.steps.clear();
    Ok(Json(JobTexts { job, data, result }))
}

async fn value(asked: JobLookup) -> Result<Json<Content>, ApiError> {
    Ok(Json(Content::from_bytes(&asked.value().await?)))
}

async fn download(
    Extension(connection): Extension<Arc<Connection>>,
    asked: JobLookup,
) -> Result<Download, ApiError> {
    let part = match asked.part.step {
        Some(_) => "step",
        None if asked.part.result => "result",
        None => "data",
    };
    let (name, bytes) = (format!("{}-{part}", asked.job.queue()), asked.value().await?);
    Download::new(&connection, name, stream::iter([Ok(bytes)]))
}

async fn children(asked: JobLookup) -> Result<Json<ListedChildren>, ApiError> {
    let (job, step) = asked.find().await?;
    let (join, until) = (
        step.ok_or_else(missing_part_error)?.name,
        Instant::now() + SEARCH_TIME_BUDGET,
    );
    let states: Vec<_> = asked
        .part
        .state
        .map_or(vec![None], |states| states.iter().copied().map(Some).collect());
    let (mut found, mut next) = (Vec::new(), asked.part.from.or(Some(0)));
    // Read one extra child to find out whether a full page is the last one.
    while let Some(from) = next.take_if(|_| found.len() <= CHILDREN_PER_PAGE && Instant::now() < until) {
        for state in &states {
            let (join, state, limit) = (join.clone(), *state, Some(CHILDREN_PER_PAGE as u64 + 1));
            let page = job
                .children(&ChildQuery {
                    join,
                    state,
                    from,
                    limit,
                })
                .await;
            let page = page.map_err(queue_error)?.ok_or_else(missing_part_error)?;
            found.extend(page.children);
            next = next.into_iter().chain(page.next).min();
        }
        // Each job state was read as its own page. From `next` on, at least one of these pages has run out, so child
        // jobs could be missing. Cut the list there.
        found.retain(|child| next.is_none_or(|next| child.position < next));
        found.sort_by_key(|child| child.position);
        found.dedup_by_key(|child| child.position);
    }
    let next = found.get(CHILDREN_PER_PAGE).map(|child| child.position).or(next);
    // Read the children one at a time, because each may have megabytes of data.
    let mut children = Vec::new();
    for child in found.into_iter().take(CHILDREN_PER_PAGE) {
        children.push(Box::pin(asked.load_listed_child(child)).await?);
    }
    Ok(Json(ListedChildren { children, next }))
}
