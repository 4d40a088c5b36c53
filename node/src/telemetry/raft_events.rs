//! Reports changes of this node's role and of the leader, in the log output, the trace, the
//! metrics and `/status`.

use std::sync::Arc;

use tokio::sync::mpsc;
use wiber_protocol::{event::EventKind, ids::RaftId, status::Role};

use crate::{
    clock::Elapsed, metrics::count, raft::RaftState, replica::Replica, telemetry::status::StatusBoard,
};

/// The Raft state that was last reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Seen {
    role: Role,
    term: u64,
    leader: Option<RaftId>,
}

/// Reports changes until the engine stops. If the engine fails, sends the reason to `fatal`, which stops the node.
pub async fn run(replica: Arc<Replica>, board: Arc<StatusBoard>, fatal: mpsc::Sender<String>) {
    let mut watch = replica.raft.watch();
    let mut service = replica.out_of_service.subscribe();
    let mut seen = Seen::default();
    let mut logged: Vec<String> = Vec::new();
    loop {
        let copy = watch.copy();
        let now = copy.get();
        if let Some(reason) = now.failure() {
            drop(fatal.send(reason).await);
            return;
        }
        board.names.learn_all(&now.membership());
        report(&replica, &board, &mut seen, now);
        let explain = |difference| {
            format!("{difference}; editing cluster.yaml does not change the membership, `wiber members` does")
        };
        let differences = board.differences(now).into_iter().map(explain);
        let differences: Vec<String> = differences.chain(board.moved()).collect();
        for difference in differences.iter().filter(|one| !logged.contains(one)) {
            tracing::warn!(target: "node", "{difference}");
        }
        logged = differences;
        board.touch();
        let changed = tokio::select! {
            biased;
            changed = watch.changed() => changed.is_ok(),
            changed = service.changed() => changed.is_ok(),
        };
        if !changed {
            return;
        }
    }
}

fn report(replica: &Replica, board: &StatusBoard, seen: &mut Seen, state: RaftState<'_>) {
    let now = Seen {
        role: state.role(),
        term: state.term(),
        leader: state
            .leader()
            .filter(|_| state.is_leader() || replica.hears_leader()),
    };
    let name = |id: RaftId| board.names.of(id);
    if now.role != seen.role || (now.role == Role::Candidate && now.term != seen.term) {
        let text = match now.role {
            Role::Leader => format!("leads term {}", now.term),
            Role::Candidate => {
                count(&board.local.counters.elections_started);
                format!("asks for votes in term {}: {}", now.term, silence(replica))
            }
            Role::Follower => match now.leader {
                Some(leader) => format!("follows {} in term {}", name(leader), now.term),
                None => format!("follows no leader yet in term {}", now.term),
            },
            Role::Learner => format!("is a learner, which has no vote, in term {}", now.term),
        };
        tracing::info!(target: "raft", emphasis = now.role == Role::Leader, "{text}");
        board
            .local
            .trace
            .local(EventKind::Role, now.term, |event| event.detail = Some(text));
    }
    if now.leader != seen.leader {
        match now.leader {
            Some(leader) => {
                count(&board.local.counters.leader_changes);
                if now.role != Role::Leader && now.role == seen.role {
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
                tracing::warn!(target: "raft", "lost contact with {lost}: {}", silence(replica));
            }
        }
    }
    *seen = now;
}

/// Returns the reason for an election: how long this node has not heard from a leader.
fn silence(replica: &Replica) -> String {
    match replica.leader_silence() {
        None => "heard no leader since it started".to_owned(),
        Some(Elapsed { ran, starved }) => {
            let own = match starved.as_millis() {
                0 => String::new(),
                ms => format!(", but did not run itself for {ms} ms of these"),
            };
            format!("heard no leader for {} ms{own}", (ran + starved).as_millis())
        }
    }
}
