//! The [`Session`]: a port's only access to the node.
//!
//! A session belongs to one user. Every method that reads or changes topics is guarded by a rights check: either the
//! method checks first, or it belongs to a handle that only a rights check can create. So a port cannot forget a check.
//!
//! The methods in this file need no right. They give a port the budgets and counters that all connections share.

mod access;
mod audit;
mod chat;
mod consumers;
mod controls;
mod crashes;
mod following;
mod group;
mod job_requests;
mod jobs;
mod listing;
mod overview;
mod position;
mod reading;
mod relay;
mod report;
mod restoring;
mod revoking;
mod schedules;
mod steps;
pub mod streams;
mod writing;

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use wiber_protocol::{job::WorkerInfo, revocation::Sender, upkeep::ClusterLimits};

pub use self::{
    chat::{CallError, Calls, ConversationWatch, NotStored, Titles},
    consumers::SubjectLimit,
    controls::{CleanError, Controls},
    following::AuthorizedSubscription,
    group::{BegunPull, FeedError, MemberFeed, MemberNews, OnSend},
    job_requests::JobWaits,
    reading::{ReadEnd, ReadError, Reading},
    relay::RelayListener,
    report::Report,
    restoring::RestoreError,
    revoking::RevokeError,
    schedules::ScheduleError,
    writing::{Finish, JobResult, Message, RecordNames, Request, StepWrite, Submitted, WriteError, Writer},
};
use crate::{
    broker::Broker,
    budget::{input::MemoryBudget, output::OutputBudget},
    observe::{counters::Counters, trace::Trace},
    read::own_writes::OwnWrites,
    refusal::{AccessError, Unavailable},
    rights::Rights,
};

/// A user's access to a node. A session never exposes the broker, the replica or the state, so this code does not
/// compile:
///
/// ```compile_fail,E0616
/// fn skip_the_check(session: &wiber_broker::Session) {
///     session.broker.session(wiber_broker::rights::Rights::All);
/// }
/// ```
#[derive(Clone)]
pub struct Session {
    broker: Arc<Broker>,
    rights: Rights,
    /// The client's address, for audit lines.
    from: Option<SocketAddr>,
    memory: Arc<SessionState>,
}

/// The state that a session and its clones keep between requests.
#[derive(Default)]
struct SessionState {
    own_writes: OwnWrites,
    /// The result of the last check that this node has caught up with the leader. Forked sessions share the result, so
    /// that thousands of them do not each ask the leader.
    confirmation: Arc<Mutex<Option<access::Confirmation>>>,
    /// Counts the session's unanswered changes of topics and groups. Each such change holds a clone of this `Arc`, so
    /// the reference count gives their number.
    open_changes: Arc<()>,
    /// Identifies this connection in the records that it submits, so that they can be revoked. Set when the client
    /// names its connection.
    sender: OnceLock<Sender>,
    /// The details of the client's worker, as the client reported them.
    worker: Mutex<Option<Arc<WorkerInfo>>>,
}

impl Broker {
    /// Opens a session for a user who has logged in at this address.
    pub fn session_from(self: &Arc<Self>, rights: Rights, from: SocketAddr) -> Session {
        Session {
            from: Some(from),
            ..self.session(rights)
        }
    }

    /// Opens a session that belongs to no connection.
    pub fn session(self: &Arc<Self>, rights: Rights) -> Session {
        Session {
            broker: self.clone(),
            rights,
            from: None,
            memory: Arc::default(),
        }
    }
}

impl Session {
    /// Opens another session for the same user and address. The new session tracks its writes separately from this one.
    #[must_use]
    pub fn fork(&self) -> Self {
        let memory = Arc::new(SessionState {
            confirmation: self.memory.confirmation.clone(),
            ..SessionState::default()
        });
        Self {
            memory,
            ..self.clone()
        }
    }

    /// Returns the user's name. `None` for a client that needs no login.
    pub fn user(&self) -> Option<&str> {
        match &self.rights {
            Rights::All => None,
            Rights::Of(user) => Some(&user.name),
        }
    }

    /// Fails if this node does not serve clients now.
    pub fn check_serving(&self) -> Result<(), Unavailable> {
        self.broker.serving_replica().map(drop)
    }

    /// Waits until this node goes out of service. If it is out of service now, first waits for it to return to service.
    pub async fn await_end_of_service(&self) {
        let mut service = self.broker.await_replica().await.out_of_service.subscribe();
        // The waits cannot fail, because the sender lives as long as the replica.
        drop(service.wait_for(|out| out.reason().is_none()).await);
        drop(service.wait_for(|out| out.reason().is_some()).await);
    }

    /// Waits briefly if the node knows a leader, but its log has no served format yet. A client that has just seen the
    /// leader elected would otherwise be refused.
    pub async fn await_first_switch(&self) {
        if let Some(replica) = self.broker.replica.get() {
            replica.await_switch_by_leader().await;
        }
    }

    /// Returns the cluster's time, in microseconds since 1970.
    pub fn now_us(&self) -> i64 {
        self.broker.stamper().moment().corrected_us
    }

    /// Returns the budget for the input of all clients.
    pub fn input_budget(&self) -> &MemoryBudget {
        &self.broker.input
    }

    /// Returns the memory budget for unsent output, which all clients share.
    pub fn output_budget(&self) -> &Arc<OutputBudget> {
        self.broker
            .output
            .raise_read_reservation(self.max_message_bytes());
        &self.broker.output
    }

    /// Returns the maximum size of a message body.
    pub fn max_message_bytes(&self) -> usize {
        self.broker.max_message_bytes()
    }

    /// Returns the cluster's limits, as stored in the replicated log.
    pub fn limits(&self) -> ClusterLimits {
        let replica = self.broker.replica.get();
        replica.map_or_default(|replica| replica.state.read().cluster_limits())
    }

    pub fn max_groups(&self) -> u64 {
        let replica = self.broker.replica.get();
        replica.map_or(0, |replica| replica.state.read().max_groups() as u64)
    }

    /// Returns the error text for a request that needs the log format `format`, which the cluster does not use yet.
    pub fn format_refusal(&self, format: u32) -> String {
        let replica = self.broker.replica.get();
        replica.map_or_default(|replica| replica.format_refusal(format))
    }

    /// Returns the error text for a record that the leader has refused, because a member is short of memory.
    pub fn memory_refusal(&self) -> String {
        let replica = self.broker.replica.get();
        replica.map_or_default(|replica| replica.memory.refusal(&replica.raft))
    }

    pub fn counters(&self) -> &Arc<Counters> {
        self.broker.counters()
    }

    pub fn trace(&self) -> &Trace {
        self.broker.trace()
    }

    /// Returns the address of this node's NATS port, while it accepts clients.
    pub fn nats_address(&self) -> Option<String> {
        self.broker.board.nats.lock().clone()
    }
}
