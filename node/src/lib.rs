//! The ports of a Wiber node, and the program that runs them. A port parses a request, calls the user's
//! [`wiber_broker::Session`], and formats the answer.

// Raise the recursion limit, because the futures of a connection are nested deeper than the compiler's default allows.
#![recursion_limit = "256"]

mod admin;
pub mod line;
pub mod logging;
pub mod nats;
mod node;
mod peer;
mod program;
mod rare;
mod reload;
mod security;
pub mod socket;
mod time;
mod watching;

pub use program::main;
