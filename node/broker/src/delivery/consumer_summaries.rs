//! Describes the replicated consumers as consumer groups, for listings, metrics and the dashboard.
//!
//! The lag of a consumer with a filter needs a search. So a task on every node keeps a summary of all consumers, and
//! the listings read that summary.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};
use wiber_protocol::{
    group_report::{GroupReport, NatsConsumer, nats_consumer, nats_group},
    line::GroupLine,
    rpc::{GRANTS_FRAMES, Request, Response},
    stream_op::AckPolicy,
};
use wiber_state::{Consumer, Selector, Topic};

use crate::replica::{Replica, leader::Leader};

/// The shortest pause between two summaries.
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause. Without this limit, suspending the process during a summary would cause a very long pause.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// Within these limits, the pause is this many times as long as the last summary took.
const PAUSE_FACTOR: u32 = 20;
/// Maximum number of ranges of pending messages in the report of a consumer.
const MAX_RANGES: usize = 1_024;

/// The name of a stream, and the name of one of its consumers.
type Key = (Arc<str>, Arc<str>);

/// The messages that a consumer has never delivered.
#[derive(Clone, Copy, Default)]
struct Backlog {
    /// The consumer's revision.
    revision: u64,
    /// The offset of the first message, or the end of the stream.
    first: u64,
    count: u64,
    /// The high watermark and the number of records of the stream at the time of the count.
    stream: (u64, u64),
}

/// Keeps [`Replica::nats_consumers`] up to date. Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    let (mut applied, mut backlogs) = (replica.watermarks.applied(), BTreeMap::new());
    loop {
        applied.mark_unchanged();
        let (began, before, mut lines) = (Instant::now(), std::mem::take(&mut backlogs), Vec::new());
        for key in consumer_names(&replica) {
            let known = before.get(&key).copied().unwrap_or_default();
            if let Some((line, backlog)) = summarise(&replica, &key, known).await {
                lines.push((line, backlog.first));
                backlogs.insert(key, backlog);
            }
        }
        *replica.nats_consumers.lock() = lines;
        sleep((began.elapsed() * PAUSE_FACTOR).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)).await;
        if applied.changed().await.is_err() {
            return;
        }
    }
}

fn consumer_names(replica: &Replica) -> Vec<Key> {
    let state = replica.state.read();
    let all = state.streams.iter();
    all.flat_map(|(stream, of)| {
        of.consumers
            .keys()
            .map(move |name| (stream.clone(), name.clone()))
    })
    .collect()
}

/// Describes a consumer and counts its backlog. Returns `None` if the consumer is deleted. Reuses `known` if neither the
/// stream nor the consumer has changed.
async fn summarise(replica: &Replica, key: &Key, known: Backlog) -> Option<(GroupLine, Backlog)> {
    let (mut line, mut backlog, definition, newest_below) = {
        let state = replica.state.read();
        let (stream, topic) = state.stream(&key.0)?;
        let consumer = stream.consumers.get(&key.1)?;
        let definition = consumer.definition.clone();
        let backlog = uncounted(consumer, topic, known);
        (line_of(key, consumer), backlog, definition, consumer.newest_below)
    };
    if (backlog.revision, backlog.first, backlog.stream) == (known.revision, known.first, known.stream) {
        backlog = known;
    } else {
        let selector = Selector {
            newest_below,
            ..Selector::of(&key.0, &definition.filters)
        };
        let first = replica.next_wanted(selector, backlog.first).await;
        backlog.first = first.unwrap_or(backlog.first.max(backlog.stream.0 + 1));
        backlog.count = replica.count_wanted(selector, backlog.first).await.0;
        // Counting without a filter is quick.
        if !selector.wants_all_from(backlog.first) {
            yield_now().await;
        }
    }
    line.lag += backlog.count;
    line.next_offset = line.next_offset.min(backlog.first);
    Some((line, backlog))
}

/// Returns a backlog whose `first` is the offset at which the search begins.
fn uncounted(consumer: &Consumer, topic: &Topic, known: Backlog) -> Backlog {
    let searched = if known.revision == consumer.revision {
        known.first
    } else {
        0
    };
    Backlog {
        revision: consumer.revision,
        first: consumer.next.max(searched),
        count: 0,
        stream: (topic.high_watermark, topic.records()),
    }
}

/// Describes a consumer without its backlog.
fn line_of((stream, name): &Key, consumer: &Consumer) -> GroupLine {
    let definition = &consumer.definition;
    let max_deliveries = definition.max_deliveries.unwrap_or(0);
    GroupLine {
        topic: stream.to_string(),
        group: nats_group(name),
        next_offset: consumer.oldest_pending().unwrap_or(u64::MAX),
        outstanding: consumer.pending_count(),
        lag: consumer.pending_count(),
        redelivered: consumer.redeliveries,
        dead_letters: consumer.exhausted,
        ack_timeout_ms: definition.ack_timeouts_ms.first().copied().unwrap_or(0),
        max_deliveries: max_deliveries.try_into().unwrap_or(u32::MAX),
        members: None,
    }
}

impl Replica {
    /// Returns the offset and the attempt of each grant of a request, if the leader knows them.
    pub async fn leaders_grants(&self, receiver: u64) -> Option<Vec<(u64, u64)>> {
        let Leader::Other { id, member, .. } = self.followed() else {
            return None;
        };
        let link = self.links.get(&member)?;
        if link.connected()?.frames() < GRANTS_FRAMES {
            return None;
        }
        match link
            .call(Request::Grants { receiver }, Some(id), self.timings.comparison)
            .await
        {
            Ok(Response::Grants(grants)) => grants,
            other => {
                tracing::debug!(target: "nats", "the leader did not name the grants of a request: {other:?}");
                None
            }
        }
    }

    /// Returns the lines of the consumers whose streams are requested.
    pub fn consumer_lines(&self, is_requested: impl Fn(&str) -> bool) -> Vec<GroupLine> {
        let all = self.nats_consumers.lock();
        let lines = all.iter().map(|(line, _)| line);
        lines.filter(|line| is_requested(&line.topic)).cloned().collect()
    }

    /// Describes the consumer that is listed as `group`. Returns `None` if there is no such consumer.
    pub(crate) fn consumer_report(&self, stream: &str, group: &str) -> Option<GroupReport> {
        let is_it = |(line, _): &&(GroupLine, u64)| line.topic == stream && line.group == group;
        let (summary, first_new) = self.nats_consumers.lock().iter().find(is_it)?.clone();
        let state = self.state.read();
        let consumer = state.streams.consumer(stream, nats_consumer(group)?)?;
        let definition = &consumer.definition;
        Some(GroupReport {
            summary,
            undelivered_from: first_new.max(consumer.next),
            pending: consumer.pending_ranges(self.deliveries.clock_ms(state.clock_ms), MAX_RANGES),
            nats: Some(NatsConsumer {
                filters: definition.filters.iter().map(ToString::to_string).collect(),
                is_push: definition.is_push,
                pending: consumer.pending_count(),
                max_pending: Some(definition.max_pending)
                    .filter(|_| definition.ack_policy != AckPolicy::None),
            }),
            ..GroupReport::default()
        })
    }
}
