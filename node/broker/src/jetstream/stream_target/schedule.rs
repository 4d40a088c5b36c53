//! NATS schedules. A stored message with the header `Nats-Schedule` makes the leader publish a copy of it to another
//! subject of the same stream.

use wiber_protocol::{record::Record, stream_op::Rollup};

use super::{MessageDraft, StreamTarget, parse_ttl};
use crate::{
    cron::{self, Cron, Dialect},
    jetstream::{
        config::parse_pattern,
        error::{ApiError, require},
        headers,
        times::{Time, parse_duration, time_text},
    },
    rights::{Rights, SubjectUse, TopicRight},
};

const SECOND_US: i64 = 1_000_000;

enum Schedule {
    /// Once, at this cluster time in microseconds.
    At(i64),
    /// At this interval in microseconds.
    Every(i64),
    Cron(Cron),
}

impl Schedule {
    fn from_draft(draft: &MessageDraft<'_>) -> Result<Self, ApiError> {
        let (text, named) = (
            draft.header("Nats-Schedule").unwrap_or_default(),
            draft.header("Nats-Schedule-Time-Zone"),
        );
        let zone = cron::zone(named.as_deref().unwrap_or("UTC")).ok_or(ApiError::new(
            400,
            10223,
            "message schedules time zone is invalid",
        ))?;
        let schedule = match text.split_once(' ').filter(|_| named.is_none()) {
            Some(("@at", time)) => Time::try_from(time.to_owned()).ok().map(|time| Self::At(time.us)),
            Some(("@every", interval)) => parse_duration(interval)
                .and_then(|time| time.as_micros().try_into().ok())
                .filter(|us| *us >= SECOND_US)
                .map(Self::Every),
            _ => Cron::parse(&text, zone, Dialect::Nats).ok().map(Self::Cron),
        };
        schedule.ok_or(ApiError::new(400, 10189, "message schedules pattern is invalid"))
    }

    /// Returns the time of the schedule's next run after `now_us`, or `None` if there is none. `due_us` is the due time
    /// of the previous run. Missed runs are skipped.
    fn next(&self, due_us: i64, now_us: i64) -> Option<i64> {
        match self {
            Self::At(_) => None,
            Self::Every(us) => Some(due_us + ((now_us - due_us) / us + 1) * us),
            Self::Cron(cron) => Some(cron.next(now_us / SECOND_US)? * SECOND_US),
        }
    }
}

/// If the message defines a schedule, sets the time of its first run. The message must already be checked.
pub(crate) fn set_first_run(draft: &mut MessageDraft<'_>, now_us: i64) {
    if draft.rules.rollup.is_some()
        && draft.header("Nats-Schedule").is_some()
        && let Ok(schedule) = Schedule::from_draft(draft)
    {
        draft.timing().due_us = if let Schedule::At(us) = schedule {
            Some(us)
        } else {
            schedule.next(now_us, now_us)
        };
    }
}

impl StreamTarget {
    /// Validates the headers that create or cancel a schedule.
    pub(crate) fn read_schedule(
        &self,
        draft: &mut MessageDraft<'_>,
        rights: &Rights,
    ) -> Result<(), ApiError> {
        let is_enabled = || {
            require(
                self.config.allow_msg_schedules,
                (400, 10188),
                "message schedules is disabled",
            )
        };
        let may_publish = |subject: &str| {
            rights
                .check_topic(TopicRight::Publish, subject)
                .map_err(ApiError::from)
        };
        if draft.header("Nats-Schedule").is_some() {
            is_enabled()?;
            Schedule::from_draft(draft)?;
            if let Some(ttl) = draft.header("Nats-Schedule-TTL") {
                require(
                    parse_ttl(&ttl).is_some(),
                    (400, 10191),
                    "message schedules invalid per-message TTL",
                )?;
                self.require_ttl()?;
            }
            let target = draft.header("Nats-Schedule-Target").unwrap_or_default();
            require(
                self.is_other_stream_subject(&target, draft),
                (400, 10190),
                "message schedules target is invalid",
            )?;
            may_publish(&target)?;
            if let Some(source) = draft.header("Nats-Schedule-Source") {
                require(
                    self.is_other_stream_subject(&source, draft) && source != target,
                    (400, 10203),
                    "message schedules source is invalid",
                )?;
                rights.check_topic(TopicRight::Subscribe, &self.name)?;
                rights.check_in_stream(SubjectUse::read(&self.name, Some(&source)), &self.subjects)?;
            }
            let rollups = ["Nats-Rollup", "Nats-Schedule-Rollup"].map(|name| draft.header(name));
            require(
                rollups.iter().flatten().all(|kind| kind == "sub"),
                (400, 10192),
                "message schedules invalid rollup",
            )?;
            if rollups[0].is_none() {
                draft.add_header("Nats-Rollup", "sub");
            }
        }
        match (
            draft.header("Nats-Scheduler"),
            draft.header("Nats-Schedule-Next").as_deref(),
        ) {
            (None, None) => {}
            (Some(subject), Some("purge")) if self.is_other_stream_subject(&subject, draft) => {
                is_enabled().and(may_publish(&subject))?;
                draft.timing().ends_schedule = Some(subject);
            }
            _ => return Err(ApiError::new(400, 10212, "message schedules invalid scheduler")),
        }
        Ok(())
    }

    /// Returns whether `subject` has no wildcard, belongs to this stream, and differs from the subject of `draft`.
    fn is_other_stream_subject(&self, subject: &str, draft: &MessageDraft<'_>) -> bool {
        let is_single = parse_pattern(subject).is_some_and(|subject| subject.is_literal())
            && self.check_size(subject, 0, 0).is_ok();
        is_single && subject != draft.subject && self.subjects.iter().any(|stored| stored.matches(subject))
    }
}

/// Builds the message that one run of `schedule` publishes. `due_us` is the time when that run was due. The body and
/// the ordinary headers are copied from `content`.
pub(crate) fn build_scheduled_message(
    schedule: &MessageDraft<'_>,
    content: &Record,
    due_us: i64,
    now_us: i64,
) -> Result<MessageDraft<'static>, ApiError> {
    let requests = [
        "Nats-Schedule",
        "Nats-Expected-",
        "Nats-Msg-Id",
        "Nats-TTL",
        "Nats-Rollup",
        "Nats-Batch-",
    ];
    let block = headers::without_headers(&headers::block_of_record(content, &[]), |name| {
        requests.iter().any(|start| name.starts_with(start.as_bytes()))
    });
    let mut draft = MessageDraft::new(
        schedule.header("Nats-Schedule-Target").unwrap_or_default(),
        block,
        content.body.to_vec().into(),
    );
    draft.add_header("Nats-Scheduler", &schedule.subject);
    if let Some(next_us) = Schedule::from_draft(schedule)?.next(due_us, now_us) {
        draft.add_header("Nats-Schedule-Next", &time_text(Some(next_us)));
        draft.timing().due_us = Some(next_us);
    } else {
        draft.add_header("Nats-Schedule-Next", "purge");
        draft.timing().ends_schedule = Some(schedule.subject.to_string());
    }
    if let Some(ttl) = schedule.header("Nats-Schedule-TTL") {
        draft.add_header("Nats-TTL", &ttl);
    }
    if let Some(kind) = schedule.header("Nats-Schedule-Rollup") {
        draft.add_header("Nats-Rollup", &kind);
        draft.rules.rollup = Some(Rollup::Subject);
    }
    Ok(draft)
}
