//! Keeps a second writer and a second cluster out of a place.
//!
//! The head names its writer, who writes it again every few seconds. A new writer takes over only after the head has stood
//! still, and a writer that finds another name in the head ends. Each cluster has its own folder, so files cannot mix even
//! if two writers overlap for a moment.

use std::{
    fs, process, thread,
    time::{Duration, Instant},
};

use anyhow::bail;
use rustix::process::{Pid, test_kill_process};
use wiber_protocol::ids::ClusterId;

use super::{
    catalog::{Catalog, HEAD, Head, Moment, Writer},
    store::Store,
};

/// A writer whose head has not changed for this long has ended.
const SILENCE: Duration = Duration::from_secs(6);
/// After this time, a writer that began at the same moment has written the head, too.
const SETTLING: Duration = Duration::from_millis(300);

/// This writer must end, because it would mix two backups.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Mixing(pub String);

/// The head has gone, so the place was emptied or is another one now.
#[derive(Debug, thiserror::Error)]
#[error("{HEAD} has gone")]
pub(super) struct Emptied;

pub(super) struct Claim(Head);

impl Writer {
    fn own() -> Self {
        let text = |path| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
        let pids = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
        Self {
            host: text("/proc/sys/kernel/hostname"),
            pid: process::id(),
            namespace: text("/proc/sys/kernel/random/boot_id") + &pids.to_string_lossy(),
            token: rand::random(),
        }
    }

    /// Returns whether the process is known to have ended, or is this one.
    fn has_ended(&self, own: &Self) -> bool {
        let pid = self.pid.try_into().ok().and_then(Pid::from_raw);
        let is_gone = || pid.is_some_and(|pid| test_kill_process(pid) == Err(rustix::io::Errno::SRCH));
        !own.namespace.is_empty() && self.namespace == own.namespace && (self.pid == own.pid || is_gone())
    }

    fn intrusion(&self, store: &Store) -> Mixing {
        let Self { host, pid, .. } = self;
        Mixing(format!(
            "another `wiber backup --follow` writes to {store}: process {pid} on {host}; stop it, or use another place"
        ))
    }
}

impl Claim {
    /// Makes this process the writer of a place, and returns what the place has.
    pub(super) fn take(store: &Store, cluster_id: ClusterId) -> anyhow::Result<(Self, Catalog)> {
        let (own, began) = (Writer::own(), Instant::now());
        let read = || anyhow::Ok(Head::read(store)?.and_then(Result::ok));
        let mut old = read()?;
        let refuse_other = |found: Option<ClusterId>| match found.filter(|found| *found != cluster_id) {
            Some(other) => bail!(Mixing(format!(
                "{store} has the backup of the cluster {other}, and the nodes are in the cluster {cluster_id}; a restored cluster is a new one, too: use another place"
            ))),
            None => Ok(()),
        };
        refuse_other(old.as_ref().map(|head| head.cluster_id))?;
        while let Some(head) = old.clone()
            && let Some(writer) = head.writer.as_ref().filter(|writer| !writer.has_ended(&own))
            && began.elapsed() < SILENCE
        {
            thread::sleep(super::PAUSE);
            old = read()?;
            if old
                .as_ref()
                .is_some_and(|now| now.writer.is_some() && *now != head)
            {
                bail!(writer.intrusion(store));
            }
        }
        let catalog = Catalog::read(store)?;
        refuse_other(catalog.as_ref().map(|catalog| catalog.cluster_id))?;
        let catalog = catalog.unwrap_or_else(|| Catalog::of(cluster_id, &[]));
        let mut claim = Self(Head {
            cluster_id,
            writer: Some(own),
            beat: 0,
            newest: None,
        });
        claim.beat(store, catalog.newest)?;
        thread::sleep(SETTLING);
        claim.check(store)?;
        Ok((claim, catalog))
    }

    /// Fails unless the place is still this writer's.
    pub(super) fn check(&self, store: &Store) -> anyhow::Result<()> {
        match Head::read(store)? {
            None => bail!(Emptied),
            Some(Ok(head)) if head.writer != self.0.writer => match head.writer {
                Some(writer) => bail!(writer.intrusion(store)),
                None => bail!(Emptied),
            },
            // The next beat replaces a damaged head.
            Some(_) => Ok(()),
        }
    }

    pub(super) fn beat(&mut self, store: &Store, newest: Option<Moment>) -> anyhow::Result<()> {
        (self.0.beat, self.0.newest) = (self.0.beat + 1, newest);
        store.put(HEAD, &serde_json::to_vec(&self.0)?.into())
    }

    /// Lets the next writer begin without a wait.
    pub(super) fn release(mut self, store: &Store) -> anyhow::Result<()> {
        self.check(store)?;
        self.0.writer = None;
        self.beat(store, self.0.newest)
    }
}
