//! The trace events of the last ten minutes, in bounded memory. An event needs about 450 bytes.
//!
//! The newest events are all kept. Older events are *thinned*: only the first events of each five-second window are
//! kept. So a quiet period stays complete. A busy period keeps short unbroken runs of events, which still show whole
//! RPCs and messages. Elections and faults have their own queues. An event's age is measured from its arrival at the
//! gateway, so that a node's wrong clock cannot cause a deletion.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    ops::RangeInclusive,
    sync::Arc,
};

use schemars::JsonSchema;
use serde::Serialize;
use wiber_protocol::{
    event::{EventKind, RpcKind, TraceEvent},
    ids::ClusterId,
    status::NodeStatus,
};

use super::{TraceExcerpt, roster::Roster};

const RETENTION_US: i64 = 600_000_000;
/// How many of the newest events are all kept. Of older events, only a sample is kept.
const MAX_RECENT_EVENTS: usize = 40_000;
const WINDOW_US: i64 = 5_000_000;
/// Older events are thinned out to a sample. This is the most events that the sample keeps per `WINDOW_US`, for all
/// nodes together.
const MAX_EVENTS_PER_WINDOW: usize = 330;
/// Maximum size of the whole sample of older events: enough for ten minutes. Beyond it, the oldest are dropped.
const MAX_THINNED_EVENTS: usize = 40_000;
/// Maximum number of old events of [`EventClass::Change`]. [`EventClass::Ballot`] has its own limit of the same size.
/// Beyond the limit, the oldest are dropped.
///
/// These events never expire by age, so that the current leader's election can always be replayed.
const MAX_RARE_EVENTS: usize = 6_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum EventClass {
    /// A change of role, a vote, a fault, or a node's first append, its flush or the first commit in a term.
    Change,
    /// An RPC message of an election. Nodes in a minority repeat these messages for as long as they have no leader.
    Ballot,
    /// An RPC message for a heartbeat, or for a read (Raft's `ReadIndex`).
    Routine,
    Traffic,
}

struct ArchivedEvent {
    arrived_us: i64,
    /// A copy of the event's cluster time, so that a search need not follow the pointer.
    at_us: i64,
    class: EventClass,
    event: Arc<TraceEvent>,
}

/// The archive's bookkeeping for the events of one node.
#[derive(Default)]
struct EventSource {
    /// The epoch and the sequence number of the newest event. Used to skip the old events that a node sends again after
    /// a reconnect.
    newest: (i64, u64),
    /// How far the node's clock is ahead: the cluster time of its newest event, minus the time when that event arrived
    /// at the gateway.
    ahead_us: i64,
    append_term: u64,
    /// The first entry of the newest term, until the node has flushed it.
    unflushed_first: Option<u64>,
    commit_term: u64,
    /// The state of sampling old events: `(current time window, events kept from it so far)`.
    window: (i64, usize),
}

impl EventSource {
    fn classify(&mut self, event: &TraceEvent) -> EventClass {
        let is_first = |term: &mut u64| std::mem::replace(term, event.term) != event.term;
        match (event.kind, event.rpc.as_ref().map(|rpc| rpc.kind)) {
            (EventKind::Role | EventKind::Vote | EventKind::Fault, _) => EventClass::Change,
            (EventKind::Append, _) if is_first(&mut self.append_term) => {
                self.unflushed_first = event.log_index;
                EventClass::Change
            }
            (EventKind::Flush, _)
                if self
                    .unflushed_first
                    .take_if(|first| Some(*first) <= event.log_index)
                    .is_some() =>
            {
                EventClass::Change
            }
            (EventKind::Commit, _) if is_first(&mut self.commit_term) => EventClass::Change,
            (_, Some(RpcKind::Vote | RpcKind::PreVote | RpcKind::Transfer)) => EventClass::Ballot,
            (_, Some(RpcKind::Heartbeat | RpcKind::ReadIndex)) => EventClass::Routine,
            _ => EventClass::Traffic,
        }
    }
}

