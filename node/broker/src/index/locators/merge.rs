//! Merges neighbouring locators into one, in steps. Every function blocks on disk I/O.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use wiber_folder::atomic_file::error_with_path;
use wiber_state::mutant::{self, Mutant};
use wiber_storage::DiskFile;

use super::{
    Coverage, Locator, Row, Surveyed,
    chat::{Compactor, Value},
    row::{Key, is_chat_key},
    sorted::{Cursor, SortedWriter, Store},
};
use crate::index::{Damage, Index, damage_error};

/// One step merges this many rows, which take a few megabytes.
fn step_rows() -> usize {
    if mutant::has_tiny_steps() { 16 } else { 65_536 }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    Memory,
    Disk,
}

/// The file that a merge writes. It is deleted unless the merge renames it.
struct Draft {
    index: Arc<Index>,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
}

impl Drop for Draft {
    fn drop(&mut self) {
        self.index.unlink_locator_or_warn(&self.path);
    }
}

pub(crate) struct Merge {
    index: Arc<Index>,
    inputs: Vec<Arc<Locator>>,
    /// The inputs that have rows left, each at its next row. The order is that of `inputs`.
    cursors: Vec<(Arc<Locator>, Cursor)>,
    coverage: Coverage,
    writer: SortedWriter,
    chat_rows: Compactor,
    draft: Option<Draft>,
}

/// Describes the entries of `inputs` from `first_index` on.
fn joined_coverage(inputs: &[Arc<Locator>], first_index: u64) -> Coverage {
    let mut joined = inputs.last().expect("a merge has inputs").coverage.clone();
    joined.first_index = inputs[0]
        .coverage
        .first_index
        .max(first_index)
        .min(joined.last_index);
    joined.log_bytes = 0;
    for input in inputs {
        let entries = input.entries();
        let kept = entries.end.saturating_sub(entries.start.max(joined.first_index));
        let kept_bytes =
            u128::from(input.coverage.log_bytes) * u128::from(kept) / u128::from(entries.end - entries.start);
        joined.log_bytes += u64::try_from(kept_bytes).expect("a part is not larger than the whole");
        joined.applied = joined.applied.max(input.coverage.applied);
        joined.has_copies |= input.coverage.has_copies;
    }
    joined
}

/// Adds up the surveys of `inputs`, if all have one.
fn joined_survey(inputs: &[Arc<Locator>]) -> Option<Surveyed> {
    let mut joined = inputs[0].surveyed.lock().clone()?;
    for input in &inputs[1..] {
        let surveyed = input.surveyed.lock().clone()?;
        joined.deleted_weight = joined.deleted_weight.min(surveyed.deleted_weight);
        joined.copied_bytes = joined.copied_bytes.min(surveyed.copied_bytes);
        for (segment, live) in surveyed.by_segment {
            let sum = joined.by_segment.entry(segment).or_default();
            sum.originals += live.originals;
            sum.copies += live.copies;
        }
    }
    Some(joined)
}

impl Merge {
    /// Begins to merge `inputs`, which must follow each other without gaps. The result lacks the entries that the log has
    /// deleted. A merge to the disk reserves its space first.
    pub(crate) fn begin(
        index: Arc<Index>,
        inputs: Vec<Arc<Locator>>,
        destination: Destination,
    ) -> io::Result<Self> {
        let mut merge = Self {
            coverage: joined_coverage(&inputs, index.locators.current().first_index),
            cursors: inputs
                .iter()
                .map(|input| (input.clone(), input.cursor()))
                .collect(),
            writer: SortedWriter::default(),
            chat_rows: Compactor::default(),
            draft: None,
            index,
            inputs,
        };
        for at in (0..merge.cursors.len()).rev() {
            merge.advance(at)?;
        }
        if destination == Destination::Disk {
            let index = merge.index.clone();
            let path = index.locator_draft_path(&merge.coverage);
            index.create_dir()?;
            index.unlink_if_present(&path)?;
            let file = index.disk.create(&path).map_err(|e| cannot_write(&path, &e))?;
            let draft = merge.draft.insert(Draft { index, path, file });
            let size_bytes = merge.inputs.iter().map(|input| input.size_bytes()).sum();
            draft
                .file
                .reserve(size_bytes)
                .map_err(|e| cannot_write(&draft.path, &e))?;
        }
        Ok(merge)
    }

