//! The route `/api/attention`: what needs a person, in sentences.

use std::time::Duration;

use axum::{Json, extract::State};
use wiber_api::{
    console::{Attention, AttentionItem, troubles},
    view::NodeView,
    words::{counted, duration, encoded},
};
use wiber_protocol::overview::OverviewQuery;

use super::{Reports, groups, overview};
use crate::{
    request::{ApiError, NoParams, QueryOf},
    sample::Sample,
};

/// A disk is named if it will be full within this time.
const FORECAST_S: u64 = 86_400;
/// A cluster with more topics is in real use, and is offered no sample traffic.
const FEW_TOPICS: u64 = 2;
/// The Cluster page must not wait for a leader that hangs.
const PATIENCE: Duration = Duration::from_secs(1);

fn of_node(node: &NodeView) -> Vec<String> {
    let id = &node.id;
    let mut texts = Vec::from_iter(node.repair.as_ref().map(|_| format!("{id} is repairing its log")));
    let Some(status) = node.status.as_ref().filter(|_| node.live) else {
        return texts;
    };
    let storage = &status.storage;
    texts.extend(storage.damage.as_ref().map(|_| format!("{id}’s log is damaged")));
    match storage.disk.and_then(|disk| disk.full_in_s) {
        seconds if storage.is_full || seconds == Some(0) => texts.push(format!("{id}’s disk is full")),
        Some(seconds @ ..FORECAST_S) => {
            texts.push(format!("{id}’s disk is full in {}", duration(seconds * 1_000)));
        }
        _ => {}
    }
    let expiries = status.warnings.iter().filter_map(|warning| {
        warning
            .strip_prefix("this node's certificate ")?
            .split(';')
            .next()
    });
    texts.extend(expiries.map(|when| format!("{id}’s certificate {when}")));
    texts.extend((storage.repairs > 0).then(|| {
        format!(
            "{id} has repaired {}: check its disk",
            counted(storage.repairs, "damaged place", "damaged places")
        )
    }));
    texts
}

async fn of_topics(reports: Reports) -> Result<Attention, ApiError> {
    let Json(topics) = overview(State(reports.clone()), QueryOf(OverviewQuery::default())).await?;
    let Json(list) = groups::list(State(reports.clone()), QueryOf(groups::GroupFilter::default())).await?;
    let full = topics
        .families
        .iter()
        .flat_map(|family| &family.rows)
        .filter(|row| row.is_full)
        .map(|row| AttentionItem {
            text: format!("{} is full", row.details.topic),
            path: format!("/topics/{}", encoded(&row.details.topic)),
        });
    let troubled = list
        .groups
        .iter()
        .filter(|group| group.is_in_trouble())
        .map(|listed| {
            let (topic, group) = (&listed.summary.topic, &listed.summary.group);
            AttentionItem {
                text: format!("{group} on {topic} has {}", troubles(listed)),
                path: format!("/topics/{}/groups/{}", encoded(topic), encoded(group)),
            }
        });
    let has_sample = Sample::exists(reports.gateway.messages.running_client()?)
        .await
        .is_ok_and(|exists| exists);
    Ok(Attention {
        items: full.chain(troubled).collect(),
        is_empty: topics.all.topics == 0,
        has_sample,
        can_start_sample: !reports.gateway.sample.is_running()
            && (has_sample || topics.all.topics <= FEW_TOPICS),
    })
}

pub(super) async fn report(State(reports): State<Reports>, _: QueryOf<NoParams>) -> Json<Attention> {
    let nodes = reports.gateway.cluster.view().nodes;
    let mut attention = Attention::default();
    if nodes
        .iter()
        .any(|node| node.live && node.status.as_ref().is_some_and(|status| status.leader.is_some()))
    {
        // A slow scan goes on in its task, so that the next request finds the result.
        let scan = reports.attending.clone().try_acquire_owned().map(|turn| {
            tokio::spawn(async move {
                let _turn = turn;
                of_topics(reports).await
            })
        });
        match tokio::time::timeout(PATIENCE, async { scan.ok()?.await.ok()?.ok() }).await {
            Ok(Some(known)) => attention = known,
            _ => attention.items.push(AttentionItem {
                text: "the state of topics and groups is not known".to_owned(),
                path: "/groups".to_owned(),
            }),
        }
    }
    let of_nodes = nodes.iter().flat_map(|node| {
        of_node(node).into_iter().map(|text| AttentionItem {
            text,
            path: format!("/nodes/{}", encoded(&node.id)),
        })
    });
    attention.items.splice(..0, of_nodes);
    Json(attention)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_an_expiring_certificate_and_a_repair_are_named() {
        let mut node = wiber_api::fixture::live("n1", wiber_protocol::status::Role::Leader, 1);
        assert_eq!(of_node(&node), [""; 0]);
        let status = node.status.as_mut().unwrap();
        (status.storage.is_full, status.storage.repairs) = (true, 2);
        status
            .warnings
            .push("this node's certificate expires within 3 days; renew it".to_owned());
        assert_eq!(
            of_node(&node).join(", ").replace('\u{a0}', " "),
            "n1’s disk is full, n1’s certificate expires within 3 days, n1 has repaired 2 damaged places: check its disk"
        );
    }
}
