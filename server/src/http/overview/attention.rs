//! The route `/api/attention`: what needs a person, in sentences.

use std::{collections::BTreeSet, time::Duration};

use axum::{Json, extract::State};
use wiber_api::{
    console::{Attention, AttentionItem, troubles},
    view::NodeView,
    words::{bytes, counted, duration, encoded, list},
};
use wiber_protocol::{
    overview::OverviewQuery,
    status::{FAILING_SCHEDULES, Filling, LOW_MEMORY},
};

use super::{Reports, groups, overview};
use crate::{
    request::{ApiError, NoParams, QueryOf},
    sample::Sample,
};

/// A cluster with more topics is in real use, and is offered no sample traffic.
const FEW_TOPICS: u64 = 2;
/// An overview lists at least this many full topics.
const FULL_TOPICS_LISTED: u64 = 25;
/// The Cluster page must not wait for a leader that hangs.
const SCAN_TIMEOUT: Duration = Duration::from_secs(1);

fn of_node(node: &NodeView) -> Vec<String> {
    let id = &node.id;
    let mut texts = Vec::from_iter(node.repair.as_ref().map(|_| format!("{id} is repairing its log")));
    let Some(status) = node.status.as_ref().filter(|_| node.live) else {
        return texts;
    };
    let storage = &status.storage;
    texts.extend(storage.is_hung.then(|| format!("{id}’s disk hangs")));
    texts.extend(storage.damage.as_ref().map(|_| format!("{id}’s log is damaged")));
    let of_files = status.warnings.iter().filter_map(|warning| {
        let fact = warning.strip_prefix("this node's ")?.split(';').next()?;
        (fact.contains("certificate ") || fact.starts_with("cluster.yaml ")).then_some(fact)
    });
    texts.extend(of_files.map(|fact| format!("{id}’s {fact}")));
    let lacks_memory = status
        .warnings
        .iter()
        .any(|warning| warning.starts_with(LOW_MEMORY));
    texts.extend(lacks_memory.then(|| format!("{id} is short of memory")));
    let of_schedules = status
        .warnings
        .iter()
        .filter(|warning| warning.starts_with(FAILING_SCHEDULES));
    texts.extend(of_schedules.cloned());
    texts.extend((storage.repairs > 0).then(|| {
        format!(
            "{id} has repaired {}: check its disk",
            counted(storage.repairs, "damaged place", "damaged places")
        )
    }));
    texts
}

fn full_disks(nodes: &[NodeView]) -> Option<(&NodeView, String)> {
    let is_full =
        |node: &&NodeView| node.live && node.status.as_ref().is_some_and(|status| status.storage.is_full);
    let full: Vec<_> = nodes.iter().filter(is_full).collect();
    let names: Vec<_> = full.iter().map(|node| node.id.clone()).collect();
    let first = full.first()?;
    let topic = first.status.as_ref()?.storage.filling.as_ref().map(largest_topic);
    let text = format!(
        "the disk is full on {}{}",
        list(&names),
        topic.unwrap_or_default()
    );
    Some((first, text))
}

/// Returns the size of the node's disk and a sentence, if that disk is filling.
fn filling_disk(node: &NodeView) -> Option<(u64, String)> {
    let status = node
        .status
        .as_ref()
        .filter(|status| node.live && !status.storage.is_full)?;
    let (disk, filling) = (status.storage.disk?, status.storage.filling.as_ref()?);
    let forecast = disk
        .full_in_s
        .map(|seconds| format!(" and will be full in {}", duration(seconds * 1_000)));
    let text = format!(
        "{}’s disk has {} free{}{}",
        node.id,
        bytes(disk.free_bytes),
        forecast.unwrap_or_default(),
        largest_topic(filling)
    );
    Some((disk.size_bytes, text))
}

fn largest_topic(filling: &Filling) -> String {
    let largest = filling.largest_topics.first();
    largest.map_or_else(String::new, |topic| {
        format!(
            "; the largest topic is {} with {}",
            topic.name,
            bytes(topic.bytes)
        )
    })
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
    // Both reports have the worst first, and end at their limits.
    let listed = full.clone().count() as u64;
    let is_cut = listed >= FULL_TOPICS_LISTED && topics.trouble_count > listed;
    let more_topics = is_cut.then(|| AttentionItem {
        text: format!(
            "{} full or in trouble",
            counted(topics.trouble_count - listed, "more topic is", "more topics are")
        ),
        path: "/topics".to_owned(),
    });
    let unlisted = list.trouble_count.saturating_sub(list.groups.len() as u64);
    let more_groups = (unlisted > 0).then(|| AttentionItem {
        text: format!(
            "{} in trouble",
            counted(unlisted, "more group is", "more groups are")
        ),
        path: "/groups".to_owned(),
    });
    let has_sample = Sample::exists(reports.gateway.messages.running_client()?)
        .await
        .is_ok_and(|exists| exists);
    Ok(Attention {
        items: full
            .chain(more_topics)
            .chain(troubled)
            .chain(more_groups)
            .collect(),
        is_empty: topics.all.topics == 0,
        has_sample,
        can_start_sample: !reports.gateway.sample.is_running()
            && (has_sample || topics.all.topics <= FEW_TOPICS),
    })
}

