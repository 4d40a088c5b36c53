//! Describes a consumer group for the admin port, and keeps the history of a group while it has no members.

use std::{collections::BTreeMap, time::Duration};

use tokio::{sync::oneshot, time::Instant};
use wiber_protocol::group_report::GroupReport;
use wiber_state::{MAX_GROUPS, State};

use super::{Coordinators, Key, Request, coordinator::Coordinator, dead_letter_topic, history::History};
use crate::replica::{Replica, leader::Leader};

/// The histories of the groups without a coordinator. Beyond [`MAX_GROUPS`], the oldest history is dropped.
#[derive(Default)]
pub(super) struct IdleHistories(BTreeMap<Key, IdleHistory>);

struct IdleHistory {
    term: u64,
    began: Instant,
    history: History,
}

impl IdleHistories {
    /// Stores the history of a group whose coordinator has stopped. `started` is the time at which that coordinator
    /// began.
    pub(super) fn store_history(&mut self, key: Key, term: u64, started: Instant, history: History) {
        let began = started - history.coordinator_start;
        self.0.insert(key, IdleHistory { term, began, history });
        if self.0.len() > MAX_GROUPS {
            let oldest = self.0.values().map(|idle| idle.began).min();
            self.0.retain(|_, idle| Some(idle.began) != oldest);
        }
    }

    /// Removes and returns the group's stored history, for a coordinator that starts now. Returns an empty history if
    /// none is stored for `term`.
    pub(super) fn take(&mut self, key: &Key, term: u64) -> History {
        let Some(mut idle) = self.0.remove(key).filter(|idle| idle.term == term) else {
            return History::default();
        };
        idle.history.coordinator_start = idle.began.elapsed();
        idle.history
    }
}

impl Coordinators {
    /// Forgets the history of a deleted group, before a group of the same name is created.
    pub(crate) fn forget_history(&self, topic: &str, group: &str) {
        self.idle.lock().0.remove(&(topic.into(), group.into()));
    }

    /// Describes a group. Returns `None` if there is no such group.
    pub(crate) async fn report(&self, replica: &Replica, topic: &str, group: &str) -> Option<GroupReport> {
        let key: Key = (topic.into(), group.into());
        let running = self.running.lock().get(&key).cloned();
        let (reply, answer) = oneshot::channel();
        if let Some(running) = running
            && running.requests.send(Request::Report { reply }).await.is_ok()
            && let Ok(report) = answer.await
        {
            return report;
        }
        let mut report = describe(
            &replica.state.read(),
            &key,
            &Coordinator::default(),
            Duration::ZERO,
        )?;
        if let Leader::Own { term } = replica.leader() {
            report.summary.members = Some(0);
            for records in &mut report.pending {
                records.has_failed = true;
            }
            if let Some(idle) = self.idle.lock().0.get(&key).filter(|idle| idle.term == term) {
                report.events.clone_from(&idle.history.events.0);
                to_cluster_time(&mut report, replica, idle.began.elapsed());
            }
        }
        Some(report)
    }
}

/// Describes a group without its members.
pub(super) fn describe(
    state: &State,
    (topic, name): &Key,
    core: &Coordinator,
    now: Duration,
) -> Option<GroupReport> {
    let group = state.groups.get(topic, name)?;
    Some(GroupReport {
        summary: state.group_line(topic, name, group).into(),
        undelivered_from: group.highest_reached_offset() + 1,
        pending: core.pending(now, group),
        events: core.history.events.0.clone(),
        dead_topic: dead_letter_topic(topic, name),
        ..GroupReport::default()
    })
}

/// Converts the times in `report` to cluster time. Before the call, they are relative to the start of the group's
/// history. `age` is the time since that start.
pub(super) fn to_cluster_time(report: &mut GroupReport, replica: &Replica, age: Duration) {
    let age_us = i64::try_from(age.as_micros()).unwrap_or(i64::MAX);
    let began_ms = (replica.cluster_clock.moment().corrected_us - age_us) / 1_000;
    for event in &mut report.events {
        event.at_ms += began_ms;
    }
    for member in &mut report.members {
        member.joined_ms += began_ms;
    }
}
