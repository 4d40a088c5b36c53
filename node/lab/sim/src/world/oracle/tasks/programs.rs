//! Checks two things that the simulated task queue stores for the applications that use it:
//!
//! - The settings that the applications declare in code. Only `keep_done` is checked, which the clients vary.
//! - The crashed jobs that must still be reported to an application.

use std::collections::BTreeMap;

use wiber_protocol::{
    job::CRASH_CLAIM_MS,
    jobs::Declarer,
    record::Record,
    rpc::PublishOutcome,
    work_op::{WorkAction, WorkOutcome},
};
use wiber_state::{State, Topic};

use crate::{count::Count, topic_names::TASKS, world::World};

#[derive(Default)]
pub(super) struct Programs {
    keep_done_ms: Option<u64>,
    in_code_ms: Option<u64>,
    /// The crashed jobs that no application has been told about yet. The key is the offset of the job's dead letter.
    /// The value is the earliest time at which an application can fetch the crash report.
    letters: BTreeMap<u64, u64>,
}

impl Programs {
    pub(super) fn follow(
        &mut self,
        world: &World,
        record: &Record,
        outcome: PublishOutcome,
        clock_ms: u64,
    ) -> Result<(), String> {
        let (action, outcome) = match (&record.extras().work_op, outcome) {
            (Some(op), PublishOutcome::Work(outcome)) => (&op.action, outcome),
            (_, PublishOutcome::Published { offset, .. }) if record.group_op.is_some() => {
                let is_answered = |(name, reason): &(String, String)| {
                    name == "dead-reason" && ["nack", "reject"].contains(&reason.as_str())
                };
                self.letters
                    .extend((!record.headers.iter().any(is_answered)).then_some((offset, 0)));
                return Ok(());
            }
            _ => return Ok(()),
        };
        match (action, outcome) {
            (WorkAction::Declare(changes), _) => {
                self.keep_done_ms = changes.keep_done_ms.or(self.keep_done_ms);
            }
            (WorkAction::DeclareBy(by, changes), _) => {
                let is_new = *by == Declarer::Use && changes.keep_done_ms != self.in_code_ms;
                if is_new || *by == Declarer::Declare || outcome == WorkOutcome::Created {
                    (self.keep_done_ms, self.in_code_ms) = (changes.keep_done_ms, changes.keep_done_ms);
                }
            }
            (WorkAction::ClaimCrash, WorkOutcome::Done(letter @ 1..)) => {
                world.count(Count::TaskCrashClaimed);
                if self
                    .letters
                    .insert(letter, clock_ms + CRASH_CLAIM_MS)
                    .is_none_or(|due_ms| due_ms > clock_ms)
                {
                    return Err(format!(
                        "a worker gets the dead letter {letter}, which is no crash to report now"
                    ));
                }
            }
            (WorkAction::CrashReported { letter }, _) if self.letters.get(letter) > Some(&0) => {
                _ = self.letters.remove(letter);
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn audit(&self, state: &State) -> Result<(), String> {
        let settings = state.topics.existing(TASKS).and_then(Topic::settings);
        match settings.map(|of| of.keep_done_ms).zip(self.keep_done_ms) {
            Some((found, expected)) if found != expected => Err(format!(
                "keep_done is {found}, and the declarations give {expected}"
            )),
            _ => Ok(()),
        }
    }
}
