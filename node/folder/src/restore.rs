//! Creates the data folder of a new cluster's first node from a backup.

use std::{
    fs,
    io::{ErrorKind, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use rand::Rng;
use wiber_net::admin::fetch_statuses;
use wiber_protocol::{
    config::{ClusterConfig, NodeSpec},
    entry::Entry,
    ids::{ClusterId, LogId},
    lock::StartedBy,
};
use wiber_storage::{Log, LogOptions, NoObserver, RealDisk, Stamp, StoredEntry};

use crate::{
    atomic_file::{AtomicFiles as _, OsFiles, sync_folder},
    backup,
    data_dir::{CUT_SNAPSHOT_FILE, DataDir, chown_to_service_user},
    identity::{ContinuedLog, Identity, member_from_spec, random_cluster_id},
    in_place,
    log_version::raise_version_for,
    replace::LockedFolder,
};

/// Maximum size of the log entries that are appended at once, in bytes.
const APPEND_BYTES: usize = 1 << 20;

/// The parts of a backup.
pub struct Backup<E> {
    /// See [`backup::Reader`] for the first three fields.
    pub snapshot: Bytes,
    pub log_format: u32,
    pub cut: Option<LogId>,
    pub kind: backup::BackupKind,
    /// The log entries after the snapshot. The backup is complete only if this iterator ends without an error.
    pub entries: E,
}

impl<R: Read> backup::Reader<R> {
    pub fn into_backup(mut self) -> Backup<impl Iterator<Item = anyhow::Result<Entry>>> {
        Backup {
            snapshot: std::mem::take(&mut self.snapshot),
            log_format: self.log_format,
            cut: self.last,
            kind: backup::BackupKind::File,
            entries: std::iter::from_fn(move || self.next_entry().map_err(Into::into).transpose()),
        }
    }
}

/// The result of [`restore`].
#[derive(Clone, Debug)]
pub struct Restored {
    /// The last log entry.
    pub last_index: u64,
    /// The data folder of the new cluster's first node.
    pub folder: PathBuf,
    pub cluster_id: ClusterId,
    /// For each node whose old data was set aside: the node's id, and the new path of that data.
    pub set_aside: Vec<(String, PathBuf)>,
}

/// What [`restore`] does if nodes already have data in the data root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExistingDataPolicy {
    Refuse,
    /// Unpacks the whole backup first, and only then sets the existing data aside.
    SetAside,
}

/// Writes the data folder of the node `own` from a backup. That node becomes the only member of a new cluster, and the
/// other nodes of `config` are allowed to join it. `now_us` is the current time.
///
/// Fails if the backup is incomplete or damaged, or if a node of `config` is running in a cluster. After an error,
/// everything written is deleted.
///
/// The backup is read only once, so it can come from a pipe. It is unpacked into a temporary folder that is renamed
/// when complete, so a crash leaves nothing that a node would use.
pub fn restore(
    backup: Backup<impl Iterator<Item = anyhow::Result<Entry>>>,
    own: &NodeSpec,
    config: &ClusterConfig,
    data_root: &Path,
    existing: ExistingDataPolicy,
    now_us: i64,
) -> anyhow::Result<Restored> {
    let mut locked = lock_folders(own, config, data_root, existing, now_us)?;
    let is_missing = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.exists();
    let new_folders: Vec<&Path> = data_root.ancestors().take_while(is_missing).collect();
    let target = data_root.join(&own.id);
    // If the node's folder exists, unpack the backup inside it, because the folder may be on a separate disk.
    let (parent, partial, complete) = if locked.iter().any(|folder| folder.id == own.id) {
        (
            target.as_path(),
            in_place::RESTORING_DIR.to_owned(),
            target.join(in_place::RESTORED_DIR),
        )
    } else {
        // The name of this temporary folder cannot collide with a node's folder, because node names contain no dot.
        (data_root, format!("{}.restoring", own.id), target.clone())
    };
    let folder = DataDir::open(parent, &partial, StartedBy::Hand, 0, now_us)?;
    let expected = backup::BackupTimes::expect_backup(folder.path(), backup.kind, &target);
    let written = expected
        .map_err(Into::into)
        .and_then(|()| write_folder(backup, own, config, &folder));
    let (cluster_id, last_index) = written.inspect_err(|_| {
        // Delete the partial folder. Ignore a failure, because the next restore overwrites the folder.
        drop(fs::remove_dir_all(folder.path()));
        for folder in &new_folders {
            drop(fs::remove_dir(folder));
        }
    })?;
    wiber_net::data_root::keep_out_of_git(data_root, Some(&own.id));
    let mut set_aside = Vec::new();
    for old in &mut locked {
        set_aside.extend(
            old.set_aside(data_root, now_us)?
                .map(|aside| (old.id.clone(), aside)),
        );
    }
    fs::rename(folder.path(), &complete).with_context(|| {
        format!(
            "cannot rename {} to {}",
            folder.path().display(),
            complete.display()
        )
    })?;
    sync_folder(parent)?;
    in_place::complete_pending_move(&target, now_us)?;
    chown_to_service_user(&target)?;
    Ok(Restored {
        last_index,
        folder: target,
        cluster_id,
        set_aside,
    })
}

/// Checks that no node runs, and locks the existing folders that the restore changes.
fn lock_folders(
    own: &NodeSpec,
    config: &ClusterConfig,
    data_root: &Path,
    existing: ExistingDataPolicy,
    now_us: i64,
) -> anyhow::Result<Vec<LockedFolder>> {
    let check = || {
        config.nodes.iter().try_for_each(|node| {
            let folder = data_root.join(&node.id);
            if folder.is_symlink() && !folder.exists() {
                bail!(
                    "{} is a link to a missing folder; mount that disk first",
                    folder.display()
                );
            }
            if existing == ExistingDataPolicy::Refuse {
                refuse_existing(&folder)
            } else {
                Ok(())
            }
        })
    };
    check()?;
    for status in fetch_statuses(&config.nodes)
        .context("stop all nodes first")?
        .into_iter()
        .flatten()
    {
        if let Some(cluster_id) = status.cluster_id {
            bail!(
                "{} runs and is in cluster {cluster_id}. Stop all nodes first",
                status.id
            );
        }
    }
    let mut locked = Vec::new();
    for node in &config.nodes {
        if node.id == own.id || existing == ExistingDataPolicy::SetAside {
            locked.extend(LockedFolder::open(data_root, &node.id, now_us)?);
        }
    }
    // Check again now that the folders are locked. A node might have run and written data since the first check.
    check()?;
    Ok(locked)
}

/// Writes the files of the data folder. Returns the id of the new cluster, and the index of its last entry.
fn write_folder(
    backup: Backup<impl Iterator<Item = anyhow::Result<Entry>>>,
    own: &NodeSpec,
    config: &ClusterConfig,
    folder: &DataDir,
) -> anyhow::Result<(ClusterId, u64)> {
    for leftover in [folder.log_dir(), folder.index_dir()] {
        match fs::remove_dir_all(&leftover) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("cannot delete {}", leftover.display()));
            }
            _ => {}
        }
    }
    let mut rng = rand::rng();
    let cluster_id = random_cluster_id(&mut rng);
    let last = write_data(backup, folder, cluster_id)?;
    let others = config
        .nodes
        .iter()
        .filter(|node| node.id != own.id)
        .map(member_from_spec);
    let log = ContinuedLog::new(cluster_id, last, false);
    let rng: &mut dyn Rng = &mut rng;
    let identity = Identity::for_new_cluster(member_from_spec(own), others.collect(), cluster_id, log, rng);
    identity.store(&folder.identity_path(), &OsFiles)?;
    sync_folder(folder.path())?;
    Ok((cluster_id, last.index))
}

