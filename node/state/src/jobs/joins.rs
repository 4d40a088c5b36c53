//! Stores which child jobs each parent job has, and how each child has ended. One such list is a *join*. A *task* is
//! work on a join's children that can span several log entries.
//!
//! A join keeps its own copy of each child's state, because the child itself can be purged while the parent sleeps.
//!
//! A join is stored apart from the parent job, in small pages. So when a child ends, only one page and the counts
//! change.
//!
//! The rules are in `apply/jobs/children.rs`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::BytesMut;
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader, Wire},
    job::ChildCounts,
    jobs::JobState,
    put, wire,
};

use super::step::ParentLink;
use crate::{
    journal::Journaled,
    mutant::{self, Mutant},
    sorted::reindex,
};

const CHILDREN_PER_PAGE: u64 = 256;

/// The child jobs of all parents, in pages. The key is `(join id, page number)`; a join is one list of children.
pub(super) type Pages = Journaled<(u64, u64), Arc<Vec<Child>>>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Join {
    /// The parent job: `(number of its queue, offset)`. Meaningless in [`ParentPhase::Removed`].
    pub parent: (u64, u64),
    pub phase: ParentPhase,
    pub counts: ChildCounts,
    /// Whether all children are stored. A parent can send its list of children in several pieces.
    pub is_listed: bool,
    /// Whether the parent job's handler has continued past its `join` call for these child jobs.
    pub is_complete: bool,
    /// Whether the parent continues without waiting for the children.
    pub is_detached: bool,
    pub task: Option<JoinTask>,
    pub outcome: JoinOutcome,
}

/// Details of how a parent job's wait for its child jobs turned out. Stored only from log format 6 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JoinOutcome {
    /// The cluster time at which a child job last ended.
    pub date_ms: Option<u64>,
    /// Whether the parent job's last attempt failed because of these child jobs. After a retry, the flag stays set
    /// until the parent has sent its list of children again.
    pub is_blamed: bool,
    /// Whether these child jobs are still owed a retry. Set when the parent job is retried for an unrelated
    /// failure, after it has received their outcomes. If the children then make an attempt fail, those without a result
    /// are rerun at once.
    pub is_retry_due: bool,
}

/// The state of a job that has child jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ParentPhase {
    /// The parent can still run: it has not ended, or it is dead and can be retried.
    #[default]
    Open,
    Ended,
    Removed,
}

/// Background work on a parent job's children. It can span several log entries.
///
/// After the parent ends or is retried, the task updates each child in turn. `next` is the position of the next child.
///
/// Finally, it removes the list of children if the parent is gone. Otherwise it wakes the parent if all children have
/// ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JoinTask {
    pub next: u64,
    pub due_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Child {
    /// The number of the child's queue. Queue numbers are reused, so `number` and `offset` can lead to an unrelated
    /// job. Check that the job found names this parent.
    pub number: u64,
    pub offset: u64,
    /// A hash of the child's message, see [`crate::fingerprint`].
    pub print: u32,
    pub end: Option<JobState>,
    /// Whether the child is known to have no key. Log format 5 and backups of single queues do not store this flag.
    pub is_keyless: bool,
}

wire! { Compact:
    struct JoinOutcome { date_ms, is_blamed, is_retry_due }
    struct JoinTask { next, due_ms }
}

/// The flag for [`Child::is_keyless`]. It is encoded in the bit above the child's 32-bit `print`.
const IS_KEYLESS: u64 = 1 << u32::BITS;

impl Wire for Child {
    fn put(&self, out: &mut BytesMut) {
        let print = u64::from(self.print) + IS_KEYLESS * u64::from(self.is_keyless);
        put!(out, self.number, self.offset, print, self.end);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let (number, offset, print) = (reader.get(what)?, reader.get(what)?, reader.varint(what)?);
        Ok(Self {
            number,
            offset,
            print: u32::try_from(print & !IS_KEYLESS).map_err(|_| DecodeError::unknown(what, print))?,
            end: reader.get(what)?,
            is_keyless: print >= IS_KEYLESS,
        })
    }
}

