//! Describes the topics and their consumer groups.

use std::{ops::Bound, sync::Arc};

use parking_lot::Mutex;
use wiber_protocol::{
    group_report::{
        DeferredGroup, GroupList, GroupSummary, ListedGroup, MAX_REPORTED_GROUPS, RecordTime, TopicGroups,
        keep_most_lagging,
    },
    jobs::QUEUE_GROUP,
    line::GroupDetails,
    overview::{Overview, OverviewQuery, Scan, TopicFacts},
    queue_list::{QueueList, QueueQuery, QueueRow},
};
use wiber_state::{Consumer, Key, State, Topic};

use super::Broker;
use crate::{platform::pauses::yield_if_slice_used, read::topics::NAMES_PER_LOCK, replica::Replica};

/// Maximum number of records that one report reads to find their publish times. Further records appear without a time.
const MAX_PUBLISH_TIME_READS: usize = 16;

fn count_open_letters(line: &mut GroupDetails, key: &Key, state: &State) {
    line.dead_letters = match state.consumers.get(key) {
        Some(consumer) => consumer.open_letter_count(key, &state.topics),
        None => line
            .dead_letters
            .min(state.topics.get(&key.dead_topic()).map_or(0, Topic::records)),
    };
}

impl Broker {
    /// Returns a summary of each group of `topic`, or of all topics. The callback `adjust` can modify each `GroupDetails`.
    async fn group_summaries(
        &self,
        replica: &Replica,
        topic: Option<&str>,
        adjust: fn(&mut GroupDetails, &Key, &State),
    ) -> Vec<GroupSummary> {
        let (findings, summaries) = (self.troubles.lock().clone(), Mutex::new(Vec::new()));
        let summarise = |line: &mut GroupDetails, key: &Key, state: &State| {
            adjust(line, key, state);
            let consumer = state.consumers.get(key);
            summaries.lock().push(GroupSummary {
                paused: consumer
                    .is_some_and(|consumer| consumer.is_paused(replica.deliveries.clock_ms(state.clock_ms))),
                // Always send `progress` for a group with sleeping jobs. Without it, clients would use the group's lag,
                // which counts sleeping jobs as waiting. Send default values until the real ones are computed.
                progress: findings.progress(line).or_else(|| {
                    consumer
                        .filter(|of| of.sleeping_count() > 0)
                        .map(|_| Box::default())
                }),
                line: line.clone(),
            });
        };
        let is_requested = |name: &str| topic.is_none_or(|topic| name == topic);
        self.adjusted_group_lines(replica, topic.unwrap_or_default(), is_requested, summarise)
            .await;
        summaries.into_inner()
    }

    /// Lists the groups whose name or topic contains `filter`.
    pub(crate) async fn group_list(&self, replica: &Replica, filter: &str) -> GroupList {
        let mut list = GroupList::default();
        let rank = |group: &ListedGroup| group.summary.progress().rank();
        for summary in self.group_summaries(replica, None, count_open_letters).await {
            let (parked_keys, deferred_until_ms) = {
                let (state, key) = (
                    replica.state.read(),
                    Key::from_listed_name(summary.topic.as_str(), &summary.group),
                );
                let parked_keys = state.consumers.get(&key).map_or(0, Consumer::parked_count);
                (parked_keys, replica.deferred_until_ms(&state, &key))
            };
            let group = ListedGroup {
                parked_keys,
                records_per_s: replica.rates.rates_of([summary.topic.as_str()])[0].records_per_s,
                summary,
            };
            list.count += 1;
            list.trouble_count += u64::from(group.summary.is_in_trouble());
            if group.summary.topic.contains(filter) || group.summary.group.contains(filter) {
                list.matching += 1;
                if let Some(until_ms) =
                    deferred_until_ms.filter(|_| list.deferred.len() < MAX_REPORTED_GROUPS)
                {
                    let (topic, group) = (group.summary.topic.clone(), group.summary.group.clone());
                    list.deferred.push(DeferredGroup {
                        topic,
                        group,
                        until_ms,
                    });
                }
                list.groups.insert(
                    list.groups.partition_point(|other| rank(other) >= rank(&group)),
                    group,
                );
                list.groups.truncate(MAX_REPORTED_GROUPS);
            }
            yield_if_slice_used().await;
        }
        list
    }

    /// Lists the queues that match `query`, in ranked order.
    pub(crate) async fn queue_list(&self, replica: &Replica, query: &QueueQuery) -> QueueList {
        let mut list = QueueList {
            has_records: true,
            ..QueueList::default()
        };
        let findings = self.troubles.lock().clone();
        for queue in replica.queues("", usize::MAX, |_| true).await {
            let line = GroupDetails {
                topic: queue.name.clone(),
                group: QUEUE_GROUP.to_owned(),
                ..GroupDetails::default()
            };
            list.add(
                QueueRow::new(queue, findings.progress(&line).map(|known| *known)),
                query,
            );
            yield_if_slice_used().await;
        }
        list.finish(query);
        list
    }