    /// Merges the next rows. After the last one, replaces the inputs and returns `None`. Also returns `None` if a cut has
    /// deleted an input.
    pub(crate) fn step(mut self) -> io::Result<Option<Self>> {
        let current = self.index.locators.current();
        if !self.inputs.iter().all(|input| current.contains(input)) {
            return Ok(None);
        }
        for _ in 0..step_rows() {
            let Some(at) = (0..self.cursors.len()).min_by_key(|at| self.cursors[*at].1.key()) else {
                return self.finish().map(|()| None);
            };
            let (input, cursor) = &self.cursors[at];
            let is_kept = input.coverage.first_index >= self.coverage.first_index
                || entry_at(cursor).map_err(|damage| self.report(input, &damage))?
                    >= self.coverage.first_index;
            let is_lost = mutant::is_broken(Mutant::MergeLosesRows) && at == 1;
            if is_kept && is_chat_key(cursor.key()) {
                let value =
                    Value::decode(cursor.value()).map_err(|error| self.report(input, &error.into()))?;
                self.chat_rows.add(cursor.key(), value, &mut self.writer);
            } else if is_kept && !is_lost {
                self.writer.add(cursor.key(), cursor.value());
            }
            self.advance(at)?;
        }
        if let Some(draft) = &self.draft {
            let position = self.writer.position();
            // Flush each step. One large flush at the end would delay the flushes of the log.
            (draft.file.write_at(&self.writer.take(), position))
                .and_then(|()| draft.file.sync_data())
                .map_err(|e| cannot_write(&draft.path, &e))?;
        }
        Ok(Some(self))
    }

    fn advance(&mut self, at: usize) -> io::Result<()> {
        match self.cursors[at].1.advance() {
            Ok(true) => {}
            Ok(false) => drop(self.cursors.remove(at)),
            Err(damage) => return Err(self.report(&self.cursors[at].0, &damage)),
        }
        Ok(())
    }

    fn report(&self, input: &Arc<Locator>, damage: &Damage) -> io::Error {
        self.index.report_damaged_locator(input, damage);
        damage_error(input.path.as_ref().unwrap_or(&self.index.dir), damage)
    }

    fn finish(mut self) -> io::Result<()> {
        self.chat_rows.flush(&mut self.writer);
        let position = self.writer.position();
        let rest = self.writer.finish(&self.coverage.encode());
        let opened = match &self.draft {
            Some(draft) => {
                let path = self.index.locator_path(&self.coverage);
                draft
                    .complete(&rest, position, &path)
                    .map_err(|e| cannot_write(&path, &e))?;
                Locator::open(Store::File(draft.file.clone()), Some(path))
            }
            None => Locator::open(Store::Memory(rest), None),
        };
        let merged = opened.map_err(|damage| damage_error(&self.index.dir, &damage))?;
        *merged.surveyed.lock() = joined_survey(&self.inputs);
        self.index.replace_locators(&self.inputs, merged)
    }
}

impl Draft {
    /// Writes the end of the file, and gives it the name `path`. If a power failure undoes that, the node rebuilds the
    /// locator.
    fn complete(&self, rest: &Bytes, position: u64, path: &Path) -> io::Result<()> {
        self.file.write_at(rest, position)?;
        self.file.set_len(position + rest.len() as u64)?;
        self.file.sync_all()?;
        self.index.disk.rename(&self.path, path)
    }
}

fn entry_at(cursor: &Cursor) -> Result<u64, Damage> {
    if is_chat_key(cursor.key()) {
        return Ok(Value::decode(cursor.value())?.entry);
    }
    Ok(Row::decode(&Key::decode(cursor.key())?, cursor.value().clone())?
        .placed
        .entry)
}

fn cannot_write(path: &Path, error: &io::Error) -> io::Error {
    error_with_path(path, "cannot write", error)
}
