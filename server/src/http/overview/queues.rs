//! The routes `/api/overview/queues` and `/api/overview/schedules`.

use std::time::Duration;

use axum::{Extension, Json, extract::State};
use schemars::JsonSchema;
use wiber_api::{role::UserRole, words::percent_encode};
use wiber_client::{Client, QUEUE_GROUP, ScheduleDetails, ScheduleError, SchedulePage};
use wiber_protocol::{
    group_report::GroupList,
    job::JOBS_FORMAT,
    line::{check_listed_schedule_name, check_topic},
    queue_list::{QueueList, QueueQuery, QueueRow},
};

use super::{CACHE_US_PER_TOPIC, Reports, SHORT_TEXT_RULE, fetch_report, groups::REPORT_TIMEOUT};
use crate::{
    http::{looking, outage::fail_fast_on_outage},
    openapi::schemas::{ScheduleName, TopicName},
    request::{ApiError, GatewayState, QueryOf, from_params},
};

const LISTED_SCHEDULES: u64 = 100;

from_params!(QueueQuery {
    filter: text_that(SHORT_TEXT_RULE).unwrap_or_default(),
    from: number().unwrap_or(0),
});

pub(super) async fn list(
    State(reports): State<Reports>,
    QueryOf(query): QueryOf<QueueQuery>,
) -> Result<Json<QueueList>, ApiError> {
    let (gateway, path) = (
        &reports.gateway,
        format!(
            "/queue-list?filter={}&from={}",
            percent_encode(&query.filter),
            query.from
        ),
    );
    let listing = async {
        let _turn = reports.queue_scans.acquire().await;
        if let Some((list, _)) = reports.queue_lists.get(&path) {
            return Ok(Json(list));
        }
        let list = match fetch_report(&gateway.cluster, &path, REPORT_TIMEOUT).await? {
            Some(list) => list,
            None => from_listings(gateway, &query).await?,
        };
        let reuse = Duration::from_micros(list.all.count * 4 * CACHE_US_PER_TOPIC);
        reports.queue_lists.put(path, list.clone(), reuse);
        Ok(Json(list))
    };
    fail_fast_on_outage(gateway, listing).await
}

/// Builds the list of queues from the listings of older nodes. These nodes report the progress of only the 100 groups
/// with the worst problems.
async fn from_listings(gateway: &GatewayState, query: &QueueQuery) -> Result<QueueList, ApiError> {
    let queues = gateway.messages.running_client()?.queues().await?;
    let path = format!("/group-list?filter={QUEUE_GROUP}");
    let worst: GroupList = fetch_report(&gateway.cluster, &path, REPORT_TIMEOUT)
        .await?
        .unwrap_or_default();
    let mut list = QueueList {
        has_records: gateway.cluster.log_format() >= Some(JOBS_FORMAT),
        ..QueueList::default()
    };
    for queue in queues {
        let mut summaries = worst.groups.iter().map(|group| &group.summary);
        let own = summaries.find(|of| of.topic == queue.name && of.group == QUEUE_GROUP);
        list.add(
            QueueRow::new(queue, own.and_then(|of| of.progress.as_deref().cloned())),
            query,
        );
    }
    list.finish(query);
    Ok(list)
}

#[derive(JsonSchema)]
pub(super) struct ScheduleFilter {
    /// Only the schedules of this queue or topic.
    #[schemars(with = "Option<TopicName>")]
    queue: Option<String>,
    /// The `next_after` of the previous answer.
    #[schemars(with = "Option<ScheduleName>")]
    after: Option<String>,
}

from_params!(ScheduleFilter {
    queue: checked(check_topic),
    after: checked(check_listed_schedule_name),
});

pub(super) async fn schedules(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    QueryOf(ScheduleFilter { queue, after }): QueryOf<ScheduleFilter>,
) -> Result<Json<SchedulePage>, ApiError> {
    let client = gateway.messages.running_client()?;
    let has_own_names = gateway.cluster.log_format() >= Some(JOBS_FORMAT);
    let listing = async {
        if let Some(queue) = queue.as_deref().filter(|_| has_own_names) {
            return match client
                .queue_schedules(queue)
                .page(after.as_deref(), LISTED_SCHEDULES)
                .await
            {
                // If the topic is not a queue, return an empty list instead of an error. The page of every group asks
                // for queue schedules, even for a plain topic.
                Err(ScheduleError::NoSuchQueue) => Ok(SchedulePage::default()),
                page => Ok(page?),
            };
        }
        let mut after = after;
        let mut page = loop {
            let mut page = client.schedules_page(after.as_deref(), LISTED_SCHEDULES).await?;
            page.schedules
                .retain(|of| queue.as_ref().is_none_or(|queue| *queue == of.topic));
            if !page.schedules.is_empty() || page.next_after.is_none() {
                break page;
            }
            after = page.next_after;
        };
        if has_own_names {
            for schedule in &mut page.schedules {
                drop_queue_from_name(client, schedule).await?;
            }
        }
        Ok(page)
    };
    let mut page = fail_fast_on_outage(&gateway, listing).await?;
    page.schedules = page
        .schedules
        .into_iter()
        .map(|of| looking::redact_schedule(role, of))
        .collect();
    Ok(Json(page))
}

/// Removes the prefix `<queue>/` from a schedule's name if a node has added it. Nodes add it when several queues have a
/// schedule of the same name. A schedule's own name can begin with `<queue>/` too, and then stays unchanged.
async fn drop_queue_from_name(client: &Client, schedule: &mut ScheduleDetails) -> Result<(), ApiError> {
    let Some(short) = schedule.name.strip_prefix(&format!("{}/", schedule.topic)) else {
        return Ok(());
    };
    let of_run = schedule
        .runs
        .iter()
        .find_map(|run| run.job_id.as_ref()?.rsplit_once('@'));
    let is_own = match of_run {
        Some((own, _)) => own == short,
        None => {
            !short.is_empty()
                && client
                    .queue_schedules(&schedule.topic)
                    .get(short)
                    .await?
                    .is_some()
        }
    };
    if is_own {
        schedule.name.drain(..=schedule.topic.len());
    }
    Ok(())
}