    /// Ranks and searches all topics.
    pub(crate) async fn overview(&self, replica: &Replica, query: OverviewQuery) -> Overview {
        let groups = self.group_summaries(replica, None, count_open_letters).await;
        let (mut scan, mut after) = (Scan::new(query, groups), None);
        while let Some(last) = scan_next_topics(replica, &mut scan, after.as_deref()) {
            after = Some(last);
            tokio::task::yield_now().await;
        }
        Overview {
            max_topics: Some(replica.log_format.limits().topics.max),
            ..scan.finish()
        }
    }

    /// Describes the groups of a topic. If `group` is given, describes only that group, and includes its members and
    /// events.
    pub(crate) async fn topic_groups(
        &self,
        replica: &Replica,
        topic: &str,
        group: Option<&str>,
    ) -> TopicGroups {
        let mut lines = self.group_summaries(replica, Some(topic), |_, _, _| {}).await;
        let group_count = lines.len() as u64;
        lines.retain(|line| group.is_none_or(|name| name == line.group));
        keep_most_lagging(&mut lines);
        let mut groups = Vec::new();
        for line in lines {
            if let Some(mut report) = replica.consumer_report(line) {
                if group.is_none() {
                    (report.members, report.events) = (Vec::new(), Vec::new());
                }
                groups.push(report);
            }
        }
        let (log_start_offset, high_watermark, nats_subjects) = {
            let state = replica.state.read();
            let offsets = state.topics.offsets(topic);
            let subjects = state.streams.get(topic).map(|stream| &stream.definition.subjects);
            let subjects = subjects.map(|all| all.iter().map(ToString::to_string).collect());
            (offsets.log_start_offset, offsets.high_watermark, subjects)
        };
        let mut report = TopicGroups {
            at_ms: replica.cluster_clock.moment().corrected_us / 1_000,
            is_detailed: true,
            log_start_offset,
            high_watermark,
            records_per_s: replica.rates.rates_of([topic])[0].records_per_s,
            delayed: replica.state.read().delayed.count_in(topic),
            nats_subjects,
            times: Vec::new(),
            group_count,
            groups,
        };
        for offset in publish_time_offsets(&report) {
            // If the record at `offset` is deleted, `fetch` returns the next record. Use that record's time only if a
            // group is about to read `offset`: it is then the group's oldest unfinished record.
            let is_position = report
                .groups
                .iter()
                .any(|group| group.summary.next_offset.max(log_start_offset) == offset);
            match replica.fetch(topic, offset, 1, 1).await {
                Ok(page) => report.times.extend(
                    page.first()
                        .filter(|found| is_position || found.offset == offset)
                        .map(|found| RecordTime {
                            offset,
                            at_ms: found.record.corrected_us / 1_000,
                        }),
                ),
                Err(error) => {
                    tracing::debug!(target: "admin", "cannot read the time of offset {offset} of {topic}: {error}");
                }
            }
        }
        report
    }
}

/// Adds the next `NAMES_PER_LOCK` topics to `scan`. Returns the last topic's name, or `None` if no topics were left.
fn scan_next_topics(replica: &Replica, scan: &mut Scan, after: Option<&str>) -> Option<Arc<str>> {
    let state = replica.state.read();
    let start = after.map_or(Bound::Unbounded, Bound::Excluded);
    let topics: Vec<_> = state.topics.starting_at(start).take(NAMES_PER_LOCK).collect();
    let rates = replica.rates.rates_of(topics.iter().map(|&(name, _)| &**name));
    for (&(name, topic), rate) in topics.iter().zip(rates).filter(|((_, topic), _)| topic.exists()) {
        let facts = TopicFacts {
            name,
            records: topic.records(),
            bytes: topic.bytes(),
            records_per_s: rate.records_per_s,
            last_log_index: topic.last_log_index,
            settings: topic.settings(),
        };
        scan.add(facts, &|| state.topic_details(name, topic, rate));
    }
    topics.last().map(|&(name, _)| name.clone())
}

/// Returns the offsets whose publish times go into [`TopicGroups::times`]. These are the topic's start, each group's
/// position, and samples at distances of 1, 10, 100, … from the topic's end.
fn publish_time_offsets(report: &TopicGroups) -> Vec<u64> {
    if report.groups.is_empty() {
        return Vec::new();
    }
    let (start, end) = (report.log_start_offset, report.high_watermark + 1);
    let round = (0..=end.ilog10()).map(|power| end - 10_u64.pow(power));
    let mut open: Vec<_> = report
        .groups
        .iter()
        .map(|group| group.summary.next_offset)
        .collect();
    open.sort_unstable();
    open.dedup();
    round
        .chain([start])
        .chain(open)
        .filter(|offset| (start..end).contains(offset))
        .take(MAX_PUBLISH_TIME_READS)
        .collect()
}
