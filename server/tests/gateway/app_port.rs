//! Tests the port for applications' users, with a real node. The test client writes the protocol's JSON by hand.

mod amendments;
mod claims;
mod full_disks;
mod keys;
mod limits;
mod memory;
mod messages;
mod pacing;
mod participants;
mod people;
mod pipelining;
mod reconnects;
mod recovery;
mod relaying;
mod rig;
mod rights;
mod rooms;
mod staleness;
mod tokens;
