//! Decides from a measurement whether the disk is filling, and builds the text of the warning.

use std::{cmp::Reverse, ops::Bound, sync::Arc};

use wiber_protocol::status::{DiskStatus, Filling, TopicSize};
use wiber_state::{State, Topic};
use wiber_storage::DiskSize;

use super::forecast::{Forecast, History, Sample};
use crate::{platform::pauses::yield_if_slice_used, replica::Replica};

const LARGEST_TOPICS: usize = 3;
/// How many topics are compared each time the state is locked.
const TOPICS_PER_STEP: usize = 512;
/// How many delayed messages of a topic are sampled to estimate the size of all its delayed messages.
const DELAYED_SAMPLE: usize = 16;

/// The disk measurements that the node's status reports.
#[derive(Clone, Default)]
pub(crate) struct DiskMeasurement {
    pub disk: Option<DiskStatus>,
    pub filling: Option<Filling>,
}

pub(crate) async fn assess_disk(
    replica: Option<&Replica>,
    size: DiskSize,
    history: &mut History,
) -> DiskMeasurement {
    let disk = |forecast: Forecast| {
        Some(DiskStatus {
            size_bytes: size.size_bytes,
            free_bytes: size.free_bytes,
            full_in_s: forecast.full_in_s,
        })
    };
    let Some(replica) = replica else {
        return DiskMeasurement {
            disk: disk(Forecast::default()),
            filling: None,
        };
    };
    let sample = sample_of(replica, size);
    let is_full = !replica.log.log().has_disk_space();
    // Restart the forecast if the node is catching up or the disk is full. A node that catches up copies old entries,
    // so its log's growth does not reflect the clients' write rate. Once the disk is full, the earlier samples are
    // obsolete.
    let is_copying = !*replica.caught_up.borrow()
        || !replica.state.read().has_all_records()
        || !replica
            .raft
            .state(|state| state.voters().any(|id| id == replica.own));
    let forecast = if is_full || is_copying {
        *history = History::default();
        Forecast::default()
    } else {
        history.add(sample, size.size_bytes)
    };
    let mut measured = DiskMeasurement {
        disk: disk(forecast),
        filling: None,
    };
    if is_full || forecast.is_filling {
        measured.filling = Some(Filling {
            room_bytes: sample.room_bytes,
            largest_topics: largest_topics(replica).await,
        });
    }
    measured
}

fn sample_of(replica: &Replica, size: DiskSize) -> Sample {
    let (reserved, state) = (replica.log.log().reserved(), replica.state.read());
    let (usage, missing_bytes) = (
        state.usage(),
        reserved.wanted_bytes.saturating_sub(reserved.spare_bytes),
    );
    Sample {
        room_bytes: (size.free_bytes + usage.dead_bytes).saturating_sub(missing_bytes),
        live_bytes: usage.live_bytes,
        deleted: state.record_count.saturating_sub(state.topics.totals().records),
    }
}

async fn largest_topics(replica: &Replica) -> Vec<TopicSize> {
    let (mut largest, mut next) = (Vec::new(), Some(Arc::<str>::from("")));
    while let Some(first) = next {
        next = {
            let state = replica.state.read();
            let mut topics = state.topics.starting_at(Bound::Included(&*first));
            let step = topics.by_ref().take(TOPICS_PER_STEP);
            largest.extend(step.map(|(name, topic)| (Reverse(size_of(&state, name, topic)), name.clone())));
            topics.next().map(|(name, _)| name.clone())
        };
        largest.sort_unstable();
        largest.truncate(LARGEST_TOPICS);
        yield_if_slice_used().await;
    }
    let sizes = largest.into_iter().map(|(Reverse(bytes), name)| TopicSize {
        name: name.to_string(),
        bytes,
    });
    sizes.filter(|topic| topic.bytes > 0).collect()
}

fn size_of(state: &State, name: &str, topic: &Topic) -> u64 {
    let count @ 1.. = state.delayed.count_in(name) else {
        return topic.bytes();
    };
    let some = state.delayed.of_topic(name, "").take(DELAYED_SAMPLE);
    let bytes: u64 = some.map(|(_, waiting)| waiting.bytes).sum();
    topic.bytes() + bytes * count / count.min(DELAYED_SAMPLE as u64)
}

/// Returns the warning about a disk that is filling or full.
pub(crate) fn warning_text(measured: &DiskMeasurement, is_full: bool) -> Option<String> {
    let topics = measured
        .filling
        .iter()
        .flat_map(|filling| &filling.largest_topics);
    let topics: Vec<_> = topics
        .map(|topic| format!("{} ({})", topic.name, size_text(topic.bytes)))
        .collect();
    let topics = if topics.is_empty() {
        String::new()
    } else {
        format!("; the largest topics: {}", topics.join(", "))
    };
    if is_full {
        return Some(format!(
            "the disk is full: this node rejects messages until disk space is free; reads continue{topics}"
        ));
    }
    let room = size_text(measured.filling.as_ref()?.room_bytes);
    let time = measured.disk?.full_in_s.map_or_else(String::new, |seconds| {
        format!(", enough for {} at the recent growth", time_text(seconds))
    });
    Some(format!(
        "the disk is filling: {room} are left{time}{topics}; delete records, set a retention or add space"
    ))
}

fn size_text(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let (shift, unit) = units
        .into_iter()
        .find(|(shift, _)| bytes >> shift >= 10)
        .unwrap_or((0, "B"));
    format!("{} {unit}", bytes >> shift)
}

fn time_text(seconds: u64) -> String {
    let units = [(86_400, "days"), (3_600, "hours"), (60, "minutes")];
    let (length, unit) = units
        .into_iter()
        .find(|(length, _)| seconds / length >= 2)
        .unwrap_or((1, "s"));
    format!("{} {unit}", seconds / length)
}
