//! The routes that read the steps and the children of a job. A running job handler identifies its job by the delivery
//! receipt, because a job id can be reused.

use std::sync::Arc;

use axum::{Extension, Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use wiber_client::{ChildPage, ChildQuery, JobStatus, StepPage};
use wiber_protocol::{jobs::MAX_LISTED_JOBS, line::check_name};

use super::{filtered::states, no_job, queue_error, step_writes::Handler};
use crate::{
    connections::Connection,
    http::{body::JsonBody, receipt_errors::ReceiptErrors},
    openapi::{Routes, Section},
    request::{ApiError, FromParams, GatewayState, Params, PathOf, QueryOf, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Queues)
        .for_publish("GET /api/queues/{queue}/jobs/{id}/steps", steps)
        .summary("list_steps", "List the steps of a job with their values")
        .for_publish("GET /api/queues/{queue}/jobs/{id}/children/{join}", children)
        .summary("list_children", "List the children of a join with their results")
        .for_publish(
            "POST /api/queues/{queue}/steps",
            |errors: ReceiptErrors, handler, body| errors.explain(own_steps(handler, body)),
        )
        .summary(
            "list_running_job_steps",
            "List the steps of the job that has a receipt",
        )
        .errors(&[409])
        .for_publish(
            "POST /api/queues/{queue}/children",
            |errors: ReceiptErrors, handler, body| errors.explain(own_children(handler, body)),
        )
        .summary(
            "list_running_job_children",
            "List the children of the job that has a receipt",
        )
        .errors(&[409])
        .for_publish("POST /api/groups/{topic}/{group}/steps", own_steps)
        .summary("list_own_steps", "List the steps of the job that has a receipt")
        .other_way_of("POST /api/queues/{queue}/steps")
        .errors(&[409])
        .for_publish("POST /api/groups/{topic}/{group}/children", own_children)
        .summary(
            "list_own_children",
            "List the children of the job that has a receipt",
        )
        .other_way_of("POST /api/queues/{queue}/children")
        .errors(&[409])
}

#[derive(JsonSchema)]
struct Steps {
    /// Only the steps of this name.
    name: Option<String>,
    /// The `next` of the previous answer.
    #[schemars(with = "Option<u64>")]
    from: u64,
}

from_params!(Steps {
    name: checked(check_name),
    from: number().unwrap_or(0),
});

async fn steps(
    State(gateway): State<GatewayState>,
    Extension(connection): Extension<Arc<Connection>>,
    PathOf((queue, id)): PathOf<(String, String)>,
    QueryOf(Steps { name, from }): QueryOf<Steps>,
) -> Result<Json<StepPage>, ApiError> {
    let job = gateway
        .messages
        .metered(connection)
        .running_client()?
        .job(&queue, &id);
    job.steps(name.as_deref(), from)
        .await
        .map_err(queue_error)?
        .map(Json)
        .ok_or_else(no_job)
}

#[derive(JsonSchema)]
struct OwnSteps {
    receipt: String,
    #[schemars(flatten)]
    steps: Steps,
}

impl FromParams for OwnSteps {
    const NAMES: &'static [&'static str] = &["receipt", "name", "from"];

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            receipt: params.required_text("receipt")?,
            steps: Steps::from_params(params)?,
        })
    }
}

async fn own_steps(
    handler: Handler,
    JsonBody(OwnSteps { receipt, steps }): JsonBody<OwnSteps>,
) -> Result<Json<StepPage>, ApiError> {
    Ok(Json(
        handler
            .group
            .steps(&receipt, steps.name.as_deref(), steps.from)
            .await?,
    ))
}

#[derive(JsonSchema)]
struct Children {
    /// Only the children in this state.
    state: Option<JobStatus>,
    /// The first position, such as the `next` of the previous answer.
    #[schemars(with = "Option<u64>")]
    from: u64,
    /// Maximum number of children. The default is 1,000.
    #[schemars(range(min = 1, max = "MAX_LISTED_JOBS"))]
    limit: Option<u64>,
}

from_params!(Children {
    state: one_of(&states()),
    from: number().unwrap_or(0),
    limit: number_in(1..=MAX_LISTED_JOBS),
});

impl Children {
    fn into_query(self, join: String) -> ChildQuery {
        let Self { state, from, limit } = self;
        ChildQuery {
            join,
            state,
            from,
            limit,
        }
    }
}

fn missing_join_error() -> ApiError {
    ApiError::new(
        StatusCode::NOT_FOUND,
        "The job is unknown, or has no join of this name.",
    )
    .code("no_join")
}

async fn children(
    State(gateway): State<GatewayState>,
    Extension(connection): Extension<Arc<Connection>>,
    PathOf((queue, id, join)): PathOf<(String, String, String)>,
    QueryOf(children): QueryOf<Children>,
) -> Result<Json<ChildPage>, ApiError> {
    let job = gateway
        .messages
        .metered(connection)
        .running_client()?
        .job(&queue, &id);
    job.children(&children.into_query(join))
        .await
        .map_err(queue_error)?
        .map(Json)
        .ok_or_else(missing_join_error)
}

#[derive(JsonSchema)]
struct OwnChildren {
    receipt: String,
    /// The name of the join.
    join: String,
    #[schemars(flatten)]
    children: Children,
}

impl FromParams for OwnChildren {
    const NAMES: &'static [&'static str] = &["receipt", "join", "state", "from", "limit"];

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            receipt: params.required_text("receipt")?,
            join: params.required_text("join")?,
            children: Children::from_params(params)?,
        })
    }
}

async fn own_children(
    handler: Handler,
    JsonBody(asked): JsonBody<OwnChildren>,
) -> Result<Json<ChildPage>, ApiError> {
    let page = handler
        .group
        .children(&asked.receipt, &asked.children.into_query(asked.join))
        .await?;
    page.map(Json).ok_or_else(missing_join_error)
}
