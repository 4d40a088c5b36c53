//! The faults of the scenario: crashes between two writes, damaged index files, and a full disk.

use std::{path::PathBuf, time::Duration};

use tokio::time::sleep;
use wiber_memory_disk::DiskOp;

use super::{Checked, Scenario, TOPICS};
use crate::{
    host::{Host, ProcessEnd},
    say,
};

/// Returns the node's index files whose names contain `kind`, with their contents.
pub(super) fn index_files(host: &Host, kind: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let index = PathBuf::from(format!("/{}/index", host.name));
    let files = host.disk().contents().into_iter();
    files
        .filter(|(path, _)| path.starts_with(&index) && path.to_string_lossy().contains(kind))
        .collect()
}

impl Scenario<'_> {
    pub(super) fn crash(&self) {
        let host = &self.cluster.hosts[self.any_host()];
        let way = self.dice.index(6);
        say!(self.cluster.world, "RUN", "{} crashes in way {way}", host.name);
        match way {
            _ if host.replica().is_none() => {}
            0 => host.end_process(ProcessEnd::Kill),
            1 => host.end_process(ProcessEnd::PowerLoss),
            2 => host.fail_next(self.dice.pick(&[DiskOp::Write, DiskOp::Sync, DiskOp::DirSync])),
            3 if self.cluster.hosts.len() > 1 && self.cluster.may_lose_a_node() => {
                host.end_process(ProcessEnd::Rebuild);
            }
            _ => host.die_after_disk_steps(self.dice.between(1, 60), self.dice.permille(700)),
        }
    }

    /// Damages one or all of a node's locators, its full checkpoint, or one of its index segments.
    pub(super) fn damage_index(&self) {
        let host = &self.cluster.hosts[self.any_host()];
        let kind = self.dice.pick(&[".locator", ".locator", "checkpoint", ".part"]);
        let mut files = index_files(host, kind);
        files.retain(|(path, bytes)| !bytes.is_empty() && !path.to_string_lossy().ends_with(".new.tmp"));
        if !files.is_empty() && (kind == ".part" || self.dice.permille(700)) {
            files = vec![files.swap_remove(self.dice.index(files.len()))];
        }
        for (path, mut bytes) in files {
            let at = self.dice.index(bytes.len());
            let way = self.dice.index(5);
            say!(
                self.cluster.world,
                "DISK",
                "{} is damaged at byte {at} in way {way}",
                path.display()
            );
            match way {
                0 => host.disk().remove(&path),
                1 => host.disk().put(&path, bytes[..at].to_vec()),
                2 => {
                    bytes[at..].fill(0);
                    host.disk().put(&path, bytes);
                }
                _ => host.disk().flip_byte(&path, at),
            }
        }
        if self.dice.permille(400) && host.replica().is_some() {
            host.end_process(ProcessEnd::Kill);
        }
    }

    /// Takes all free space from a node, and perhaps its locators. The node must still answer reads.
    pub(super) async fn read_on_full_disk(&self) -> Checked {
        let at = self.any_host();
        let host = &self.cluster.hosts[at];
        for topic in 0..TOPICS.len() {
            self.check_topic(at, topic).await?;
        }
        // Let the scrubber repair the index segments, which needs space.
        sleep(Duration::from_secs(25)).await;
        say!(self.cluster.world, "RUN", "the disk of {} is full", host.name);
        if self.dice.permille(600) {
            for (path, _) in index_files(host, ".locator") {
                host.disk().remove(&path);
            }
        }
        host.set_free_bytes(Some(self.dice.pick(&[0, 2_000])));
        sleep(Duration::from_secs(15)).await;
        let lines = self.read_all(at, "--local").await;
        host.set_free_bytes(None);
        let lines = lines?;
        self.topics
            .iter()
            .try_for_each(|topic| topic.check_lines(lines.iter()))
    }
}
