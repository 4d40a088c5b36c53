//! Clock events, with their log messages.

use std::fmt;

use crate::{MS, SECOND, US, peer::DiscardReason};

/// An event of the clock synchronisation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncEvent {
    Synchronised {
        bound_ns: i64,
    },
    Unsynchronised {
        reason: String,
    },
    /// The wall clock of the node `name` differs by `off_ns` from the wall clocks of the majority.
    Outvoted {
        name: String,
        off_ns: i64,
    },
    AgreesAgain {
        name: String,
    },
    /// This node has started a new cluster time, which is `ahead_ns` ahead of the node's own wall clock.
    Started {
        ahead_ns: i64,
    },
    /// This node's cluster time jumped by `by_ns`.
    ClusterSet {
        by_ns: i64,
    },
    /// Somebody set this machine's wall clock, or the machine's monotonic clock stopped.
    ClockSet {
        by_ns: i64,
    },
    /// The measurements of a peer's clock were discarded.
    Discarded(String, DiscardReason),
}

impl SyncEvent {
    /// Returns whether the event is a sudden jump of a clock.
    pub fn is_step(&self) -> bool {
        matches!(self, Self::ClusterSet { .. } | Self::ClockSet { .. })
    }

    /// Returns whether the event is logged as a warning.
    pub fn is_warning(&self) -> bool {
        matches!(
            self,
            Self::Unsynchronised { .. }
                | Self::Outvoted { .. }
                | Self::ClusterSet { .. }
                | Self::ClockSet { .. }
        )
    }
}

impl fmt::Display for SyncEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Synchronised { bound_ns } => {
                write!(
                    f,
                    "synchronised: cluster time is known to ± {}",
                    format_duration(*bound_ns)
                )
            }
            Self::Unsynchronised { reason } => write!(f, "unsynchronised: {reason}"),
            Self::Outvoted { name, off_ns } => write!(
                f,
                "{name}'s clock is outvoted: {} the clocks that agree",
                describe_offset(*off_ns, "ahead of", "behind")
            ),
            Self::AgreesAgain { name } => write!(f, "{name}'s clock agrees again"),
            Self::Started { ahead_ns } => write!(
                f,
                "started cluster time {} this clock",
                describe_offset(*ahead_ns, "ahead of", "behind")
            ),
            Self::ClusterSet { by_ns } => write!(
                f,
                "cluster time was set {}",
                describe_offset(*by_ns, "ahead", "back")
            ),
            Self::ClockSet { by_ns } => {
                write!(
                    f,
                    "this machine's clock was set {}",
                    describe_offset(*by_ns, "ahead", "back")
                )
            }
            Self::Discarded(name, restart) => {
                let why = match restart {
                    DiscardReason::NewRun => "its process restarted or its clock rate was changed",
                    DiscardReason::Jump => "its clock or this one jumped or stopped",
                    DiscardReason::NewRate => "the rate of its clock or of this one changed",
                };
                write!(f, "discarded the measurements of {name}'s clock: {why}")
            }
        }
    }
}

fn describe_offset(ns: i64, ahead: &str, behind: &str) -> String {
    format!(
        "{} {}",
        format_duration(ns.saturating_abs()),
        if ns < 0 { behind } else { ahead }
    )
}

/// Formats a duration in the unit that fits: `14 µs`, `250.0 ms`, `5.000 s`.
pub fn format_duration(ns: i64) -> String {
    let (size, sign) = (ns.saturating_abs(), if ns < 0 { "-" } else { "" });
    // Milliseconds are rounded to one decimal.
    if size < MS {
        format!("{} µs", (ns + ns.signum() * US / 2) / US)
    } else if size < SECOND {
        let tenths = (ns + ns.signum() * MS / 20) / (MS / 10);
        format!("{sign}{}.{} ms", tenths.abs() / 10, tenths.abs() % 10)
    } else {
        let millis = ns / MS;
        format!("{sign}{}.{:03} s", millis.abs() / 1_000, millis.abs() % 1_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_the_unit_that_fits() {
        for (ns, text) in [
            (0, "0 µs"),
            (13_600, "14 µs"),
            (250 * MS + 40_000, "250.0 ms"),
            (-40 * MS, "-40.0 ms"),
            (5 * SECOND, "5.000 s"),
            (-SECOND - 500 * MS, "-1.500 s"),
        ] {
            assert_eq!(format_duration(ns), text);
        }
    }

    #[test]
    fn an_event_text_gives_the_direction_of_the_offset() {
        let text = |news: SyncEvent| news.to_string();
        assert_eq!(
            text(SyncEvent::ClockSet { by_ns: -5 * SECOND }),
            "this machine's clock was set 5.000 s back"
        );
        assert_eq!(
            text(SyncEvent::ClusterSet { by_ns: 8 * SECOND }),
            "cluster time was set 8.000 s ahead"
        );
        let started = SyncEvent::Started { ahead_ns: -40 * MS };
        assert_eq!(text(started), "started cluster time 40.0 ms behind this clock");
    }
}