fn refuse_existing(folder: &Path) -> anyhow::Result<()> {
    let exists = folder
        .try_exists()
        .with_context(|| format!("cannot read {}", folder.display()))?;
    if exists && !in_place::data_file_names(folder)?.is_empty() {
        bail!(
            "{} exists. A backup is restored only where no node has data: stop the nodes and add --replace, which \
             sets their data aside, or use another --data-root",
            folder.display()
        );
    }
    Ok(())
}

/// Writes the log and the index. Returns the position of the last log entry.
fn write_data(
    backup: Backup<impl Iterator<Item = anyhow::Result<Entry>>>,
    folder: &DataDir,
    cluster_id: ClusterId,
) -> anyhow::Result<LogId> {
    let stamp = Stamp {
        cluster: cluster_id.0,
        group: 0,
    };
    let options = LogOptions::new(stamp);
    let reserve_bytes = options.reserve_bytes;
    let disk = Arc::new(RealDisk::new());
    let (log, _) = Log::open(&folder.log_dir(), options, disk, Arc::new(NoObserver))?;
    // Ignore the results of the individual writes. If a write fails, the log reports the failure below.
    if let Some(cut) = backup.cut {
        let index_dir = folder.index_dir();
        fs::create_dir_all(&index_dir).with_context(|| format!("cannot create {}", index_dir.display()))?;
        OsFiles.replace(&index_dir.join(CUT_SNAPSHOT_FILE), &backup.snapshot)?;
        log.raise_version(backup.log_format, Box::new(|_| ()));
        log.purge(cut.term, cut.index, Box::new(|_| ()));
    }
    write_log(backup, &log, reserve_bytes)
}

