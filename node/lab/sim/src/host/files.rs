//! Damages a node's files other than the log segments. The node must repair them without an operator, and must not
//! exit.

use std::{
    path::{Path, PathBuf},
    sync::atomic::Ordering::Relaxed,
};

use wiber_storage::Disk as _;

use super::{Host, ProcessEnd};
use crate::{count::Count, say};

/// How many bytes are saved, starting at a flipped bit. Comparing them with the file later shows whether the node has
/// repaired it.
const CONTEXT_BYTES: usize = 8;
/// Files that a node can restore only from its memory. If the node loses one of them and stops before its next periodic
/// check of its files, it needs `--rebuild`.
const VITAL_FILES: [&str; 4] = ["vote", "start", "identity.json", "lamport"];
/// Files that a starting node does not repair. It uses them unchanged, or starts without them.
const OPTIONAL_FILES: [&str; 2] = ["peers.json", "deleted"];

enum FileDamage {
    /// The position of the bit, and the bytes from there on.
    Flipped(usize, Vec<u8>),
    /// What is left of the file.
    Truncated(Vec<u8>),
    Deleted,
}

/// A damaged file.
pub(super) struct DamagedFile {
    path: PathBuf,
    harm: FileDamage,
    /// Identifies the node's process that was current when the file was damaged.
    run: u64,
}

fn is_among(path: &Path, names: &[&str]) -> bool {
    names.iter().any(|name| path.ends_with(name))
}

/// Returns the file's extension if its name is a number or a range, and otherwise its name.
fn kind_of(path: &Path) -> &str {
    let name = path
        .file_name()
        .and_then(|name| name.to_str())
        .unwrap_or_default();
    name.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == '-')
}

impl Host {
    /// Damages one file. If `stops` is true, the node stops and finds the damage at its next start.
    pub fn damage_file(&self, stops: bool) {
        let mut files = self.disk().contents();
        files.retain(|path, bytes| {
            let is_other = kind_of(path) == ".seg" || path.extension().is_some_and(|of| of == "tmp");
            path.starts_with(Path::new("/").join(&self.name)) && !is_other && !bytes.is_empty()
        });
        if files.is_empty() || self.replica().is_none() {
            return;
        }
        // Pick the kind of file first, so that kinds with many files are not favoured. Pick the snapshot more often,
        // because it has the most repair paths to test.
        let mut kinds: Vec<&str> = files.keys().map(|path| kind_of(path)).collect();
        kinds.dedup();
        if kinds.contains(&"cut") {
            kinds.extend(["cut"; 4]);
        }
        let kind = self.dice.pick(&kinds);
        let of_kind: Vec<_> = files.iter().filter(|(path, _)| kind_of(path) == kind).collect();
        let (path, bytes) = self.dice.pick(&of_kind);
        let position = self.dice.index(bytes.len());
        let ways = if stops && is_among(path, &VITAL_FILES) {
            1
        } else {
            4
        };
        let (harm, text) = match self.dice.index(ways) {
            3 => {
                self.disk().remove(path);
                (FileDamage::Deleted, "is deleted")
            }
            2 => {
                self.disk().put(path, bytes[..position].to_vec());
                (FileDamage::Truncated(bytes[..position].to_vec()), "is truncated")
            }
            _ => {
                self.disk().flip_byte(path, position);
                let mut context = bytes[position..bytes.len().min(position + CONTEXT_BYTES)].to_vec();
                context[0] ^= 1;
                (FileDamage::Flipped(position, context), "has a flipped bit")
            }
        };
        say!(self.world, "DISK", "{} {text}", path.display());
        self.world.count(Count::FileDamaged);
        *self.damaged_file.lock() = Some(DamagedFile {
            path: path.clone(),
            harm,
            run: self.runs.load(Relaxed),
        });
        if stops {
            self.end_process(ProcessEnd::Kill);
        }
    }

    fn is_on_disk(&self, damaged: &DamagedFile) -> bool {
        let found = self.disk().open(&damaged.path).and_then(|file| file.read_all());
        match (&damaged.harm, found.as_ref().ok()) {
            (FileDamage::Flipped(at, context), Some(bytes)) => {
                bytes.get(*at..).is_some_and(|rest| rest.starts_with(context))
            }
            (FileDamage::Truncated(rest), Some(bytes)) => rest == bytes,
            (FileDamage::Deleted, found) => found.is_none(),
            (_, None) => false,
        }
    }

    /// Returns the damaged file if the node still needs it and has not repaired it.
    pub(crate) fn unrepaired_file(&self) -> Option<PathBuf> {
        let mut damaged = self.damaged_file.lock();
        let file = damaged.as_ref()?;
        let Some(replica) = self.replica().filter(|_| !self.disk().is_powered_off()) else {
            return Some(file.path.clone());
        };
        let number: Option<u64> = file.path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
        let is_needed = match kind_of(&file.path) {
            ".part" => replica
                .state()
                .index
                .segments()
                .any(|meta| Some(meta.first_index) == number),
            // A node rebuilds these under other names, or only when they are due again.
            "checkpoint" | ".locator" => !matches!(file.harm, FileDamage::Deleted),
            ".sum" => (replica.log().segments().iter().rev().skip(1)).any(|(base, _)| Some(*base) == number),
            _ => !is_among(&file.path, &OPTIONAL_FILES) || file.run == self.runs.load(Relaxed),
        };
        if is_needed && self.is_on_disk(file) {
            return Some(file.path.clone());
        }
        self.world.count(Count::FileRepaired);
        *damaged = None;
        None
    }

    /// Simulates an operator rebuilding the node. That is needed if the node lost one of the `VITAL_FILES`, and stopped
    /// before it could rewrite the file from memory.
    pub(super) fn rebuild_if_needed(&self) {
        let is_lost = |file: &mut DamagedFile| {
            is_among(&file.path, &VITAL_FILES)
                && !matches!(file.harm, FileDamage::Flipped(..))
                && self.is_on_disk(file)
        };
        if self.damaged_file.lock().take_if(is_lost).is_some() {
            self.move_data_folder_aside();
        }
    }
}
