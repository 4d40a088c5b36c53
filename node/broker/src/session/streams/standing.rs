//! Checks whether this node keeps up with the leader, and sends its NATS clients to other nodes if it does not.
//!
//! A NATS client would not notice that its node is behind: it stays as long as its connection lasts, and treats a
//! heartbeat as proof that it has missed no message. So while clients are connected, the node regularly asks the leader
//! for its commit index (a read index), and waits until it has applied that entry.
//!
//! If no leader answers, the clients stay, because no other node is known to be better.

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep},
};
use wiber_state::mutant::{self, Mutant};

use crate::{read::standing::FreshnessCheck, replica::Replica};

/// After a check confirms that this node keeps up with the leader, the result is trusted for this many times
/// [`crate::Timings::read_index`]. If the checks keep failing for that long, the node disconnects its NATS clients.
const VALIDITY_IN_TIMEOUTS: u32 = 2;

#[derive(Default)]
struct LastCheck {
    /// The time when the last successful check expires.
    current_until: Option<Instant>,
    /// The time when a check first found this node behind the leader. `None` if the node is not known to be behind now.
    behind_since: Option<Instant>,
}

/// Tracks whether this node keeps up with the leader well enough to serve its NATS clients.
#[derive(Default)]
pub struct NodeFreshness {
    /// Whether the last check failed to confirm that this node is current.
    is_unfit: watch::Sender<bool>,
    known: Mutex<LastCheck>,
    /// Why this node refuses NATS clients, or `None` while it serves them. Each client's connection watches this
    /// channel.
    refusal: watch::Sender<Option<&'static str>>,
    has_client: Notify,
}

impl NodeFreshness {
    /// Returns whether a recent check confirmed that this node had all committed entries. An expired check does not
    /// count.
    pub fn is_current(&self) -> bool {
        self.known.lock().current_until > Some(Instant::now())
    }

    pub fn is_behind(&self) -> bool {
        self.known.lock().behind_since.is_some()
    }

    pub fn refusal(&self) -> Option<&'static str> {
        *self.refusal.borrow()
    }

    /// Waits until this node must disconnect its NATS clients.
    ///
    /// While a caller waits here, the node regularly checks that it keeps up with the leader. Otherwise it checks only
    /// while it is known to be behind.
    pub async fn await_refusal(&self) {
        let mut refusal = self.refusal.subscribe();
        self.has_client.notify_one();
        // The wait cannot fail, because the sender lives as long as `self`.
        drop(refusal.wait_for(Option::is_some).await);
    }

    /// Returns a receiver of `is_unfit`. Its value is true if the last check could not confirm that this node is
    /// current.
    pub fn watch_check_failure(&self) -> watch::Receiver<bool> {
        self.is_unfit.subscribe()
    }

    pub(super) async fn keep_checking(&self, replica: &Replica, has_port: impl Fn(&str) -> bool) {
        let timings = replica.timings;
        let valid = timings.read_index * VALIDITY_IN_TIMEOUTS;
        loop {
            if self.refusal.receiver_count() == 0 && !self.is_behind() {
                self.has_client.notified().await;
            }
            let began = Instant::now();
            let finding = replica.check_freshness().await;
            let is_unfit = !matches!(finding, FreshnessCheck::Current);
            self.is_unfit
                .send_if_modified(|old| std::mem::replace(old, is_unfit) != is_unfit);
            let (refusal, pause) = match finding {
                FreshnessCheck::Current => {
                    *self.known.lock() = LastCheck {
                        current_until: Some(began + valid),
                        behind_since: None,
                    };
                    (None, timings.read_index / 2)
                }
                FreshnessCheck::Behind(leader, reason) => {
                    let mut known = self.known.lock();
                    known.current_until = None;
                    let has_lasted = known.behind_since.get_or_insert_with(Instant::now).elapsed() >= valid;
                    drop(known);
                    let must_leave = has_lasted
                        && is_served_elsewhere(replica, &leader.name, &has_port)
                        && !mutant::is_broken(Mutant::HeartbeatsWhileBehind);
                    (must_leave.then_some(reason), timings.heartbeat)
                }
                FreshnessCheck::Undecided => {
                    self.known.lock().behind_since = None;
                    (None, timings.heartbeat * 2)
                }
            };
            self.set_refusal(refusal);
            sleep(pause).await;
        }
    }

    fn set_refusal(&self, refusal: Option<&'static str>) {
        match (self.refusal(), refusal) {
            (None, None) => return,
            (Some(_), Some(_)) => {}
            (None, Some(reason)) => {
                tracing::warn!(target: "nats", "closing the connections of NATS clients, so that they use another node: {reason}");
            }
            (Some(_), None) => tracing::info!(target: "nats", "accepting NATS clients again"),
        }
        self.refusal.send_replace(refusal);
    }
}

/// Returns whether clients can find a working NATS port on another node. They can if the leader has one, or if the
/// other voters without one are too few to form a majority.
fn is_served_elsewhere(replica: &Replica, leader: &str, has_port: impl Fn(&str) -> bool) -> bool {
    let voters = replica.voters();
    let without_port = voters.iter().filter(|(name, is_own)| !is_own && !has_port(name));
    has_port(leader) || without_port.count() <= voters.len() / 2
}