pub(super) async fn report(State(reports): State<Reports>, _: QueryOf<NoParams>) -> Json<Attention> {
    let nodes = reports.gateway.cluster.view().nodes;
    let notices = reports.gateway.notices.warnings();
    let mut attention = Attention::default();
    if nodes
        .iter()
        .any(|node| node.live && node.status.as_ref().is_some_and(|status| status.leader.is_some()))
    {
        // A slow scan goes on in its task, so that the next request finds the result.
        let scan = reports.attention_tasks.clone().try_acquire_owned().map(|turn| {
            tokio::spawn(async move {
                let _turn = turn;
                of_topics(reports).await
            })
        });
        match tokio::time::timeout(SCAN_TIMEOUT, async { scan.ok()?.await.ok()?.ok() }).await {
            Ok(Some(known)) => attention = known,
            _ => attention.items.push(AttentionItem {
                text: "the state of topics and groups is not known".to_owned(),
                path: "/groups".to_owned(),
            }),
        }
    }
    let item = |node: &NodeView, text| AttentionItem {
        text,
        path: format!("/nodes/{}", encoded(&node.id)),
    };
    let of_nodes = nodes
        .iter()
        .flat_map(|node| of_node(node).into_iter().map(move |text| item(node, text)));
    let full = full_disks(&nodes).map(|(node, text)| item(node, text));
    let of_gateway = notices.iter().map(|warning| AttentionItem {
        text: warning.split(';').next().unwrap_or(warning).to_owned(),
        path: "/".to_owned(),
    });
    attention
        .items
        .splice(..0, full.into_iter().chain(of_gateway).chain(of_nodes));
    // Nodes on one machine usually share a disk.
    let full = nodes.iter().filter(|node| node.live).filter_map(|node| {
        let storage = &node.status.as_ref()?.storage;
        storage.is_full.then_some((&node.host, storage.disk?.size_bytes))
    });
    let mut disks: BTreeSet<_> = full.collect();
    attention.items.extend(nodes.iter().filter_map(|node| {
        let (size, text) = filling_disk(node)?;
        disks.insert((&node.host, size)).then(|| item(node, text))
    }));
    Json(attention)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_named_if_its_node_finds_it_filling() {
        use wiber_protocol::status::{DiskStatus, TopicSize};
        let mut node = wiber_api::fixture::live("n1", wiber_protocol::status::Role::Leader, 1);
        node.status.as_mut().unwrap().storage.disk = Some(DiskStatus {
            size_bytes: 1_000,
            free_bytes: 40,
            full_in_s: Some(60),
        });
        assert_eq!(filling_disk(&node), None);
        node.status.as_mut().unwrap().storage.filling = Some(Filling {
            room_bytes: 40,
            largest_topics: vec![TopicSize {
                name: "logs".to_owned(),
                bytes: 900,
            }],
        });
        let (_, text) = filling_disk(&node).unwrap();
        assert!(
            text.contains("will be full in") && text.contains("topic is logs"),
            "{text}"
        );
    }

    #[test]
    fn an_expiring_certificate_and_a_repair_are_named() {
        let mut node = wiber_api::fixture::live("n1", wiber_protocol::status::Role::Leader, 1);
        assert_eq!(of_node(&node), [""; 0]);
        let status = node.status.as_mut().unwrap();
        (status.storage.repairs, status.storage.is_hung) = (2, true);
        status
            .warnings
            .push("this node's certificate expires within 3 days; renew it".to_owned());
        status
            .warnings
            .push("this node's cluster.yaml differs in network; use the same file".to_owned());
        assert_eq!(
            of_node(&node).join(", ").replace('\u{a0}', " "),
            "n1’s disk hangs, n1’s certificate expires within 3 days, n1’s cluster.yaml differs in network, n1 has repaired 2 damaged places: check its disk"
        );
    }
}
