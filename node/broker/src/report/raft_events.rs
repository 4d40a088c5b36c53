//! Reports changes of this node's role and of the leader, in the log output, the trace, the
//! metrics and `/status`.

mod polling;
mod reasons;
mod roles;

use std::{sync::Arc, time::Duration};

use tokio::{sync::mpsc, time::Instant};
use wiber_protocol::{ids::RaftId, status::Role};

use self::roles::RoleReports;
use crate::{observe::counters::increment, raft::RaftState, replica::Replica, report::status::StatusBoard};

/// How long the task watches closely after a change of leadership, so that it can time the election's events exactly.
///
/// During this time it reacts to every change of the Raft state, instead of polling once per tick. It
/// returns to polling early once a leader is known and this node's log is committed.
const CLOSE_WATCH_DURATION: Duration = Duration::from_millis(500);

/// The Raft state that was last reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ReportedState {
    role: Role,
    term: u64,
    leader: Option<RaftId>,
}

/// Reports changes until the engine stops. If the engine fails, sends the reason to `fatal`, which stops the node.
pub(crate) fn run(
    replica: Arc<Replica>,
    board: Arc<StatusBoard>,
    fatal: mpsc::Sender<String>,
) -> impl Future<Output = ()> {
    let roles = RoleReports::start(&replica, &board);
    watch(replica, board, roles, fatal)
}

async fn watch(
    replica: Arc<Replica>,
    board: Arc<StatusBoard>,
    roles: Arc<RoleReports>,
    fatal: mpsc::Sender<String>,
) {
    let mut watch = replica.raft.watch();
    let mut leadership = replica.raft.watch_leadership();
    let mut attentive_until = Instant::now() + CLOSE_WATCH_DURATION;
    let mut is_running = true;
    let mut service = replica.out_of_service.subscribe();
    let mut poller = polling::Poller::default();
    let mut seen = ReportedState::default();
    let mut logged: Vec<String> = Vec::new();
    loop {
        let copy = watch.copy();
        let now = copy.get();
        if let Some(reason) = now.failure() {
            drop(fatal.send(reason).await);
            return;
        }
        if !is_running {
            return;
        }
        board.names.learn_all(&now.membership());
        report(&replica, &board, &roles, &mut seen, now);
        if seen.leader.is_some() && now.commit_index() >= now.last_log_index() {
            attentive_until = Instant::now();
        }
        let explain = |difference| {
            format!("{difference}; editing cluster.yaml does not change the membership, `wiber members` does")
        };
        let differences = board.membership_warnings(now).into_iter().map(explain);
        let differences: Vec<String> = differences.chain(board.moved_address_warnings()).collect();
        for difference in differences.iter().filter(|one| !logged.contains(one)) {
            tracing::warn!(target: "node", "{difference}");
        }
        logged = differences;
        board.notify_changed();
        is_running = tokio::select! {
            biased;
            changed = leadership.changed() => {
                attentive_until = Instant::now() + CLOSE_WATCH_DURATION;
                changed.is_ok()
            }
            changed = watch.changed(), if Instant::now() < attentive_until => changed.is_ok(),
            changed = service.changed() => changed.is_ok(),
            () = poller.await_change(&replica, &board) => true,
        };
    }
}

fn report(
    replica: &Replica,
    board: &StatusBoard,
    roles: &RoleReports,
    seen: &mut ReportedState,
    state: RaftState<'_>,
) {
    let leader = state
        .leader()
        .filter(|_| state.is_leader() || replica.hears_leader());
    let now = ReportedState {
        role: state.role(),
        term: state.term(),
        leader,
    };
    let name = |id: RaftId| board.names.name_of(id);
    if now.role != seen.role || (now.role == Role::Candidate && now.term != seen.term) {
        roles.report(replica, board, &now, state.voters().count());
    }
    roles.note_leader(&now);
    if now.leader != seen.leader {
        match now.leader {
            Some(leader) => {
                increment(&board.local.counters.leader_changes);
                // Log nothing while the membership is unknown. A node of a new cluster can hear from the leader before
                // it receives the membership. It logs its new role once the membership arrives.
                if now.role != Role::Leader && now.role == seen.role && state.voters().next().is_some() {
                    tracing::info!(target: "raft", "follows {} in term {}", name(leader), now.term);
                }
            }
            None if seen.role == Role::Leader => {
                tracing::warn!(target: "raft", "lost leadership");
            }
            None => {
                let lost = seen
                    .leader
                    .map_or_else(|| "the leader".to_owned(), |id| format!("leader {}", name(id)));
                if let Some(silence) = replica.leader_silence().filter(|_| now.term == seen.term) {
                    tracing::warn!(target: "raft", "lost contact with {lost}: {}", reasons::describe_silence(silence));
                } else {
                    tracing::info!(target: "raft", "no longer follows {lost}: term {} has begun", now.term);
                }
            }
        }
    }
    *seen = now;
}
