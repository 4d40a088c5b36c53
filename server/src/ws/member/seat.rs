//! A socket's membership in a group. When the membership ends, the gateway tells the node which records have reached
//! the worker. The other records, which are still in transit or in the gateway, do not use up a delivery attempt.
//!
//! If the socket ends because the gateway shuts down, the worker keeps its jobs and continues to run them.

use std::time::Duration;

use tokio::{runtime::Handle, time::timeout};
use wiber_client::Member;

use crate::ws::Sockets;

/// Timeout for the node's answer when the member leaves. After the timeout, the connection is closed, and all records
/// sent on it count as delivered.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// A socket's membership in a consumer group. Dropping it leaves the group.
pub(super) struct MembershipGuard {
    /// `None` only during the drop.
    member: Option<Member>,
    /// The receipt of the last record that went to the worker.
    pub last_receipt: Option<String>,
    sockets: Sockets,
    runtime: Handle,
}

impl MembershipGuard {
    pub(super) fn new(member: Member, sockets: Sockets) -> Self {
        Self {
            member: Some(member),
            last_receipt: None,
            sockets,
            runtime: Handle::current(),
        }
    }

    pub(super) fn member(&mut self) -> &mut Member {
        self.member.as_mut().expect("only the drop takes the member")
    }
}

impl Drop for MembershipGuard {
    fn drop(&mut self) {
        let Some(mut member) = self.member.take() else {
            return;
        };
        let (after, detaches) = (self.last_receipt.take(), self.sockets.closing.is_cancelled());
        let leave = async move {
            let handle = member.handle();
            tokio::select! {
                stopped = timeout(STOP_TIMEOUT, handle.stop(after, detaches)) => if stopped != Ok(true) {
                    tracing::debug!("a node has not confirmed which records a socket's worker has taken");
                },
                () = async { while member.next().await.is_some() {} } => {}
            }
        };
        self.sockets.tasks.spawn_on(leave, &self.runtime);
    }
}
