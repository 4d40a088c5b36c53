//! Creates and replaces schedules.

use std::sync::Arc;

use wiber_protocol::{
    jobs::QUEUE_GROUP,
    schedule::{Schedule, ScheduleAction, ScheduleDetails, Times},
};
use wiber_state::{Key, ScheduleOwner, ScheduleState, State};
use wiber_telemetry::audit::Entry;

use super::{
    super::Session,
    error::{ScheduleError, audit_outcome},
};
use crate::{cron, upkeep::schedules::plan};

impl Session {
    /// Creates or replaces a schedule. A replacement keeps the time of the next run, unless the schedule's times
    /// change. A paused schedule stays paused.
    pub async fn set_schedule(
        &self,
        name: &str,
        schedule: Schedule,
    ) -> Result<ScheduleDetails, ScheduleError> {
        self.set_schedule_with_owner(ScheduleOwner::Cluster, name, schedule)
            .await
    }

    /// Like [`Self::set_schedule`], but the schedule belongs to its queue.
    pub async fn set_queue_schedule(
        &self,
        name: &str,
        schedule: Schedule,
        by_worker: bool,
    ) -> Result<ScheduleDetails, ScheduleError> {
        let owner = if by_worker {
            ScheduleOwner::Worker
        } else {
            ScheduleOwner::Queue
        };
        self.set_schedule_with_owner(owner, name, schedule).await
    }

    async fn set_schedule_with_owner(
        &self,
        owner: ScheduleOwner,
        name: &str,
        schedule: Schedule,
    ) -> Result<ScheduleDetails, ScheduleError> {
        let mut entry = self.audit("set schedule", name);
        let times = match &schedule.times {
            Times::Cron { expression, zone } => format!("cron={expression:?} zone={zone:?}"),
            Times::EveryMs(ms) => format!("every_ms={ms}"),
        };
        let (topic, overlap) = (&schedule.topic, schedule.overlap.word());
        entry.describe(&format!("topic={topic} {times} overlap={overlap}"));
        let result = self.declare_schedule(owner, name, schedule, &mut entry).await;
        entry.end(audit_outcome(&result));
        result
    }

    async fn declare_schedule(
        &self,
        owner: ScheduleOwner,
        name: &str,
        mut schedule: Schedule,
        entry: &mut Entry,
    ) -> Result<ScheduleDetails, ScheduleError> {
        self.check_may_manage(&schedule).await?;
        self.check_may_publish_runs(&schedule).await?;
        let topic = schedule.topic.clone();
        let queue = (owner != ScheduleOwner::Cluster).then_some(&*topic);
        let replica = self.strong_replica().await?;
        if let Times::Cron { zone, .. } = &mut schedule.times {
            *zone = cron::exact_zone_name(zone).to_owned();
        }
        let (name, old) = find_replaced_schedule(&replica.state.read(), owner, &topic, name)?;
        let schedule = Arc::new(schedule);
        if let Some(old) = &old {
            let keeps_owner = old.owner == owner || (queue.is_none() && old.owner == ScheduleOwner::Queue);
            if old.schedule == schedule && keeps_owner {
                entry.mark_routine();
                return Ok(self.schedule_details(&replica, queue, name, old));
            }
            self.check_may_manage(&old.schedule).await?;
        }
        let now_ms = self.synchronised_ms().await?;
        let plan = plan(&schedule.times, now_ms, now_ms)?;
        let action = match queue {
            Some(_) => ScheduleAction::SetInQueue {
                schedule: schedule.clone(),
                plan,
                by_worker: owner == ScheduleOwner::Worker,
            },
            None => ScheduleAction::Set {
                schedule: schedule.clone(),
                plan,
                old_topic: old.map(|old| old.schedule.topic.clone()),
            },
        };
        self.change_schedule(name, &topic, action).await?;
        let is_current = replica.await_read_index().await.is_ok();
        let known = replica.state.read().schedules.in_topic(&topic, name).cloned();
        let known = known.filter(|known| is_current && known.schedule == schedule);
        Ok(self.schedule_details(&replica, queue, name, &known.ok_or(ScheduleError::Unknown)?))
    }
}

/// Finds the schedule that declaring `name` would replace. Returns the name to use within the topic, and that schedule
/// if it exists. Another queue's schedule is never replaced.
fn find_replaced_schedule<'a>(
    state: &State,
    owner: ScheduleOwner,
    topic: &str,
    name: &'a str,
) -> Result<(&'a str, Option<ScheduleState>), ScheduleError> {
    let all = &state.schedules;
    let same = all.in_topic(topic, name);
    if owner != ScheduleOwner::Cluster {
        return match state.consumers.get(&Key::group(topic, QUEUE_GROUP)) {
            Some(_) => Ok((name, same.cloned())),
            None => Err(ScheduleError::NoQueue(topic.to_owned())),
        };
    }
    Ok(match all.find_by_listed_name(name) {
        Some((name, old)) if same.is_none() && (old.schedule.topic == topic || !old.belongs_to_queue()) => {
            (name, Some(old.clone()))
        }
        _ => (name, same.cloned()),
    })
}
