//! Checks the answers to a job's step requests, which store a value, wait for a signal, start child jobs or send a
//! signal. Works out the answer that each request must get, and compares it with the actual one in the reference state.

use wiber_protocol::{
    job::Stepped,
    job_op::{JobOutcome, Piece, SignalOp, StepAction, StepOp, StepRefusal, serial_at},
    record::Record,
    rpc::PublishOutcome,
    work_op::WorkOutcome,
};
use wiber_state::{State, fingerprint};

use super::{Job, JobLifecycle, Join, StepOracle, Wait, require, text_of};
use crate::{count::Count, world::World};

type Answer = Result<Stepped, StepRefusal>;

fn is_stored(outcome: PublishOutcome) -> bool {
    matches!(outcome, PublishOutcome::Published { .. })
}

/// Returns whether a message is stored, is delayed, or is a duplicate by its unique name.
fn is_accepted(outcome: PublishOutcome) -> bool {
    is_stored(outcome)
        || matches!(
            outcome,
            PublishOutcome::Job(JobOutcome::Delayed { .. } | JobOutcome::Kept { .. })
        )
}

fn start_of(piece: Piece) -> usize {
    usize::try_from(piece.from).unwrap_or(usize::MAX)
}

impl Job {
    /// Converts the outcome of a step request to an `Answer`, and adds the offset of any stored value to `notes`.
    /// Returns `None` if the request was refused because its receipt or one of its messages was bad.
    fn take_answer(&mut self, outcome: PublishOutcome) -> Option<Answer> {
        match outcome {
            PublishOutcome::Published { offset, .. } => {
                self.notes.push(offset);
                Some(Ok(Stepped::Stored))
            }
            PublishOutcome::Job(JobOutcome::Stepped(answer)) => Some(Ok(answer)),
            PublishOutcome::Job(JobOutcome::StepRefused(
                StepRefusal::BadChild | StepRefusal::ChildInOrder | StepRefusal::ChildReplacesParent,
            )) => None,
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

impl StepOracle {
    pub(super) fn check_step_request(
        &mut self,
        world: &World,
        op: &StepOp,
        (records, outcomes): (&[Record], &[PublishOutcome]),
        state: &State,
    ) -> Result<(), String> {
        let at = self
            .find(&op.queue, serial_at(op.receipt.offset))
            .expect("only stored jobs have receipts");
        self.check_displacement(world, &self.jobs[at], op, (records, outcomes))?;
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
        // `expected` is the answer that the node should give. The request's messages must be stored from position
        // `first` on.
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
            StepAction::Join(piece) => {
                self.expected_piece_answer(world, at, (op, piece), (messages, &outcomes[1..]), answer)?
            }
            StepAction::Progress { .. } => (Ok(Stepped::Stored), 0),
        };
        if answer == Ok(Stepped::Stored) {
            self.check_join_time(&self.jobs[at], &op.name, state)?;
        }
        let stays = self.check_unique_job_sleep(world, &self.jobs[at], op, answer.ok())?;
        let job = &mut self.jobs[at];
        // Skip the messages before `first`. If they are child jobs that the parent still waits for,
        // `expected_piece_answer` has already checked them.
        let mut taken = outcomes[1..].iter().map(|outcome| is_accepted(*outcome));
        let are_right = if matches!(expected, Ok(Stepped::Stored | Stepped::Sleeping)) {
            taken.skip(first).all(|is_so| is_so)
        } else {
            !taken.any(|is_so| is_so)
        };
        if expected != (if stays { Ok(Stepped::Sleeping) } else { answer }) || !are_right {
            return Err(format!(
                "{op:?} must get {expected:?} and store its messages from {first} on, but has {outcomes:?}: {job:?}"
            ));
        }
        let serial = serial_at(op.receipt.offset);
        let is_dropped = outcomes.contains(&PublishOutcome::Job(JobOutcome::Kept { serial }));
        require(
            !is_dropped,
            "the next job of a step's own unique name is dropped",
            job,
        )?;
        job.has_receipt = stays || matches!(answer, Ok(Stepped::Stored | Stepped::Known));
        job.lease = job.lease.filter(|_| job.has_receipt);
        job.sleeps_in = (answer == Ok(Stepped::Sleeping)).then(|| op.name.clone());
        self.add_messages(world, at, op, (messages, &outcomes[1..]), state);
        Ok(())
    }

    /// Updates the model with the messages that the job `at` sent in a step. If the step starts child jobs, also
    /// records each stored message as a child.
    fn add_messages(
        &mut self,
        world: &World,
        at: usize,
        op: &StepOp,
        (messages, outcomes): (&[Record], &[PublishOutcome]),
        state: &State,
    ) {
        for (index, (message, outcome)) in messages.iter().zip(outcomes).enumerate() {
            let child = self.jobs.len();
            self.apply(world, message, *outcome);
            if let (StepAction::Join(piece), true) = (op.action, is_stored(*outcome)) {
                let join = self.jobs[at].joins[&op.name];
                let children = &mut self.joins[join].children;
                self.jobs[child].child_of = Some(join);
                if let Some(place) = children.get_mut(start_of(piece) + op.known.len() + index) {
                    let old = std::mem::replace(place, child);
                    self.renew(world, [old, child], state);
                } else {
                    children.push(child);
                }
            }
        }
    }

    /// A parent job lists its children in one or more requests (*pieces*). Returns the answer that this piece must get,
    /// and how many of the children in it are already known.
    fn expected_piece_answer(
        &mut self,
        world: &World,
        parent: usize,
        (op, piece): (&StepOp, Piece),
        (messages, outcomes): (&[Record], &[PublishOutcome]),
        answer: Answer,
    ) -> Result<(Answer, usize), String> {
        let count = self.joins.len();
        let at = *self.jobs[parent].joins.entry(op.name.clone()).or_insert_with(|| {
            self.joins.push(Join {
                parent,
                is_detached: piece.is_detached,
                ..Join::default()
            });
            self.joins.len() - 1
        });
        if at == count {
            self.jobs[parent].last_join = Some(at);
        }
        let (join, job) = (&self.joins[at], &self.jobs[parent]);
        if join.ends.is_some() {
            return Ok((Ok(Stepped::Known), messages.len()));
        }
        let children = || join.children.iter().map(|child| &self.jobs[*child]);
        let from = start_of(piece);
        let sent = messages
            .iter()
            .map(|child| fingerprint(&child.topic, child.extras().key.as_deref(), &[], &child.body));
        let mut pairs = op.known.iter().copied().chain(sent).zip(children().skip(from));
        if pairs.any(|(print, child)| {
            print != fingerprint(child.queue, child.key.as_deref(), &[], child.body.as_bytes())
        }) {
            world.count(Count::OtherChildren);
            return Ok((Err(StepRefusal::OtherChildren), messages.len()));
        }
        let first = join.children.len().saturating_sub(from + op.known.len());
        let has_new = first < messages.len();
        if has_new && from < join.children.len() {
            world.count(Count::ListResumed);
        }
        let renewals = op
            .known
            .iter()
            .map(|_| false)
            .chain(outcomes.iter().copied().map(is_stored));
        for (is_renewed, child) in renewals.zip(join.children.iter().skip(from)) {
            self.check_renewal(at, *child, is_renewed)?;
        }
        let have_ended =
            children().all(|child| child.life != JobLifecycle::Open || self.may_have_left_group(child));
        let ends = children().map(|child| child.life).collect();
        self.joins[at].is_listed |= !piece.has_more;
        self.joins[at].renews &= piece.has_more;
        if piece.has_more {
            return Ok((Ok(Stepped::Stored), first));
        }
        if piece.is_detached {
            self.joins[at].ends = Some(Vec::new());
            return Ok((Ok(Stepped::Stored), first));
        }
        // Allow the parent to go to sleep even if it has no child to wait for. A separate check verifies that it wakes
        // again.
        if has_new || outcomes.iter().copied().any(is_stored) || answer != Ok(Stepped::Stored) {
            return Ok((Ok(Stepped::Sleeping), first));
        }
        require(have_ended, "a parent goes on before its children have ended", job)?;
        world.count(if job.child_of.is_some() {
            Count::NestedJoin
        } else {
            Count::JoinComplete
        });
        self.joins[at].ends = Some(ends);
        Ok((answer, first))
    }

    pub(super) fn check_signal_request(
        &mut self,
        world: &World,
        op: &SignalOp,
        record: &Record,
        outcome: PublishOutcome,
    ) -> Result<(), String> {
        let at = self
            .find(&op.queue, op.serial)
            .expect("a node signals only jobs that it has found");
        let may_be_over = self.jobs[at].is_over() || self.may_have_left_group(&self.jobs[at]);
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
