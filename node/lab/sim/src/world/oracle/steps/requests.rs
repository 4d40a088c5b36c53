//! Works out the answer that each step, wait, piece of a join and signal must get, and compares the reference's outcome with it.

use wiber_protocol::{
    job::Stepped,
    job_op::{JobOutcome, Piece, SignalOp, StepAction, StepOp, StepRefusal, serial_at},
    record::Record,
    rpc::PublishOutcome,
    work_op::WorkOutcome,
};
use wiber_state::fingerprint;

use super::{Job, Join, Life, Steps, Wait, require, text_of};
use crate::{count::Count, world::World};

type Answer = Result<Stepped, StepRefusal>;

fn is_stored(outcome: PublishOutcome) -> bool {
    matches!(outcome, PublishOutcome::Published { .. })
}

impl Job {
    /// Keeps the offset of a stored value. Returns `None` if the request was refused because of its receipt or its messages.
    fn take_answer(&mut self, outcome: PublishOutcome) -> Option<Answer> {
        match outcome {
            PublishOutcome::Published { offset, .. } => {
                self.notes.push(offset);
                Some(Ok(Stepped::Stored))
            }
            PublishOutcome::Job(JobOutcome::Stepped(answer)) => Some(Ok(answer)),
            PublishOutcome::Job(JobOutcome::StepRefused(refusal)) => Some(Err(refusal)),
            _ => None,
        }
    }

    fn wait(&mut self, world: &World, name: &str, timeout_ms: Option<u64>, now_ms: u64) -> Stepped {
        let first = Wait::Until(timeout_ms.map_or(u64::MAX, |ms| now_ms + ms));
        let wait = self.waits.entry(name.to_owned()).or_insert(first);
        let (end, count) = match *wait {
            Wait::Signalled | Wait::TimedOut => return Stepped::Known,
            Wait::Until(_) if self.signals.contains_key(name) => (Wait::Signalled, Count::EarlySignal),
            Wait::Until(ms) if ms <= now_ms => (Wait::TimedOut, Count::WaitTimedOut),
            Wait::Until(_) => return Stepped::Sleeping,
        };
        world.count(count);
        *wait = end;
        Stepped::Stored
    }
}

impl Steps {
    pub(super) fn step(
        &mut self,
        world: &World,
        op: &StepOp,
        records: &[Record],
        outcomes: &[PublishOutcome],
    ) -> Result<(), String> {
        let at = self
            .find(&op.queue, serial_at(op.receipt.offset))
            .expect("only stored jobs have receipts");
        let (job, messages) = (&mut self.jobs[at], &records[1..]);
        let Some(answer) = job.take_answer(outcomes[0]) else {
            if matches!(outcomes[0], PublishOutcome::Work(WorkOutcome::Expired(_))) {
                world.count(Count::StaleStep);
            }
            return require(
                !outcomes.iter().copied().any(is_stored),
                "a refused step has stored a message",
                job,
            );
        };
        require(
            job.has_receipt && job.delivery == op.receipt.delivery,
            "a stale worker has written a step",
            job,
        )?;
        // The messages from `first` on must be stored.
        let (expected, first) = match op.action {
            StepAction::Value { .. } if job.values.contains_key(&op.name) => {
                world.count(Count::StepRepeated);
                (Ok(Stepped::Known), messages.len())
            }
            StepAction::Value { .. } => {
                world.count(Count::StepStored);
                job.last_join = None;
                job.values
                    .insert(op.name.clone(), (text_of(&records[0]), job.delivery));
                (Ok(Stepped::Stored), 0)
            }
            StepAction::Wait { timeout_ms } => {
                let is_lost = job.signals.contains_key(&op.name) && answer == Ok(Stepped::Sleeping);
                require(!is_lost, "a signal is lost", job)?;
                (Ok(job.wait(world, &op.name, timeout_ms, self.clock_ms)), 0)
            }
            StepAction::Join(piece) => self.piece(world, at, (op, piece), messages, answer)?,
            StepAction::Progress { .. } => (Ok(Stepped::Stored), 0),
        };
        let job = &mut self.jobs[at];
        let mut stored = outcomes[1..].iter().enumerate();
        if answer != expected || stored.any(|(position, outcome)| is_stored(*outcome) != (position >= first))
        {
            return Err(format!(
                "{op:?} must get {expected:?} and store its messages from {first} on, but has {outcomes:?}: {job:?}"
            ));
        }
        job.has_receipt = matches!(answer, Ok(Stepped::Stored | Stepped::Known));
        job.sleeps_in = (answer == Ok(Stepped::Sleeping)).then(|| op.name.clone());
        for (message, outcome) in messages.iter().zip(&outcomes[1..]).skip(first) {
            let child = self.jobs.len();
            self.apply(world, message, *outcome);
            if let Some(&join) = self.jobs[at].joins.get(&op.name) {
                self.joins[join].children.push(child);
                self.jobs[child].child_of = Some(join);
            }
        }
        Ok(())
    }

