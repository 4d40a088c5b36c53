//! The searches in the chat rows of one topic. They block on disk I/O.
//!
//! Rows outlive the deletion of their records, so a search asks the caller which offsets are still stored.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use super::{
    Detail, Group, OFFSET_BYTES, TopicKey,
    cursor::{ChatCursor, Damaged, Source, Wanted},
    hash_of_id, split_offset,
};

/// Visiting this many rows costs a user as much as one record.
const STEPS_PER_COST: u64 = 32;

/// A topic's chat rows at one moment.
#[derive(Clone)]
pub(crate) struct ChatView {
    pub(in crate::index::locators) topic: TopicKey,
    pub(in crate::index::locators) sources: Vec<Source>,
    /// The topic's newest offset at that moment. The searches ignore later records.
    pub last: u64,
    /// How many rows the searches of this view and its clones have visited.
    pub(in crate::index::locators) steps: Arc<AtomicU64>,
}

/// The newest edit and the reactions of one message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amended {
    pub edit: Option<u64>,
    /// By key: the offset of each reaction that is on, and whether it is the asking person's.
    pub reactions: Vec<(String, Vec<(u64, bool)>)>,
}

/// A row of the group [`Group::STATE`].
struct StateRow<'a> {
    target: u64,
    key: &'a [u8],
    person: &'a [u8],
    offset: u64,
    /// `None` for an edit.
    is_on: Option<bool>,
}

fn take_name<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = *bytes.split_off_first()?;
    bytes.split_off(..usize::from(len))
}

/// `cursor` must have the prefix of the whole group.
fn state_row(cursor: &ChatCursor) -> Option<StateRow<'_>> {
    let (key, value) = cursor.row()?;
    let (group, inverted) = split_offset(key);
    let (target, mut names) = group.split_first_chunk::<OFFSET_BYTES>()?;
    Some(StateRow {
        target: u64::from_be_bytes(*target),
        key: take_name(&mut names)?,
        person: take_name(&mut names)?,
        offset: !inverted,
        is_on: match value.detail {
            Detail::Reaction(is_on) => Some(is_on),
            _ => None,
        },
    })
}

/// Finds the edits, and the reactions that are on. The work does not grow with the reactions that were taken back.
struct Standing {
    group: Group,
    last: u64,
    /// The rows that no source by itself shows as taken back.
    candidates: ChatCursor,
    /// Tells whether another source has a newer row for a candidate.
    all: ChatCursor,
}

impl Standing {
    /// Returns the next of these rows for `target`, without moving past it.
    fn next(&mut self, target: u64) -> Result<Option<StateRow<'_>>, Damaged> {
        while let Some(row) = state_row(&self.candidates).filter(|row| row.target == target) {
            if row.offset > self.last {
                self.candidates.advance()?;
                continue;
            }
            let names = self.group.clone().number(target).name(row.key).name(row.person);
            self.all.seek(&names.clone().number(!self.last).0)?;
            let is_newest = state_row(&self.all).is_some_and(|newest| newest.offset == row.offset);
            if is_newest && row.is_on != Some(false) {
                break;
            }
            self.candidates.seek(&names.end())?;
        }
        Ok(state_row(&self.candidates).filter(|row| row.target == target))
    }
}

impl ChatView {
    fn group(&self, kind: u8) -> Group {
        Group::new(&self.topic, kind)
    }

    fn cursor(&self, prefix: &[u8], first: &[u8]) -> Result<ChatCursor, Damaged> {
        ChatCursor::new(&self.sources, Wanted::all_with(prefix), first, self.steps.clone())
    }

    /// Begins a search in the group [`Group::STATE`] at the key `first`.
    fn standing(&self, first: &[u8]) -> Result<Standing, Damaged> {
        let group = self.group(Group::STATE);
        let wanted = Wanted {
            prefix: group.0.clone(),
            not_withdrawn_by: Some(self.last),
        };
        Ok(Standing {
            candidates: ChatCursor::new(&self.sources, wanted, first, self.steps.clone())?,
            all: self.cursor(&group.0, first)?,
            group,
            last: self.last,
        })
    }

    /// Returns what the searches so far cost a user, in records.
    pub(crate) fn cost(&self) -> u64 {
        self.steps.load(Relaxed) / STEPS_PER_COST
    }

    /// Returns the runs of quiet records that overlap `offsets`, sorted. They can reach beyond `offsets`, and include
    /// deleted messages.
    pub(crate) fn quiet_runs(&self, offsets: &Range<u64>) -> Result<Vec<Range<u64>>, Damaged> {
        self.runs(&self.group(Group::QUIET), offsets)
    }

    /// Like [`Self::quiet_runs`], for the messages that a person has sent while behind. Only those can lie after the
    /// person's marker.
    pub(crate) fn own_runs(&self, person: &str, offsets: &Range<u64>) -> Result<Vec<Range<u64>>, Damaged> {
        self.runs(&self.group(Group::OWN).name(person.as_bytes()), offsets)
    }

    fn runs(&self, group: &Group, offsets: &Range<u64>) -> Result<Vec<Range<u64>>, Damaged> {
        let first = group.clone().number(offsets.start).0;
        let mut runs = Vec::new();
        // Search each source by itself, because a run of one can contain runs of another.
        for source in self.sources.chunks(1) {
            let mut cursor = ChatCursor::new(source, Wanted::all_with(&group.0), &first, self.steps.clone())?;
            while let Some(run) = cursor
                .row()
                .and_then(|(key, value)| value.run(key))
                .filter(|run| run.start < offsets.end)
            {
                runs.push(run);
                cursor.advance()?;
            }
        }
        runs.sort_unstable_by_key(|run| run.start);
        runs.dedup_by(|next, earlier| {
            let touches = next.start <= earlier.end;
            if touches {
                earlier.end = earlier.end.max(next.end);
            }
            touches
        });
        Ok(runs)
    }

