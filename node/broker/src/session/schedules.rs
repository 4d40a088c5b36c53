//! Declares, lists and deletes schedules.
//!
//! A schedule goes on publishing after its user has gone. So a declaration needs the right to manage the topic, besides the
//! right to publish the message.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_protocol::{
    line::{PublishCommand, PublishOptions},
    record::{Extras, Record},
    revocation::REVOKED_REASON,
    rpc::PublishOutcome,
    schedule::{
        MAX_SCHEDULES, MAX_SCHEDULES_BYTES, MOVING_DAYS_FORMAT, Schedule, ScheduleAction, ScheduleDetails,
        ScheduleOp, ScheduleOutcome, SchedulePage, Times,
    },
};
use wiber_state::Scheduled;
use wiber_telemetry::audit::{Entry, Outcome};

use super::{AccessError, Session, WriteError};
use crate::{
    broker::Route,
    cron::{self, CronError},
    platform::pauses::share_thread,
    replica::Replica,
    rights::SubjectUse,
    upkeep::schedules::{plan, refusal},
    write::PublishResult,
};

/// A page of the list takes no further schedule once it has this size.
const PAGE_BYTES: usize = 512 << 10;
/// How long a declaration waits for the clock of a node that has just started.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a change of a schedule failed. Only after [`Self::Unknown`] can it have had an effect.
#[derive(Debug, thiserror::Error)]
pub enum ScheduleError {
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The user could not publish the schedule's message.
    #[error(transparent)]
    Message(#[from] WriteError),
    #[error(transparent)]
    Cron(#[from] CronError),
    #[error("a cluster has at most {MAX_SCHEDULES} schedules, with {} MiB together: delete some", MAX_SCHEDULES_BYTES >> 20)]
    TooMany,
    #[error("{0}")]
    NeedsUpgrade(String),
    /// The request may succeed later, or at another node.
    #[error("{0}")]
    Unavailable(&'static str),
    #[error("the change was not confirmed in time")]
    Unknown,
}

impl Session {
    /// Creates or replaces a schedule. Its next run moves only if its times change.
    pub async fn set_schedule(
        &self,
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
        let result = self.declare_schedule(name, schedule, &mut entry).await;
        entry.end(audited(&result));
        result
    }

    /// Ends a schedule. Returns whether it existed.
    pub async fn delete_schedule(&self, name: &str) -> Result<bool, ScheduleError> {
        let entry = self.audit("delete schedule", name);
        let delete = async {
            let Some(known) = known_schedule(&*self.strong_replica().await?, name) else {
                return Ok(false);
            };
            self.may_manage(&known.schedule).await?;
            self.change_schedule(name, &known.schedule.topic, ScheduleAction::Delete)
                .await?;
            Ok(true)
        };
        let result = delete.await;
        entry.end(match result {
            Ok(false) => Outcome::refused("no such schedule"),
            _ => audited(&result),
        });
        result
    }

    /// Returns a schedule, with a strong read. `None` also if the user may not see its topic.
    pub async fn schedule(&self, name: &str) -> Result<Option<ScheduleDetails>, AccessError> {
        let known = known_schedule(&*self.strong_replica().await?, name);
        let known = known.filter(|known| self.rights.lists(&known.schedule.topic));
        Ok(known.map(|known| self.schedule_details(name, &known)))
    }

    /// Lists up to `limit` schedules behind the name `after`, with a strong read.
    pub async fn schedules(&self, after: &str, limit: u64) -> Result<SchedulePage, AccessError> {
        let (replica, mut page) = (self.strong_replica().await?, SchedulePage::default());
        let (mut found, mut bytes) = (Vec::<(Arc<str>, Scheduled)>::new(), 0);
        for (name, known) in replica.state.read().schedules.after(after) {
            if !self.rights.lists(&known.schedule.topic) {
                continue;
            }
            if found.len() as u64 >= limit || bytes >= PAGE_BYTES {
                page.next_after = found.last().map(|(last, _)| last.to_string());
                break;
            }
            bytes += known.schedule.size_bytes();
            found.push((name.clone(), known.clone()));
        }
        for (name, known) in &found {
            page.schedules.push(self.schedule_details(name, known));
            share_thread().await;
        }
        Ok(page)
    }

    async fn declare_schedule(
        &self,
        name: &str,
        mut schedule: Schedule,
        entry: &mut Entry,
    ) -> Result<ScheduleDetails, ScheduleError> {
        self.may_manage(&schedule).await?;
        let message = PublishCommand {
            topic: &schedule.topic,
            id: None,
            headers: schedule.header_list(),
            expect: None,
            body_bytes: schedule.text.len() as u64,
            options: PublishOptions {
                key: schedule.key.clone(),
                ..PublishOptions::default()
            },
        };
        self.writer().message(message).await?;
        let replica = self.strong_replica().await?;
        make_readable(&replica, &mut schedule.times)?;
        let (schedule, old) = (Arc::new(schedule), known_schedule(&replica, name));
        if let Some(old) = &old {
            if old.schedule == schedule {
                entry.mark_routine();
                return Ok(self.schedule_details(name, old));
            }
            self.may_manage(&old.schedule).await?;
        }
        let now_ms = self.synchronised_ms().await?;
        let action = ScheduleAction::Set {
            plan: plan(&schedule.times, now_ms, now_ms)?,
            schedule: schedule.clone(),
            old_topic: old.map(|old| old.schedule.topic.clone()),
        };
        self.change_schedule(name, &schedule.topic, action).await?;
        let is_current = replica.await_read_index().await.is_ok();
        let known = known_schedule(&replica, name).filter(|known| is_current && known.schedule == schedule);
        Ok(self.schedule_details(name, &known.ok_or(ScheduleError::Unknown)?))
    }

    async fn may_manage(&self, schedule: &Schedule) -> Result<(), AccessError> {
        self.authorize(SubjectUse::manage(&schedule.topic, schedule.key.as_deref()))
            .await
    }

    /// Returns the cluster time. A wrong clock would make the first run early or late.
    async fn synchronised_ms(&self) -> Result<i64, ScheduleError> {
        let until = Instant::now() + CLOCK_TIMEOUT;
        while Instant::now() < until {
            let moment = self.broker.stamper().moment();
            if moment.synchronised {
                return Ok(moment.corrected_us.div_euclid(1_000));
            }
            sleep(CLOCK_TIMEOUT / 40).await;
        }
        Err(ScheduleError::Unavailable(
            "a schedule needs cluster time, but this node's clock is not synchronised: see `wiber clock`",
        ))
    }

    async fn change_schedule(
        &self,
        name: &str,
        topic: &str,
        action: ScheduleAction,
    ) -> Result<(), ScheduleError> {
        let (stamper, name) = (self.broker.stamper(), name.into());
        let extras = Extras {
            schedule_op: Some(Box::new(ScheduleOp { name, action })),
            ..Extras::default()
        };
        let record = Record {
            extras: extras.boxed(),
            ..stamper.stamped(&stamper.moment(), topic.into())
        };
        let outcomes = match self.commit(vec![record], Route::Known).await {
            PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) => outcomes,
            PublishResult::NotLeader | PublishResult::Unreachable(_) => {
                return Err(AccessError::NotLeader.into());
            }
            PublishResult::NoRoom => return Err(ScheduleError::Unavailable("a disk is full")),
            PublishResult::Unknown => return Err(ScheduleError::Unknown),
        };
        Err(match outcomes[..] {
            [PublishOutcome::Schedule(ScheduleOutcome::Changed)] => return Ok(()),
            [PublishOutcome::Schedule(ScheduleOutcome::TooMany)] => ScheduleError::TooMany,
            [PublishOutcome::NeedsFormat(format)] => ScheduleError::NeedsUpgrade(self.format_refusal(format)),
            [PublishOutcome::SenderRevoked] => ScheduleError::Unavailable(REVOKED_REASON),
            [PublishOutcome::TopicBusy] => ScheduleError::Unavailable("the topic is being deleted"),
            _ => ScheduleError::Unavailable("another request has just changed the schedule: try again"),
        })
    }

    /// Must not be called while the state is locked.
    fn schedule_details(&self, name: &str, known: &Scheduled) -> ScheduleDetails {
        let (schedule, mut details) = (&*known.schedule, ScheduleDetails::default());
        (details.name, details.topic) = (name.to_owned(), schedule.topic.clone());
        match schedule.times.clone() {
            Times::Cron { expression, zone } => (details.cron, details.zone) = (Some(expression), Some(zone)),
            Times::EveryMs(ms) => details.every_ms = Some(ms),
        }
        details.warning = details.cron.as_deref().and_then(cron::misreading);
        if self.rights.check_read(&schedule.topic).is_ok()
            && self.check_keys(&schedule.topic, schedule.key.as_deref()).is_ok()
        {
            (details.text, details.key) = (Some(schedule.text.clone()), schedule.key.clone());
            details.headers.clone_from(&schedule.headers);
        }
        (details.overlap, details.next_run_ms) = (schedule.overlap, known.plan.next_ms);
        if let Some((due_ms, outcome)) = known.last_run {
            (details.last_run_ms, details.last_error) = (Some(due_ms), refusal(outcome).map(str::to_owned));
        }
        (details.last_outcome, details.last_offset) = (known.last_outcome(), known.last_offset);
        [details.stored, details.skipped, details.refused] = known.counts;
        details
    }
}

/// Writes the times so that every node that can lead the cluster reads them, also after a return to an earlier release.
fn make_readable(replica: &Replica, times: &mut Times) -> Result<(), ScheduleError> {
    let Times::Cron { expression, zone } = times else {
        return Ok(());
    };
    *zone = cron::exact_zone_name(zone).to_owned();
    let format = &replica.log_format;
    if format.current() >= MOVING_DAYS_FORMAT {
        return Ok(());
    }
    let way_out = match (
        cron::for_older_nodes(expression),
        format.obstacle(MOVING_DAYS_FORMAT),
    ) {
        // The first record of a new cluster gives it the newest format.
        (_, None) if format.is_new() => return Ok(()),
        (Some(older), _) => {
            *expression = older;
            return Ok(());
        }
        (None, Some(obstacle)) => format!("but {obstacle}; then run"),
        (None, None) => "so run".to_owned(),
    };
    Err(ScheduleError::NeedsUpgrade(format!(
        "L, W and # in a cron expression need log format {MOVING_DAYS_FORMAT}, {way_out} `wiber switch-format`"
    )))
}

fn known_schedule(replica: &Replica, name: &str) -> Option<Scheduled> {
    replica.state.read().schedules.get(name).cloned()
}

fn audited<T>(result: &Result<T, ScheduleError>) -> Outcome {
    match result {
        Ok(_) => Outcome::Done(None),
        Err(ScheduleError::Unknown) => Outcome::Unknown,
        Err(error) => Outcome::refused(error),
    }
}