    /// Returns the right answer to a piece of a join, and the number of its messages that must not be stored.
    fn piece(
        &mut self,
        world: &World,
        parent: usize,
        (op, piece): (&StepOp, Piece),
        messages: &[Record],
        answer: Answer,
    ) -> Result<(Answer, usize), String> {
        let at = *self.jobs[parent].joins.entry(op.name.clone()).or_insert_with(|| {
            self.joins.push(Join {
                parent,
                is_detached: piece.is_detached,
                ..Join::default()
            });
            self.joins.len() - 1
        });
        if self.joins[at].ends.is_none() {
            self.jobs[parent].last_join = Some(at);
        }
        let (join, job) = (&self.joins[at], &self.jobs[parent]);
        if join.ends.is_some() {
            return Ok((Ok(Stepped::Known), messages.len()));
        }
        let children = || join.children.iter().map(|child| &self.jobs[*child]);
        let from = usize::try_from(piece.from).unwrap_or(usize::MAX);
        let sent = messages
            .iter()
            .map(|child| fingerprint(&child.topic, None, &[], &child.body));
        let mut pairs = op.known.iter().copied().chain(sent).zip(children().skip(from));
        if pairs.any(|(print, child)| print != fingerprint(child.queue, None, &[], child.body.as_bytes())) {
            world.count(Count::OtherChildren);
            return Ok((Err(StepRefusal::OtherChildren), messages.len()));
        }
        let first = join.children.len().saturating_sub(from + op.known.len());
        let has_new = first < messages.len();
        if has_new && from < join.children.len() {
            world.count(Count::ListResumed);
        }
        if piece.has_more {
            return Ok((Ok(Stepped::Stored), first));
        }
        if piece.is_detached {
            self.joins[at].ends = Some(Vec::new());
            return Ok((Ok(Stepped::Stored), first));
        }
        // A needless sleep is allowed here, because the audit demands its end.
        if has_new || answer != Ok(Stepped::Stored) {
            return Ok((Ok(Stepped::Sleeping), first));
        }
        let have_ended = children().all(|child| child.life != Life::Open || self.may_have_gone(child));
        require(have_ended, "a parent goes on before its children have ended", job)?;
        world.count(if job.child_of.is_some() {
            Count::NestedJoin
        } else {
            Count::JoinComplete
        });
        self.joins[at].ends = Some(children().map(|child| child.life).collect());
        Ok((answer, first))
    }

    pub(super) fn signal(
        &mut self,
        world: &World,
        op: &SignalOp,
        record: &Record,
        outcome: PublishOutcome,
    ) -> Result<(), String> {
        let at = self
            .find(&op.queue, op.serial)
            .expect("a node signals only jobs that it has found");
        let may_be_over = self.jobs[at].is_over() || self.may_have_gone(&self.jobs[at]);
        let (job, data) = (&mut self.jobs[at], text_of(record));
        let answer = job.take_answer(outcome);
        let expected = match job.signals.get(&op.name) {
            _ if may_be_over && answer == Some(Err(StepRefusal::JobEnded)) => return Ok(()),
            Some(first) if *first == data => Ok(Stepped::Known),
            Some(_) => Err(StepRefusal::OtherSignal),
            None if job.waits.get(&op.name) == Some(&Wait::TimedOut) => Err(StepRefusal::TimedOut),
            None if job.is_over() => Err(StepRefusal::JobEnded),
            None => {
                world
                    .counters()
                    .add_many(Count::DelayedSignalled, job.offset.is_none().into());
                job.signals.insert(op.name.clone(), data);
                job.waits
                    .entry(op.name.clone())
                    .and_modify(|wait| *wait = Wait::Signalled);
                Ok(Stepped::Stored)
            }
        };
        let fault = format!("a signal is lost or wrongly taken: it gets {outcome:?} instead of {expected:?}");
        require(answer == Some(expected), &fault, job)
    }
}
