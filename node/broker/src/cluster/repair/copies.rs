//! Asks other nodes for intact copies of this node's damaged log entries, and serves the same requests from other
//! nodes.

use std::{ops::Range, path::PathBuf, sync::Arc};

use futures_util::{StreamExt, stream::FuturesUnordered};
use wiber_protocol::{
    entry::Entry,
    ids::LogId,
    membership::Member,
    rpc::{EntriesReply, HistoryRequest, Request, Response},
};
use wiber_storage::{Disk, Gap, LogOptions, Patch, Stamp, StoredEntry};

use crate::{
    cluster::refusal::Refusal,
    platform::runtime,
    raft::APPEND_BYTES,
    replica::{Replica, leader::Leader},
    rpc::{link::Link, links::Links},
    timings::Timings,
};

/// A summary of the other nodes' answers to a request for the damaged entries. Returned when no node could supply them.
#[derive(Default)]
pub(super) struct Answers {
    /// The nodes that did not answer. They might still have a copy.
    pub(super) silent: Vec<String>,
    /// Whether one of the answering nodes is the leader, which has all committed entries.
    pub(super) has_leader: bool,
    /// The newest log entry that any of the answering nodes has.
    pub(super) last: Option<LogId>,
    /// The name of the node whose log ends with `last`.
    pub(super) longest: Option<String>,
}

impl Answers {
    /// Returns advice for the operator of a running node that has found no copy of its damaged entries.
    pub(super) fn recovery_advice(&self) -> String {
        if self.silent.is_empty() {
            return "no other node can send a copy. Restart this node, which then says how to go on"
                .to_owned();
        }
        format!(
            "waiting for a copy from {}. Start these nodes. If they run and report the same damage, restore a backup",
            self.silent.join(" or ")
        )
    }
}

/// The result of asking one node for a copy.
enum CopyAnswer {
    Patch(Box<Patch>),
    Lacks(EntriesReply),
    Silent,
}

/// Asks all `members` for the damaged entries of `gap`. Returns the first copy that fits the gap, and the name of the
/// node that sent it.
pub(super) async fn find_intact_copy(
    links: &Links,
    members: &[Member],
    gap: Option<&Gap>,
    timings: &Timings,
) -> Result<(Patch, String), Answers> {
    let asked = members.iter().map(|member| async move {
        let offer = request_copy(&links.link_to(member), gap, timings).await;
        (member.name.clone(), offer)
    });
    let (mut offers, mut answers) = (asked.collect::<FuturesUnordered<_>>(), Answers::default());
    while let Some((name, offer)) = offers.next().await {
        match offer {
            CopyAnswer::Patch(patch) => return Ok((*patch, name)),
            CopyAnswer::Lacks(reply) => {
                answers.has_leader |= reply.leads;
                if reply.last > answers.last {
                    (answers.last, answers.longest) = (reply.last, Some(name));
                }
            }
            CopyAnswer::Silent => answers.silent.push(name),
        }
    }
    answers.silent.sort();
    Err(answers)
}

async fn request_copy(link: &Link, gap: Option<&Gap>, timings: &Timings) -> CopyAnswer {
    let Some(connected) = link.connected() else {
        return CopyAnswer::Silent;
    };
    let Range { start, end } = gap.map_or(0..0, Gap::entries);
    let (mut entries, mut bytes) = (Vec::new(), 0);
    loop {
        let from = start + entries.len() as u64;
        let request = Request::Entries { from, to: end };
        let Ok(Response::Entries(mut reply)) = link
            .transfer(request, connected.hello.raft_id, timings.append)
            .await
        else {
            return CopyAnswer::Silent;
        };
        for sent in std::mem::take(&mut reply.entries) {
            bytes += sent.len() as u64;
            // Check that the entry decodes. Frames have no checksum, so it may have been damaged in transit.
            let Ok(entry) = Entry::decode(sent.clone()) else {
                return CopyAnswer::Silent;
            };
            let LogId { term, index } = entry.log_id;
            entries.push(StoredEntry {
                index,
                term,
                bytes: sent,
            });
        }
        let next = start + entries.len() as u64;
        if next == from || next >= end || bytes > LogOptions::MAX_SEGMENT_BYTES {
            let Some(mut gap) = gap.cloned() else {
                return CopyAnswer::Lacks(reply);
            };
            if let Some(index) = gap.needs_hash_at() {
                let request = Request::History(HistoryRequest { at: vec![index] });
                let asked = link.call(request, Some(connected.hello.raft_id), timings.append);
                let Ok(Response::History(history)) = asked.await else {
                    return CopyAnswer::Silent;
                };
                let Some(Some(mark)) = history.marks.first() else {
                    return CopyAnswer::Lacks(reply);
                };
                gap = gap.with_hash_before(mark.hash);
            }
            return match runtime::blocking(move || gap.patch(&entries)).await {
                Ok(Some(patch)) => CopyAnswer::Patch(Box::new(patch)),
                Ok(None) => CopyAnswer::Lacks(reply),
                Err(_) => CopyAnswer::Silent,
            };
        }
    }
}

/// Answers [`Request::Entries`] from an open log. Fails if the first requested entry is in the log but cannot be read.
pub(crate) async fn answer(replica: &Replica, wanted: Range<u64>) -> Result<Response, Refusal> {
    let read = replica
        .log
        .read_stored(wanted.start, wanted.end, APPEND_BYTES)
        .await;
    // If the read fails, try the first entry alone: the damage may be in a later entry.
    let read = match read {
        Err(_) => {
            replica
                .log
                .read_stored(wanted.start, wanted.start.saturating_add(1), 1)
                .await
        }
        read => read,
    };
    let mut entries = read?;
    if entries.first().is_some_and(|first| first.index != wanted.start) {
        entries.clear();
    }
    Ok(Response::Entries(EntriesReply {
        leads: matches!(replica.leader(), Leader::Own { .. }),
        last: replica.log.last(),
        entries: entries.into_iter().map(|entry| entry.bytes).collect(),
    }))
}

/// The files of a log that is not open, for example because it is damaged. Its intact entries can still repair another
/// node.
#[derive(Clone)]
pub(crate) struct ClosedLog {
    pub dir: PathBuf,
    pub index_dir: PathBuf,
    pub disk: Arc<dyn Disk>,
}

impl ClosedLog {
    /// Answers [`Request::Entries`] without opening the log. Finding no entries is an error, not an empty answer,
    /// because only an open log can prove that there are none.
    pub(crate) async fn answer(&self, stamp: Stamp, wanted: Range<u64>) -> Result<Response, Refusal> {
        let Self { dir, disk, .. } = self.clone();
        let read =
            runtime::blocking(move || wiber_storage::read_closed(&dir, stamp, &*disk, wanted, APPEND_BYTES));
        let entries = read.await.flatten()?;
        if entries.is_empty() {
            return Err(Refusal::Starting);
        }
        Ok(Response::Entries(EntriesReply {
            leads: false,
            last: None,
            entries: entries.into_iter().map(|entry| entry.bytes).collect(),
        }))
    }
}
