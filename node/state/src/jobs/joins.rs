//! Stores the joins of all jobs. A *join* lists the children of a parent job, and how each child has ended. A *task* is
//! work on a join's children that can span several log entries.
//!
//! A join keeps its own copy of each child's state, because a child's card can be purged while the parent sleeps. A
//! join is stored outside the parent's card, so when a child ends, only one small page and the counts change. The rules
//! are in `apply/jobs/children.rs`.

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

/// The children of all joins, in pages. The key is `(join id, page number)`.
pub(super) type Pages = Journaled<(u64, u64), Arc<Vec<Child>>>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Join {
    /// The parent job: `(number of its queue's register, offset)`. Meaningless in [`ParentPhase::Removed`].
    pub parent: (u64, u64),
    pub phase: ParentPhase,
    pub counts: ChildCounts,
    /// Whether all children are stored. A parent can send its list of children in several pieces.
    pub is_listed: bool,
    /// Whether the parent's handler has continued past the join.
    pub is_complete: bool,
    /// Whether the parent continues without waiting for the children.
    pub is_detached: bool,
    pub task: Option<JoinTask>,
    pub outcome: JoinOutcome,
}

/// The fields of a join that are stored only from log format 6 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JoinOutcome {
    /// The cluster time of the most recent end of a child.
    pub date_ms: Option<u64>,
    /// Whether the parent's last attempt failed because of this join's children. When the parent is retried, the flag
    /// stays set until the parent has sent its list of children again.
    pub is_blamed: bool,
    /// Set when the parent is retried, if this join is already complete and did not cause the parent's failure. If this
    /// join causes a later attempt to fail, the flag lets the join reopen at once. Its children without results are
    /// then stored again.
    pub is_retry_due: bool,
}

/// The state of a join's parent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ParentPhase {
    /// The parent can still run: it has not ended, or it is dead and can be retried.
    #[default]
    Open,
    Ended,
    Removed,
}

/// Background work on a join, which may span several log entries.
///
/// When the parent ends or is retried, the task updates each child. `next` is the position of the next child to
/// update. After the last child, the task removes the join if the parent is gone. Otherwise it wakes the parent if all
/// children have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JoinTask {
    pub next: u64,
    pub due_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Child {
    /// The register number of the child's queue. A later queue can reuse this number. So before treating a card as the
    /// child's card, check that it links to this join.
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

/// A flag in the byte of a join's phase, set if an [`JoinOutcome`] follows the other fields.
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
    /// `(due time, join id)` for each join that has a task.
    tasks: BTreeSet<(u64, u64)>,
    children: u64,
    open_children: u64,
    keyed: KeyedChildCounts,
}

/// Counts, by register number, the children in each queue whose cards are kept for their parent. Children with
/// `is_keyless` set do not count.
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
    /// A wildcard value of `print` that matches every child. It is used when a queue is restored under another name.
    /// The original fingerprints include the old queue name, so they would no longer match.
    pub(crate) const ANY_FINGERPRINT: u32 = 0;
}

impl JoinTask {
    /// The `due_ms` of a restored task that must not run until the groups have been restored too.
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

    /// Returns whether the parent has received the children's outcomes. The join then ignores later retries of a child.
    pub(crate) fn is_final(&self) -> bool {
        self.is_complete && !self.is_detached
    }

    /// Returns whether the children without a result will be stored again, and so rerun, when the parent next sends its
    /// list of children. True after the parent has failed because of this join and was retried.
    pub(crate) fn stores_children_again(&self) -> bool {
        self.outcome.is_blamed && !self.is_complete && !mutant::is_broken(Mutant::MissingResultNotRenewed)
    }

    /// Returns whether the children's cards must be kept. They are kept while the parent can still run, unless the join
    /// is detached.
    pub(crate) fn keeps_children(&self) -> bool {
        self.phase == ParentPhase::Open && !self.is_detached
    }

    /// Schedules a task that visits no child, and only wakes the parent or removes the join. Does nothing if a task
    /// exists.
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

    /// Returns whether the queue with the register `number` contains a child of an open or dead parent. Children with
    /// `is_keyless` set do not count.
    pub(crate) fn has_keyed_children(&self, number: u64) -> bool {
        self.keyed.0.contains_key(&number)
    }

    /// Returns `(due time, join id)` of the earliest task.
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

    /// Adds a join that has no children yet.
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

    /// Appends a child to a join.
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

    /// Replaces the child at `link` with the open job `child`. Call it only before the parent has received the
    /// children's outcomes.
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

    /// Records a child's final state in its join. An `end` of `None` marks the child as unfinished again.
    pub(crate) fn record_child_end(&mut self, link: ParentLink, end: Option<JobState>) {
        // Ignore the end if the join is gone or final. Also ignore a position beyond the join's last child: an aborted
        // restore can leave a join without some of its children.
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

    /// Sets the phase of the join `id`, after the state of its parent job has changed. Schedules a task if the children
    /// must be updated or the join must be removed.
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

    /// Returns whether each join's counts agree with its children, and every page belongs to an existing join.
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
