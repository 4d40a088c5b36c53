//! Retries and cancels jobs, which are identified by their job numbers (*serials*).
//!
//! What to do depends on the job's state. For example, a retry revives a dead job, but only makes a delayed job due
//! now. That state can change while the request is being committed. So the action is chosen here, when the log entry is
//! applied, and not by the node that received the request.

use std::{collections::BTreeSet, sync::Arc};

use wiber_protocol::{
    job::{FLOWS_FORMAT, JobStatus, Steering},
    job_op::{HEADER_KILL, JobOutcome},
    jobs::JobState,
    record::{Origin, Record},
    rpc::PublishOutcome,
    work_op::{Letter, WorkAction, WorkOutcome},
};

use crate::{
    State,
    consumers::{Consumer, Key},
    delayed::DueTime,
    jobs::Slot,
    mutant::{self, Mutant},
};

impl State {
    pub(in crate::apply) fn retry_or_cancel_jobs(
        &mut self,
        origin: Origin,
        record: &Record,
        steering: Steering,
        serials: &[u64],
    ) -> PublishOutcome {
        let queue = &record.topic;
        let Some(number) = self.jobs.register_number(queue) else {
            return PublishOutcome::NoSuchGroup;
        };
        let (mut count, mut skipped, mut is_full) = (0, 0, false);
        for serial in serials {
            let slot = self.jobs.slot_of(number, *serial);
            let card = self.jobs.cards.get(number, slot);
            let status = self
                .job_status_and_listing(number, slot, card.as_ref(), self.clock_ms)
                .map(|(status, _)| status);
            let is_changed = match (steering, status, card) {
                (Steering::Retry, Some(JobStatus::Dead), _) if self.is_name_taken(number, slot) => {
                    skipped += 1;
                    continue;
                }
                (_, Some(JobStatus::Dead), card) => self.redrive_or_drop_job(
                    origin,
                    number,
                    slot.number(),
                    card.and_then(|card| card.letter),
                    steering,
                ),
                (Steering::Retry, Some(JobStatus::Delayed), _) => Some(self.make_due(number, slot)),
                (Steering::Retry, Some(JobStatus::Retrying), _) => self.apply_group_action(
                    origin,
                    number,
                    &WorkAction::Run {
                        offsets: vec![slot.number()],
                        resumes: false,
                    },
                ),
                (Steering::Cancel, Some(JobStatus::Delayed), Some(card)) => {
                    Some(self.cancel_delayed(queue, &card.id))
                }
                (Steering::Cancel, Some(status), _) if !status.has_ended() => {
                    self.cancel_job(origin, number, slot)
                }
                _ => continue,
            };
            count += u32::from(is_changed == Some(true));
            is_full = is_changed.is_none();
            if is_full {
                break;
            }
        }
        if self.format.at_least(FLOWS_FORMAT) && record.headers.iter().any(|(name, _)| name == HEADER_KILL) {
            self.request_kills(number, serials);
        }
        PublishOutcome::Job(JobOutcome::Steered {
            count,
            skipped,
            is_full,
        })
    }

    /// Tells the workers to kill the jobs in `serials` (job numbers) that are cancelled, whether by this request or an
    /// earlier one.
    fn request_kills(&mut self, number: u64, serials: &[u64]) {
        for serial in serials {
            let slot = self.jobs.slot_of(number, *serial);
            self.jobs.cards.edit(number, slot, |card| {
                if let Some(end) = &mut card.end
                    && end.state == JobState::Cancelled
                    && !mutant::is_broken(Mutant::KillForgotten)
                {
                    end.cancellation.request_kill();
                }
            });
        }
    }

    /// Applies `action`, which concerns one job, to the queue's group. Returns whether the job has changed. Returns
    /// `None` if the group refuses the action, as it does when it has reached a limit.
    pub(super) fn apply_group_action(
        &mut self,
        origin: Origin,
        number: u64,
        action: &WorkAction,
    ) -> Option<bool> {
        let (key, env) = (
            Key::queue(self.jobs.register(number).queue.clone()),
            self.now().into_env(&self.topics),
        );
        let (outcome, _) = self
            .consumers
            .apply_work_action(origin, &Record::default(), &key, action, env);
        self.sync_job_cards();
        match outcome {
            PublishOutcome::Work(WorkOutcome::Done(count)) => Some(count > 0),
            _ => None,
        }
    }

