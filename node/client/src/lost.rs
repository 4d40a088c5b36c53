//! Tracks the lost connections. A connection is lost if the client sent a change on it and then stopped waiting for the
//! answer. That change could still take effect.
//!
//! The client revokes these connections before its next change ([`crate::revoke`]).

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use wiber_protocol::revocation::ConnectionName;

/// A node's answer when the commit timed out. The change can still take effect afterwards.
pub(crate) const COMMIT_TIMEOUT_ANSWER: &[u8] = b"ERR timeout_waiting_commit";

/// The names of the connections on which a change got no definite answer. The client revokes all of them before it
/// sends another change. So the set never grows beyond the number of connections that were open at the same time.
#[derive(Debug, Default)]
pub(crate) struct LostConnections(Mutex<BTreeSet<ConnectionName>>);

impl LostConnections {
    /// Remembers a connection whose last change got no definite answer, so that it can be revoked. Does nothing if
    /// `name` is `None`.
    pub(crate) fn mark_lost(&self, name: Option<ConnectionName>) {
        self.names().extend(name);
    }

    /// Marks the connection as lost if it is unknown whether the change took effect: there is no `answer`, or the
    /// commit timed out.
    pub(crate) fn mark_lost_unless_decided(&self, name: Option<ConnectionName>, answer: Option<&[u8]>) {
        if answer.is_none_or(|line| line == COMMIT_TIMEOUT_ANSWER) {
            self.mark_lost(name);
        }
    }

    pub(crate) fn names(&self) -> MutexGuard<'_, BTreeSet<ConnectionName>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
