//! Tracks the lost connections: those on which the client has sent a change and has given up waiting for the answer.
//! Such a change may still take effect.
//!
//! The client revokes these connections before its next change ([`crate::revoke`]).

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use wiber_protocol::revocation::ConnectionName;

/// The answer after which a change may still take effect.
pub(crate) const COMMIT_TIMEOUT_ANSWER: &[u8] = b"ERR timeout_waiting_commit";

/// The names of the lost connections. The client sends no change until this set is empty again. So the set never has
/// more names than there were connections open at the same time.
#[derive(Debug, Default)]
pub(crate) struct LostConnections(Mutex<BTreeSet<ConnectionName>>);

impl LostConnections {
    /// Records a connection as lost. `name` is `None` for a connection to an older node.
    pub(crate) fn mark_lost(&self, name: Option<ConnectionName>) {
        self.names().extend(name);
    }

    /// Records the connection as lost, unless `answer` says definitely whether the change has taken effect.
    pub(crate) fn mark_lost_unless_decided(&self, name: Option<ConnectionName>, answer: Option<&[u8]>) {
        if answer.is_none_or(|line| line == COMMIT_TIMEOUT_ANSWER) {
            self.mark_lost(name);
        }
    }

    pub(crate) fn names(&self) -> MutexGuard<'_, BTreeSet<ConnectionName>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
