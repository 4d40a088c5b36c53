//! Prevents two writers or two clusters from using the same backup store.
//!
//! The *head* file names the current writer. That writer rewrites the file at every *beat* (heartbeat). A new writer
//! takes over only after the head has stopped changing. A writer stops if it finds another writer's name in the head.
//!
//! Two writers can still overlap until the next beat, but that does no harm. Each cluster has its own folder, so the
//! files of different clusters cannot mix. Two writers of the same cluster store the same log entries, so a restore can
//! use the pieces of either writer.

use std::{
    fs, process,
    sync::LazyLock,
    thread,
    time::{Duration, Instant},
};

use anyhow::bail;
use rustix::process::{Pid, test_kill_process};
use wiber_protocol::ids::ClusterId;

use super::{
    catalog::{Catalog, Extent, HEAD, Head, Writer},
    s3::WRITE_PAUSE,
    store::Store,
    troubles::PermanentError,
};
use crate::output::warn;

/// The heartbeat interval for a bucket. A beat takes three requests, so the bucket gets 8,640 requests a day.
const BUCKET_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
const FOLDER_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// A writer to a bucket counts as stopped if the backup's head file has not changed for this many seconds. Writers
/// of older releases announce no limit in that file, so `FOLDER_SILENCE_S` applies to them even in a bucket.
const BUCKET_SILENCE_S: u8 = 50;
const FOLDER_SILENCE_S: u8 = 6;
/// How long a new writer waits to detect a competing writer. A writer that started at the same moment will have written
/// the head file within this time.
const COMPETITOR_WAIT: Duration = Duration::from_millis(300);

/// An error that stops this writer, because continuing would mix two backups.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct WouldMixBackups(pub String);

/// The store contains the backup of another cluster. A writer that is just starting exits with this error. A writer
/// that is already running waits instead, and writes nothing while it waits.
#[derive(Debug, thiserror::Error)]
#[error(
    "{place} has the backup of the cluster {found}, and the nodes are in the cluster {own}, which is not backed up there; a restored cluster is a new one, too: start `wiber backup --follow` in another place, or move the old backup away"
)]
pub(super) struct OccupiedByOtherCluster {
    place: String,
    found: ClusterId,
    own: ClusterId,
}

/// The backup store or the cluster has changed unexpectedly, so this process must register as the store's writer again.
#[derive(Debug, thiserror::Error)]
pub(super) enum Changed {
    /// The store was emptied, or another writer has used it in the meantime.
    #[error("{0} has changed; looking at it again")]
    Head(String),
    #[error("{fault}; taking a new base")]
    Lost { key: String, fault: String },
    #[error("the nodes are in another cluster now")]
    Cluster,
}

pub(super) struct WriterClaim {
    head: Head,
    /// When this writer last tried to write the head file. A failed attempt counts too, because the write could have
    /// succeeded.
    written: Option<Instant>,
}

static THIS_WRITER: LazyLock<Writer> = LazyLock::new(Writer::this_process);

pub(super) fn beat_period(store: &Store) -> Duration {
    if store.is_metered() {
        BUCKET_HEARTBEAT_INTERVAL
    } else {
        FOLDER_HEARTBEAT_INTERVAL
    }
}

impl Writer {
    fn this_process() -> Self {
        let text = |path| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
        let pids = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
        Self {
            host: text("/proc/sys/kernel/hostname"),
            pid: process::id(),
            namespace: text("/proc/sys/kernel/random/boot_id") + &pids.to_string_lossy(),
            token: rand::random(),
        }
    }

    /// Returns whether this writer's process is known to have ended, or is the current process (`own`).
    fn has_ended(&self, own: &Self) -> bool {
        let pid = self.pid.try_into().ok().and_then(Pid::from_raw);
        let is_gone = || pid.is_some_and(|pid| test_kill_process(pid) == Err(rustix::io::Errno::SRCH));
        let is_here = !own.namespace.is_empty() && self.namespace == own.namespace;
        self == own || (is_here && (self.pid == own.pid || is_gone()))
    }

    fn competing_writer_error(&self, store: &Store) -> WouldMixBackups {
        let Self { host, pid, .. } = self;
        WouldMixBackups(format!(
            "another `wiber backup --follow` writes to {store}: process {pid} on {host}; stop it, or use another place"
        ))
    }
}