/// A flag in the byte that encodes the `ParentPhase`. It is set if a [`JoinOutcome`] follows the other fields.
const HAS_OUTCOME: u8 = 128;

impl Wire for Join {
    fn put(&self, out: &mut BytesMut) {
        let has_outcome = self.outcome != JoinOutcome::default();
        put!(
            out,
            self.parent,
            self.phase as u8 + HAS_OUTCOME * u8::from(has_outcome)
        );
        put!(
            out,
            self.counts,
            self.is_listed,
            self.is_complete,
            self.is_detached,
            self.task
        );
        if has_outcome {
            put!(out, self.outcome);
        }
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let (parent, byte) = (reader.get(what)?, reader.u8(what)?);
        let phase = [ParentPhase::Open, ParentPhase::Ended, ParentPhase::Removed]
            .get(usize::from(byte % HAS_OUTCOME));
        Ok(Self {
            parent,
            phase: *phase.ok_or(DecodeError::unknown(what, byte))?,
            counts: reader.get(what)?,
            is_listed: reader.get(what)?,
            is_complete: reader.get(what)?,
            is_detached: reader.get(what)?,
            task: reader.get(what)?,
            outcome: if byte < HAS_OUTCOME {
                JoinOutcome::default()
            } else {
                reader.get(what)?
            },
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Joins {
    pub(super) all: Journaled<u64, Join>,
    pub(super) pages: Pages,
    /// `(due time, join id)` for each join (list of child jobs) that has background work to do.
    tasks: BTreeSet<(u64, u64)>,
    children: u64,
    open_children: u64,
    keyed: KeyedChildCounts,
}

/// Counts the child jobs whose stored state must be kept for their parent, by the number of the child's queue. Children
/// that are known to have no key do not count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct KeyedChildCounts(BTreeMap<u64, usize>);

impl KeyedChildCounts {
    fn count_children(&mut self, children: &[Child], adds: bool) {
        let runs = children.chunk_by(|a, b| (a.number, a.is_keyless) == (b.number, b.is_keyless));
        for run in runs.filter(|run| !run[0].is_keyless) {
            let sum = self.0.entry(run[0].number).or_default();
            *sum = if adds { *sum + run.len() } else { *sum - run.len() };
            if *sum == 0 {
                self.0.remove(&run[0].number);
            }
        }
    }

    fn count_join(&mut self, pages: &Pages, id: u64, adds: bool) {
        for (_, page) in pages.range((id, 0)..=(id, u64::MAX)) {
            self.count_children(page, adds);
        }
    }
}

fn counter_for_state(counts: &mut ChildCounts, end: Option<JobState>) -> &mut u64 {
    match end {
        Some(JobState::Done) => &mut counts.done,
        Some(JobState::Dead) => &mut counts.dead,
        Some(JobState::Cancelled) => &mut counts.cancelled,
        Some(JobState::Lost) => &mut counts.lost,
        _ => &mut counts.open,
    }
}

fn place_in_page(position: u64) -> usize {
    (position % CHILDREN_PER_PAGE).to_le_bytes()[0].into()
}

impl Child {
    /// A child job's fingerprint (`print`) that matches any child. It replaces the real fingerprints when a queue is
    /// restored under another name, because those include the old name and would no longer match.
    pub(crate) const ANY_FINGERPRINT: u32 = 0;
}

impl JoinTask {
    /// A special `due_ms` that means "not yet". It postpones background work on restored child jobs until the consumer
    /// groups are restored too.
    pub(crate) const HELD_DUE_MS: u64 = u64::MAX;
}

impl Join {
    pub(crate) fn release_task(&mut self) {
        if let Some(task) = self
            .task
            .as_mut()
            .filter(|task| task.due_ms == JoinTask::HELD_DUE_MS)
        {
            task.due_ms = 0;
        }
    }

    /// Returns whether all children have ended, and no dead child is about to be retried.
    pub(crate) fn have_all_children_ended(&self) -> bool {
        self.counts.open <= mutant::is_broken(Mutant::ParentWakesEarly).into()
            && self.task.is_none_or(|task| task.next >= self.counts.total)
    }

    /// Returns whether the parent job has received the outcomes of its child jobs. From then on, retrying a child does
    /// not change those outcomes.
    pub(crate) fn is_final(&self) -> bool {
        self.is_complete && !self.is_detached
    }

    /// Returns whether the parent job was retried after these child jobs made it fail. If so, the children that have no
    /// result run again when the parent next sends its list of children.
    pub(crate) fn stores_children_again(&self) -> bool {
        self.outcome.is_blamed && !self.is_complete && !mutant::is_broken(Mutant::MissingResultNotRenewed)
    }

    /// Returns whether the stored state of the child jobs must be kept. It is needed while the parent job can still
    /// run, unless the parent does not wait for its children.
    pub(crate) fn keeps_children(&self) -> bool {
        self.phase == ParentPhase::Open && !self.is_detached
    }

    /// Schedules the last step of this wait for child jobs: waking the parent job, or removing the wait. The step does
    /// not touch any child. Does nothing if a step is already scheduled.
    pub(crate) fn schedule_final_task(&mut self) {
        self.task.get_or_insert(JoinTask {
            next: self.counts.total,
            due_ms: 0,
        });
    }
}

impl Joins {
    pub(super) fn new(all: Journaled<u64, Join>, pages: Pages) -> Self {
        let mut joins = Self::default();
        for (id, join) in all.iter() {
            joins.update_indexes(*id, Join::default(), *join);
            if join.keeps_children() {
                joins.keyed.count_join(&pages, *id, true);
            }
        }
        Self { all, pages, ..joins }
    }

    fn update_indexes(&mut self, id: u64, old: Join, new: Join) {
        let due_ms = |of: Join| of.task.map(|task| task.due_ms);
        let open = |of: Join| {
            if of.phase == ParentPhase::Open {
                of.counts.total
            } else {
                0
            }
        };
        reindex(&mut self.tasks, &id, due_ms(old), due_ms(new));
        self.children = self.children + new.counts.total - old.counts.total;
        self.open_children = self.open_children + open(new) - open(old);
    }

    pub(crate) fn get(&self, id: u64) -> Option<Join> {
        self.all.get(&id).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, Join)> {
        self.all.iter().map(|(id, join)| (*id, *join))
    }

    /// Returns the number of children whose parent may still run: the parent has not ended, or is dead and can be
    /// retried.
    pub(crate) fn open_child_count(&self) -> u64 {
        self.open_children
    }

    /// Returns whether the queue `number` contains a child job whose parent is unfinished or dead. Children that are
    /// known to have no key do not count.
    pub(crate) fn has_keyed_children(&self, number: u64) -> bool {
        self.keyed.0.contains_key(&number)
    }

    /// Returns `(due time, join id)` of the earliest background work on a join, which is a parent job's list of
    /// children.
    pub(crate) fn first_task(&self) -> Option<(u64, u64)> {
        self.tasks
            .first()
            .copied()
            .filter(|(ms, _)| *ms != JoinTask::HELD_DUE_MS)
    }

    /// Returns `(position, child)` for the children of the join `id`, starting at the position `from`.
    pub(crate) fn children(&self, id: u64, from: u64) -> impl Iterator<Item = (u64, Child)> {
        let pages = self.pages.range((id, from / CHILDREN_PER_PAGE)..=(id, u64::MAX));
        (from..=u64::MAX).zip(
            pages
                .flat_map(|(_, page)| page.iter().copied())
                .skip(place_in_page(from)),
        )
    }

    /// Adds an empty list of child jobs (a join).
    pub(crate) fn insert(&mut self, id: u64, join: Join) {
        self.update_indexes(id, Join::default(), join);
        self.all.insert(id, join);
    }

    pub(crate) fn edit(&mut self, id: u64, change: impl FnOnce(&mut Join)) {
        if let Some((old, (), new)) = self.all.edit(&id, |join| (*join, change(join), *join)) {
            self.update_indexes(id, old, new);
            if old.keeps_children() != new.keeps_children() {
                self.keyed.count_join(&self.pages, id, new.keeps_children());
            }
        }
    }

    /// Adds a child job to the join `id`. A join is the list of child jobs that a parent job has started.
    pub(crate) fn push(&mut self, id: u64, child: Child) {
        if self.all[&id].keeps_children() {
            self.keyed.count_children(&[child], true);
        }
        let position = self.all[&id].counts.total;
        let key = (id, position / CHILDREN_PER_PAGE);
        if self
            .pages
            .edit(&key, |page| Arc::make_mut(page).push(child))
            .is_none()
        {
            self.pages.insert(key, vec![child].into());
        }
        self.edit(id, |join| {
            join.counts.total += 1;
            *counter_for_state(&mut join.counts, child.end) += 1;
        });
    }

    /// Replaces the child job at `link` with `child`, a job that has not ended. Call it only before the parent has
    /// received the children's outcomes.
    pub(crate) fn replace(&mut self, link: ParentLink, child: Child) {
        self.record_child_end(link, None);
        let old = self
            .pages
            .edit(&(link.join, link.position / CHILDREN_PER_PAGE), |page| {
                std::mem::replace(&mut Arc::make_mut(page)[place_in_page(link.position)], child)
            });
        if let Some(old) = old.filter(|_| self.all[&link.join].keeps_children()) {
            self.keyed.count_children(&[old], false);
            self.keyed.count_children(&[child], true);
        }
    }

    /// Records a child job's final state in its parent's list of children. An `end` of `None` marks the child as
    /// unfinished again.
    pub(crate) fn record_child_end(&mut self, link: ParentLink, end: Option<JobState>) {
        // Ignore the child's outcome if its list is gone, or if the parent has already received the outcomes. Also
        // ignore a position beyond the last child: an aborted restore can leave the list incomplete.
        if self
            .get(link.join)
            .is_none_or(|join| join.is_final() || link.position >= join.counts.total)
        {
            return;
        }
        let replace = |page: &mut Arc<Vec<Child>>| {
            std::mem::replace(&mut Arc::make_mut(page)[place_in_page(link.position)].end, end)
        };
        if let Some(old) = self
            .pages
            .edit(&(link.join, link.position / CHILDREN_PER_PAGE), replace)
        {
            self.edit(link.join, |join| {
                *counter_for_state(&mut join.counts, old) -= 1;
                *counter_for_state(&mut join.counts, end) += 1;
                if join.is_listed && join.have_all_children_ended() {
                    join.schedule_final_task();
                }
            });
        }
    }

    /// Records that a parent job's state has changed to `phase`. `id` identifies its list of child jobs. Schedules
    /// background work if the children must be updated or the list must be removed.
    pub(crate) fn record_parent_phase(&mut self, id: u64, phase: ParentPhase) {
        self.edit(id, |join| {
            let retries = phase == ParentPhase::Open && !join.is_complete && join.counts.dead > 0;
            let kept = join.keeps_children();
            join.phase = phase;
            if retries || kept != join.keeps_children() {
                join.task = Some(JoinTask::default());
            } else if phase == ParentPhase::Removed {
                join.schedule_final_task();
                join.release_task();
            }
        });
    }

    pub(crate) fn remove(&mut self, id: u64) {
        if let Some(join) = self.all.remove(&id) {
            self.update_indexes(id, join, Join::default());
            if join.keeps_children() {
                self.keyed.count_join(&self.pages, id, false);
            }
            for page in 0..join.counts.total.div_ceil(CHILDREN_PER_PAGE) {
                self.pages.remove(&(id, page));
            }
        }
    }

    /// Estimates the size of the joins in a snapshot, in bytes.
    pub(super) fn encoded_bytes(&self) -> u64 {
        64 * self.all.len() as u64 + 16 * self.children
    }

    /// Checks the stored lists of child jobs (joins). Returns whether the counts of each list match its children, and
    /// every page of children belongs to an existing list.
    pub(super) fn are_counts_consistent(&self) -> bool {
        self.pages.keys().all(|(id, _)| self.all.contains_key(id))
            && self.iter().all(|(id, join)| {
                let mut counts = ChildCounts::default();
                for (_, child) in self.children(id, 0) {
                    counts.total += 1;
                    *counter_for_state(&mut counts, child.end) += 1;
                }
                counts == join.counts
            })
    }
}
