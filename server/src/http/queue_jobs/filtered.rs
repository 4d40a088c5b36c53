//! The routes that list, retry and cancel the jobs that a filter selects. A node processes the jobs in short steps, so
//! one HTTP request makes several requests to a node.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension, Json,
    extract::{FromRequest, FromRequestParts as _, Request, State},
    http::StatusCode,
};
use futures_util::TryFutureExt as _;
use schemars::JsonSchema;
use tokio::time::Instant;
use wiber_api::role::UserRole;
use wiber_client::{JobFilter, JobPage, JobStatus, Steered, Steering};
use wiber_protocol::{
    jobs::{LISTED_JOBS, MAX_LISTED_JOBS},
    line::{check_key, check_name},
};

use super::queue_error;
use crate::{
    connections::Connection,
    http::{
        board::{FIND_RULE, SEARCH_TIME_BUDGET},
        body::JsonBody,
        looking,
        outage::fail_fast_on_outage,
    },
    openapi::{Describe, Operation, Routes, Section},
    request::{ApiError, FromParams, GatewayState, Params, PathOf, QueryOf, from_params},
};

/// The time budget of a request that retries or cancels jobs. After it, the request starts no further step at the node.
const BULK_ACTION_TIME_BUDGET: Duration = Duration::from_secs(5);

pub(super) fn routes() -> Routes<GatewayState> {
    const PAGING_DETAILS: &str = "The filter is in the body or in the query. Repeat the request with `next` as long as the answer has one.";
    Routes::new(Section::Queues)
        .for_look("GET /api/queues/{queue}/jobs", search)
        .summary("search_jobs", "List and search the jobs of a queue")
        .details(
            "The role `look` gets no ids, keys, data, results, errors, names of steps and texts of progress, and may not filter by them.",
        )
        .for_operate(
            "POST /api/queues/{queue}/jobs/retry",
            |gateway, queue, selection| steer(Steering::Retry, gateway, queue, selection),
        )
        .summary("retry_matching_jobs", "Retry the jobs that match")
        .details(PAGING_DETAILS)
        .errors(&[409, 504])
        .for_operate(
            "POST /api/queues/{queue}/jobs/cancel",
            |gateway, queue, selection| steer(Steering::Cancel, gateway, queue, selection),
        )
        .summary("cancel_matching_jobs", "Cancel the jobs that match")
        .details(PAGING_DETAILS)
        .errors(&[409, 504])
}

#[derive(Default, PartialEq, JsonSchema)]
struct Filter {
    /// Only the jobs in this state.
    state: Option<JobStatus>,
    /// Only the jobs with this name.
    name: Option<String>,
    /// Only the jobs with this key.
    key: Option<String>,
    /// Only the jobs of this lane.
    lane: Option<String>,
    /// Only the retrying and dead jobs with this kind of error, from `/api/queues/{queue}/errors`.
    kind: Option<String>,
    /// Only the jobs with exactly this unique name. Jobs that have ended match only if `state` asks for them.
    unique: Option<String>,
    /// Only the jobs whose id, name, key, data, result or error contains this text. The case of ASCII letters is ignored.
    find: Option<String>,
    /// Only the jobs that were enqueued at this time or later, in milliseconds since the Unix epoch.
    since_ms: Option<u64>,
    /// Only the jobs that were enqueued up to this time. A dead job must also have died by then.
    until_ms: Option<u64>,
    /// The `next` of the previous answer.
    next: Option<String>,
}

from_params!(Filter {
    state: one_of(&states()),
    name: checked(check_name),
    key: checked(check_key),
    lane: checked(check_key),
    kind: checked(check_name),
    unique: text(),
    find: text_that(FIND_RULE),
    since_ms: number(),
    until_ms: number(),
    next: text(),
});

pub(super) fn states() -> Vec<(&'static str, JobStatus)> {
    JobStatus::ALL
        .iter()
        .map(|state| (state.word(), *state))
        .collect()
}

impl Filter {
    fn filters_by_content(&self) -> bool {
        [&self.key, &self.lane, &self.kind, &self.unique, &self.find]
            .into_iter()
            .any(Option::is_some)
    }
}

impl From<Filter> for JobFilter {
    fn from(asked: Filter) -> Self {
        let mut filter = Self::default();
        (filter.state, filter.name, filter.key) = (asked.state, asked.name, asked.key);
        (filter.find, filter.since_ms, filter.next) = (asked.find, asked.since_ms, asked.next);
        (filter.unique, filter.until_ms) = (asked.unique, asked.until_ms);
        (filter.lane, filter.kind) = (asked.lane, asked.kind);
        filter
    }
}

