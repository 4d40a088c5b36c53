//! Moves the nodes' reports forward by trace events.

use wiber_api::view::NodeView;
use wiber_app::timeline::tell::role_in;
use wiber_protocol::{
    event::{EventKind, TraceEvent},
    status::{EntryMark, NodeStatus, Role, TAIL_ENTRIES, TermRun},
};

/// Stands for the process id of a restarted node until that node reports.
pub(super) const UNREPORTED_PID: u32 = 0;

/// Applies `event` to the node that has recorded it, and returns that node's role.
pub(super) fn apply(nodes: &mut [NodeView], event: &TraceEvent) -> Option<Role> {
    let entries = appended_entries(nodes, event).unwrap_or_default();
    // The last events of a killed leader never reach the gateway, but it has had every entry of its term.
    for status in nodes.iter_mut().filter_map(|node| node.status.as_mut()) {
        for entry in &entries {
            if (status.role, status.term, status.last_log_index + 1)
                == (Role::Leader, entry.term, entry.index)
            {
                append(status, *entry);
            }
        }
    }
    let node = nodes.iter_mut().find(|node| node.id == event.node)?;
    let status = node.status.as_mut()?;
    // A restarted node can catch up before its first status arrives.
    if event.epoch > status.at_us && !node.live {
        (node.live, status.pid) = (true, UNREPORTED_PID);
        (status.role, status.leader) = (Role::Follower, None);
    }
    match (event.kind, event.first_index.zip(event.log_index)) {
        (EventKind::Append, _) => entries.into_iter().for_each(|entry| append(status, entry)),
        (EventKind::Flush, Some((_, last))) => status.flushed_index = status.flushed_index.max(last),
        (EventKind::Commit, Some((_, last))) => status.commit_index = status.commit_index.max(last),
        (EventKind::Fault, Some((first, _))) => truncate(status, first),
        (EventKind::Vote, _) if event.term > status.term => (status.term, status.leader) = (event.term, None),
        (EventKind::Role, _) if event.term >= status.term => {
            let detail = event.detail_text().unwrap_or_default();
            let role = role_in(detail).unwrap_or(status.role);
            // A follower can record its new term after it has received that term's first entry.
            let known = status
                .leader
                .take()
                .filter(|_| (event.term, role) == (status.term, Role::Follower));
            (status.term, status.role) = (event.term, role);
            let leader = detail
                .strip_prefix("follows ")
                .and_then(|rest| rest.split_once(" in term"));
            status.leader = leader
                .map(|(id, _)| id.to_owned())
                .filter(|id| !id.contains(' '))
                .or(known);
        }
        (EventKind::Receive, _)
            if event.log_index.is_some() && event.term == status.term && status.role == Role::Follower =>
        {
            status.leader.clone_from(&event.peer);
        }
        _ => {}
    }
    Some(status.role)
}

/// Gives a follower the entries of a `request` that it has answered, if they continue its log. The last events of a
/// killed node never reach the gateway, although the leader may have counted its copy.
pub(super) fn confirm(nodes: &mut [NodeView], request: &TraceEvent) -> Option<()> {
    let (first, last) = request.first_index.zip(request.log_index)?;
    let leader = nodes.iter().find(|node| node.id == request.node)?;
    let source = leader.status.as_ref()?.tail.clone();
    let follower = nodes
        .iter_mut()
        .find(|node| Some(&node.id) == request.peer.as_ref())?;
    let status = follower
        .status
        .as_mut()
        .filter(|status| status.term == request.term)?;
    let end = *status
        .tail
        .last()
        .filter(|end| (first..=last + 1).contains(&(end.index + 1)))?;
    let shared = source
        .iter()
        .position(|entry| (entry.index, entry.term) == (end.index, end.term))?;
    for entry in source[shared..].iter().filter(|entry| entry.index <= last) {
        append(status, *entry);
    }
    status.flushed_index = status.flushed_index.max(status.last_log_index);
    Some(())
}

/// Returns the nodes that have started or thawed in `frame`.
pub(super) fn returning<'a>(played: &[NodeView], frame: &'a [NodeView]) -> Vec<&'a str> {
    let runs = |node: &NodeView| node.is_up() && !node.frozen;
    let was_away = |id: &str| played.iter().any(|old| old.id == id && !runs(old));
    let back = frame.iter().filter(|node| runs(node) && was_away(&node.id));
    back.map(|node| &*node.id).collect()
}

