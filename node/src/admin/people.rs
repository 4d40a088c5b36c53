//! `/people` and `/person`: people and rooms by name.

use axum::{Json, extract::Query, http::StatusCode};
use serde::Deserialize;
use wiber_broker::{AccessError, ReadError, Titles};
use wiber_protocol::chat::directory::{Directory, PersonFacts};

use super::{Refusal, login::MonitorAccess};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SearchQuery {
    find: String,
    titles: bool,
}

#[derive(Deserialize)]
pub(super) struct PersonQuery {
    name: String,
}

fn refusal(error: impl Into<ReadError>) -> Refusal {
    match error.into() {
        ReadError::Access(AccessError::Forbidden(error)) => (StatusCode::FORBIDDEN, format!("{error}\n")),
        error => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    }
}

pub(super) async fn search(
    MonitorAccess(report): MonitorAccess,
    Query(query): Query<SearchQuery>,
) -> Result<Json<Directory>, Refusal> {
    let titles = if query.titles {
        Titles::Included
    } else {
        Titles::LeftOut
    };
    let found = report.session().directory(&query.find, titles).await;
    found.map(Json).map_err(refusal)
}

pub(super) async fn facts(
    MonitorAccess(report): MonitorAccess,
    Query(query): Query<PersonQuery>,
) -> Result<Json<PersonFacts>, Refusal> {
    let facts = report.session().person_facts(&query.name).await;
    facts.map(Json).map_err(refusal)
}
