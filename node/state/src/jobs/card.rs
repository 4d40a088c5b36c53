//! Defines `Card`, the details that are stored for one job: its id, attempts and steps, and how it ended. Each queue
//! keeps its jobs' details in a store called a *register*.
//!
//! Whether an unfinished job is waiting, running or retrying is not stored here, but in the queue's consumer group.

use wiber_protocol::{
    codec::Compact,
    job::{AttemptOutcome, DEFAULT_KEEP_RESULT_MS, StepState},
    job_op::serial_at,
    jobs::JobState,
    wire,
};

use super::{
    labels::Label,
    step::{ParentLink, ReportedProgress, StoredStep},
};
use crate::delayed::DueTime;

/// The id, state and result of an ended job are kept for at least this long.
const MIN_KEEP_MS: u64 = 60_000;

/// The key under which a queue stores a job's details: normally the job's offset. A delayed job has no offset yet, so
/// it uses a `Delayed` number until its delay ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Slot {
    Offset(u64),
    Delayed(u64),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Card {
    /// The job's id. Empty if the job was stored before its queue began to keep details for each job.
    pub id: String,
    /// When the job was enqueued, in cluster time. The job's other dates are stored as milliseconds since this time,
    /// which keeps their encoding short.
    pub enqueued_ms: u64,
    pub name: Label,
    pub user: Label,
    /// Whether the job was stored by `ENQUEUE`. If not, its producer expects the result in the topic `results.<queue>`.
    pub is_enqueued: bool,
    /// How long the result is kept after the job's end, or 0 if the producer has not asked for a result.
    pub keep_result_ms: u64,
    pub runs: Vec<StoredAttempt>,
    pub end: Option<JobEnd>,
    /// Set when a delayed job becomes due: `(the job's number while it was delayed, milliseconds since it was
    /// enqueued)`. See `Slot::Delayed`.
    pub release: Option<(u64, u64)>,
    pub claim: Option<UniqueClaim>,
    /// The offset of the job's newest dead letter.
    pub letter: Option<u64>,
    /// The job's steps and signals, oldest first.
    pub steps: Vec<StoredStep>,
    pub progress: Option<ReportedProgress>,
    pub parent: Option<ParentLink>,
}

/// The stored details of one attempt to run a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredAttempt {
    pub attempt: u64,
    pub worker: Label,
    pub version: Label,
    pub host: Label,
    pub start_ms: u64,
    /// `(outcome, duration in milliseconds)`, or `None` while the attempt runs.
    pub end: Option<(AttemptOutcome, u64)>,
    /// The offset of the hidden record that holds this attempt's error.
    pub error: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct JobEnd {
    pub state: JobState,
    /// When the job ended, by the replicated clock. The job's deletion is timed from this.
    pub clock_ms: u64,
    pub date_ms: u64,
    pub result: StoredResult,
    /// The hash of a done job's key. A purge of that key uses the hash to find the job's result, even after the job's
    /// message is deleted.
    pub key: Option<u64>,
    pub cancellation: Cancellation,
    pub crash: Option<CrashMark>,
}

/// The details of a job's cancellation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Cancellation {
    /// The job was not cancelled, or its cancellation has no special details.
    #[default]
    Plain,
    /// A newer job replaced this job before it started. The value is the newer job's id.
    ReplacedBy(String),
    /// The worker must kill the handler's process. Stored only from log format 6 on.
    Kill,
    /// The handler has not stopped yet. The value says whether the worker must kill it. Stored only from log format 7 on.
    Running(bool),
}

impl Cancellation {
    pub(crate) fn kills(&self) -> bool {
        matches!(self, Self::Kill | Self::Running(true))
    }

    pub(crate) fn request_kill(&mut self) {
        match self {
            Self::Plain => *self = Self::Kill,
            Self::Running(kills) => *kills = true,
            Self::ReplacedBy(_) | Self::Kill => {}
        }
    }

    pub(crate) fn end_running(&mut self) {
        if let Self::Running(kills) = *self {
            *self = if kills { Self::Kill } else { Self::Plain };
        }
    }

    pub(crate) fn replacing_job_id(&self) -> Option<&str> {
        match self {
            Self::ReplacedBy(id) => Some(id),
            Self::Plain | Self::Kill | Self::Running(_) => None,
        }
    }
}

