//! Connections that wait for their next slow command. A pull would delay every command behind it on a shared connection.

use std::{
    any::Any,
    fmt,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Maximum number of idle connections to one node. Further ones are closed.
const MAX_SPARE: usize = 32;

/// The idle connections to one node. Their type is hidden, because a connection knows its node.
#[derive(Default)]
pub(crate) struct Spare(Mutex<Vec<Box<dyn Any + Send>>>);

impl fmt::Debug for Spare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} spare connections", self.lock().len())
    }
}

impl Spare {
    fn lock(&self) -> MutexGuard<'_, Vec<Box<dyn Any + Send>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn take<T: 'static>(&self) -> Option<Box<T>> {
        self.lock().pop()?.downcast().ok()
    }

    pub(crate) fn keep<T: Send + 'static>(&self, connection: Box<T>) {
        let mut all = self.lock();
        if all.len() < MAX_SPARE {
            all.push(connection);
        }
    }

    pub(crate) fn clear(&self) {
        self.lock().clear();
    }
}
