//! The table of per-lane settings. They let one lane of a group differ from the other lanes.

use super::{Field, Kind, RATE_ERROR, Rate, Unit, Values, table::settings};

settings! {
    {
        /// The lane's relative share of the workers. Lanes without this setting have the weight 1.
        weight: u64 = 1 => {
            tag: 0, option: "weight", kind: Kind::Number(Unit::Count, 1..=1_000),
            help: "The lane's share of the workers, from 1 to 1000; the other lanes have 1",
            error: "the weight of a lane is 1 to 1000",
        },
        /// The maximum number of running jobs in this lane. Overrides the common `lane_max_running`.
        max_running: Option<u64> = None => {
            tag: 1, option: "max-running", kind: Kind::Limit(Unit::Count),
            help: "Run at most this many jobs of the lane at once; `none` for the common --lane-max-running",
            error: "max_running is a number from 1 up, or none; to stop a lane, pause it",
        },
        /// The rate limit of this lane. Overrides the common `lane_rate`.
        rate: Option<Rate> = None => {
            tag: 2, option: "rate", kind: Kind::Rate,
            help: "Start at most this many jobs of the lane in a time, such as `10/s`; `none` for the common --lane-rate",
            error: RATE_ERROR,
        },
        /// A paused lane starts no job. Its running jobs end as usual.
        paused: bool = false => {
            tag: 3, option: "paused", kind: Kind::Flag,
            help: "Start no job of the lane; running ones end as usual",
        },
    }

    /// All settings of a lane.
    all LanePolicy;

    /// New settings for a lane. `None` keeps a setting.
    changes LaneChanges;

    answer
    /// The settings that are set for one particular lane.
    LaneConfig {
        pub lane: String,
    }
}