/// Marks a job that died of a crash or timeout, and whose death the application has yet to hear of. A worker fetches
/// the marked job and tells the application.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CrashMark {
    /// How many workers have claimed the job in order to report its death.
    pub offers: u64,
    /// The earliest time, by the replicated clock, at which another worker can be asked to report this job's death.
    pub due_ms: u64,
}

/// Where the result of a job is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StoredResult {
    #[default]
    None,
    /// The result is the record at this offset of the hidden topic for jobs' results and errors.
    Note(u64),
    /// The result is the record at this offset of the topic `results.<queue>`, where older libraries expect it. That
    /// record can expire before the job's details do.
    Released(u64),
    /// The result was dropped, because storing it in `results.<queue>` would have exceeded a limit.
    NoRoom,
    /// The job's result is an empty body, stored at this offset of the hidden topic. It needs its own variant, because
    /// with `Note` an empty body means that the result is missing. Used from log format 6 on.
    EmptyNote(u64),
}

/// A job's claim to a unique name. The claim is released when the job ends, so a name cannot stay locked by mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UniqueClaim {
    /// The digest of the name.
    pub name: (u64, u64),
    /// When the job was enqueued, by the replicated clock. A job that replaces another job inherits the replaced job's
    /// value.
    pub series_ms: u64,
    /// From this time on, a new job with the same unique name can no longer replace this job, even if this job has not
    /// started.
    pub deadline_ms: Option<u64>,
    /// Set while the job waits for an earlier job with the same unique name to end. The value is the time at which the
    /// job would otherwise be due.
    pub held: Option<DueTime>,
}

wire! { Compact:
    enum Slot { 0 => Offset(offset), 1 => Delayed(number) }
    struct Card { id, enqueued_ms, name, user, is_enqueued, keep_result_ms, runs, end, release, claim, letter, steps, progress, parent }
    struct StoredAttempt { attempt, worker, version, host, start_ms, end, error }
    struct JobEnd { state, clock_ms, date_ms, result, key, cancellation, crash }
    enum Cancellation { 0 => Plain, 1 => ReplacedBy(id), 2 => Kill, 3 => Running(kills) }
    struct CrashMark { offers, due_ms }
    enum StoredResult { 0 => None, 1 => Note(offset), 2 => Released(offset), 3 => NoRoom, 4 => EmptyNote(offset) }
    struct UniqueClaim { name, series_ms, deadline_ms, held }
    enum DueTime { 0 => ClockMs(ms), 1 => ClusterUs(us) }
}

/// Hashes a job's unique name or key, together with the queue's `number`. The hash has 128 bits, so nobody can make two
/// names collide.
pub(crate) fn hash_in_register(number: u64, text: &str) -> (u64, u64) {
    let hash = blake3::hash(text.as_bytes());
    let words = hash.as_bytes().as_chunks().0;
    (
        u64::from_le_bytes(words[0]) ^ number,
        u64::from_le_bytes(words[1]),
    )
}

impl Slot {
    /// Returns the number that identifies a job first stored at this position. The number is even for `Slot::Offset`
    /// and odd for `Slot::Delayed`, so the two kinds never collide.
    pub(crate) fn serial(self) -> u64 {
        serial_at(self.number()) + u64::from(self.offset().is_none())
    }

    pub(crate) fn from_serial(serial: u64) -> Self {
        if serial.is_multiple_of(2) {
            Self::Offset(serial / 2)
        } else {
            Self::Delayed(serial / 2)
        }
    }

    pub(crate) fn offset(self) -> Option<u64> {
        matches!(self, Self::Offset(_)).then_some(self.number())
    }

    pub(crate) fn number(self) -> u64 {
        let (Self::Offset(number) | Self::Delayed(number)) = self;
        number
    }

    /// Returns a slot with the same variant as `self`, but holding `number`.
    pub(crate) fn with_number(self, number: u64) -> Self {
        match self {
            Self::Offset(_) => Self::Offset(number),
            Self::Delayed(_) => Self::Delayed(number),
        }
    }
}

impl Card {
    /// The maximum number of attempts that are stored for a job: the first one and the last ten.
    pub(crate) const MAX_KEPT_ATTEMPTS: usize = 11;

    /// Returns placeholder details for a job that was stored before its queue began to keep job details. The job's id
    /// and headers are unknown.
    pub(crate) fn for_older_job(date_ms: u64) -> Self {
        Self {
            enqueued_ms: date_ms,
            keep_result_ms: DEFAULT_KEEP_RESULT_MS,
            ..Self::default()
        }
    }

