//! The routes under `/api/trace`: the nodes' trace events, the path of one message, the steps of one election,
//! and slow replays.

mod message;
mod replay;

use axum::{Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use wiber_api::{
    election::ElectionTrace,
    node_state::{NodeState, node_names_in_state},
};
use wiber_app::timeline::{filter::Filter, history};

use crate::{
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, QueryOf, from_params},
    trace::TracePage,
};

const DEFAULT_EVENTS: u64 = 2_000;
/// Maximum number of events in an answer. A higher `limit` is lowered to this value.
const MAX_EVENTS: u64 = 20_000;

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Cluster)
        .for_look("GET /api/trace", events)
        .summary("read_trace", "Read trace events")
        .details("Returns the nodes' events of the last ten minutes. Under load, they are a sample.")
        .for_look("GET /api/trace/message", message::follow)
        .summary("follow_message", "Follow one message")
        .details("Without `topic`, follows the newest message that is traced in every step.")
        .for_look("GET /api/trace/election", election)
        .summary("replay_election", "Read the steps of an election")
        .for_look("GET /api/trace/replay", replay::replay)
        .summary("replay_slowly", "Replay a message or a scene")
        .details("Returns the dashboard's picture after each recorded event, without message bodies.")
}

/// Runs a search of the archive on the blocking pool. It takes milliseconds.
async fn search<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, ApiError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| {
        ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("The search of the trace failed: {error}."),
        )
    })
}

#[derive(JsonSchema)]
struct EventsQuery {
    /// The start of the period, in cluster time: microseconds since the Unix epoch.
    from_us: Option<u64>,
    /// The end of the period, inclusive.
    to_us: Option<u64>,
    /// Maximum number of events. The default is 2,000. An answer never has more than 20,000.
    limit: u64,
    /// Requests the events before and after this time, instead of the newest events. Half of the answer is the events
    /// nearest to this time. The other half is the nearest events that pass the filters `hide`, `without` and `topic`.
    around_us: Option<u64>,
    /// With `around_us`: the timeline's hidden kinds of events, separated by commas.
    hide: Option<String>,
    /// With `around_us`: the timeline's hidden nodes, separated by commas.
    without: Option<String>,
    /// With `around_us`: the timeline's topic.
    topic: Option<String>,
}

from_params!(EventsQuery {
    from_us: number(),
    to_us: number(),
    limit: number().unwrap_or(DEFAULT_EVENTS),
    around_us: number(),
    hide: text(),
    without: text(),
    topic: text(),
});

async fn events(
    State(gateway): State<GatewayState>,
    QueryOf(query): QueryOf<EventsQuery>,
) -> Result<Json<TracePage>, ApiError> {
    let time = |us| i64::try_from(us).unwrap_or(i64::MAX);
    let period = query.from_us.map_or(i64::MIN, time)..=query.to_us.map_or(i64::MAX, time);
    let limit = usize::try_from(query.limit.min(MAX_EVENTS)).unwrap_or(usize::MAX);
    let [hide, without, topic] = [query.hide, query.without, query.topic].map(Option::unwrap_or_default);
    let around = query
        .around_us
        .map(|us| (time(us), Filter::parse(&hide, &without, &topic)));
    let page = move || {
        gateway.cluster.with_archive(|archive, now_us| match &around {
            Some((at_us, filter)) => archive.select_page(&period, now_us, |events| {
                history::events_around(events, *at_us, filter, limit)
            }),
            None => archive.page(&period, limit, now_us),
        })
    };
    search(page).await.map(Json)
}

#[derive(JsonSchema)]
struct ElectionQuery {
    /// The term that the election was for. The default is the newest election.
    term: Option<u64>,
}

from_params!(ElectionQuery { term: number() });

async fn election(
    State(GatewayState { cluster, .. }): State<GatewayState>,
    QueryOf(ElectionQuery { term }): QueryOf<ElectionQuery>,
) -> Result<Json<ElectionTrace>, ApiError> {
    let story = move || {
        let has_leader = !node_names_in_state(&cluster.view().nodes, NodeState::Leader).is_empty();
        cluster
            .with_archive(|archive, _| archive.excerpt_for_elections())
            .election(term, has_leader)
    };
    search(story).await.map(Json)
}
