//! The rules of `JetStream`, for the NATS port and for the broker's own tasks: the configurations of streams and
//! consumers, and how a NATS message becomes a record. `docs/nats.md` describes them for users.

pub(crate) mod advisory;
pub mod config;
pub mod error;
pub mod headers;
pub mod routes;
pub mod schedule;
pub mod target;
pub mod times;
pub mod transform;