/// Returns the played nodes, of which those that are `back` have their processes of `frame`.
pub(super) fn with_returned(played: &[NodeView], frame: &[NodeView], back: &[&str]) -> Vec<NodeView> {
    let mut nodes = played.to_vec();
    for node in nodes.iter_mut().filter(|node| back.contains(&&*node.id)) {
        if let Some(new) = frame.iter().find(|new| new.id == node.id) {
            (node.process, node.frozen) = (new.process.clone(), false);
        }
    }
    nodes
}

/// Returns the last entries that an event appends. The event names only the term of the last one and the sum of all
/// records, so they are taken from a log that has them already.
fn appended_entries(nodes: &[NodeView], event: &TraceEvent) -> Option<Vec<EntryMark>> {
    let (first, last) = event
        .first_index
        .zip(event.log_index)
        .filter(|_| event.kind == EventKind::Append)?;
    let mut tails = nodes.iter().filter_map(|node| Some(&node.status.as_ref()?.tail));
    let source = tails.find(|tail| {
        tail.iter()
            .any(|entry| (entry.index, entry.term) == (last, event.term))
    });
    let records = u64::from(event.records.unwrap_or(0)).div_ceil(last.checked_sub(first)? + 1);
    let entry = |index| {
        let known = source.and_then(|tail| tail.iter().find(|entry| entry.index == index));
        known.copied().unwrap_or(EntryMark {
            index,
            term: event.term,
            records: u32::try_from(records).unwrap_or(u32::MAX),
            ..EntryMark::default()
        })
    };
    let shown = first.max(last.saturating_sub(TAIL_ENTRIES as u64 / 2));
    Some((shown..=last).map(entry).collect())
}

fn append(status: &mut NodeStatus, entry: EntryMark) {
    if entry.index <= status.last_log_index {
        return;
    }
    if status.tail.len() == TAIL_ENTRIES {
        status.tail.remove(0);
    }
    status.tail.push(entry);
    match status.terms.last_mut() {
        Some(run) if run.term == entry.term => run.last_index = entry.index,
        _ => status.terms.push(TermRun {
            term: entry.term,
            first_index: entry.index,
            last_index: entry.index,
        }),
    }
    status.last_log_index = entry.index;
}

fn truncate(status: &mut NodeStatus, first: u64) {
    let kept = first.saturating_sub(1).min(status.last_log_index);
    status.tail.retain(|entry| entry.index <= kept);
    status.terms.retain(|run| run.first_index <= kept);
    if let Some(run) = status.terms.last_mut() {
        run.last_index = kept;
    }
    (status.last_log_index, status.flushed_index) = (kept, status.flushed_index.min(kept));
}

fn progress(status: &NodeStatus) -> [u64; 6] {
    [
        status.term,
        u64::from(status.role != Role::Candidate),
        status.tail.last().map_or(0, |entry| entry.term),
        status.last_log_index,
        status.flushed_index,
        status.commit_index,
    ]
}

/// Returns the nodes of the next frame. A process whose report is older than the played events keeps its role and its log.
pub(super) fn merge(played: &[NodeView], mut frame: Vec<NodeView>) -> Vec<NodeView> {
    for node in &mut frame {
        let own = played.iter().find(|own| own.id == node.id);
        // A thawed node takes part again before its next report arrives.
        let goes_on = |own: &NodeView| (own.live || own.frozen) && own.process.pid() == node.process.pid();
        node.live |= !node.frozen && node.process.pid().is_some() && own.is_some_and(goes_on);
        let Some((own, reported)) = own.and_then(|own| own.status.as_ref()).zip(node.status.as_mut()) else {
            continue;
        };
        if own.pid == UNREPORTED_PID && own.at_us == reported.at_us {
            (*reported, node.live) = (own.clone(), true);
        } else if [UNREPORTED_PID, reported.pid].contains(&own.pid) && progress(own) > progress(reported) {
            *reported = NodeStatus {
                pid: reported.pid,
                at_us: reported.at_us,
                peers: std::mem::take(&mut reported.peers),
                faults: reported.faults.take(),
                ..own.clone()
            };
        }
    }
    frame
}

pub(super) fn mark_deposed(nodes: &mut [NodeView]) {
    for at in 0..nodes.len() {
        let mut others = nodes
            .iter()
            .filter(|node| node.takes_part())
            .filter_map(NodeView::live_status);
        let own = nodes[at].status.as_ref();
        nodes[at].deposed = own.is_some_and(|own| others.any(|other| own.is_deposed_by(other)));
    }
}
