//! The data structures that make up a consumer. Each part owns its fields, and no part depends on `Consumer`.

pub(super) mod backlog;
pub(super) mod free_holders;
pub(super) mod holders;
pub(super) mod ledger;
pub(super) mod marks;
pub(super) mod nats;
pub(super) mod observers;
pub(super) mod pending;
pub(super) mod progress;
pub(super) mod reports;
