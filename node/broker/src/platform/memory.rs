//! How a node learns how much memory it uses and may use. A simulation replaces the measurement.

use std::{ffi::OsStr, sync::Arc};

use wiber_protocol::{quantity, status::MemoryStatus};
use wiber_telemetry::metrics::measure_own_memory;

/// The environment variable that lowers the memory that a node may use, or turns the measurement off.
pub const LIMIT_VARIABLE: &str = "WIBER_MEMORY_LIMIT";

/// Measures the node's memory. It may block, and returns `None` if the system does not report the memory.
pub type MemoryGauge = Arc<dyn Fn() -> Option<MemoryStatus> + Send + Sync>;

#[derive(Debug, thiserror::Error)]
#[error("{LIMIT_VARIABLE} is `{0}`: set it to a size such as 2GiB, or to `off`")]
pub struct InvalidLimit(String);

/// Returns the gauge of this process, or `None` if it is turned off. `limit` is the value of [`LIMIT_VARIABLE`].
pub fn real_gauge(limit: Option<&OsStr>) -> Result<Option<MemoryGauge>, InvalidLimit> {
    let max_bytes = match &*limit.unwrap_or_default().to_string_lossy() {
        "" => u64::MAX,
        "off" => return Ok(None),
        text => quantity::size(text)
            .filter(|bytes| *bytes > 0)
            .ok_or_else(|| InvalidLimit(text.to_owned()))?,
    };
    Ok(Some(Arc::new(move || {
        let mut memory = measure_own_memory()?;
        memory.allowed_bytes = memory.allowed_bytes.min(max_bytes);
        Some(memory)
    })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_only_lowers_the_limit_or_turns_it_off() {
        let gauge = |text: &str| real_gauge(Some(text.as_ref()));
        let allowed_bytes = |text| gauge(text).unwrap().unwrap()().unwrap().allowed_bytes;
        assert_eq!(allowed_bytes("1MiB"), 1 << 20);
        assert!(allowed_bytes("1000000GiB") < 1 << 48);
        assert!(allowed_bytes("") > 1 << 20);
        assert!(gauge("off").unwrap().is_none());
        for text in ["0MiB", "lots", "-1GiB"] {
            assert!(gauge(text).is_err(), "{text}");
        }
    }
}
