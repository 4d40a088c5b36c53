//! Declares, lists, pauses, runs and deletes schedules. This file has the steps that all these requests share.
//!
//! A schedule keeps publishing after the user who declared it is gone. Declaring a schedule therefore requires the
//! right to manage the topic, in addition to the right to publish the message.

mod declaring;
mod error;
mod listing;
mod steering;

use std::time::Duration;

use tokio::time::{Instant, sleep};
use wiber_protocol::{
    line::{PublishCommand, PublishOptions},
    record::{Extras, Record},
    revocation::REVOKED_REASON,
    rpc::PublishOutcome,
    schedule::{Schedule, ScheduleAction, ScheduleOp, ScheduleOutcome},
};

pub use self::error::ScheduleError;
use super::{AccessError, Session};
use crate::{broker::Route, rights::SubjectUse, write::PublishResult};

/// How long a request to declare a schedule waits for the clock of a newly started node to be synchronised.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(2);

impl Session {
    async fn check_may_publish_runs(&self, schedule: &Schedule) -> Result<(), ScheduleError> {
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
        self.writer().check_message(message).await?;
        Ok(())
    }

    async fn check_may_manage(&self, schedule: &Schedule) -> Result<(), AccessError> {
        self.authorize(SubjectUse::manage(&schedule.topic, schedule.key.as_deref()))
            .await
    }

    /// Returns the cluster time in milliseconds. If the clock is not synchronised yet, waits briefly, and fails if it
    /// still is not. With a wrong clock, the schedule's first run would be early or late.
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
        match self.commit_for_schedule(record).await? {
            PublishOutcome::Schedule(ScheduleOutcome::Changed) => Ok(()),
            _ => Err(ScheduleError::Unknown),
        }
    }

    /// Commits a record that changes or runs a schedule. General refusals, such as a full disk or an unknown queue,
    /// become errors. Any other outcome is returned for the caller to interpret.
    async fn commit_for_schedule(&self, record: Record) -> Result<PublishOutcome, ScheduleError> {
        let topic = record.topic.clone();
        let outcomes = match self.commit(vec![record], Route::Known).await {
            PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) => outcomes,
            PublishResult::NotLeader | PublishResult::Unreachable(_) => {
                return Err(AccessError::NotLeader.into());
            }
            PublishResult::NoRoom => return Err(ScheduleError::Unavailable("a disk is full")),
            PublishResult::Unknown => return Err(ScheduleError::Unknown),
        };
        Err(match outcomes[..] {
            [PublishOutcome::NoSuchGroup] => ScheduleError::NoQueue(topic.to_string()),
            [PublishOutcome::Schedule(ScheduleOutcome::TooMany)] => ScheduleError::TooMany,
            [PublishOutcome::NeedsFormat(format)] => ScheduleError::NeedsUpgrade(self.format_refusal(format)),
            [PublishOutcome::SenderRevoked] => ScheduleError::Unavailable(REVOKED_REASON),
            [PublishOutcome::TopicBusy] => {
                ScheduleError::Unavailable("the topic is being deleted or restored")
            }
            [PublishOutcome::Schedule(ScheduleOutcome::Outdated)] => {
                ScheduleError::Unavailable("another request has just changed the schedule: try again")
            }
            [outcome] => return Ok(outcome),
            _ => ScheduleError::Unknown,
        })
    }
}