/// The trace events of a period. All times are cluster time in microseconds since the Unix epoch.
#[derive(Serialize, JsonSchema)]
pub(crate) struct TracePage {
    /// The events, oldest first.
    events: Vec<TraceEvent>,
    /// The time of the oldest event of the last ten minutes.
    oldest_us: Option<i64>,
    newest_us: Option<i64>,
    /// Whether the period has more events than the answer. Without `around_us`, the answer has the newest ones.
    truncated: bool,
    /// Events older than this time are incomplete: the gateway has dropped the heartbeats and some of the other
    /// traffic. `null` if it has dropped nothing.
    thinned_before_us: Option<i64>,
}

/// The archive of trace events. All `now_us` arguments of its methods must come from the same monotonic clock.
#[derive(Default)]
pub(crate) struct Archive {
    roster: Roster,
    /// The cluster that each node last belonged to.
    clusters: BTreeMap<String, ClusterId>,
    sources: BTreeMap<String, EventSource>,
    recent: VecDeque<ArchivedEvent>,
    thinned: VecDeque<ArchivedEvent>,
    changes: VecDeque<ArchivedEvent>,
    ballots: VecDeque<ArchivedEvent>,
    thinned_before_us: Option<i64>,
}

impl Archive {
    /// Adds a batch of events of one node.
    pub(crate) fn add(&mut self, events: &[TraceEvent], now_us: i64) {
        let Some(first) = events.first() else { return };
        let source = self.sources.entry(first.node.clone()).or_default();
        for event in events {
            if event.epoch == source.newest.0 && event.seq <= source.newest.1 {
                continue;
            }
            if event.epoch != source.newest.0 {
                (source.append_term, source.commit_term) = (0, 0);
            }
            self.roster.record_event(event);
            source.newest = (event.epoch, event.seq);
            source.ahead_us = event.corrected_us.saturating_sub(now_us);
            self.recent.push_back(ArchivedEvent {
                arrived_us: now_us,
                at_us: event.corrected_us,
                class: source.classify(event),
                event: Arc::new(event.clone()),
            });
        }
        let expired = |queue: &VecDeque<ArchivedEvent>| {
            queue.partition_point(|kept| kept.arrived_us < now_us - RETENTION_US)
        };
        for _ in 0..expired(&self.recent).max(self.recent.len().saturating_sub(MAX_RECENT_EVENTS)) {
            self.thin_oldest();
        }
        self.thinned.drain(..expired(&self.thinned));
    }

    /// Records the members and the leader from a status. If a new cluster has replaced the old one, discards the old
    /// cluster's data, because the new cluster reuses its terms and indexes.
    pub(crate) fn record_status(&mut self, status: &NodeStatus, now_us: i64) {
        if let Some(id) = status.cluster_id {
            let is_new = self.clusters.values().all(|known| *known != id);
            if self.clusters.insert(status.id.clone(), id).is_some() && is_new {
                let started_us = now_us.saturating_sub_unsigned(status.uptime_ms.saturating_mul(1_000));
                for queue in [
                    &mut self.changes,
                    &mut self.ballots,
                    &mut self.thinned,
                    &mut self.recent,
                ] {
                    queue.retain(|kept| kept.arrived_us >= started_us);
                }
                self.roster = Roster::default();
            }
        }
        self.roster.record_status(status);
    }

    pub(crate) fn excerpt_for_messages(&self) -> TraceExcerpt {
        self.excerpt(EventClass::Traffic)
    }

    pub(crate) fn excerpt_for_elections(&self) -> TraceExcerpt {
        self.excerpt(EventClass::Ballot)
    }

    /// Returns all events of `period`, which is in cluster time.
    pub(crate) fn excerpt_of(&self, period: &RangeInclusive<i64>) -> TraceExcerpt {
        self.excerpt_where(&|kept| period.contains(&kept.at_us))
    }

    fn excerpt(&self, class: EventClass) -> TraceExcerpt {
        self.excerpt_where(&|kept| kept.class == class || kept.class == EventClass::Change)
    }

