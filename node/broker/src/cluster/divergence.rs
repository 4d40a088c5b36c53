//! Asks the other members for their committed logs, and acts if they differ. [`crate::history`] describes the method.

pub(crate) mod conflict;
pub(crate) mod monitor;
mod report;
