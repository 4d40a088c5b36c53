//! `GET /log?index=`: describes the log entries and segments around an index, by default the newest ones.

use axum::{
    Json,
    extract::{Query, State},
    http::StatusCode,
};
use serde::Deserialize;
use wiber_protocol::log_page::LogPage;

use super::Admin;

#[derive(Deserialize)]
pub(super) struct Wanted {
    index: Option<u64>,
}

pub(super) async fn handle(
    State(admin): State<Admin>,
    Query(wanted): Query<Wanted>,
) -> Result<Json<LogPage>, (StatusCode, String)> {
    let Some(replica) = admin.broker.replica() else {
        return Ok(Json(LogPage::default()));
    };
    let page = replica.log_page(wanted.index.unwrap_or(u64::MAX)).await;
    page.map(Json).map_err(|error| {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("cannot read the log: {error}\n"),
        )
    })
}
