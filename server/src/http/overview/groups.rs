//! The route `/api/topics/{topic}/groups`.

use std::time::Duration;

use axum::{Json, extract::State};
use futures_util::future::join_all;
use schemars::JsonSchema;
use wiber_api::words::encoded;
use wiber_protocol::{
    group_report::{GroupReport, TopicGroups, keep_most_lagging, nats_group},
    line::{check_group, check_topic},
};

use super::{Reports, ask, dead_letters};
use crate::{
    cluster::now_ms,
    openapi::schemas::{GroupName, TopicName},
    request::{ApiError, GatewayState, PathOf, QueryOf, from_params},
};

/// How long a node may take for a report. Then the next node is asked.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(JsonSchema)]
pub(super) struct ReportQuery {
    /// Reports only this group, with its members and events.
    #[schemars(with = "Option<GroupName>")]
    group: Option<String>,
    /// Reports only this NATS consumer. Ignored together with `group`.
    #[schemars(with = "Option<TopicName>")]
    consumer: Option<String>,
}

from_params!(ReportQuery {
    group: checked(check_group),
    consumer: checked(check_topic),
});

pub(super) async fn report(
    State(reports): State<Reports>,
    PathOf(topic): PathOf<String>,
    QueryOf(ReportQuery { group, consumer }): QueryOf<ReportQuery>,
) -> Result<Json<TopicGroups>, ApiError> {
    check_topic(&topic)?;
    let group = group.or(consumer.as_deref().map(nats_group));
    let only = group.as_ref().map(|group| format!("&group={}", encoded(group)));
    let path = format!("/groups?topic={}{}", encoded(&topic), only.unwrap_or_default());
    let mut report = match ask(&reports.gateway, &path, REPORT_TIMEOUT).await? {
        Some(report) => report,
        None => from_listings(&reports.gateway, &topic, group.as_deref()).await?,
    };
    let dead = join_all(
        report
            .groups
            .iter()
            .map(|group| dead_letters::newest(&reports, group)),
    )
    .await;
    for (group, mut dead) in report.groups.iter_mut().zip(dead) {
        if let Some(letters) = &mut dead {
            letters.retain(|letter| {
                !group
                    .settled
                    .iter()
                    .any(|range| range.contains(letter.dead_offset))
            });
        }
        group.dead = dead;
    }
    Ok(Json(report))
}

async fn from_listings(
    gateway: &GatewayState,
    topic: &str,
    group: Option<&str>,
) -> Result<TopicGroups, ApiError> {
    let client = gateway.messages.running_client()?;
    let mut lines = client.groups(Some(topic)).await?;
    lines.retain(|line| line.topic == topic);
    let group_count = lines.len() as u64;
    lines.retain(|line| group.is_none_or(|name| name == line.group));
    keep_most_lagging(&mut lines);
    let details = client.topic(topic).await?.unwrap_or_default();
    let groups = lines.into_iter().map(|summary| GroupReport {
        undelivered_from: summary.next_offset + summary.outstanding,
        dead_topic: format!("dead.{topic}.{}", summary.group),
        summary,
        ..GroupReport::default()
    });
    Ok(TopicGroups {
        at_ms: now_ms(),
        log_start_offset: details.log_start_offset.max(1),
        high_watermark: details.high_watermark,
        records_per_s: details.records_per_s,
        group_count,
        groups: groups.collect(),
        ..TopicGroups::default()
    })
}
