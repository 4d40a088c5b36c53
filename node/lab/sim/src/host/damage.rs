//! Flips bits in the log on a node's disk. The node must repair the damage without an operator.

use std::{
    path::{Path, PathBuf},
    sync::atomic::Ordering::Relaxed,
};

use super::{Host, ProcessEnd};
use crate::{count::Count, say};

const SEGMENT_HEADER_BYTES: usize = 128;
const FRAME_HEADER_BYTES: usize = 48;
/// How many bytes at a flipped bit are saved. Comparing them with the file later shows whether the node has repaired
/// it.
const CONTEXT_BYTES: usize = 8;

/// Where a bit is flipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamagePlace {
    AnySegment,
    LastEntry,
    /// The vote and the log's start position are each stored twice. This damages one of those copies.
    Slot,
}

/// A flipped bit in a segment.
pub(super) struct Damage {
    file: PathBuf,
    /// The index of the damaged entry. Once that entry is purged, the damage no longer matters.
    index: u64,
    position: usize,
    /// The file's bytes starting at `position`, including the flipped bit.
    bytes: Vec<u8>,
}

/// Returns the byte position and the log index of each frame in a segment.
fn frames(segment: &[u8]) -> Vec<(usize, u64)> {
    let (mut frames, mut position) = (Vec::new(), SEGMENT_HEADER_BYTES);
    while let Some(header) = segment.get(position..position + FRAME_HEADER_BYTES) {
        let number = |bytes: &[u8]| bytes.iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte));
        frames.push((position, number(&header[8..16])));
        let entry_bytes = usize::try_from(number(&header[4..8])).unwrap_or(0);
        position += (FRAME_HEADER_BYTES + entry_bytes).next_multiple_of(8);
    }
    frames
}

impl Host {
    fn log_file(&self, name: &str) -> PathBuf {
        Path::new("/").join(&self.name).join("log").join(name)
    }

    /// Flips a bit in the flushed part of the running node's log.
    pub fn damage(&self, place: DamagePlace) {
        let Some(replica) = self.replica() else { return };
        if place == DamagePlace::Slot {
            let file = self.log_file(self.dice.pick(&["vote", "start"]));
            self.flip(&file, self.dice.pick(&[0, 4_096]) + self.dice.index(128));
            // Kill the node, so that its next start repairs the file. The file holds two copies of its data. If a later
            // fault damaged the other copy too, the node would need `--rebuild`.
            return self.end_process(ProcessEnd::Kill);
        }
        let segments = replica.log().segments();
        let (base, len_bytes) = match place {
            DamagePlace::LastEntry => segments[segments.len() - 1],
            _ => self.dice.pick(&segments),
        };
        let file = self.log_file(&format!("{base:020}.seg"));
        let contents = self.disk().contents();
        let flushed = contents
            .get(&file)
            .and_then(|bytes| bytes.get(..usize::try_from(len_bytes).ok()?));
        let Some(flushed) = flushed else { return };
        let frames = frames(flushed);
        let Some(&(last_position, last_index)) = frames.last() else {
            return;
        };
        let from = if place == DamagePlace::LastEntry {
            last_position
        } else {
            0
        };
        let position = from + self.dice.index(flushed.len() - from);
        let frame = frames.iter().rfind(|(start, _)| *start <= position);
        let mut bytes = flushed[position..flushed.len().min(position + CONTEXT_BYTES)].to_vec();
        bytes[0] ^= 1;
        self.flip(&file, position);
        *self.damaged.lock() = Some(Damage {
            index: frame.map_or(last_index, |(_, index)| *index),
            file,
            position,
            bytes,
        });
    }

    fn flip(&self, file: &Path, position: usize) {
        say!(
            self.world,
            "DISK",
            "a bit flipped at position {position} of {}",
            file.display()
        );
        self.world.count(Count::Damaged);
        self.disk().flip_byte(file, position);
    }

    /// Returns whether the node has not yet recovered from a flipped bit. This is true while the damaged entry is
    /// neither repaired nor purged. It is also true if the node has removed the entry and is waiting to receive it
    /// again.
    pub(crate) fn is_damaged(&self) -> bool {
        let mut damaged = self.damaged.lock();
        let (Some(damage), Some(replica)) = (&*damaged, self.replica()) else {
            return damaged.is_some();
        };
        let is_purged = replica
            .log()
            .purged()
            .is_some_and(|(_, purged)| damage.index <= purged);
        let is_flipped = || {
            let contents = self.disk().contents();
            let rest = contents
                .get(&damage.file)
                .and_then(|bytes| bytes.get(damage.position..));
            rest.is_some_and(|rest| rest.starts_with(&damage.bytes))
        };
        if replica.tail_in_doubt().is_none() && (is_purged || !is_flipped()) {
            self.world.count(Count::DamageRepaired);
            *damaged = None;
        }
        damaged.is_some()
    }

    /// Returns whether the node's data is intact: it has no unrepaired damage, and no order to end the process is
    /// pending. Only then is it safe for another node to lose data.
    pub(crate) fn is_sound(&self) -> bool {
        self.orders.lock().is_none() && !self.is_damaged() && self.unrepaired_file().is_none()
    }

    /// Returns whether an error of the node is about the flipped bit. The node exits if it finds the damage during a
    /// truncation.
    pub(super) fn is_error_about_damage(&self, text: &str) -> bool {
        let damaged = self.damaged.lock();
        let is_named =
            |damage: &Damage| text.contains(&format!("{} is damaged at byte", damage.file.display()));
        damaged.as_ref().is_some_and(is_named) && !text.contains("--rebuild")
    }

    /// Restarts the node with `--give-up-entry`.
    pub(crate) fn give_up_entry(&self, index: u64) {
        *self.given_up_entry.lock() = Some(index);
        self.end_process(ProcessEnd::Kill);
    }

    /// Moves the data folder away, as `wiber-node --rebuild` does before the node starts.
    pub(super) fn move_data_folder_aside(&self) {
        let folder = Path::new("/").join(&self.name);
        let aside = format!("{}.set-aside-{}", self.name, self.runs.load(Relaxed));
        self.disk().rename_dir(&folder, &Path::new("/").join(aside));
        self.join_only.store(true, Relaxed);
        self.world.count(Count::Rebuild);
    }
}
