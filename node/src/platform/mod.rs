//! What a node needs from the machine and the operating system. A simulation provides its own implementations.

pub mod atomic_file;
pub mod connection_limits;
pub mod data_dir;
pub mod faults;
pub mod machine;
pub mod pauses;
pub mod ports;
pub mod probe_socket;
pub mod runtime;
pub mod transport;
