//! The routes `/api/overview/queues` and `/api/overview/schedules`.

use std::time::Duration;

use axum::{Extension, Json, extract::State};
use schemars::JsonSchema;
use wiber_api::{role::UserRole, words::percent_encode};
use wiber_client::{Client, ScheduleDetails, ScheduleError, SchedulePage};
use wiber_protocol::{
    line::{check_listed_schedule_name, check_topic},
    queue_list::{QueueList, QueueQuery},
};

use super::{
    CACHE_US_PER_TOPIC, Reports, SHORT_TEXT_RULE, fetch_report,
    groups::{REPORT_TIMEOUT, no_report},
};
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
        let list = fetch_report(&gateway.cluster, &path, REPORT_TIMEOUT).await?;
        let list: QueueList = list.ok_or_else(no_report)?;
        let reuse = Duration::from_micros(list.all.count * 4 * CACHE_US_PER_TOPIC);
        reports.queue_lists.put(path, list.clone(), reuse);
        Ok(Json(list))
    };
    fail_fast_on_outage(gateway, listing).await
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
    let listing = async {
        if let Some(queue) = queue.as_deref() {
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
        let mut page = client.schedules_page(after.as_deref(), LISTED_SCHEDULES).await?;
        for schedule in &mut page.schedules {
            drop_queue_from_name(client, schedule).await?;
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
