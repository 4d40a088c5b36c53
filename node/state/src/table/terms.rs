//! A job's *delivery terms*: the per-job options that affect when and how often the job is delivered.

use std::num::NonZeroU32;

use wiber_protocol::{job::MAX_PRIORITY, record::Record};

/// All priorities, the highest first.
pub(crate) const PRIORITIES: [i8; 5] = [2, 1, 0, -1, -2];
const _: () = assert!(PRIORITIES[0] == MAX_PRIORITY);

/// Returns the place of a priority in [`PRIORITIES`].
pub(crate) fn rank_of(priority: i8) -> usize {
    MAX_PRIORITY.abs_diff(priority).into()
}

/// A job's priority and its own limit of attempts. Only a queue's group `workers` uses them; other groups ignore them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliveryTerms {
    pub priority: i8,
    pub max_attempts: Option<NonZeroU32>,
}

impl DeliveryTerms {
    /// The default terms: priority 0 and no per-job limit of attempts. All jobs before log format 5 have these terms.
    pub const NONE: Self = Self {
        priority: 0,
        max_attempts: None,
    };

    pub fn from_record(record: &Record) -> Self {
        record.extras().terms().map_or(Self::NONE, |terms| Self {
            priority: terms.priority.clamp(-MAX_PRIORITY, MAX_PRIORITY),
            max_attempts: (terms.max_deliveries)
                .and_then(|max| NonZeroU32::new(max.try_into().unwrap_or(u32::MAX))),
        })
    }

    /// Encodes the priority and the attempt limit as `8 * max_attempts + (priority mod 5)`. [`Self::NONE`] becomes 0.
    pub(crate) fn to_number(self) -> u64 {
        u64::from(self.max_attempts.map_or(0, NonZeroU32::get)) << 3
            | u64::from(self.priority.rem_euclid(5).cast_unsigned())
    }

    /// The inverse of [`Self::to_number`].
    #[inline]
    pub(crate) fn from_number(number: u64) -> Option<Self> {
        Some(Self {
            priority: *[0, 1, 2, -2, -1].get((number & 7) as usize)?,
            max_attempts: NonZeroU32::new((number >> 3).try_into().ok()?),
        })
    }
}
