//! Handles a *lost tail*: damaged entries that recovery has removed from the end of the log. The node must find out
//! whether those entries were acknowledged.
//!
//! Until that is known, the node votes as if it still had these entries. The *bound* is the highest log id that a
//! removed entry could have had. The node votes only for a candidate whose log reaches the bound. Its own log ends
//! below the bound, so it cannot lead.
//!
//! Two rules lower the bound. First, if a current leader answers, the bound drops to the leader's last entry, because a
//! leader has all committed entries. Second, once every member has answered, the bound drops to the end of the longest
//! log, because no later entry exists anywhere. The second rule lets a cluster restart after a power failure has torn
//! the last write of every node.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use wiber_protocol::{
    ids::{LogId, RaftId, Vote},
    membership::Member,
    rpc::{ReadIndexReply, Request, Response, VoteReply, VoteRequest},
};
use wiber_storage::LostTail;

use super::Repairs;
use crate::replica::Replica;

/// The pause before this node asks the other members for their last entries again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After this many rounds of asking the members, the node logs a warning if it is still possible that its lost entries
/// were acknowledged.
const ROUNDS_BEFORE_WARNING: u32 = 20;

/// Waits until it is safe to go on without the entries that were lost from the end of this node's log, then marks the
/// loss as settled.
///
/// Asks the other members repeatedly. Their answers lower `bound`, the highest log id that a lost entry could have had.
/// The wait ends when this node's log reaches `bound`.
///
/// `given_up` is the value of `--give-up-entry`. If it is the index of the first lost entry, the node does not wait.
pub(crate) async fn run(replica: Arc<Replica>, repairs: Arc<Repairs>, lost: LostTail, given_up: Option<u64>) {
    let (bound, from) = (replica.log.lost_entries_bound(), lost.from);
    if given_up == Some(from) {
        tracing::warn!(target: "storage", "gave up the log entries from {from} on, as --give-up-entry says; remove the option");
        bound.lower_to(None);
    }
    let mut ends = BTreeMap::new();
    for round in 0.. {
        let silent = ask_members(&replica, &mut ends).await;
        if !bound.is_above(replica.log.last()) {
            break;
        }
        let text = waiting_message(from, &silent);
        if round == ROUNDS_BEFORE_WARNING {
            tracing::warn!(target: "storage", "{text}");
        }
        repairs.status.lock().lost_tail = Some(text);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bound.lower_to(None);
    // An error needs no handling here: it means that the log has failed, and that stops the node.
    if replica.log.settle_lost_tail().await.is_ok() {
        repairs.status.lock().lost_tail = None;
        tracing::info!(target: "storage", "the removed end of the log is settled: this node again has every entry of it that another member had");
    }
}

/// Warns if `--give-up-entry` has no effect. The node still starts, because the operator might just have forgotten to
/// remove the option after a repair.
pub(crate) fn warn_if_give_up_unused(given_up: Option<u64>, lost: Option<LostTail>) {
    if let Some(index) = given_up.filter(|index| lost.is_none_or(|lost| lost.from != *index)) {
        tracing::warn!(
            target: "storage",
            "ignored --give-up-entry {index}: nothing is deleted, because this node has lost no write at that index. An \
             intact entry is given up only when --force-new-cluster makes a new cluster"
        );
    }
}

fn waiting_message(from: u64, silent: &[String]) -> String {
    let cause = format!(
        "this node's log was damaged or incomplete from entry {from} on, which may have been acknowledged"
    );
    if silent.is_empty() {
        return format!("{cause}; waiting for a leader to send the entries again");
    }
    format!(
        "{cause}. It helps to elect no leader that may lack the entry, and waits for {}. Start these nodes. If they are \
         lost for good, accept that its messages may be lost, and restart this node with --give-up-entry {from}",
        silent.join(" and ")
    )
}

/// Asks each other member for its last log id, and stores the answers in `ends`. Uses them to rule out lost entries, by
/// the two rules in this module's header. Returns the names of the members that have never answered.
async fn ask_members(replica: &Replica, ends: &mut BTreeMap<RaftId, Option<LogId>>) -> Vec<String> {
    let (bound, members) = (replica.log.lost_entries_bound(), replica.other_members());
    let asked = members.iter().map(|(id, member)| async move {
        let reply = fetch_last_log_id(replica, *id, member).await?;
        if is_still_leader(replica, *id, member, reply.vote).await {
            bound.lower_to(reply.last);
        }
        Some((*id, reply.last))
    });
    ends.extend(join_all(asked).await.into_iter().flatten());
    let silent = members.iter().filter(|(id, _)| !ends.contains_key(id));
    let mut silent: Vec<_> = silent.map(|(_, member)| member.name.clone()).collect();
    silent.sort();
    // Once all members have answered, lower the bound to the end of their longest log: no lost entry beyond it can
    // matter. Skip this if no members are known, as in a log that has lost all entries. `silent` is then empty although
    // nobody has answered.
    if silent.is_empty() && replica.raft.state(|state| state.members().next().is_some()) {
        bound.lower_to(ends.values().copied().max().flatten());
    }
    silent
}

/// Asks a member for its last log entry, by sending a pre-vote request that can never be granted. The reply to a
/// pre-vote contains the last entry, and every version of Wiber answers pre-votes.
async fn fetch_last_log_id(replica: &Replica, id: RaftId, member: &Member) -> Option<VoteReply> {
    let request = Request::PreVote(VoteRequest {
        vote: Vote {
            voted_for: replica.own,
            ..Vote::default()
        },
        last: None,
        leadership_transfer: false,
    });
    match replica
        .links
        .link_to(member)
        .call(request, Some(id), replica.timings.comparison)
        .await
    {
        Ok(Response::PreVote(reply)) => Some(reply),
        _ => None,
    }
}

/// Returns whether the member `id` still leads in the term of its reported `vote`. The vote alone is no proof: a leader
/// that has restarted keeps its vote, but might have lost entries too.
async fn is_still_leader(replica: &Replica, id: RaftId, member: &Member, vote: Vote) -> bool {
    if !vote.committed || vote.voted_for != id || vote.term < replica.log.voted_term() {
        return false;
    }
    let link = replica.links.link_to(member);
    let answer = link
        .call(Request::ReadIndex, Some(id), replica.timings.read_index)
        .await;
    matches!(answer, Ok(Response::ReadIndex(ReadIndexReply::Ready(at))) if at.term == vote.term)
}
