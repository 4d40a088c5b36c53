//! Limits the memory that the clients' input and output take, across all ports.

pub mod input;
pub mod output;
