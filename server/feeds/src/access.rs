//! Keeps one subscription's access current, so that nobody gets a record from after their removal from a room.
//!
//! Records and news reach a gateway on different connections, so a record can overtake the news of a removal before it.
//! Each record of a room therefore names the room's last such change, and waits until the news have got that far.

use parking_lot::Mutex;
use wiber_client::RecordDetails;
use wiber_protocol::chat::{
    message::Event,
    rooms::{Access, Right, RoomChange},
};
#[cfg(feature = "mutants")]
use wiber_state::mutant::{self, Mutant};

use crate::event::is_erasure_notice;

/// A change of one person's access to one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessChange {
    Set(Access),
    /// The topic has become a room.
    Founded,
    Blocked(bool),
    Blocking(bool),
    /// News were lost.
    Unknown,
}

impl AccessChange {
    /// Returns what a change means, and for whom. `None` stands for everybody.
    pub fn of(change: &RoomChange) -> impl Iterator<Item = (Option<&str>, Self)> {
        let changes = match change {
            RoomChange::Founded => [Some((None, Self::Founded)), None],
            RoomChange::Joined { person, row } => [Some((Some(&**person), Self::Set(row.access()))), None],
            RoomChange::Left { person } => [Some((Some(&**person), Self::Set(Access::Outsider))), None],
            RoomChange::Block {
                blocker,
                blocked,
                holds,
            } => [
                Some((Some(&**blocker), Self::Blocking(*holds))),
                Some((Some(&**blocked), Self::Blocked(*holds))),
            ],
            RoomChange::Message { .. } | RoomChange::Read { .. } | RoomChange::Purged => [None; 2],
        };
        changes.into_iter().flatten()
    }
}

/// Why a subscription must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostAccess {
    Denied,
    /// The client must subscribe again.
    Unknown,
}

/// What a subscription does with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Deliver,
    /// The record is from before the person joined, or is an edit or a reaction of such a message.
    Skip,
    /// The record is the notice of an erasure, which does not name all its messages. The client must subscribe again
    /// without it, and then cannot recover.
    Reload,
    /// Ask again when the news have reached this log index.
    Wait(u64),
    End(LostAccess),
}

/// The access of one subscription. It must get all news from before the node is asked, so that no change falls in between.
pub struct SubscriptionAccess(Mutex<State>);

enum State {
    /// Has the changes that have come while the node is asked, with their log indexes.
    Opening(Vec<(u64, AccessChange)>),
    /// The node's answer covers the log up to `opened_index`.
    Open {
        opened_index: u64,
        access: Access,
    },
    Ended(LostAccess),
}

impl Default for SubscriptionAccess {
    fn default() -> Self {
        Self(Mutex::new(State::Opening(Vec::new())))
    }
}

impl State {
    fn change(&mut self, log_index: u64, change: AccessChange) {
        let access = match self {
            Self::Opening(changes) => return changes.push((log_index, change)),
            Self::Open { opened_index, access } if log_index > *opened_index => access,
            _ => return,
        };
        let floor = access.floor();
        match (change, &mut *access) {
            (AccessChange::Unknown, _) => return *self = Self::Ended(LostAccess::Unknown),
            (AccessChange::Set(new), _) => *access = new,
            (AccessChange::Founded, Access::ByToken { .. }) => *access = Access::Outsider,
            (AccessChange::Blocked(holds), Access::ByToken { is_blocked: flag, .. })
            | (
                AccessChange::Blocking(holds),
                Access::ByToken {
                    is_blocking: flag, ..
                },
            ) => *flag = holds,
            _ => {}
        }
        if !access.permits(Right::Subscribe, true) {
            *self = Self::Ended(LostAccess::Denied);
        } else if access.floor() != floor {
            // The answer to the next subscribe tells the client where its history begins now.
            *self = Self::Ended(LostAccess::Unknown);
        }
    }
}

