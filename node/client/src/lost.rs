//! The connections that may still hold a copy of a change: the client has given up waiting for its answer.
//!
//! The client revokes them before its next change ([`crate::revoke`]).

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use wiber_protocol::revocation::ConnectionName;

/// The answer after which a change may still take effect.
pub(crate) const UNDECIDED: &[u8] = b"ERR timeout_waiting_commit";

/// The names of the lost connections. The client sends no change while this set has a name, so the set never exceeds the
/// number of connections that were open at the same time.
#[derive(Debug, Default)]
pub(crate) struct LostConnections(Mutex<BTreeSet<ConnectionName>>);

impl LostConnections {
    /// `name` is `None` for a connection to an older node.
    pub(crate) fn note(&self, name: Option<ConnectionName>) {
        self.names().extend(name);
    }

    /// Notes the connection unless a change has got a definite `answer` on it.
    pub(crate) fn note_unless_decided(&self, name: Option<ConnectionName>, answer: Option<&[u8]>) {
        if answer.is_none_or(|line| line == UNDECIDED) {
            self.note(name);
        }
    }

    pub(crate) fn names(&self) -> MutexGuard<'_, BTreeSet<ConnectionName>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
