//! The limits under which a reader loads records for its client.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use wiber_client::{Holding, Meter};

/// A permission that ends when it is dropped.
pub type Permit<'a> = Box<dyn Send + 'a>;

/// The budget of one client's connection.
pub trait Budget: Meter {
    /// Waits for permission to read a page of missed records.
    fn acquire_catch_up_permit(&self) -> BoxFuture<'_, Permit<'_>>;
}

/// Output that counts towards a budget until this value is dropped.
pub struct Charge(Arc<dyn Budget>, usize);

impl Charge {
    /// Charges `bytes` of existing output, even if this exceeds the limit.
    pub fn new(budget: Arc<dyn Budget>, bytes: usize) -> Self {
        budget.add(Holding::Queued, bytes);
        Self(budget, bytes)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.release(Holding::Queued, self.1);
    }
}
