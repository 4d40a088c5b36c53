//! The route `/api/jobs`: one search in all queues.
//!
//! A node searches one queue at a time, in short steps. [`merge`] chooses the steps and sorts the jobs that they find. The
//! positions in thousands of queues do not fit into a URL, so [`cursors`] keeps them between requests.

mod cursors;
mod merge;

use std::sync::Arc;

use axum::{Extension, Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use tokio::time::Instant;
use wiber_api::{role::UserRole, search::JobSearch};
use wiber_client::{Client, JobFilter, WorkError};

use self::{cursors::Cursors, merge::MergedSearch};
use super::{
    board::{FIND_RULE, SEARCH_TIME_BUDGET},
    looking,
    outage::fail_fast_on_outage,
};
use crate::{
    connections::Connection,
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, QueryOf, from_params},
};

const DEFAULT_LIMIT: u64 = 50;
const MAX_LIMIT: u64 = 200;

pub(super) fn routes(gateway: GatewayState) -> Routes<GatewayState> {
    Routes::new(Section::Queues)
        .for_look("GET /api/jobs", search)
        .summary("find_jobs", "Search the jobs of all queues")
        .details(
            "A request works for less than a second. Repeat it with `next` for older jobs. For the role `look`, `find` is \
             only compared with the whole names of the jobs.",
        )
        .errors(&[410])
        .with_state((gateway, Arc::default()))
}

#[derive(JsonSchema)]
struct Finding {
    /// Only the jobs whose id, name, key, data, result or error contains this text. The case of ASCII letters is ignored.
    find: Option<String>,
    /// Maximum number of jobs. The default is 50. An answer never has more than 200.
    #[schemars(with = "Option<u64>", range(min = 1))]
    limit: u64,
    /// To continue a search, the value of `next` from the previous answer. `find` must stay the same.
    next: Option<String>,
}

from_params!(Finding {
    find: text_that(FIND_RULE),
    limit: number_in(1..=u64::MAX).unwrap_or(DEFAULT_LIMIT).min(MAX_LIMIT),
    next: text(),
});

async fn search(
    State((gateway, cursors)): State<(GatewayState, Arc<Cursors>)>,
    Extension(role): Extension<UserRole>,
    Extension(connection): Extension<Arc<Connection>>,
    QueryOf(Finding { find, limit, next }): QueryOf<Finding>,
) -> Result<Json<JobSearch>, ApiError> {
    let mut filter = JobFilter::default();
    // The role `look` may search only by job name. Even the number of matches of a text would reveal what the jobs
    // contain.
    if role == UserRole::Look {
        filter.name = find;
    } else {
        filter.find = find;
    }
    filter.check()?;
    let messages = gateway.messages.metered(connection);
    let client = messages.running_client()?;
    let searching = async {
        let mut merge = match next {
            Some(next) => cursors
                .get(&next)
                .filter(|merge| merge.filter == filter)
                .ok_or_else(unknown_cursor)?,
            None => MergedSearch::new(filter, client.queues().await?.into_iter().map(|queue| queue.name)),
        };
        let mut answer = advance(client, &mut merge, limit).await?;
        answer.next = (merge.open_queues() > 0).then(|| cursors.put(merge));
        Ok(answer)
    };
    let mut answer = fail_fast_on_outage(&gateway, searching).await?;
    for found in answer.exact.iter_mut().chain(&mut answer.jobs) {
        found.job = looking::redact_job(role, std::mem::take(&mut found.job));
    }
    Ok(Json(answer))
}

fn unknown_cursor() -> ApiError {
    ApiError::new(
        StatusCode::GONE,
        "This gateway does not know this search, or no longer. Search again from the start.",
    )
}

/// Searches until it has found `limit` jobs or its time is up. Always makes at least one search step.
async fn advance(client: &Client, merge: &mut MergedSearch, limit: u64) -> Result<JobSearch, ApiError> {
    let (until, mut answer) = (Instant::now() + SEARCH_TIME_BUDGET, JobSearch::default());
    while let Some((queue, filter, most)) = merge.next_step(&answer, limit) {
        match client.search_jobs(&queue, &filter, most).await {
            Ok(page) => merge.add(page, &mut answer),
            // The queue was deleted during the search.
            Err(WorkError::NoSuchGroup) => merge.skip(None),
            Err(error) => {
                // `Unavailable` can mean that the whole cluster is down, or only that this queue has damaged records.
                // Look the queue up to tell these apart. If that fails too, fail the request, so that the client
                // retries. Otherwise skip this queue, and go on searching the others.
                if matches!(error, WorkError::Unavailable(_)) {
                    client.find_queue(&queue).await?;
                }
                merge.skip(Some(&ApiError::from(error).into_detail()));
            }
        }
        merge.take_newest(&mut answer, limit);
        if Instant::now() >= until {
            break;
        }
    }
    merge.pause(&mut answer);
    Ok(answer)
}
