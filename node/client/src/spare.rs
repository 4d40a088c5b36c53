//! Keeps idle connections so that slow commands can reuse them. A slow command, such as a pull, needs its own
//! connection. On a shared connection it would delay every later command.

use std::{
    any::Any,
    fmt,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Maximum number of idle connections to one node. At the limit, a new idle connection replaces the oldest.
const MAX_SPARE: usize = 32;

/// The idle connections to one node. They are stored as `dyn Any` to avoid a cycle of types: the connection type refers
/// to the node.
#[derive(Default)]
pub(crate) struct IdleConnections(Mutex<Vec<Box<dyn Any + Send>>>);

impl fmt::Debug for IdleConnections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} spare connections", self.lock().len())
    }
}

impl IdleConnections {
    fn lock(&self) -> MutexGuard<'_, Vec<Box<dyn Any + Send>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn take<T: 'static>(&self, fits: impl Fn(&T) -> bool) -> Option<Box<T>> {
        let mut all = self.lock();
        let at = all
            .iter()
            .rposition(|connection| connection.downcast_ref().is_some_and(&fits))?;
        all.remove(at).downcast().ok()
    }

    pub(crate) fn keep<T: Send + 'static>(&self, connection: Box<T>) {
        let mut all = self.lock();
        if all.len() == MAX_SPARE {
            all.remove(0);
        }
        all.push(connection);
    }

    pub(crate) fn clear(&self) {
        self.lock().clear();
    }
}
