//! Removes the members that no connection serves, so that their records go to others.
//!
//! - The leader removes the members of a node that is lost or does not keep up.
//! - Each node removes its own members without a seat. These are from before its restart.
//! - A node that cannot keep up ends its memberships, so that the clients join at another node.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_protocol::work_op::{Parting, WorkAction};

use crate::{
    replica::{Replica, leader::Leader},
    rpc::link::Presence,
};

const PERIOD: Duration = Duration::from_millis(50);
/// How often a node with members checks that it keeps up.
const STANDING_PERIOD: Duration = Duration::from_millis(500);

/// How long a node may be silent or behind before it loses its members.
fn patience(replica: &Replica) -> Duration {
    replica.timings.election_timeout_max * 4
}

/// The commit index that each node with members has not reached yet, and since when.
type Lagging = BTreeMap<Arc<str>, (Option<u64>, Instant)>;

/// Runs forever. `node` is the name of this node.
pub(crate) async fn remove_lost(replica: Arc<Replica>, node: String) {
    let (mut applied, mut lagging) = (replica.watermarks.applied(), Lagging::new());
    loop {
        applied.mark_unchanged();
        if replica.state.read().consumers.attended().next().is_none() && applied.changed().await.is_err() {
            return;
        }
        replica.await_period(PERIOD).await;
        // A leave may be on its way.
        if replica.seats.has_posts() || !replica.is_caught_up() {
            continue;
        }
        let began = Instant::now();
        for (key, token, parting) in partings(&replica, &node, &mut lagging) {
            replica.seats.post(&key, WorkAction::Leave { token, parting });
        }
        // With very many members, this task must not take a noticeable share of the time.
        sleep((began.elapsed() * 100).min(patience(&replica))).await;
    }
}

fn partings(replica: &Replica, own: &str, lagging: &mut Lagging) -> Vec<(wiber_state::Key, u64, Parting)> {
    let members: Vec<_> = {
        let state = replica.state.read();
        let all = state
            .consumers
            .attended()
            .flat_map(|(key, group)| group.members().map(move |member| (key, member)));
        all.filter_map(|(key, member)| Some((key.clone(), member.token, member.node.clone()?)))
            .collect()
    };
    let (before, mut verdicts) = (std::mem::take(lagging), BTreeMap::new());
    let mut parting = |token, node: Arc<str>| {
        if *node == *own {
            return (!replica.seats.contains(token)).then_some(Parting::Dismissed { sent: u64::MAX });
        }
        *verdicts
            .entry(node)
            .or_insert_with_key(|node| loss_of(replica, node, before.get(node).copied(), lagging))
    };
    members
        .into_iter()
        .filter_map(|(key, token, node)| Some((key, token, parting(token, node)?)))
        .collect()
}

/// Returns the parting for the members of `node`, if this node leads and `node` is lost.
fn loss_of(
    replica: &Replica,
    node: &Arc<str>,
    lagged: Option<(Option<u64>, Instant)>,
    lagging: &mut Lagging,
) -> Option<Parting> {
    let Leader::Own { term } = replica.leader() else {
        return None;
    };
    let term_start = replica.seats.term_start().filter(|start| start.term == term)?;
    let (found, committed) = replica.raft.state(|state| {
        let found = state.members().find(|(_, member)| member.name == **node);
        (
            found.map(|(id, member)| (member.clone(), state.match_index(id), state.since_ack(id))),
            state.commit_index(),
        )
    });
    let Some((member, matched, since_ack)) = found else {
        return Some(Parting::Dismissed { sent: u64::MAX });
    };
    let (_, since) = *lagging.entry(node.clone()).or_insert(
        lagged
            .filter(|(index, _)| matched < *index)
            .unwrap_or((committed, Instant::now())),
    );
    let has_ended = replica
        .links
        .get(&member)
        .is_some_and(|link| *link.presence().borrow() == Presence::Refused);
    let is_lost = has_ended || since.elapsed().max(since_ack.unwrap_or_default()) > patience(replica);
    is_lost.then(|| Parting::NodeLost {
        unsent_from: matched.map_or(term_start.index, |index| index + 1),
    })
}

/// Ends this node's memberships when it has not been able to keep up for a while. Runs forever.
pub(crate) async fn dismiss_if_behind(replica: Arc<Replica>) {
    let mut failing_since = None;
    loop {
        replica.await_period(STANDING_PERIOD).await;
        let began = Instant::now();
        let is_fine = match replica.leader() {
            _ if replica.seats.is_empty() => true,
            Leader::Own { .. } => replica.has_working_leader(),
            Leader::Other { .. } => replica.await_read_index().await.is_ok(),
            Leader::Unknown => false,
        };
        if is_fine {
            failing_since = None;
        } else if failing_since.get_or_insert(began).elapsed() >= patience(&replica) / 2 {
            replica.seats.dismiss_all();
        }
    }
}