#[derive(JsonSchema)]
struct Search {
    /// Maximum number of jobs. The default is 100. An answer never has more than 1,000.
    #[schemars(with = "Option<u64>", range(min = 1))]
    limit: u64,
    #[schemars(flatten)]
    filter: Filter,
}

impl FromParams for Search {
    const NAMES: &'static [&'static str] = &[
        "state", "name", "key", "lane", "kind", "unique", "find", "since_ms", "until_ms", "next", "limit",
    ];

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        let limit = params.number_in("limit", 1..=u64::MAX)?.unwrap_or(LISTED_JOBS);
        Ok(Self {
            limit: limit.min(MAX_LISTED_JOBS),
            filter: Filter::from_params(params)?,
        })
    }
}

async fn search(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    Extension(connection): Extension<Arc<Connection>>,
    PathOf(queue): PathOf<String>,
    QueryOf(Search { limit, filter }): QueryOf<Search>,
) -> Result<Json<JobPage>, ApiError> {
    if role == UserRole::Look && filter.filters_by_content() {
        return Err(ApiError::new(StatusCode::FORBIDDEN, role.explanation()));
    }
    let messages = gateway.messages.metered(connection);
    let (client, until) = (messages.running_client()?, Instant::now() + SEARCH_TIME_BUDGET);
    let (mut filter, mut page) = (JobFilter::from(filter), JobPage::default());
    loop {
        let step = client.search_jobs(&queue, &filter, limit - page.jobs.len() as u64);
        let step = fail_fast_on_outage(&gateway, step.map_err(queue_error)).await?;
        page.jobs
            .extend(step.jobs.into_iter().map(|job| looking::redact_job(role, job)));
        if step.next.is_none() || page.jobs.len() as u64 >= limit || Instant::now() >= until {
            page.next = step.next;
            return Ok(Json(page));
        }
        filter.next = step.next;
    }
}

/// The jobs to retry or cancel.
#[derive(Default, PartialEq, JsonSchema)]
struct Selection {
    /// Selects all jobs. Use it instead of a filter.
    #[schemars(with = "Option<bool>")]
    all: bool,
    #[schemars(flatten)]
    filter: Filter,
}

impl FromParams for Selection {
    const NAMES: &'static [&'static str] = &[
        "state", "name", "key", "lane", "kind", "unique", "find", "since_ms", "until_ms", "next", "all",
    ];
    const IS_OPTIONAL: bool = true;

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            all: params.flag("all")?,
            filter: Filter::from_params(params)?,
        })
    }
}

impl<S: Send + Sync> FromRequest<S> for Selection {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let (mut head, body) = request.into_parts();
        let QueryOf::<Self>(query) = QueryOf::from_request_parts(&mut head, state).await?;
        let JsonBody::<Self>(body) = JsonBody::from_request(Request::from_parts(head, body), state).await?;
        // The filter can be in the query or in the body. Accept it in both if it is the same, because a server
        // function's arguments appear in both.
        if query == Self::default() || query == body {
            Ok(body)
        } else if body == Self::default() {
            Ok(query)
        } else {
            Err(ApiError::invalid(
                "Give the whole filter either in the query or in the body.",
            ))
        }
    }
}

impl Describe for Selection {
    fn describe(operation: &mut Operation<'_>) {
        JsonBody::<Self>::describe(operation);
        if !operation.is_function() {
            QueryOf::<Self>::describe(operation);
        }
    }
}

async fn steer(
    steering: Steering,
    State(gateway): State<GatewayState>,
    PathOf(queue): PathOf<String>,
    Selection { all, filter }: Selection,
) -> Result<Json<Steered>, ApiError> {
    let selects = filter.filters_by_content()
        || filter.name.is_some()
        || filter.state.is_some()
        || filter.since_ms.is_some();
    // The request must have a filter or `all`, but not both. The exception is the filter `until_ms`, which can be
    // combined with `all`.
    if all == selects && (all || filter.until_ms.is_none()) {
        return Err(ApiError::invalid(
            r#"Expected either a filter, such as {"state":"dead"}, or {"all":true}."#,
        ));
    }
    let (client, until) = (
        gateway.messages.running_client()?,
        Instant::now() + BULK_ACTION_TIME_BUDGET,
    );
    let (mut filter, mut total) = (JobFilter::from(filter), Steered::default());
    loop {
        let step = client.steer_step(&queue, &filter, steering).await;
        let step = step.map_err(|error| queue_error(error).with("count", total.count))?;
        total.count += step.count;
        total.skipped += step.skipped;
        if step.next.is_none() || Instant::now() >= until {
            total.next = step.next;
            return Ok(Json(total));
        }
        filter.next = step.next;
    }
}
