//! The routes that give an overview of topics, groups, queues and workers. Most pass on reports from the leader's admin
//! port.
//!
//! A node may deny these reports to the gateway's user. The gateway then builds a simpler
//! report from the listings of the client port.

mod attention;
mod cache;
mod dead_letters;
mod groups;
mod queues;
mod workers;

use std::{sync::Arc, time::Duration};

use axum::{Json, extract::State};
use tokio::{sync::Semaphore, time::Instant};
use wiber_api::words::percent_encode;
use wiber_protocol::{
    group_report::DeadLetter,
    overview::{Overview, OverviewQuery, Scan, TopicOrder},
};

use self::cache::Cache;
use crate::{
    openapi::{Routes, Section},
    reports::fetch_report,
    request::{ApiError, GatewayState, QueryOf, TextRule, from_params},
};

/// Timeout for one node's scan of all topics. After the timeout, the gateway asks the next node.
const SCAN_TIMEOUT: Duration = Duration::from_secs(15);
/// An overview is cached for this many microseconds per topic: one second for 20,000 topics. With more topics, a scan
/// takes longer but is repeated less often. So open dashboard pages use the same share of a node's time for any number
/// of topics.
const CACHE_US_PER_TOPIC: u64 = 50;
/// When an overview is built by listing the topics, it is cached for this many times as long as it took to build.
const LISTED_REUSE_FACTOR: u32 = 20;
/// When an overview is built by listing the topics, it reads at most this many pages of 1,000 topics.
const MAX_LISTED_PAGES: usize = 20;
/// Maximum length of `filter` and `after`, in bytes. Every name is shorter.
const MAX_QUERY_BYTES: usize = 1_024;
/// Maximum number of concurrent scans of all topics. The same limit applies to reads of dead letters. Further requests
/// wait.
const MAX_CONCURRENT_SCANS: usize = 2;

#[derive(Clone)]
struct Reports {
    gateway: GatewayState,
    overviews: Arc<Cache<Overview>>,
    dead_letters: Arc<Cache<Vec<DeadLetter>>>,
    scans: Arc<Semaphore>,
    /// Limits the tasks of `/api/attention`.
    attention_tasks: Arc<Semaphore>,
    /// The last result of `/api/attention` for the topics and groups, and its time.
    last_attention: Arc<parking_lot::Mutex<Option<(wiber_api::attention::Attention, Instant)>>>,
    group_lists: Arc<Cache<wiber_protocol::group_report::GroupList>>,
    queue_lists: Arc<Cache<wiber_protocol::queue_list::QueueList>>,
    queue_scans: Arc<Semaphore>,
    slowdowns: Arc<Cache<wiber_api::slowdown::Slowdowns>>,
    figure_scans: Arc<Semaphore>,
    reads: Arc<Semaphore>,
}

