//! Reports each change of this node's role once, in the log output and in the trace.
//!
//! The engine publishes its state only after it has acted. A report from that state would let a follower ask for votes, and
//! a candidate append entries. So the changes that come with a vote are reported when the engine stores that vote.

use std::sync::Arc;

use parking_lot::Mutex;
use wiber_protocol::{
    event::EventKind,
    ids::{RaftId, Vote},
    status::Role,
};

use super::{ReportedState, reasons};
use crate::{observe::counters::increment, replica::Replica, report::status::StatusBoard};

#[derive(Default)]
pub(super) struct RoleReports(Mutex<Reported>);

#[derive(Default)]
struct Reported {
    newest: ReportedState,
    /// The last leader that this node knew, and its term.
    last_leader: Option<(RaftId, u64)>,
}

impl ReportedState {
    /// Returns whether `other` is this state again, or an earlier one. A candidacy is the first role of its term.
    fn covers(&self, other: &Self) -> bool {
        let is_repeat = other.role == self.role && (other.leader.is_none() || other.leader == self.leader);
        other.term < self.term || other.term == self.term && (is_repeat || other.role == Role::Candidate)
    }
}

impl RoleReports {
    pub(super) fn start(replica: &Arc<Replica>, board: &Arc<StatusBoard>) -> Arc<Self> {
        let reports = Arc::<Self>::default();
        // The replica owns the observer.
        let held = (reports.clone(), Arc::downgrade(replica), Arc::downgrade(board));
        replica.log.observe_votes(move |vote| {
            if let Some((replica, board)) = held.1.upgrade().zip(held.2.upgrade()) {
                held.0.report_vote(&replica, &board, vote);
            }
        });
        reports
    }

    fn report_vote(&self, replica: &Replica, board: &StatusBoard, vote: Vote) {
        let role = match (vote.voted_for == replica.own, vote.committed) {
            _ if vote.term == 0 => return,
            (true, false) => Role::Candidate,
            (true, true) => Role::Leader,
            _ if matches!(self.0.lock().newest.role, Role::Candidate | Role::Leader) => Role::Follower,
            _ => return,
        };
        let voters = replica.raft.state(|state| {
            board.names.learn_all(&state.membership());
            state.voters().count()
        });
        let now = ReportedState {
            role,
            term: vote.term,
            leader: vote.committed.then_some(vote.voted_for),
        };
        self.report(replica, board, &now, voters);
    }

    pub(super) fn note_leader(&self, now: &ReportedState) {
        if let Some(leader) = now.leader {
            self.0.lock().last_leader = Some((leader, now.term));
        }
    }

    pub(super) fn report(&self, replica: &Replica, board: &StatusBoard, now: &ReportedState, voters: usize) {
        let mut reported = self.0.lock();
        if reported.newest.covers(now) {
            return;
        }
        let before = std::mem::replace(&mut reported.newest, now.clone());
        let (names, term) = (&board.names, now.term);
        let say = |role: Role, text: String| {
            tracing::info!(target: "raft", emphasis = role == Role::Leader, "{text}");
            let trace = &board.local.trace;
            trace.record_local_event(EventKind::Role, term, |event| event.detail = Some(text));
        };
        let asks = || {
            increment(&board.local.counters.elections_started);
            let cause = reasons::election_cause(replica, names, term, reported.last_leader);
            reasons::describe_vote_request(term, cause, names)
        };
        let text = match (now.role, now.leader) {
            (Role::Leader, _) => {
                let granted = replica.candidacy.votes(term);
                // The election may have begun before the node had finished starting.
                if !granted.is_empty() && (before.role, before.term) != (Role::Candidate, term) {
                    say(Role::Candidate, asks());
                }
                let voted = granted.into_iter().map(|id| names.name_of(id)).collect();
                reasons::describe_election_win(term, voted, voters)
            }
            (Role::Candidate, _) => asks(),
            (Role::Follower, Some(leader)) => format!("follows {} in term {term}", names.name_of(leader)),
            (Role::Follower, None) => format!("follows no leader yet in term {term}"),
            (Role::Learner, _) => format!("is a learner, which has no vote, in term {term}"),
        };
        say(now.role, text);
    }
}