/// Writes the entries of a backup to `log` and closes it. Returns the position of the last entry.
///
/// The log keeps `reserve_bytes` of the disk free for itself.
fn write_log(
    mut backup: Backup<impl Iterator<Item = anyhow::Result<Entry>>>,
    log: &Log,
    reserve_bytes: u64,
) -> anyhow::Result<LogId> {
    let no_space = |backup_bytes: u64| {
        let needed_mib = (backup_bytes + reserve_bytes).div_ceil(1 << 20);
        anyhow!("there is not enough free disk space: the data needs {needed_mib} MiB")
    };
    let (mut batch, mut batch_bytes) = (Vec::new(), 0);
    let (mut last, mut bytes) = (backup.cut, backup.snapshot.len() as u64);
    while let Some(entry) = backup.entries.next().transpose()? {
        (last, bytes) = (Some(entry.log_id), bytes + entry.bytes().len() as u64);
        raise_version_for(log, &entry);
        batch_bytes += entry.bytes().len();
        batch.push(StoredEntry {
            index: entry.log_id.index,
            term: entry.log_id.term,
            bytes: entry.bytes().clone(),
        });
        if batch_bytes >= APPEND_BYTES {
            log.append(std::mem::take(&mut batch), Box::new(|_| ()))?;
            batch_bytes = 0;
            // Check for a full disk explicitly, because the log would wait for space instead of failing.
            if !log.has_disk_space() {
                // Read the rest to learn how large the backup is.
                for entry in backup.entries {
                    bytes += entry?.bytes().len() as u64;
                }
                bail!(no_space(bytes));
            }
        }
    }
    log.append(batch, Box::new(|_| ()))?;
    let last = last.context("the backup has no log entries")?;
    // Every entry in a backup is committed, so the node can apply all of them before it answers clients.
    log.save_committed(last.term, last.index);
    log.close();
    if let Some(error) = log.failed() {
        bail!(error);
    }
    if !log.has_disk_space() || log.flushed_index() != Some(last.index) {
        bail!(no_space(bytes));
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use wiber_memory_disk::MemoryDisk;
    use wiber_protocol::{entry::EntryKind, ids::GroupId};

    use super::*;

    /// Restores a backup of 8 MiB to a disk with this much free space.
    fn restore_with_free_space(free_bytes: u64) -> anyhow::Result<LogId> {
        let entry = |index| {
            let log_id = LogId { term: 1, index };
            let payload = vec![7; 1 << 20];
            let entry = Entry::encode(GroupId(0), log_id, EntryKind::Records, (0, false), &payload);
            entry.bytes().clone()
        };
        let entries: Vec<Bytes> = (0..8).map(entry).collect();
        let (mut encoder, begin) = backup::Encoder::begin(ClusterId(9), 17, (0, 7), &[], 1)?;
        let file = [begin, encoder.encode_entries(entries.iter()), encoder.end()].concat();
        let disk = Arc::new(MemoryDisk::new());
        disk.set_free_bytes(Some(free_bytes));
        let options = LogOptions::new(Stamp { cluster: 1, group: 0 });
        let reserve_bytes = options.reserve_bytes;
        let (log, _) = Log::open(Path::new("log"), options, disk, Arc::new(NoObserver))?;
        write_log(backup::Reader::new(&file[..])?.into_backup(), &log, reserve_bytes)
    }

    #[test]
    fn a_backup_is_restored_only_if_all_of_it_fits_on_the_disk() {
        assert_eq!(
            restore_with_free_space(64 << 20).unwrap(),
            LogId { term: 1, index: 7 }
        );
        assert!(restore_with_free_space(25 << 20).is_ok());
        // Start at 1 MiB, because the log cannot even be created on a completely full disk.
        for free_mib in 1..24 {
            let error = restore_with_free_space(free_mib << 20).unwrap_err();
            let expected = "not enough free disk space: the data needs 25 MiB";
            assert!(error.to_string().contains(expected), "{free_mib} MiB: {error:#}");
        }
    }
}
