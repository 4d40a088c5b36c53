//! Decides from a measurement whether a node is short of memory.
//!
//! A node's memory can still rise by 40% after the refusals begin: existing conversations get messages, and a full
//! checkpoint or a cut needs memory for a while. So the refusals begin at 65% of the memory that the node may use, and
//! the peak stays near 90%. The last 10% are for the records that the leader accepts between two measurements.

use wiber_protocol::status::{LOW_MEMORY, MemoryStatus};

use super::REFUSED;

/// The alert `WiberMemoryFilling` has the same threshold.
const LOW_PERCENT: u64 = 50;
const SHORT_PERCENT: u64 = 65;
/// A level ends only this far below its threshold, so that small changes do not switch it on and off.
const HYSTERESIS_PERCENT: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    Ample,
    /// The node warns, and nothing is refused.
    Low,
    /// The cluster refuses new topics and rows.
    Short,
}

fn used_percent(memory: MemoryStatus) -> u64 {
    memory.own_bytes.saturating_mul(100) / memory.allowed_bytes.max(1)
}

impl Level {
    /// Returns the level that follows this one after a measurement.
    pub(crate) fn next(self, memory: MemoryStatus) -> Self {
        let reaches = |level: Self, percent: u64| {
            let margin = if self >= level { HYSTERESIS_PERCENT } else { 0 };
            used_percent(memory) >= percent - margin
        };
        if reaches(Self::Short, SHORT_PERCENT) {
            Self::Short
        } else if reaches(Self::Low, LOW_PERCENT) {
            Self::Low
        } else {
            Self::Ample
        }
    }

    /// Returns the warning of the node `name`. It has no measured figure, because the dashboard's timeline reports every
    /// new text as an event.
    pub(crate) fn warning(self, name: &str) -> Option<String> {
        let fact = match self {
            Self::Ample => return None,
            Self::Low => format!(
                "{LOW_PERCENT}% of the memory that it may use, and from {SHORT_PERCENT}% on the cluster refuses {REFUSED}"
            ),
            Self::Short => format!(
                "{SHORT_PERCENT}% of the memory that it may use, so the cluster refuses {REFUSED} until that is below {}%",
                SHORT_PERCENT - HYSTERESIS_PERCENT
            ),
        };
        Some(format!(
            "{LOW_MEMORY}: {name} has reached {fact}; add memory, or delete topics"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Level::{Ample, Low, Short},
        *,
    };

    #[test]
    fn a_warning_precedes_the_shortage_and_both_end_below_their_thresholds() {
        let mut level = Ample;
        for (own_bytes, expected) in [
            (49, Ample),
            (50, Low),
            (64, Low),
            (65, Short),
            (60, Short),
            (59, Low),
            (64, Low),
            (45, Low),
            (44, Ample),
            (300, Short),
            (0, Ample),
        ] {
            level = level.next(MemoryStatus {
                own_bytes,
                allowed_bytes: 100,
            });
            assert_eq!(level, expected, "at {own_bytes}%");
        }
    }
}