    pub(crate) fn serial(&self, slot: Slot) -> u64 {
        self.release
            .map_or(slot, |(number, _)| Slot::Delayed(number))
            .serial()
    }

    pub(crate) fn state(&self) -> Option<JobState> {
        self.end.as_ref().map(|end| end.state)
    }

    /// Returns when the job ended, by the replicated clock, or `None` if its details must still be kept. They must be
    /// kept while the job is unfinished, and in three cases after its end:
    ///
    /// - The job is dead, and an operator might want to inspect it.
    /// - The job is a child, and its parent still needs it.
    /// - The job is cancelled but still runs, so it must keep its unique name, and can be killed.
    pub(crate) fn finished_ms(&self) -> Option<u64> {
        let end = self.end.as_ref()?;
        let is_needed = self.claim.is_some()
            || self.is_cancelled_but_running()
            || self.parent.is_some_and(|link| link.is_kept);
        (end.state != JobState::Dead && !is_needed).then_some(end.clock_ms)
    }

    /// Returns when the job's details expire. They are kept longer if the job's data still exists then.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        Some(
            self.finished_ms()?
                .saturating_add(self.keep_result_ms.max(MIN_KEEP_MS)),
        )
    }

    /// Returns the hash of the unique name that the job has locked. Returns `None` for a dead job: it has released the
    /// name, and keeps `claim` only in case it is retried.
    pub(crate) fn claimed_name(&self) -> Option<(u64, u64)> {
        self.claim
            .filter(|_| self.state() != Some(JobState::Dead))
            .map(|claim| claim.name)
    }

    /// Counts the steps. Signals that arrived before the job began to wait for them do not count.
    pub(crate) fn begun_step_count(&self) -> usize {
        self.steps
            .iter()
            .filter(|step| step.state() != StepState::Early)
            .count()
    }

    pub(crate) fn is_cancelled_but_running(&self) -> bool {
        (self.end.as_ref()).is_some_and(|end| matches!(end.cancellation, Cancellation::Running(_)))
    }

    pub(crate) fn is_held(&self) -> bool {
        self.claim.is_some_and(|claim| claim.held.is_some())
    }

    /// Converts the cluster time `date_ms` to milliseconds since the job's enqueue.
    pub(crate) fn since_enqueue(&self, date_ms: u64) -> u64 {
        date_ms.saturating_sub(self.enqueued_ms)
    }

    /// Stores how the last attempt ended, and returns `(outcome, duration in milliseconds)`.
    ///
    /// Returns `None` if the attempt already has an outcome. That outcome is overwritten only by a worker's late
    /// answer, for example after a timeout.
    pub(crate) fn end_attempt(
        &mut self,
        outcome: AttemptOutcome,
        date_ms: u64,
    ) -> Option<(AttemptOutcome, u64)> {
        use AttemptOutcome::{Stopped, TimedOut, WorkerLost};
        let (now_ms, is_answer) = (
            self.since_enqueue(date_ms),
            !matches!(outcome, TimedOut | WorkerLost | Stopped),
        );
        let run = self
            .runs
            .last_mut()
            .filter(|run| is_answer || run.end.is_none())?;
        let end = (outcome, now_ms.saturating_sub(run.start_ms));
        run.end.replace(end).is_none().then_some(end)
    }

    pub(super) fn labels(&self) -> impl Iterator<Item = Label> {
        let workers = self
            .runs
            .iter()
            .flat_map(|run| [run.worker, run.version, run.host]);
        let of_steps = self.steps.iter().map(|step| step.name);
        workers
            .chain([self.name, self.user])
            .chain(of_steps)
            .chain(self.progress.map(|progress| progress.text))
    }

    /// Returns the offsets of the hidden records that hold the job's errors, result and step values.
    pub(super) fn notes(&self) -> impl Iterator<Item = u64> {
        let result = self.end.as_ref().and_then(JobEnd::result_note_offset);
        let of_steps = self.steps.iter().filter_map(|step| Some(step.note?.0));
        self.runs
            .iter()
            .filter_map(|run| run.error)
            .chain(result)
            .chain(of_steps)
    }
}

impl JobEnd {
    pub(crate) fn result_note_offset(&self) -> Option<u64> {
        match self.result {
            StoredResult::Note(offset) | StoredResult::EmptyNote(offset) => Some(offset),
            _ => None,
        }
    }
}
