//! The route `/api/topics/{topic}/groups`.

use std::{collections::BTreeMap, time::Duration};

use axum::{Extension, Json, extract::State};
use futures_util::future::join_all;
use schemars::JsonSchema;
use wiber_api::{role::UserRole, service::ServiceError, words::percent_encode};
use wiber_protocol::{
    dead_topic::dead_letter_topic,
    group_report::{GroupList, GroupReport, TopicGroups, keep_most_lagging, nats_group},
    life::Life,
    line::{check_group, check_topic},
};

use super::{Reports, dead_letters, fetch_report};
use crate::{
    cluster::now_ms,
    openapi::schemas::{GroupName, TopicName},
    request::{ApiError, GatewayState, PathOf, QueryOf, from_params},
};

/// Timeout for one node's report. After the timeout, the gateway asks the next node.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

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
    Extension(role): Extension<UserRole>,
    PathOf(topic): PathOf<String>,
    QueryOf(ReportQuery { group, consumer }): QueryOf<ReportQuery>,
) -> Result<Json<TopicGroups>, ApiError> {
    check_topic(&topic)?;
    let group = group.or(consumer.as_deref().map(nats_group));
    let is_single = group.is_some();
    let only = group
        .as_ref()
        .map(|group| format!("&group={}", percent_encode(group)));
    let path = format!(
        "/groups?topic={}{}",
        percent_encode(&topic),
        only.unwrap_or_default()
    );
    let mut report = match fetch_report(&reports.gateway.cluster, &path, REPORT_TIMEOUT).await? {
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
        if role == UserRole::Look {
            group.hide_keys();
        }
        for letter in dead
            .iter_mut()
            .flatten()
            .filter(|_| role == UserRole::Look || !is_single)
        {
            (letter.error, letter.key, letter.preview) = Default::default();
        }
        let open = group
            .open_letters
            .or(dead.as_ref().map(|letters| letters.len() as u64));
        let of_line = group
            .summary
            .plain_progress(open.unwrap_or(group.summary.dead_letters));
        match &group.summary.progress {
            Some(_) if is_single => reports.gateway.trends.record_progress(&group.summary),
            Some(_) => {}
            None => group.summary.progress = Some(of_line.into()),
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
    let counts: BTreeMap<_, _> = lines
        .iter()
        .map(|line| (line.group.clone(), line.counts))
        .collect();
    let mut lines: Vec<_> = lines.into_iter().map(Into::into).collect();
    keep_most_lagging(&mut lines);
    let details = client.topic(topic).await?.unwrap_or_default();
    let groups = lines.into_iter().map(|summary| GroupReport {
        undelivered_from: summary.next_offset + summary.outstanding,
        dead_topic: dead_letter_topic(topic, &summary.group),
        counts: counts[&summary.group],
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

#[derive(Default, JsonSchema)]
pub(super) struct GroupFilter {
    /// A part of the name of a group or its topic.
    filter: String,
}

from_params!(GroupFilter {
    filter: text_that(super::SHORT_TEXT_RULE).unwrap_or_default(),
});

pub(super) fn no_report() -> ApiError {
    ServiceError::Unavailable(
        "No node gives this report: none runs, or the gateway’s user lacks the right.".to_owned(),
    )
    .into()
}

pub(super) async fn list(
    State(reports): State<Reports>,
    QueryOf(query): QueryOf<GroupFilter>,
) -> Result<Json<GroupList>, ApiError> {
    let path = format!("/group-list?filter={}", percent_encode(&query.filter));
    let _turn = reports.scans.acquire().await;
    if let Some((list, _)) = reports.group_lists.get(&path) {
        return Ok(Json(list));
    }
    let list: GroupList = fetch_report(&reports.gateway.cluster, &path, super::SCAN_TIMEOUT)
        .await?
        .ok_or_else(no_report)?;
    reports.group_lists.put(
        path,
        list.clone(),
        Duration::from_micros(list.count * 4 * super::CACHE_US_PER_TOPIC),
    );
    Ok(Json(list))
}

#[derive(JsonSchema)]
pub(super) struct LifeQuery {
    /// The offset of the message.
    offset: u64,
}

from_params!(LifeQuery {
    offset: required_number(),
});

pub(super) async fn life(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    QueryOf(LifeQuery { offset }): QueryOf<LifeQuery>,
) -> Result<Json<Life>, ApiError> {
    check_topic(&topic)?;
    fetch_report(
        &gateway.cluster,
        &format!("/life?topic={}&offset={offset}", percent_encode(&topic)),
        REPORT_TIMEOUT,
    )
    .await?
    .map(Json)
    .ok_or_else(no_report)
}
