//! Keeps comparing this node's log with the logs of all other members, and decides how to react to a conflict.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::join_all;
use wiber_protocol::{
    ids::{LogId, RaftId},
    membership::Member,
    rpc::{HistoryReply, HistoryRequest, Request, Response},
};
use wiber_state::mutant::{self, Mutant};
use wiber_storage::Mark;

use super::report;
use crate::{
    history::{
        Comparison, ConflictOutcome, Histories, LogAgreement, can_compare,
        compare::{NO_HASH, from_message, indexes_between, is_same},
        standing::{MajorityVerdict, majority_verdict},
    },
    replica::{Replica, leader::CANNOT_STEP_DOWN_MESSAGE},
    rpc::link::Link,
};

/// How often the logs are compared while a peer is connected. Each comparison is a single small request.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed comparison, for example because the other node is still starting.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The pause between two rounds of comparisons while it is unknown which side of a conflict has the majority.
const UNDECIDED_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of requests to a peer in the search for the first differing entry. Four are enough for 2^32 entries.
const MAX_ROUNDS: usize = 8;

/// Compares this node's committed log with those of all other members until the engine stops.
pub(crate) async fn run(replica: Arc<Replica>) {
    let mut leadership = replica.raft.watch_leadership();
    loop {
        let members = replica.other_members();
        replica
            .histories
            .forget_all_but(|id| members.iter().any(|(member, _)| *member == id));
        let watching = join_all(
            members
                .iter()
                .map(|(id, member)| watch_member(&replica, *id, member)),
        );
        let changed = async {
            while leadership.changed().await.is_ok() {
                if replica.other_members() != members {
                    return true;
                }
            }
            false
        };
        tokio::select! {
            biased;
            goes_on = changed => if !goes_on { return },
            () = watch_verdict(&replica) => {}
            _ = watching, if !members.is_empty() => {}
        }
    }
}

/// Compares the logs whenever a new connection to the member is open, and regularly after that.
async fn watch_member(replica: &Replica, id: RaftId, member: &Member) {
    let link = replica.links.link_to(member);
    let mut presence = link.presence();
    loop {
        presence.borrow_and_update();
        // Retry a failed comparison less often while the member's disk hangs, or while a node with a new data folder
        // runs at its address. Both states can last for days. On a slow link, quick retries would also take bandwidth
        // from the new node as it copies the log.
        let is_replaced = || {
            let found = link.connected().map(|connected| connected.hello.raft_id);
            found.is_some_and(|found| found != id)
        };
        let next =
            if compare_and_record(replica, &link, id).await.is_ok() || link.disk_hangs() || is_replaced() {
                replica.period_end(INTERVAL)
            } else {
                tokio::time::Instant::now() + RETRY_PAUSE
            };
        // Wait until the next comparison. Wake early if the connection changes, so that a new connection is checked at
        // once.
        drop(tokio::time::timeout_at(next, presence.changed()).await);
    }
}