    fn excerpt_where(&self, is_wanted: &dyn Fn(&ArchivedEvent) -> bool) -> TraceExcerpt {
        let wanted = self.all().filter(|kept| is_wanted(kept));
        TraceExcerpt {
            events: wanted.map(|kept| Arc::clone(&kept.event)).collect(),
            roster: self.roster.clone(),
        }
    }

    fn thin_oldest(&mut self) {
        let Some(kept) = self.recent.pop_front() else {
            return;
        };
        let (queue, bound) = match kept.class {
            EventClass::Change => (&mut self.changes, MAX_RARE_EVENTS),
            EventClass::Ballot => (&mut self.ballots, MAX_RARE_EVENTS),
            EventClass::Traffic if self.admit_to_window(&kept) => (&mut self.thinned, MAX_THINNED_EVENTS),
            EventClass::Traffic | EventClass::Routine => {
                self.thinned_before_us = Some(kept.at_us);
                return;
            }
        };
        if queue.len() == bound {
            queue.pop_front();
        }
        queue.push_back(kept);
    }

    /// Returns whether an old event is kept in the archive's sample, and counts it if so. Each node can use an equal
    /// share of `MAX_EVENTS_PER_WINDOW`.
    fn admit_to_window(&mut self, kept: &ArchivedEvent) -> bool {
        let share = MAX_EVENTS_PER_WINDOW / self.sources.len();
        let window = kept.at_us.div_euclid(WINDOW_US);
        self.sources.get_mut(&kept.event.node).is_some_and(|source| {
            let before = if source.window.0 == window {
                source.window.1
            } else {
                0
            };
            source.window = (window, before + 1);
            before < share
        })
    }

    fn all(&self) -> impl Iterator<Item = &ArchivedEvent> {
        [&self.changes, &self.ballots, &self.thinned, &self.recent]
            .into_iter()
            .flatten()
    }

    /// Estimates the current cluster time as the median of the nodes' clocks.
    pub(crate) fn cluster_time_us(&self, now_us: i64) -> i64 {
        let mut ahead: Vec<i64> = self.sources.values().map(|source| source.ahead_us).collect();
        ahead.sort_unstable();
        now_us + ahead.get(ahead.len() / 2).unwrap_or(&0)
    }

    fn last_ten_minutes(&self, now_us: i64) -> RangeInclusive<i64> {
        let cluster_us = self.cluster_time_us(now_us);
        cluster_us - RETENTION_US..=cluster_us + WINDOW_US
    }

    /// Returns the newest `limit` events of `period`.
    pub(crate) fn page(&self, period: &RangeInclusive<i64>, limit: usize, now_us: i64) -> TracePage {
        self.select_page(period, now_us, |events| {
            events[events.len().saturating_sub(limit)..].to_vec()
        })
    }

    /// Returns the events that `choose` selects. `choose` gets all events of `period`, oldest first.
    pub(crate) fn select_page<'a>(
        &'a self,
        period: &RangeInclusive<i64>,
        now_us: i64,
        choose: impl FnOnce(&[&'a TraceEvent]) -> Vec<&'a TraceEvent>,
    ) -> TracePage {
        let plausible = self.last_ten_minutes(now_us);
        let current = || self.all().filter(|kept| kept.arrived_us >= now_us - RETENTION_US);
        let times = || {
            current()
                .map(|kept| kept.at_us)
                .filter(|at_us| plausible.contains(at_us))
        };
        let mut found: Vec<&ArchivedEvent> = current().filter(|kept| period.contains(&kept.at_us)).collect();
        found.sort_by_key(|kept| kept.at_us);
        let chosen = choose(&found.iter().map(|kept| &*kept.event).collect::<Vec<_>>());
        TracePage {
            events: chosen.iter().copied().cloned().collect(),
            oldest_us: times().min(),
            newest_us: times().max(),
            truncated: chosen.len() < found.len(),
            thinned_before_us: self
                .thinned_before_us
                .filter(|at_us| *at_us > plausible.start() + WINDOW_US),
        }
    }
}
