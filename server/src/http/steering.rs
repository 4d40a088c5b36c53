//! The routes for operators to list a group's jobs, run them now, and cancel them.

use axum::{Extension, Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_api::role::UserRole;
use wiber_protocol::{
    jobs::{JobList, JobQuery, JobState, JobsToCancel, JobsToRun, MAX_LISTED_JOBS},
    line::check_key,
};

use super::{board, body::JsonBody, groups::GroupPath};
use crate::{
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Groups)
        .for_look("GET /api/groups/{topic}/{group}/jobs", list)
        .summary("list_jobs", "Count and list jobs")
        .other_way_of("GET /api/queues/{queue}/jobs")
        .details("The role `look` gets no ids, keys, bodies and errors.")
        .for_operate("POST /api/groups/{topic}/{group}/run", run)
        .summary("run_jobs", "Make retrying jobs due now")
        .other_way_of("POST /api/queues/{queue}/jobs/retry")
        .errors(&[504])
        .for_operate("POST /api/groups/{topic}/{group}/cancel", cancel)
        .summary("cancel_jobs", "Cancel jobs")
        .other_way_of("POST /api/queues/{queue}/jobs/cancel")
        .details("They end for this group only; a dead one is dropped. The worker of a running job gets the code `cancelled` for its next answer.")
        .errors(&[409, 504])
}

#[derive(JsonSchema)]
struct JobsQuery {
    /// Lists only the jobs in this state.
    state: Option<JobState>,
    /// Lists only the jobs of this lane. Users with the role `look` cannot use `lane`, `find` or `kind`.
    lane: Option<String>,
    /// Lists only the jobs whose id, key, error or body contains this text. With this filter, a short page does not
    /// mean that the list has ended.
    find: Option<String>,
    /// Lists only the jobs with this kind of error. `…/errors` lists the kinds. With this filter, a short page does not
    /// mean that it is the last one.
    kind: Option<String>,
    /// Lists the dead jobs in the order of the dead-letter topic, starting after this offset in that topic. Use it
    /// instead of `after`. It also finds jobs that died before log format 4.
    after_letter: Option<u64>,
    /// Lists only the jobs with a higher offset.
    after: Option<u64>,
    /// Lists only the job with this offset.
    offset: Option<u64>,
    /// Maximum number of jobs. The default is 100; 0 asks for the counts alone. An answer never has more than 1,000.
    limit: Option<u64>,
}

from_params!(JobsQuery {
    state: one_of(&JobState::ALL.map(|state| (state.word(), state))),
    lane: checked(check_key),
    find: text_that(board::FIND_RULE),
    kind: text(),
    after_letter: number(),
    after: number(),
    offset: number(),
    limit: number().map(|limit: u64| limit.min(MAX_LISTED_JOBS)),
});

async fn list(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    PathOf((topic, group)): GroupPath,
    QueryOf(asked): QueryOf<JobsQuery>,
) -> Result<Json<JobList>, ApiError> {
    if role == UserRole::Look && (asked.lane.is_some() || asked.find.is_some() || asked.kind.is_some()) {
        return Err(ApiError::new(StatusCode::FORBIDDEN, role.explanation()));
    }
    let mut query = JobQuery::default();
    (query.lane, query.find, query.after_letter) = (asked.lane, asked.find, asked.after_letter);
    (query.state, query.after) = (asked.state, asked.after.unwrap_or(0));
    (query.offset, query.limit) = (asked.offset, asked.limit);
    let group = gateway.messages.group(&topic, &group)?;
    let mut list = board::search(&group, query, asked.kind.as_deref()).await?;
    if role == UserRole::Look {
        for job in &mut list.jobs {
            (job.id, job.key, job.error, job.cause, job.preview) = Default::default();
        }
    }
    Ok(Json(list))
}

#[derive(JsonSchema)]
struct Run {
    /// 1 to 10,000 offsets.
    offsets: Option<Vec<u64>>,
    /// If true, runs all jobs that wait for a retry. Use it instead of `offsets`. Also resumes the group and its lanes,
    /// if a worker has deferred them.
    #[schemars(with = "Option<bool>")]
    all: bool,
}

from_params!(Run {
    offsets: numbers(),
    all: flag(),
});

#[derive(Serialize, JsonSchema)]
struct RunResult {
    /// The number of jobs that were waiting for a retry and can now run at once.
    run: u64,
}

async fn run(
    State(gateway): State<GatewayState>,
    PathOf((topic, group)): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(Run { offsets, all }): JsonBody<Run>,
) -> Result<Json<RunResult>, ApiError> {
    let jobs = match (offsets, all) {
        (Some(offsets), false) => JobsToRun::Offsets(offsets),
        (None, true) => JobsToRun::All,
        _ => {
            return Err(ApiError::invalid(
                r#"Expected either `offsets`, such as {"offsets":[1,2]}, or {"all":true}."#,
            ));
        }
    };
    let run = gateway.messages.group(&topic, &group)?.run(jobs).await?;
    Ok(Json(RunResult { run }))
}

#[derive(JsonSchema)]
struct Cancel {
    /// 1 to 10,000 offsets.
    offsets: Option<Vec<u64>>,
    /// Cancels all unfinished jobs with this key. If a dead job blocks the key, cancels that job too. Use it instead of
    /// `offsets`.
    key: Option<String>,
}

from_params!(Cancel {
    offsets: numbers(),
    key: checked(check_key),
});

#[derive(Serialize, JsonSchema)]
struct Cancelled {
    /// The number of jobs that this request has cancelled.
    cancelled: u64,
}

async fn cancel(
    State(gateway): State<GatewayState>,
    PathOf((topic, group)): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(Cancel { offsets, key }): JsonBody<Cancel>,
) -> Result<Json<Cancelled>, ApiError> {
    let jobs = match (offsets, key) {
        (Some(offsets), None) => JobsToCancel::Offsets(offsets),
        (None, Some(key)) => JobsToCancel::Key(key),
        _ => {
            return Err(ApiError::invalid(
                r#"Expected either `offsets`, such as {"offsets":[1,2]}, or `key`."#,
            ));
        }
    };
    let cancelled = gateway.messages.group(&topic, &group)?.cancel(jobs).await?;
    Ok(Json(Cancelled { cancelled }))
}
