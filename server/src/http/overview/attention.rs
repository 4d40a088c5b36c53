//! The route `/api/attention`, which describes the problems that need an operator's attention.

use std::{collections::BTreeSet, time::Duration};

use axum::{Json, extract::State};
use tokio::time::{Instant, timeout};
use wiber_api::{
    attention::{Attention, AttentionItem, JobIds, outage_reason, user_outage_items},
    bidi::isolate_bidi,
    node_state::ClusterSummary,
    view::{NodeView, is_unstarted},
    words::{bytes, count_with_noun, duration, join_with_and, percent_encode},
};
use wiber_protocol::{
    group_report::GroupList,
    jobs::QUEUE_GROUP,
    overview::OverviewQuery,
    progress::Harm,
    queue_list::{QueueQuery, QueueTotals},
    status::{FAILING_SCHEDULES, Filling, LOW_MEMORY},
};

use super::{Reports, groups, overview, queues};
use crate::{
    app_figures::AppFigures,
    request::{ApiError, NoParams, QueryOf},
    sample::{Shop, Talk},
};

/// The dashboard offers to generate sample traffic only if the cluster has at most this many topics. A cluster with
/// more is in real use.
const MAX_TOPICS_FOR_SAMPLE: u64 = 2;
/// How long a request waits for the scan of topics and groups, so that a hanging leader does not block the Cluster
/// page.
const SCAN_TIMEOUT: Duration = Duration::from_secs(1);

fn node_problems(node: &NodeView) -> Vec<String> {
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
    if status.short_of_memory.contains(id) {
        texts.push(format!(
            "{id} is short of memory, so new topics and conversations are refused"
        ));
    } else if lacks_memory {
        texts.push(format!("{id} is low on memory"));
    }
    let of_schedules = status
        .warnings
        .iter()
        .filter(|warning| warning.starts_with(FAILING_SCHEDULES));
    texts.extend(of_schedules.map(|warning| isolated_words(warning)));
    texts.extend((storage.repairs > 0).then(|| {
        format!(
            "{id} has repaired {}: check its disk",
            count_with_noun(storage.repairs, "damaged place", "damaged places")
        )
    }));
    texts
}

/// Wraps each word in Unicode bidi isolates, so that a right-to-left name cannot reorder the sentence around it.
/// Wrapping word by word is enough, because names contain no spaces.
fn isolated_words(sentence: &str) -> String {
    sentence
        .split(' ')
        .map(isolate_bidi)
        .collect::<Vec<_>>()
        .join(" ")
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
        join_with_and(&names),
        topic.unwrap_or_default()
    );
    Some((first, text))
}

/// If the node's disk is filling up but not yet full, returns the disk's size in bytes and a warning text.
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
            isolate_bidi(&topic.name),
            bytes(topic.bytes)
        )
    })
}

/// Counts the jobs in the queue of `--app-reports` that have not ended, or are dead.
async fn count_open_reports(reports: &Reports) -> Result<u64, ApiError> {
    let Some(name) = (reports.gateway.app_figures.as_ref()).and_then(|figures| figures.reports.clone())
    else {
        return Ok(0);
    };
    let query = QueueQuery {
        filter: name.clone(),
        ..QueueQuery::default()
    };
    let Json(list) = queues::list(State(reports.clone()), QueryOf(query)).await?;
    let counts = list
        .queues
        .iter()
        .find(|queue| queue.name == name)
        .map(|queue| queue.counts);
    Ok(counts.map_or(0, |of| {
        of.delayed + of.waiting + of.running + of.retrying + of.sleeping + of.dead
    }))
}

/// Takes the queue of `--app-reports` off the list if its only trouble is that it has no worker, because people can handle
/// reports on the dashboard. Returns whether it did.
fn excuse_waiting_reports(list: &mut GroupList, reports: &Reports) -> bool {
    let name = (reports.gateway.app_figures.as_ref()).and_then(|figures| figures.reports.as_ref());
    let place = list.groups.iter().position(|group| {
        let of = &group.summary;
        Some(&of.topic) == name && of.group == QUEUE_GROUP && of.progress().harms == [Harm::NoWorker]
    });
    let Some(place) = place else { return false };
    list.groups.remove(place);
    list.trouble_count = list.trouble_count.saturating_sub(1);
    true
}

async fn scan_topic_problems(reports: Reports) -> Result<Attention, ApiError> {
    let client = reports.gateway.messages.running_client()?;
    let (topics, list, queues, has_sample, has_sample_chat, open_reports) = tokio::join!(
        Box::pin(overview(
            State(reports.clone()),
            QueryOf(OverviewQuery::default())
        )),
        Box::pin(groups::list(
            State(reports.clone()),
            QueryOf(groups::GroupFilter::default())
        )),
        Box::pin(queues::list(
            State(reports.clone()),
            QueryOf(QueueQuery::default())
        )),
        Box::pin(Shop::exists(client)),
        Box::pin(Talk::exists(client)),
        Box::pin(count_open_reports(&reports)),
    );
    let (Json(topics), Json(mut list), has_sample) = (topics?, list?, has_sample.is_ok_and(|exists| exists));
    let has_sample_chat = has_sample_chat.is_ok_and(|exists| exists);
    let is_for_trying = has_sample || topics.all.topics <= MAX_TOPICS_FOR_SAMPLE + u64::from(has_sample_chat);
    let excused = u64::from(excuse_waiting_reports(&mut list, &reports));
    let sample = &reports.gateway.sample;
    let attention = Attention {
        // Ignore an error here, because the oldest node versions do not support queues.
        queues: queues.ok().map(|list| QueueTotals {
            trouble_count: list.all.trouble_count.saturating_sub(excused),
            ..list.all
        }),
        has_sample,
        can_start_sample: !sample.shop.is_running() && is_for_trying,
        has_sample_chat,
        can_start_sample_chat: !sample.talk.is_running() && (has_sample_chat || is_for_trying),
        open_reports: open_reports.unwrap_or(0),
        ..Attention::from_reports(&topics, &list, &JobIds::new())
    };
    *reports.last_attention.lock() = Some((attention.clone(), Instant::now()));
    Ok(attention)
}

