//! Formats times and durations for the job pages. A job can take a millisecond or a year.

use leptos::prelude::*;
use wiber_api::words::{NBSP, age, duration, rough_duration, time_of_day};

use super::calendar::Zone;
use crate::live::Live;

/// The current time, and the user's time zone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Clock {
    pub now_ms: i64,
    pub offset_min: i32,
}

impl Clock {
    /// Returns the current clock. A reactive caller reruns once a second, unless the page is paused, hidden or
    /// disconnected from the gateway.
    pub(crate) fn from_live(live: Live) -> Self {
        live.seconds_shown();
        Self {
            now_ms: untrack(|| live.now_ms()),
            offset_min: live.utc_offset_min(),
        }
    }

    /// Formats a time like `11:58:12`. Adds the day if it is not today. Adds the year too if the time is in another
    /// year and more than 180 days away.
    pub(crate) fn format_time(self, at_ms: i64) -> String {
        let [(day, year), today] = [at_ms, self.now_ms].map(|ms| Zone(self.offset_min).date(ms));
        let time = &time_of_day(at_ms, self.offset_min)[..8];
        if year != today.1 && (at_ms - self.now_ms).abs() > 180 * 86_400_000 {
            format!("{day} {year}, {time}")
        } else if day == today.0 {
            time.to_owned()
        } else {
            format!("{day}, {time}")
        }
    }

    pub(crate) fn ago(self, at_ms: i64) -> String {
        format!(
            "{} ago",
            rough_duration((self.now_ms - at_ms).max(0).cast_unsigned())
        )
    }

    /// Formats the time left until `at_ms`, like `in 3 min`. Returns `now` if less than a second is left.
    pub(crate) fn until(self, at_ms: i64) -> String {
        match at_ms - self.now_ms {
            ..1_000 => "now".to_owned(),
            ms => format!("in {}", duration(ms.cast_unsigned())),
        }
    }
}

/// Returns `5 ms`, `1.2 s` or `3 d 4 h`.
pub(crate) fn format_duration(ms: i64) -> String {
    match ms {
        ..1 => format!("<1{NBSP}ms"),
        1..1_000 => format!("{ms}{NBSP}ms"),
        _ => age(ms.cast_unsigned()),
    }
}
