//! What a node needs from the machine and the operating system. A simulation provides its own implementations.

pub(crate) mod disk_calls;
pub mod faults;
pub mod machine;
pub mod memory;
pub mod pauses;
pub mod probe_socket;
pub mod runtime;
pub mod transport;
pub(crate) mod turns;
