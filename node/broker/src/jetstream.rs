//! The rules of `JetStream`, for the NATS port and for the broker's own tasks: the configurations of streams and
//! consumers, and how a NATS message becomes a record. `docs/nats.md` describes them for users.

pub mod acks;
pub(crate) mod advisory;
pub(crate) mod batches;
pub mod config;
pub mod error;
pub mod headers;
pub(crate) mod routes;
pub(crate) mod schedule;
pub(crate) mod target;
pub mod times;
pub(crate) mod transform;