    /// Retries or drops the dead job at `offset`.
    ///
    /// `letter` is the offset of the job's dead letter, taken from the job's stored state. If it is `None`, the offset
    /// is looked up in the group, which remembers only its newest dead jobs.
    pub(super) fn redrive_or_drop_job(
        &mut self,
        origin: Origin,
        number: u64,
        offset: u64,
        letter: Option<u64>,
        steering: Steering,
    ) -> Option<bool> {
        let group = self
            .consumers
            .get(&Key::queue(self.jobs.register(number).queue.clone()))?;
        let (listed, scope) = group.letters_of(&[offset]);
        let letters = letter.map_or(listed, |dead_offset| vec![Letter { dead_offset, offset }]);
        self.apply_group_action(
            origin,
            number,
            &WorkAction::Settle {
                redrives: steering == Steering::Retry,
                scope,
                letters,
            },
        )
    }

    /// Makes a delayed job due now. If an earlier job holds the same unique name, the job still waits for that job's
    /// end.
    fn make_due(&mut self, number: u64, slot: Slot) -> bool {
        let now = DueTime::ClockMs(self.clock_ms);
        let card = self.jobs.cards.edit(number, slot, |card| {
            if let Some(claim) = &mut card.claim {
                claim.held = claim.held.and(Some(now));
            }
        });
        card.is_some_and(|card| {
            card.is_held()
                || self
                    .delayed
                    .set_due(&self.jobs.register(number).queue, &card.id, now)
        })
    }

    /// Cancels an open job. Returns whether the job has changed, or `None` if the group refuses, see
    /// [`Self::apply_group_action`].
    pub(super) fn cancel_job(&mut self, origin: Origin, number: u64, slot: Slot) -> Option<bool> {
        let queue = self.jobs.register(number).queue.clone();
        let Some(offset) = slot.offset() else {
            return Some(self.remove_delayed(&queue, &self.jobs.cards.get(number, slot)?.id));
        };
        self.cancel_offsets(origin, number, &[offset])
    }

    pub(super) fn cancel_offsets(&mut self, origin: Origin, number: u64, offsets: &[u64]) -> Option<bool> {
        let queue = self.jobs.register(number).queue.clone();
        let is_changed = self.apply_group_action(
            origin,
            number,
            &WorkAction::Cancel {
                offsets: offsets.to_vec(),
            },
        );
        // The group must remember each cancelled job in order to skip it, and that list is limited. If the list is
        // already long, delete the job's message, so that there is nothing to skip.
        if self
            .consumers
            .get(&Key::queue(queue.clone()))
            .is_some_and(Consumer::has_many_cancelled)
        {
            self.delete_or_mark_ended();
            for offset in offsets {
                self.remove_ended(&queue, Some(*offset));
            }
        }
        is_changed
    }

    /// Deletes a delayed message, and cancels its job. Returns whether there was such a message.
    pub(in crate::apply) fn remove_delayed(&mut self, topic: &Arc<str>, id: &str) -> bool {
        if let Some(number) = self.jobs.register_number(topic)
            && let Some(slot) = self.delayed_slot(number, id)
        {
            self.end_job(number, slot, JobState::Cancelled);
        }
        self.delayed.remove(&(topic.clone(), id.into()))
    }

    /// If `action` retries dead jobs of a queue, returns a copy without the jobs whose unique names are now taken.
    /// Returns `None` for other actions.
    pub(in crate::apply) fn without_taken_names(&self, key: &Key, action: &WorkAction) -> Option<WorkAction> {
        let WorkAction::Settle {
            redrives: true,
            scope,
            letters,
        } = action
        else {
            return None;
        };
        let (number, mut names) = (
            self.jobs.register_number(&key.topic).filter(|_| key.is_queue())?,
            BTreeSet::new(),
        );
        let is_free = |letter: &Letter| {
            let slot = Slot::Offset(letter.offset);
            self.dead_job_unique_name(number, slot)
                .is_none_or(|name| !self.is_name_taken(number, slot) && names.insert(name))
        };
        Some(WorkAction::Settle {
            redrives: true,
            scope: *scope,
            letters: letters.iter().copied().filter(is_free).collect(),
        })
    }
}
