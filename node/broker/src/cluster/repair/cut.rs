//! Fetches a copy of the snapshot from another node when this node's snapshot is damaged. The snapshot replaces the
//! deleted start of the log.
//!
//! All nodes have the same state at a given entry. So any node's snapshot is usable, as long as no entries are missing
//! between the snapshot and this node's log.

use std::{io, path::PathBuf, time::Duration};

use anyhow::bail;
use bytes::{Bytes, BytesMut};
use tokio::time::sleep;
use wiber_folder::data_dir::{CUT_SNAPSHOT_FILE, REBUILD_ADVICE};
use wiber_protocol::{
    ids::{LogId, RaftId},
    membership::Member,
    rpc::{Request, Response},
};
use wiber_state::{Checkpoint, Snapshot};
use wiber_storage::{Log, Recovered};

use super::{Repairs, at_start::StartupRepair, copies::ClosedLog};
use crate::{
    cluster::refusal::Refusal, index, platform::runtime, raft::adopt_snapshot, replica::Replica,
    rpc::links::Links, timings::Timings,
};

/// The first pause before a starting node asks the other nodes for a snapshot again. The pause doubles each time,
/// because every attempt may download snapshots.
const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(50);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(3);

/// The verified snapshot of another node.
struct FetchedSnapshot {
    last: LogId,
    checkpoint: Checkpoint,
    bytes: Bytes,
}

/// Downloads and verifies the member's snapshot. Returns `None` if the member does not answer, or has no intact snapshot.
async fn fetch_snapshot(links: &Links, member: &Member, timings: &Timings) -> Option<FetchedSnapshot> {
    let link = links.link_to(member);
    let target = link.connected()?.hello.raft_id;
    let mut bytes = BytesMut::new();
    loop {
        let request = Request::Cut {
            offset: bytes.len() as u64,
        };
        match link.transfer(request, target, timings.append).await.ok()? {
            Response::Cut(part) if part.is_empty() => break,
            Response::Cut(part) => bytes.extend_from_slice(&part),
            _ => return None,
        }
    }
    let verify = move || {
        let bytes = bytes.freeze();
        let checkpoint = Snapshot::checkpoint_of(&bytes).ok()?;
        Some(FetchedSnapshot {
            last: checkpoint.applied?,
            checkpoint,
            bytes,
        })
    };
    runtime::blocking(verify).await.ok()?
}

/// Replaces a running node's damaged snapshot with a copy from another node. Returns false if no node had a usable
/// copy.
pub(super) async fn repair(replica: &Replica, repairs: &Repairs) -> io::Result<bool> {
    for (_, member) in replica.other_members() {
        // Refuse a copy that reaches further into the log than this node's own snapshot. Installing it would delete
        // entries that this node still reads. Records could be lost too: log cleaning moves them to later entries,
        // which might not be on this disk yet.
        let fits = |copy: &FetchedSnapshot| {
            let is_own = replica.index.cut_checkpoint().and_then(|own| own.applied) == Some(copy.last);
            let is_flushed =
                copy.checkpoint.cut_entry.max(Some(copy.last.index)) <= replica.log.log().flushed_index();
            is_own || (is_flushed && Some(copy.last) <= replica.state.read().upkeep.cut)
        };
        let Some(copy) = fetch_snapshot(&replica.links, &member, replica.timings)
            .await
            .filter(fits)
        else {
            continue;
        };
        let index = replica.index.clone();
        if runtime::blocking(move || index.replace_lost_cut(copy.bytes, copy.last.index)).await?? {
            repairs.report_repaired_file(&replica.index.cut_path(), &member.name);
            return Ok(true);
        }
    }
    Ok(false)
}

impl StartupRepair<'_> {
    /// Replaces a damaged snapshot at startup, before the index is opened. Waits until another node can supply a copy.
    /// `text` describes the damage.
    pub(crate) async fn repair_cut(
        &self,
        opened: (&Log, &Recovered),
        own: RaftId,
        text: &str,
    ) -> anyhow::Result<()> {
        if self.others.is_empty() {
            bail!("{text}; {REBUILD_ADVICE}");
        }
        self.links.addresses.enable_non_member_fallback();
        let (purged, mut pause) = (opened.1.purged.map(|(_, index)| index), FIRST_RETRY_PAUSE);
        loop {
            for member in &self.others {
                let found = fetch_snapshot(self.links, member, self.timings).await;
                let Some(FetchedSnapshot {
                    last,
                    checkpoint,
                    bytes,
                }) = found.filter(|copy| Some(copy.last.index) >= purged)
                else {
                    continue;
                };
                let ClosedLog { index_dir, disk, .. } = self.log.clone();
                let save = async {
                    runtime::blocking(move || index::replace_closed_snapshot(&index_dir, &*disk, &bytes))
                        .await?
                };
                if let Err(error) =
                    adopt_snapshot(opened, own, (last, checkpoint.snapshot_format()), save).await
                {
                    bail!(
                        "{text}, and the copy from {} cannot be used: {error}; {REBUILD_ADVICE}",
                        member.name
                    );
                }
                self.repairs
                    .report_repaired_file(&self.log.cut_path(), &member.name);
                self.repairs.clear_damage_report();
                return Ok(());
            }
            // Do not report the first few failed attempts, because connecting takes a moment.
            if pause > 8 * FIRST_RETRY_PAUSE {
                self.repairs.report_unrepaired(&format!(
                    "{text}; waiting for a copy from another node. Start the other nodes. \
                     If all report this damage, restore a backup"
                ));
            }
            sleep(pause).await;
            pause = MAX_RETRY_PAUSE.min(2 * pause);
        }
    }
}

impl ClosedLog {
    fn cut_path(&self) -> PathBuf {
        self.index_dir.join(CUT_SNAPSHOT_FILE)
    }

    /// Answers [`Request::Cut`], in which another node asks for this node's snapshot. Also works during startup, while
    /// `replica` is `None`.
    pub(crate) async fn answer_cut(
        &self,
        replica: Option<&Replica>,
        offset: u64,
    ) -> Result<Response, Refusal> {
        let (Self { index_dir, disk, .. }, open) =
            (self.clone(), replica.map(|replica| replica.index.clone()));
        let read = move || index::read_cut_part(&index_dir, &*disk, open.as_deref(), offset);
        Ok(Response::Cut(runtime::blocking(read).await??))
    }
}
