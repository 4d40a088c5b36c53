//! Notes which requests of a leader its followers have answered, so that a strong read counts only answers to requests
//! that left after the read arrived.
//!
//! The engine's own count is not enough. It credits an answer with the sending time of the last request that the answer's
//! log id covers, and a commit notice has the log id of the append before it. So an answer from before an election can
//! confirm a read from after it.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use wiber_protocol::{ids::RaftId, membership::Membership};

/// The place of a request in the order of all requests and reads of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

#[derive(Default)]
pub(super) struct Confirmations {
    tickets: AtomicU64,
    /// For each follower, the term and the ticket of the newest request that it has accepted.
    answered: Mutex<BTreeMap<RaftId, (u64, Ticket)>>,
    changed: Notify,
}

impl Confirmations {
    /// Must be called before a request is sent, and when a read arrives.
    pub(super) fn ticket(&self) -> Ticket {
        Ticket(self.tickets.fetch_add(1, Ordering::SeqCst))
    }

    /// Notes that `follower` still followed the leader of `term` when it got the request with this ticket.
    pub(super) fn note(&self, follower: RaftId, term: u64, ticket: Ticket) {
        let mut answered = self.answered.lock();
        if answered.get(&follower).is_none_or(|(known, _)| *known < term) {
            // Answers of earlier terms confirm nothing. This also forgets former members.
            answered.retain(|_, (known, _)| *known >= term);
        }
        let newest = answered.entry(follower).or_insert((term, ticket));
        *newest = (term, ticket).max(*newest);
        drop(answered);
        self.changed.notify_waiters();
    }

    /// Waits until a majority of each voter set has accepted `leader` in `term`, in answers to requests after `read`.
    pub(super) async fn await_majority(&self, leader: RaftId, term: u64, read: Ticket, of: &Membership) {
        loop {
            let changed = self.changed.notified();
            if self.has_majority(leader, term, read, of) {
                return;
            }
            changed.await;
        }
    }

    fn has_majority(&self, leader: RaftId, term: u64, read: Ticket, of: &Membership) -> bool {
        let answered = self.answered.lock();
        of.is_majority(|id| {
            let is_later = |(known, ticket): &(u64, Ticket)| *known == term && *ticket > read;
            id == leader || answered.get(&id).is_some_and(is_later)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_answer_to_a_later_request_of_the_same_term_confirms_a_read() {
        let [leader, second, third, fourth] = [1, 2, 3, 4].map(RaftId);
        let membership = |sets: &[[RaftId; 3]]| Membership {
            voter_sets: sets.iter().map(|set| (*set).into()).collect(),
            ..Membership::default()
        };
        let three = membership(&[[leader, second, third]]);
        let confirmations = Confirmations::default();
        let (earlier, read, later) = (
            confirmations.ticket(),
            confirmations.ticket(),
            confirmations.ticket(),
        );
        confirmations.note(second, 5, earlier);
        confirmations.note(third, 4, later);
        assert!(!confirmations.has_majority(leader, 5, read, &three));
        confirmations.note(second, 5, later);
        confirmations.note(second, 5, earlier);
        assert!(confirmations.has_majority(leader, 5, read, &three));
        let joint = membership(&[[leader, second, third], [leader, third, fourth]]);
        assert!(!confirmations.has_majority(leader, 5, read, &joint));
    }
}
