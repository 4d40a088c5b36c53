//! The `JetStream` logic that the NATS port and the broker's own tasks share: the configurations of streams and
//! consumers, and the conversion of a NATS message into a record. `docs/reference/nats.md` describes the behaviour for
//! users.

pub mod acks;
pub(crate) mod advisory;
pub(crate) mod batches;
pub mod config;
pub mod error;
pub mod headers;
pub(crate) mod routes;
pub(crate) mod stream_target;
pub mod times;

/// The level of the `JetStream` API that `nats-server` 2.14 has.
pub const API_LEVEL: u64 = 4;

/// Returns whether the header `Nats-Required-Api-Level` is above [`API_LEVEL`] or is not a number.
pub fn needs_newer_api(block: &[u8]) -> bool {
    let level = headers::header_value(block, "Nats-Required-Api-Level").filter(|text| !text.is_empty());
    let is_met = |text: &[u8]| {
        String::from_utf8_lossy(text)
            .parse()
            .is_ok_and(|level: i64| level <= API_LEVEL.cast_signed())
    };
    level.is_some_and(|text| !is_met(text))
}