impl SubscriptionAccess {
    /// Takes the node's answer, which covers the log up to `log_index`.
    pub fn open(&self, log_index: u64, access: Access) {
        let mut state = self.0.lock();
        if let State::Opening(changes) = std::mem::replace(
            &mut *state,
            State::Open {
                opened_index: log_index,
                access,
            },
        ) {
            for (log_index, change) in changes {
                state.change(log_index, change);
            }
        }
    }

    /// Takes a change in the entry `log_index`. A change without an entry has `u64::MAX`.
    pub fn change(&self, log_index: u64, change: AccessChange) {
        self.0.lock().change(log_index, change);
    }

    /// Until [`Self::open`], the access is unknown.
    pub fn current(&self) -> Result<Access, LostAccess> {
        match *self.0.lock() {
            State::Opening(_) => Err(LostAccess::Unknown),
            State::Open { access, .. } => Ok(access),
            State::Ended(cause) => Err(cause),
        }
    }

    /// `news_index` returns the log index up to which all changes have been passed to [`Self::change`].
    pub fn judge(&self, record: &RecordDetails, news_index: impl FnOnce() -> u64) -> Verdict {
        let needed = record.access_index.min(record.log_index);
        #[cfg(feature = "mutants")]
        let needed = if mutant::is_broken(Mutant::DeliveryOvertakesRemoval) {
            0
        } else {
            needed
        };
        let is_erasure = is_erasure_notice(record);
        #[cfg(feature = "mutants")]
        let is_erasure = is_erasure && !mutant::is_broken(Mutant::SubscriberIgnoresErasure);
        let amended = Event::of_line(record).and_then(Event::amended);
        #[cfg(feature = "mutants")]
        let amended = amended.filter(|_| !mutant::is_broken(Mutant::HiddenAmendmentShown));
        match *self.0.lock() {
            State::Opening(_) => Verdict::End(LostAccess::Unknown),
            State::Ended(cause) => Verdict::End(cause),
            State::Open { opened_index, .. } if opened_index < needed && news_index() < needed => {
                Verdict::Wait(needed)
            }
            State::Open { access, .. } if amended.unwrap_or(record.offset) <= access.floor() => Verdict::Skip,
            // The node has judged the erasures up to its answer.
            State::Open {
                opened_index,
                access: Access::Participant { .. },
            } if is_erasure && record.log_index > opened_index => Verdict::Reload,
            State::Open { .. } => Verdict::Deliver,
        }
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::chat::rooms::Grant;

    use super::*;

    fn record(offset: u64, log_index: u64, access_index: u64) -> RecordDetails {
        let mut record = RecordDetails::default();
        (record.offset, record.log_index, record.access_index) = (offset, log_index, access_index);
        record
    }

    #[test]
    fn a_record_waits_for_the_news_of_an_earlier_removal() {
        let access = SubscriptionAccess::default();
        access.open(10, Grant::default().access(3));
        assert_eq!(access.judge(&record(3, 8, 9), || 0), Verdict::Skip);
        assert_eq!(access.judge(&record(4, 11, 9), || 0), Verdict::Deliver);
        assert_eq!(access.judge(&record(5, 13, 12), || 11), Verdict::Wait(12));
        access.change(12, AccessChange::Set(Access::Outsider));
        access.change(14, AccessChange::Set(Grant::default().access(5)));
        assert_eq!(
            access.judge(&record(5, 13, 12), || 14),
            Verdict::End(LostAccess::Denied)
        );
    }

    #[test]
    fn only_changes_after_the_answer_of_the_node_count() {
        for (log_index, expected) in [(10, Ok(Access::PLAIN)), (11, Err(LostAccess::Denied))] {
            let access = SubscriptionAccess::default();
            access.change(log_index, AccessChange::Founded);
            access.open(10, Access::PLAIN);
            assert_eq!(access.current(), expected);
        }
    }
}
