//! `GET /log?index=`: describes the log entries and segments around an index, by default the newest ones.

use axum::{Json, extract::Query, http::StatusCode};
use serde::Deserialize;
use wiber_protocol::log_page::LogPage;

use super::{Refusal, login::MonitorAccess};

#[derive(Deserialize)]
pub(super) struct LogQuery {
    index: Option<u64>,
}

pub(super) async fn handle(
    MonitorAccess(report): MonitorAccess,
    Query(wanted): Query<LogQuery>,
) -> Result<Json<LogPage>, Refusal> {
    let page = report.log_page(wanted.index.unwrap_or(u64::MAX)).await;
    page.map(Json).map_err(|error| {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("cannot read the log: {error}\n"),
        )
    })
}