/// Returns the current problems of the topics and groups, or the last known problems if they cannot be scanned now.
async fn latest_topic_problems(reports: Reports, is_out: bool) -> Attention {
    let last = reports.last_attention.lock().clone();
    // During an outage, keep the last result instead of scanning again. No group makes progress in an outage, so a new
    // scan would report a problem for every group.
    if !(is_out && last.is_some()) && reports.gateway.cluster.view().nodes.iter().any(|node| node.live) {
        // Scan in a separate task, which keeps running after the timeout below. The next request then finds the result
        // of a slow scan.
        let scan = reports.attention_tasks.clone().try_acquire_owned().map(|turn| {
            tokio::spawn(async move {
                let _turn = turn;
                scan_topic_problems(reports).await
            })
        });
        if let Ok(Some(known)) = timeout(SCAN_TIMEOUT, async { scan.ok()?.await.ok()?.ok() }).await {
            return known;
        }
    }
    let Some((last, at)) = last else {
        let unknown =
            (!is_out).then(|| AttentionItem::new("the state of topics and groups is not known", "/groups"));
        return Attention {
            count: unknown.iter().len() as u64,
            items: Vec::from_iter(unknown),
            ..Attention::default()
        };
    };
    let age_ms = Some(at.elapsed().as_millis().try_into().unwrap_or(u64::MAX));
    Attention {
        age_ms,
        is_empty: false,
        can_start_sample: false,
        can_start_sample_chat: false,
        ..last
    }
}

pub(super) async fn report(State(reports): State<Reports>, _: QueryOf<NoParams>) -> Json<Attention> {
    let (nodes, notices) = (
        reports.gateway.cluster.view().nodes,
        reports.gateway.notices.warnings(),
    );
    let verdict = ClusterSummary::of_nodes(&nodes).verdict;
    let outage = outage_reason(&verdict).map(|text| AttentionItem::new(text, "/"));
    let own_outages = reports
        .gateway
        .app_figures
        .as_ref()
        .filter(|_| !is_unstarted(&nodes))
        .map(|figures| figures.health.lock().outages.clone());
    let statuses = nodes
        .iter()
        .filter(|node| node.live)
        .filter_map(|node| node.status.as_ref());
    let of_users = user_outage_items(statuses, &own_outages.unwrap_or_default());
    let is_sample_solved = reports.gateway.sample.shop.is_solved();
    let chat = reports
        .gateway
        .app_figures
        .as_deref()
        .map(AppFigures::chat_health);
    let mut attention = Attention {
        is_sample_solved,
        chat,
        ..latest_topic_problems(reports, outage.is_some()).await
    };
    let outage = outage.filter(|_| !is_unstarted(&nodes));
    let of_topics = attention.items.len();
    let item = |node: &NodeView, text: String| {
        AttentionItem::new(text, format!("/nodes/{}", percent_encode(&node.id)))
    };
    let of_nodes = nodes
        .iter()
        .flat_map(|node| node_problems(node).into_iter().map(move |text| item(node, text)));
    let full = full_disks(&nodes).map(|(node, text)| item(node, text));
    let of_gateway = notices
        .iter()
        .map(|warning| AttentionItem::new(warning.split(';').next().unwrap_or(warning), "/"));
    attention.items.splice(
        ..0,
        outage
            .into_iter()
            .chain(full)
            .chain(of_users)
            .chain(of_gateway)
            .chain(of_nodes),
    );
    // Report each disk only once, identified by host and size, because nodes on one machine usually share a disk.
    let full = nodes.iter().filter(|node| node.live).filter_map(|node| {
        let storage = &node.status.as_ref()?.storage;
        storage.is_full.then_some((&node.host, storage.disk?.size_bytes))
    });
    let mut disks: BTreeSet<_> = full.collect();
    attention.items.extend(nodes.iter().filter_map(|node| {
        let (size, text) = filling_disk(node)?;
        disks.insert((&node.host, size)).then(|| item(node, text))
    }));
    attention.count += (attention.items.len() - of_topics) as u64;
    Json(attention)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_named_if_its_node_finds_it_filling() {
        use wiber_protocol::status::{DiskStatus, TopicSize};
        let mut node = wiber_api::fixture::live_node("n1", wiber_protocol::status::Role::Leader, 1);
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
        let mut node = wiber_api::fixture::live_node("n1", wiber_protocol::status::Role::Leader, 1);
        assert_eq!(node_problems(&node), [""; 0]);
        let status = node.status.as_mut().unwrap();
        (status.storage.repairs, status.storage.is_hung) = (2, true);
        status
            .warnings
            .push("this node's certificate expires within 3 days; renew it".to_owned());
        status
            .warnings
            .push("this node's cluster.yaml differs in network; use the same file".to_owned());
        assert_eq!(
            node_problems(&node).join(", ").replace('\u{a0}', " "),
            "n1’s disk hangs, n1’s certificate expires within 3 days, n1’s cluster.yaml differs in network, n1 has repaired 2 damaged places: check its disk"
        );
    }
}
