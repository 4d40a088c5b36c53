//! Tests the port for applications' users with a real node, and a client that writes the protocol's JSON itself.

mod limits;
mod messages;
mod recovery;
mod rig;
mod rights;
mod tokens;
