//! How a node learns how much memory it uses and may use. A simulation replaces the measurement.

use std::{
    ffi::OsStr,
    sync::{Arc, OnceLock},
};

use wiber_protocol::{quantity, status::MemoryStatus};
use wiber_telemetry::metrics::measure_own_memory;

/// The environment variable that lowers the memory that a node may use, or turns the measurement off.
pub const LIMIT_VARIABLE: &str = "WIBER_MEMORY_LIMIT";

/// Measures the node's memory. It may block, and returns `None` if the system does not report the memory.
pub type MemoryGauge = Arc<dyn Fn() -> Option<MemoryStatus> + Send + Sync>;

#[derive(Debug, thiserror::Error)]
#[error("{LIMIT_VARIABLE} is `{0}`: set it to a size such as 2GiB, or to `off`")]
pub struct InvalidLimit(String);

/// The remembered ids of messages take up to this much. They keep growing during a shortage, so the memory that a node
/// may use leaves out room for them: this size, or a third of a small limit.
const IDS_BYTES: u64 = 64 << 20;
/// With less memory than this, a node has smaller caches, down to an eighth of their size.
const WHOLE_CACHES_BYTES: u64 = 2 << 30;
const MAX_CACHE_DIVISOR: u64 = 8;

static CACHE_DIVISOR: OnceLock<usize> = OnceLock::new();

/// Returns the size for a cache that has `bytes` on a node with ample memory.
pub fn cache_bytes(bytes: usize) -> usize {
    bytes / CACHE_DIVISOR.get().unwrap_or(&1)
}

/// The most memory that the operator allows this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit(u64);

impl Limit {
    /// Parses the value of [`LIMIT_VARIABLE`]. Returns `None` if it turns the measurement off.
    pub fn parse(value: Option<&OsStr>) -> Result<Option<Self>, InvalidLimit> {
        match &*value.unwrap_or_default().to_string_lossy() {
            "" => Ok(Some(Self(u64::MAX))),
            "off" => Ok(None),
            text => quantity::size(text)
                .filter(|bytes| *bytes > 0)
                .map(|bytes| Some(Self(bytes)))
                .ok_or_else(|| InvalidLimit(text.to_owned())),
        }
    }

    fn measure(self, nodes_on_machine: usize) -> Option<MemoryStatus> {
        let mut memory = measure_own_memory(nodes_on_machine as u64)?;
        let bytes = memory.allowed_bytes.min(self.0);
        memory.allowed_bytes = bytes - IDS_BYTES.min(bytes / 3);
        Some(memory)
    }

    /// Sizes the caches of this process, for `nodes` nodes that share what it may use now.
    pub fn fit_caches(self, nodes: usize) {
        if let Some(memory) = self.measure(nodes) {
            let divisor = (WHOLE_CACHES_BYTES / memory.allowed_bytes.max(1)).clamp(1, MAX_CACHE_DIVISOR);
            CACHE_DIVISOR.get_or_init(|| usize::try_from(divisor).unwrap_or(1));
        }
    }

    /// Returns the gauge of this process. `nodes_on_machine` returns how many nodes of the cluster share its machine.
    pub fn gauge(self, nodes_on_machine: impl Fn() -> usize + Send + Sync + 'static) -> MemoryGauge {
        Arc::new(move || self.measure(nodes_on_machine()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_only_lowers_the_limit_or_turns_it_off() {
        let limit = |text: &str| Limit::parse(Some(text.as_ref()));
        let allowed_bytes = |text| limit(text).unwrap().unwrap().measure(1).unwrap().allowed_bytes;
        assert_eq!(allowed_bytes("3MiB"), 2 << 20);
        assert_eq!(allowed_bytes("200MiB"), 136 << 20);
        assert!(allowed_bytes("1000000GiB") < 1 << 48);
        assert!(allowed_bytes("") > 1 << 20);
        assert!(limit("off").unwrap().is_none());
        for text in ["0MiB", "lots", "-1GiB"] {
            assert!(limit(text).is_err(), "{text}");
        }
    }
}
