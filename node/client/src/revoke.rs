//! Keeps a delayed request on a lost connection from taking effect later.
//!
//! Before the client sends a change, it has the cluster revoke the connections that it has lost. So once a call has
//! succeeded, none of its earlier attempts can take effect, however long a frozen node or the network has delayed them.
//!

use tokio::time::{Instant, timeout_at};
use wiber_protocol::{
    line::{ConnectionCommand, WorkReply},
    revocation::MAX_REVOKED_NAMES,
};

use crate::{Inner, reasons::Reason};

impl Inner {
    /// Asks `node` to revoke this client's lost connections, so that delayed requests on them cannot take effect. After
    /// an error, the caller must not send its change.
    pub(crate) async fn revoke_lost(&self, node: usize, until: Instant) -> Result<(), Reason> {
        if self.dialer.lost.names().is_empty() {
            return Ok(());
        }
        let until = until.min(Instant::now() + self.options.attempt_timeout);
        // Boxing keeps this rare request from enlarging the future of every call.
        let revoked = Box::pin(timeout_at(until, self.revoke_at(node))).await;
        revoked.unwrap_or_else(|_| Err(Reason::no_answer_in_time()))
    }

    async fn revoke_at(&self, node: usize) -> Result<(), Reason> {
        let node = self.nodes.get(node);
        let _turn = node.revocation_turn.acquire().await;
        let lost: Vec<_> = self.dialer.lost.names().iter().copied().collect();
        for names in lost.chunks(MAX_REVOKED_NAMES) {
            let mut line = Vec::new();
            ConnectionCommand::Revoke(names.to_vec()).write(&mut line);
            let reply = node.publishes.ask(line.into(), None).await?.reply;
            if !matches!(WorkReply::parse(&reply), Some(WorkReply::Revoked(_))) {
                return Err(Reason::from_error_line(&reply));
            }
            self.dialer
                .lost
                .names()
                .retain(|name| names.binary_search(name).is_err());
        }
        Ok(())
    }
}
