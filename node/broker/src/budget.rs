//! Limits the memory of the clients of all ports.

pub mod input;
pub mod output;