/// Fails unless the backup store still names this process as its writer.
pub(super) fn check(store: &Store) -> anyhow::Result<()> {
    match Head::read(store)?.map(|head| head.map(|head| head.writer)) {
        None | Some(Ok(None)) => bail!(Changed::Head(store.to_string())),
        Some(Ok(Some(writer))) if writer != *THIS_WRITER => bail!(writer.competing_writer_error(store)),
        // Accept a damaged head file, because the next heartbeat replaces it.
        Some(_) => Ok(()),
    }
}

/// Waits until the writer that `head` names has stopped. Fails if that writer is still running.
fn await_writer_stopped(store: &Store, head: &Head) -> anyhow::Result<()> {
    let Some(writer) = head
        .writer
        .as_ref()
        .filter(|writer| !writer.has_ended(&THIS_WRITER))
    else {
        return Ok(());
    };
    if let Some(seconds) = head.silence_s {
        let Writer { host, pid, .. } = writer;
        warn(&format!(
            "waiting up to {seconds} s to see whether process {pid} on {host} still uses {store}"
        ));
    }
    let (began, silence) = (
        Instant::now(),
        Duration::from_secs(head.silence_s.unwrap_or(FOLDER_SILENCE_S).into()),
    );
    while began.elapsed() < silence && !writer.has_ended(&THIS_WRITER) {
        thread::sleep(silence / 20);
        match Head::read(store)?.and_then(Result::ok) {
            Some(now) if now == *head => {}
            Some(Head {
                writer: Some(writer), ..
            }) => bail!(writer.competing_writer_error(store)),
            _ => break,
        }
    }
    Ok(())
}

impl WriterClaim {
    /// Makes this process the writer of `store`. Returns the claim and the catalog of the stored files.
    pub(super) fn take(store: &Store, cluster_id: ClusterId) -> anyhow::Result<(Self, Catalog)> {
        let old = Head::read(store)?.and_then(Result::ok);
        let refuse_other = |found: Option<ClusterId>| match found.filter(|found| *found != cluster_id) {
            Some(found) => bail!(OccupiedByOtherCluster {
                place: store.to_string(),
                found,
                own: cluster_id
            }),
            None => Ok(()),
        };
        refuse_other(old.as_ref().map(|head| head.cluster_id))?;
        if let Some(head) = &old {
            await_writer_stopped(store, head)?;
        }
        let written = old.map(|_| Instant::now());
        let catalog = Catalog::read(store)?;
        refuse_other(catalog.as_ref().map(|catalog| catalog.cluster_id))?;
        let catalog = catalog.unwrap_or_else(|| Catalog::from_files(cluster_id, &[]));
        let head = Head {
            cluster_id,
            writer: Some(THIS_WRITER.clone()),
            beat: rand::random::<u32>().into(),
            silence_s: store.is_metered().then_some(BUCKET_SILENCE_S),
            extent: catalog.extent,
        };
        let mut claim = Self { head, written };
        claim.write_heartbeat(store, catalog.extent)?;
        thread::sleep(COMPETITOR_WAIT);
        check(store)?;
        if store.sizes(&[HEAD])? == [None] {
            bail!(PermanentError(format!(
                "the server stores {store}/{HEAD} but does not list it, so a restore would find nothing; try a prefix of letters and digits"
            )));
        }
        Ok((claim, catalog))
    }

    pub(super) fn extent(&self) -> Extent {
        self.head.extent
    }

    pub(super) fn write_heartbeat(&mut self, store: &Store, extent: Extent) -> anyhow::Result<()> {
        if let Some(written) = self.written.filter(|_| store.is_metered()) {
            thread::sleep(WRITE_PAUSE.saturating_sub(written.elapsed()));
        }
        (self.head.beat, self.head.extent) = (self.head.beat + 1, extent);
        let result = store.put(HEAD, &serde_json::to_vec(&self.head)?.into());
        self.written = Some(Instant::now());
        result
    }

    /// Releases the claim, so that the next writer can begin without waiting.
    pub(super) fn release(mut self, store: &Store, extent: Extent) -> anyhow::Result<()> {
        check(store)?;
        self.head.writer = None;
        self.write_heartbeat(store, extent)
    }
}