    /// Returns the offsets that can have a record with this id that was sent while behind, or the notice of its deletion.
    pub(crate) fn offsets_of_id(&self, id: &str) -> Result<Vec<u64>, Damaged> {
        let group = self.group(Group::ID).number(hash_of_id(id));
        let mut cursor = self.cursor(&group.0, &group.0)?;
        let mut offsets = Vec::new();
        while let Some((key, _)) = cursor.row() {
            offsets.push(split_offset(key).1);
            cursor.advance()?;
        }
        offsets.dedup();
        Ok(offsets)
    }

    /// Visits the targets that have edits or reactions, with the offset of each, from the row of `first_target` and
    /// `first_offset` on. `visit` returns the next wanted target, which may be the same, or `None` to stop.
    pub(crate) fn visit_amendments(
        &self,
        first_target: u64,
        first_offset: u64,
        mut visit: impl FnMut(u64, u64) -> Option<u64>,
    ) -> Result<(), Damaged> {
        let group = self.group(Group::AMENDMENTS);
        let mut cursor = self.cursor(
            &group.0,
            &group.clone().number(first_target).number(first_offset).0,
        )?;
        while let Some((key, _)) = cursor.row() {
            let (target, offset) = split_offset(key);
            let target = split_offset(target).1;
            match visit(target, offset) {
                Some(next) if next > target => cursor.seek(&group.clone().number(next).0)?,
                Some(_) => cursor.advance()?,
                None => break,
            }
        }
        Ok(())
    }

    /// Returns the newest edit of the message at `target` up to the offset `last`.
    pub(crate) fn newest_edit(&self, target: u64, last: u64) -> Result<Option<u64>, Damaged> {
        let edits = self.group(Group::STATE).number(target).name(&[]).name(&[]);
        let cursor = self.cursor(&edits.0, &edits.clone().number(!last.min(self.last)).0)?;
        Ok(cursor.row().map(|(key, _)| !split_offset(key).1))
    }

    /// Returns the newest `most` edits of the message at `target`, newest first.
    pub(crate) fn edits_of(&self, target: u64, most: usize) -> Result<Vec<u64>, Damaged> {
        let edits = self.group(Group::STATE).number(target).name(&[]).name(&[]);
        let mut cursor = self.cursor(&edits.0, &edits.clone().number(!self.last).0)?;
        let mut offsets = Vec::new();
        while let Some((key, _)) = cursor.row().filter(|_| offsets.len() < most) {
            let offset = !split_offset(key).1;
            if offsets.last() != Some(&offset) {
                offsets.push(offset);
            }
            cursor.advance()?;
        }
        Ok(offsets)
    }

    /// Returns what has become of each of the sorted `targets`, for the person `asking`.
    pub(crate) fn amendments_of(
        &self,
        targets: &[u64],
        asking: Option<&str>,
    ) -> Result<Vec<Amended>, Damaged> {
        let group = self.group(Group::STATE);
        let of_target = |target: u64| group.clone().number(target);
        let mut standing = self.standing(&of_target(targets.first().copied().unwrap_or(0)).0)?;
        let mut all = vec![Amended::default(); targets.len()];
        for (amended, &target) in all.iter_mut().zip(targets) {
            standing.candidates.seek(&of_target(target).0)?;
            while let Some(row) = standing.next(target)? {
                match row.is_on {
                    None => amended.edit = Some(row.offset),
                    Some(_) => amended.add_reaction(&row, asking),
                }
                let next = of_target(target).name(row.key).name(row.person).end();
                standing.candidates.seek(&next)?;
            }
        }
        Ok(all)
    }

    /// Returns each key that anybody has on for the message at `target`, with the offset of the reaction of `person` if
    /// that is on. The work does not grow with the number of people who have a key on.
    pub(crate) fn keys_of(
        &self,
        target: u64,
        person: &str,
        is_stored: impl Fn(u64) -> bool,
    ) -> Result<BTreeMap<String, Option<u64>>, Damaged> {
        let group = self.group(Group::STATE);
        let of_target = group.clone().number(target);
        let first = of_target.clone().name(&[]).end();
        let mut anybody = self.standing(&first)?;
        let mut own = self.cursor(&group.0, &first)?;
        let mut found = BTreeMap::new();
        while let Some(row) = anybody.next(target)? {
            let of_key = of_target.clone().name(row.key);
            let next = if is_stored(row.offset) {
                own.seek(&of_key.clone().name(person.as_bytes()).number(!self.last).0)?;
                let is_own = |of: &StateRow<'_>| {
                    (of.target, of.key, of.person) == (target, row.key, person.as_bytes())
                };
                let newest = state_row(&own).filter(is_own);
                let offset = newest
                    .filter(|of| of.is_on == Some(true) && is_stored(of.offset))
                    .map(|of| of.offset);
                found.insert(String::from_utf8_lossy(row.key).into_owned(), offset);
                of_key.end()
            } else {
                of_key.name(row.person).end()
            };
            anybody.candidates.seek(&next)?;
        }
        Ok(found)
    }
}

impl Amended {
    fn add_reaction(&mut self, row: &StateRow<'_>, asking: Option<&str>) {
        let reaction = (
            row.offset,
            asking.is_some_and(|person| person.as_bytes() == row.person),
        );
        match self
            .reactions
            .last_mut()
            .filter(|(key, _)| key.as_bytes() == row.key)
        {
            Some((_, all)) => all.push(reaction),
            None => self
                .reactions
                .push((String::from_utf8_lossy(row.key).into_owned(), vec![reaction])),
        }
    }
}
