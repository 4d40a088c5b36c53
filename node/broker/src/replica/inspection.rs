//! Exposes internals of a replica to the simulation's oracles and scenarios. Ports do not see these internals.

use wiber_protocol::ids::LogId;
use wiber_storage::Log;

use super::Replica;

impl Replica {
    pub fn log(&self) -> &Log {
        self.log.log()
    }

    pub fn committed(&self) -> Option<LogId> {
        self.log.committed()
    }

    /// Returns the index of the first entry that recovery truncated from the log's end. Returns `None` once it is
    /// certain that the log lacks no acknowledged entry.
    pub fn tail_in_doubt(&self) -> Option<u64> {
        self.log.first_possibly_lost_index()
    }

    /// Returns the round-trip time of each measured link.
    pub fn round_trips_ms(&self) -> Vec<f64> {
        let members = self.other_members().into_iter();
        members
            .filter_map(|(_, member)| self.links.get(&member)?.rtt_ms())
            .collect()
    }
}
