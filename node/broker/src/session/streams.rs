//! What a user does with NATS streams.

mod refusals;
