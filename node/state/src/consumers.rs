//! The delivery engine: the replicated state of consumer groups and NATS consumers.
//!
//! The type [`Consumer`] represents both kinds. Jobs are chosen, attempts counted and deadlines tracked while the log
//! is applied, so every node knows every delivery. A NATS consumer delivers when a node asks for messages. A group also
//! has members, and assigns jobs to them at the end of each entry that affects the group. So the commit that stores a
//! publish or an acknowledgement also makes the next delivery.
//!
//! Each layer uses only those below it:
//!
//! | layer | what it does |
//! |---|---|
//! | `all/` | keeps the list of consumers, and routes each record of the log to its consumer |
//! | `views/` | answers read-only queries |
//! | `rules/` | decides which job goes next, and which transition an answer, a deadline or a request causes |
//! | `consumer/` | carries out a transition, and updates every part (`life.rs`) |
//! | `parts/` | the backlog, the pending jobs, their holders, the ledger and the observers |
//! | `transition.rs`, `job.rs` | the life of one job, as a state machine |
//! | `compat.rs` | what older log formats do differently |
//!
//! To follow a job, read `transition.rs` and `consumer/life.rs`. Then read `rules/answers.rs` for an attempt that the
//! worker answers, or `rules/unanswered.rs` for an attempt that times out or loses its worker.

mod all;
mod compat;
mod consumer;
mod context;
mod job;
mod key;
mod parts;
mod room;
mod rules;
mod selector;
#[cfg(test)]
mod tests;
mod transition;
mod views;

#[cfg(test)]
pub(crate) use self::parts::nats::NodeRotation;
pub(crate) use self::{
    all::is_pinned,
    consumer::{put_changes, read_changes, size_bytes},
    parts::backlog::RestoredJobs,
    parts::reports::{CardReport, DueSince, JobEvent},
    rules::counts::UnneededRecords,
};
pub use self::{
    all::{Consumers, MAX_CONSUMERS},
    consumer::{Consumer, DeliveryGrant},
    job::Failure,
    key::{Key, Kind, dead_letter_topic},
    parts::{
        backlog::DeliveryPlan,
        holders::{Holder, MAX_MEMBERS},
        observers::meter::AttemptTotals,
    },
    rules::{
        choice::ChoiceLimits,
        letters::DueDeadLetter,
        nats::{AdvisoryKind, Delivery},
    },
    selector::Selector,
    views::signs::ProgressFigures,
};