/// Why two logs could not be compared.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
enum CompareError {
    Link(#[from] crate::rpc::link::LinkError),
    Log(#[from] std::io::Error),
    Engine(#[from] crate::raft::EngineError),
}

/// Compares the logs and stores the result. Raft messages are sent on a connection only after such a comparison. Does
/// nothing if the member is not connected.
async fn compare_and_record(replica: &Replica, link: &Link, id: RaftId) -> Result<(), CompareError> {
    let Some(connected) = link.connected() else {
        return Ok(());
    };
    let histories = &replica.histories;
    let (committed, agreement) = if can_compare() {
        compare(replica, link, id).await?
    } else {
        let unknown = LogAgreement::Same { up_to: None };
        (None, histories.agreement(id).unwrap_or(unknown))
    };
    if histories.last_compared_connection(id) != Some(connected.number)
        && replica.raft.state(|state| state.is_leader())
    {
        // Let the engine accept that the member's log has shrunk: it may have restarted with an older data folder.
        replica.raft.allow_lost_entries(id).await?;
    }
    let comparison = Comparison {
        connection: connected.number,
        committed,
        agreement,
    };
    histories.compared.send_modify(|compared| {
        compared.insert(id, comparison);
    });
    if matches!(agreement, LogAgreement::Same { .. }) {
        hand_over_if_behind(replica, id, committed).await;
    }
    Ok(())
}

/// If this node leads but lacks entries that the member `id` has committed, hands leadership over to that member.
/// Otherwise this node would commit different entries at the same indexes.
///
/// A leader can lack committed entries in two cases: a data folder was restored, or the leader belongs to an earlier
/// term and has not stepped down yet.
async fn hand_over_if_behind(replica: &Replica, id: RaftId, committed: Option<LogId>) {
    let Some(missing) = committed.filter(|committed| !replica.log.has(*committed)) else {
        return;
    };
    let Some(term) = replica
        .raft
        .state(|state| state.is_leader().then(|| state.term()))
    else {
        return;
    };
    if missing.term > term
        && !replica.log.log().has_disk_space()
        && !mutant::is_broken(Mutant::FullLeaderStays)
    {
        if replica.disk.replaced_term.swap(term, Relaxed) != term {
            tracing::warn!(target: "raft", "{CANNOT_STEP_DOWN_MESSAGE}");
        }
    } else {
        let lacks = replica.histories.missing_entry_text(missing, id);
        tracing::warn!(target: "raft", "{lacks}: handing leadership over");
        // An error only means that the engine has stopped.
        drop(replica.raft.transfer_leadership(id).await);
    }
}

/// Compares the two committed logs up to the lower of the two commit indexes. Returns the peer's last committed entry
/// and the result.
async fn compare(
    replica: &Replica,
    link: &Link,
    id: RaftId,
) -> Result<(Option<LogId>, LogAgreement), CompareError> {
    let own = replica.log.durable_committed().unwrap_or(0);
    let mut answer = compare_entries(replica, link, id, vec![own]).await?;
    let committed = answer.committed;
    if !answer.covers_all {
        let last = committed.map_or(0, |committed| committed.index.min(own));
        answer = compare_entries(replica, link, id, replica.histories.comparable_indexes(last)).await?;
    }
    let Some(differs) = answer.first_difference() else {
        let up_to = answer.compared.iter().map(|compared| compared.index).max();
        return Ok((committed, LogAgreement::Same { up_to }));
    };
    let from = match replica.histories.agreement(id) {
        Some(LogAgreement::Differs { from }) => from.min(differs),
        _ => first_difference(replica, link, id, differs).await?,
    };
    Ok((committed, LogAgreement::Differs { from }))
}

/// Finds the first entry at which the two logs differ. `differs` is an entry that is already known to differ.
async fn first_difference(
    replica: &Replica,
    link: &Link,
    id: RaftId,
    mut differs: u64,
) -> Result<u64, CompareError> {
    let mut same = None;
    for _ in 0..MAX_ROUNDS {
        let asked = indexes_between(same, differs);
        if asked.is_empty() {
            break;
        }
        let answer = compare_entries(replica, link, id, asked.clone()).await?;
        let first = answer.first_difference();
        // An entry that either node has deleted cannot be compared, so treat it as equal in both logs.
        same = asked
            .into_iter()
            .rfind(|index| first.is_none_or(|first| *index < first))
            .or(same);
        differs = first.unwrap_or(differs);
    }
    Ok(differs)
}

/// An entry that both nodes have committed.
struct ComparedEntry {
    index: u64,
    is_same: bool,
}

struct ComparisonResult {
    committed: Option<LogId>,
    /// The result for each entry that could be compared. An entry is left out if either node no longer has its hash.
    compared: Vec<ComparedEntry>,
    /// Whether a match at a compared entry proves that all earlier entries match too. True if both nodes' running
    /// hashes start at the same entry.
    covers_all: bool,
}

impl ComparisonResult {
    fn first_difference(&self) -> Option<u64> {
        let differing = self.compared.iter().filter(|compared| !compared.is_same);
        differing.map(|compared| compared.index).min()
    }
}

async fn compare_entries(
    replica: &Replica,
    link: &Link,
    id: RaftId,
    at: Vec<u64>,
) -> Result<ComparisonResult, CompareError> {
    let reply = request_marks(replica, link, id, at).await?;
    let theirs: Vec<_> = reply.marks.into_iter().flatten().collect();
    let indexes = theirs.iter().map(|mark| mark.log_id.index).collect();
    let own = replica.histories.marks(indexes).await?;
    let (mut compared, mut covers_all) = (Vec::new(), true);
    for (own, theirs) in own.iter().zip(&theirs) {
        let Some(own) = own else { continue };
        if let Some(is_same) = is_same(own, theirs) {
            let index = own.index;
            compared.push(ComparedEntry { index, is_same });
        }
        covers_all &= own.from == theirs.from;
    }
    Ok(ComparisonResult {
        committed: reply.committed,
        covers_all: covers_all && !compared.is_empty(),
        compared,
    })
}

/// Asks the member `id` for the marks (term, checksum and running hash) of its committed entries at the indexes `at`.
async fn request_marks(
    replica: &Replica,
    link: &Link,
    id: RaftId,
    at: Vec<u64>,
) -> Result<HistoryReply, CompareError> {
    let request = Request::History(HistoryRequest { at });
    let answered = link.call(request, Some(id), replica.timings.comparison).await;
    match answered? {
        Response::History(reply) => Ok(reply),
        _ => Err(link.mismatch_error().into()),
    }
}

/// Asks the member `id` for the hashes of its log at the committed entry `at`. Returns `None` if it does not answer or
/// no longer has them.
pub(super) async fn fetch_mark(replica: &Replica, id: RaftId, at: LogId) -> Option<Mark> {
    let member = replica.raft.state(|state| state.member(id).cloned())?;
    let link = replica.links.link_to(&member);
    link.connected().filter(|_| can_compare())?;
    let reply = request_marks(replica, &link, id, vec![at.index]).await.ok()?;
    let marks = reply.marks.iter().flatten();
    let mut complete = marks.filter(|mark| mark.log_id == at && mark.from != NO_HASH);
    complete.next().map(from_message)
}

/// Decides whether this node may keep serving clients. Decides again whenever comparing its log with another member's
/// gives a new result. Never returns.
async fn watch_verdict(replica: &Replica) {
    let histories = &replica.histories;
    let mut compared = histories.compared.subscribe();
    let mut known = None;
    loop {
        let mut now = current_verdict(replica);
        if matches!(now, MajorityVerdict::Undecided(_)) {
            // No verdict is possible yet. Compare with all members again, because the stored results may be from before
            // the conflict.
            let members = replica.other_members();
            let looks = members.iter().map(async |(id, member)| {
                compare_and_record(replica, &replica.links.link_to(member), *id).await
            });
            join_all(looks).await;
            compared.mark_unchanged();
            now = current_verdict(replica);
        }
        let pause = match now {
            MajorityVerdict::Undecided(_) => UNDECIDED_PAUSE,
            _ => Duration::MAX,
        };
        if known.as_ref() != Some(&now) {
            apply_verdict(replica, &now).await;
            known = Some(now);
        }
        // The sender lives as long as the replica, so the wait cannot fail.
        drop(tokio::time::timeout(pause, compared.changed()).await);
    }
}

/// Takes this node out of service if `standing` is `Outvoted` or `Undecided`, and otherwise lets it serve clients. Logs
/// the reason.
async fn apply_verdict(replica: &Replica, standing: &MajorityVerdict) {
    let histories = &replica.histories;
    let set = |text: Option<String>| {
        let is_out = matches!(
            standing,
            MajorityVerdict::Outvoted(_) | MajorityVerdict::Undecided(_)
        );
        let out_of_service = text.clone().filter(|_| is_out);
        *histories.conclusion.write() = text.map(|text| ConflictOutcome {
            standing: standing.clone(),
            text,
        });
        replica
            .out_of_service
            .send_modify(|out| out.two_histories = out_of_service);
    };
    match standing {
        MajorityVerdict::Undisputed => {
            if histories.conclusion.read().is_none() {
                return;
            }
            set(None);
            tracing::info!(target: "raft", "the committed logs of the members no longer differ");
        }
        MajorityVerdict::Supported(conflict) => {
            let text = report::majority_node_report(histories, conflict);
            tracing::warn!(target: "raft", "{text}");
            set(Some(text));
        }
        MajorityVerdict::Outvoted(conflict) | MajorityVerdict::Undecided(conflict) => {
            let describe = |messages: &str| report::lone_node_report(histories, standing, conflict, messages);
            // Take the node out of service before counting the affected messages for the report, because counting can
            // take long.
            set(Some(describe(
                "This node is counting the messages that only it has",
            )));
            let text = describe(&report::describe_own_messages(replica, conflict.from).await);
            tracing::error!(target: "raft", "out of service: {text}");
            set(Some(text));
        }
    }
    // Forget the last commit position that a leader has reported, because that leader's log may differ from this
    // node's.
    histories.reported.lock().take();
}

fn current_verdict(replica: &Replica) -> MajorityVerdict {
    let sets = replica.raft.state(|state| state.membership().voter_sets);
    majority_verdict(replica.own, &sets, &replica.histories.compared.borrow())
}

impl Histories {
    /// Returns the number of the connection that the last comparison with the member `id` used.
    fn last_compared_connection(&self, id: RaftId) -> Option<u64> {
        self.compared.borrow().get(&id).map(|found| found.connection)
    }

    fn agreement(&self, id: RaftId) -> Option<LogAgreement> {
        self.compared.borrow().get(&id).map(|found| found.agreement)
    }

    /// Drops the comparisons with nodes that are no longer members.
    fn forget_all_but(&self, is_member: impl Fn(RaftId) -> bool) {
        self.compared
            .send_modify(|compared| compared.retain(|id, _| is_member(*id)));
    }
}
