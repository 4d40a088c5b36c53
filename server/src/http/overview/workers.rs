//! The routes for the queues' workers, and for the statistics per job name.

use std::{sync::Arc, time::Duration};

use axum::{Extension, Json, extract::State};
use futures_util::TryFutureExt as _;
use schemars::JsonSchema;
use wiber_api::{role::UserRole, slowdown::Slowdowns};
use wiber_protocol::{
    job::{Figures, WorkerList},
    line::{check_name, check_topic},
};

use super::Reports;
use crate::{
    connections::Connection,
    http::{looking, outage::fail_fast_on_outage},
    openapi::schemas::TopicName,
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params},
};

/// The report on slow jobs is cached for this long, multiplied by the number of job names. At the cluster's limit of
/// names, that is about ten seconds.
const CACHE_MS_PER_NAME: u64 = 30;

#[derive(JsonSchema)]
pub(super) struct WorkerFilter {
    /// Only the workers of this queue.
    #[schemars(with = "Option<TopicName>")]
    queue: Option<String>,
    /// Only the workers with this name.
    name: Option<String>,
}

from_params!(WorkerFilter {
    queue: checked(check_topic),
    name: checked(check_name),
});

pub(super) async fn list(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    Extension(connection): Extension<Arc<Connection>>,
    QueryOf(WorkerFilter { queue, name }): QueryOf<WorkerFilter>,
) -> Result<Json<WorkerList>, ApiError> {
    let client = gateway.messages.running_client()?.metered(connection);
    let mut list = fail_fast_on_outage(
        &gateway,
        client.workers(queue.as_deref(), name.as_deref()).err_into(),
    )
    .await?;
    for worker in &mut list.workers {
        worker.jobs = worker
            .jobs
            .drain(..)
            .map(|job| looking::redact_running_job(role, job))
            .collect();
    }
    Ok(Json(list))
}

pub(super) async fn figures(
    State(gateway): State<GatewayState>,
    Extension(connection): Extension<Arc<Connection>>,
    PathOf(queue): PathOf<String>,
    _: QueryOf<NoParams>,
) -> Result<Json<Figures>, ApiError> {
    check_topic(&queue)?;
    let client = gateway.messages.running_client()?.metered(connection);
    fail_fast_on_outage(&gateway, client.figures(Some(&queue)).err_into())
        .await
        .map(Json)
}

pub(super) async fn slowdowns(
    State(reports): State<Reports>,
    _: QueryOf<NoParams>,
) -> Result<Json<Slowdowns>, ApiError> {
    let finding = async {
        let _turn = reports.figure_scans.acquire().await;
        if let Some((known, _)) = reports.slowdowns.get("") {
            return Ok(Json(known));
        }
        let figures = reports.gateway.messages.running_client()?.figures(None).await?;
        let names: u64 = figures.queues.iter().map(|queue| queue.names.len() as u64).sum();
        let found = Slowdowns::from_figures(&figures);
        reports.slowdowns.put(
            String::new(),
            found.clone(),
            Duration::from_millis(names * CACHE_MS_PER_NAME),
        );
        Ok(Json(found))
    };
    fail_fast_on_outage(&reports.gateway, finding).await
}