pub(super) fn routes(gateway: GatewayState) -> Routes<GatewayState> {
    let reports = Reports {
        gateway,
        overviews: Arc::default(),
        attention_tasks: Semaphore::new(32 * MAX_CONCURRENT_SCANS).into(),
        last_attention: Arc::default(),
        group_lists: Arc::default(),
        queue_lists: Arc::default(),
        queue_scans: Semaphore::new(MAX_CONCURRENT_SCANS).into(),
        slowdowns: Arc::default(),
        figure_scans: Semaphore::new(1).into(),
        dead_letters: Arc::default(),
        scans: Semaphore::new(MAX_CONCURRENT_SCANS).into(),
        reads: Semaphore::new(MAX_CONCURRENT_SCANS).into(),
    };
    Routes::new(Section::Topics)
        .for_look("GET /api/overview", overview)
        .summary("get_overview", "Rank and search topics")
        .details("Totals of all topics, and up to 50 topics with their groups.")
        .section(Section::Groups)
        .for_look("GET /api/topics/{topic}/groups", groups::report)
        .summary("get_topic_groups", "Inspect groups")
        .details("An unknown topic has no groups. Times are cluster time, in Unix milliseconds.")
        .section(Section::Cluster)
        .for_look("GET /api/attention", attention::report)
        .summary("get_attention", "List what needs a person")
        .section(Section::Groups)
        .for_look("GET /api/overview/groups", groups::list)
        .summary("rank_groups", "Rank and search groups")
        .section(Section::Queues)
        .for_look("GET /api/overview/queues", queues::list)
        .summary("rank_queues", "Rank and search queues")
        .details("The counts are those of one node, so the route also works without a majority.")
        .for_look("GET /api/slowdowns", workers::slowdowns)
        .summary("list_slowdowns", "List the names of jobs that have become slow")
        .with_state(reports)
        .for_look("GET /api/workers", workers::list)
        .summary("list_workers", "List workers with their running jobs")
        .details("The role `look` gets no ids.")
        .for_look("GET /api/queues/{queue}/figures", workers::figures)
        .summary("get_figures", "Get a day of figures for each name of job")
        .details("`queues` is empty if the queue is unknown, or has run no job within a day.")
        .for_look("GET /api/overview/schedules", queues::schedules)
        .summary("list_schedule_runs", "List schedules with their last runs")
        .details("Up to 100, each under its own name. The role `look` gets no messages, keys, headers and ids.")
        .section(Section::Groups)
        .for_publish("GET /api/topics/{topic}/life", groups::life)
        .summary("get_life", "Tell what the groups did with a message")
        .for_publish("POST /api/topics/{topic}/republish", dead_letters::republish)
        .summary("republish_dead_letter", "Publish a dead letter again")
        .other_way_of("POST /api/queues/{queue}/jobs/{id}/retry")
        .details(
            "`topic` is a dead-letter topic. The message goes to its original topic, with its bytes, key and \
                     own headers, or with `text` as its body. Repeating the request within ten minutes stores nothing.",
        )
        .errors(&[409, 410, 504, 507])
}

const SHORT_TEXT_RULE: TextRule = ("a text of at most 1,024 bytes", |text| {
    text.len() <= MAX_QUERY_BYTES
});

from_params!(OverviewQuery {
    filter: text_that(SHORT_TEXT_RULE).unwrap_or_default(),
    sort: one_of(&TopicOrder::ALL.map(|order| (order.name(), order))).unwrap_or_default(),
    after: text_that(SHORT_TEXT_RULE).unwrap_or_default(),
});

async fn overview(
    State(reports): State<Reports>,
    QueryOf(query): QueryOf<OverviewQuery>,
) -> Result<Json<Overview>, ApiError> {
    let sort = query.sort.name();
    let path = format!(
        "/topics?sort={sort}&filter={}&after={}",
        percent_encode(&query.filter),
        percent_encode(&query.after)
    );
    let _turn = reports.scans.acquire().await;
    if let Some((overview, age)) = reports.overviews.get(&path) {
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        return Ok(Json(Overview { age_ms, ..overview }));
    }
    let (reuse, overview) = if let Some(overview) =
        fetch_report::<Overview>(&reports.gateway.cluster, &path, SCAN_TIMEOUT).await?
    {
        (
            Duration::from_micros(overview.all.topics * CACHE_US_PER_TOPIC),
            overview,
        )
    } else {
        let began = Instant::now();
        let overview = from_listings(&reports.gateway, query).await?;
        (began.elapsed() * LISTED_REUSE_FACTOR, overview)
    };
    reports.overviews.put(path, overview.clone(), reuse);
    Ok(Json(overview))
}

async fn from_listings(gateway: &GatewayState, query: OverviewQuery) -> Result<Overview, ApiError> {
    let client = gateway.messages.running_client()?;
    let groups = client.groups(None).await?;
    let mut scan = Scan::new(query, groups.into_iter().map(Into::into).collect());
    let mut pages = client.topic_pages(None);
    for _ in 0..MAX_LISTED_PAGES {
        let Some(page) = pages.next().await? else {
            return Ok(scan.finish());
        };
        for topic in &page {
            scan.add_listed(topic);
        }
    }
    Ok(Overview {
        is_partial: true,
        ..scan.finish()
    })
}
