//! The sentences about slow jobs and deploys.

use wiber_api::{
    bidi::isolate_bidi,
    slowdown::RunningTime,
    words::{as_float, join_with_and, time_of_day},
};
use wiber_protocol::job::VersionMark;

use crate::{
    api::ApiError,
    live::Live,
    ui::{
        calendar::Zone,
        chart::time,
        clock::Clock,
        parts::{UNCONFIRMED, text_if},
    },
};

/// Returns a clock that is fixed at `now_ms`, the time of the statistics.
pub(super) fn clock(live: Live, now_ms: i64) -> Clock {
    Clock {
        now_ms,
        offset_min: live.utc_offset_min(),
    }
}

pub(super) fn minute(clock: Clock, at_ms: i64) -> String {
    time_of_day(at_ms, clock.offset_min).chars().take(5).collect()
}

/// Formats a time within the last day.
fn recent_time_text(clock: Clock, at_ms: i64) -> String {
    let [day, today] = [at_ms, clock.now_ms].map(|ms| Zone(clock.offset_min).date(ms));
    minute(clock, at_ms) + &text_if(day != today, " yesterday")
}

pub(super) fn unnamed_job_label(others: bool) -> &'static str {
    if others {
        "any other job"
    } else {
        "a job without a name"
    }
}

/// Returns the text that follows a job's name if the job has slowed down, and an empty string otherwise.
pub(super) fn slowdown_text(of: &RunningTime, clock: Clock) -> String {
    let Some(slowdown) = &of.slowdown else {
        return String::new();
    };
    let cause = slowdown.version.as_ref().map_or("about".to_owned(), |version| {
        format!("version {} at", isolate_bidi(version))
    });
    let factor = format!("{:.*}", usize::from(of.factor() < 3.0), of.factor());
    format!(
        "takes {} since {cause} {}, {} times as long as before ({}).",
        mean_duration_text(of.mean_ms),
        recent_time_text(clock, slowdown.since_ms),
        factor.trim_end_matches(".0"),
        mean_duration_text(slowdown.before_ms),
    )
}

pub(super) fn mean_duration_text(ms: u64) -> String {
    time(as_float(ms))
}

pub(super) fn deploys(marks: &[VersionMark], clock: Clock) -> String {
    let deploy = |mark: &VersionMark| {
        let (from, to) = (isolate_bidi(mark.previous.as_ref()?), isolate_bidi(&mark.version));
        Some(format!(
            "from {from} to {to} at {}",
            recent_time_text(clock, mark.at_ms)
        ))
    };
    let deploys: Vec<_> = marks.iter().filter_map(deploy).collect();
    text_if(
        !deploys.is_empty(),
        format!("The workers’ version changed {}.", join_with_and(&deploys)),
    )
}

/// Returns why the figures are outdated or missing, or an empty string if they are current.
pub(super) fn caveat(error: Option<ApiError>, is_stale: bool, is_empty: bool, is_full: bool) -> String {
    match error {
        Some(error) => format!("There are no current figures. {}", error.detail),
        None if is_stale => UNCONFIRMED.to_owned(),
        None if is_full => {
            "Some queues have no figures, because the cluster has reached its limit of names.".to_owned()
        }
        None => text_if(is_empty, "No attempt has ended in the last day."),
    }
}

#[cfg(test)]
mod tests {
    use wiber_api::slowdown::Slowdown;

    use super::*;

    #[test]
    fn a_finding_has_its_time_in_the_readers_zone() {
        let words = |before_ms, version: Option<&str>, offset_min| {
            let slowdown = Some(Slowdown {
                before_ms,
                since_ms: 50_700_000,
                version: version.map(str::to_owned),
            });
            let of = RunningTime {
                mean_ms: 2_100,
                slowdown,
                ..RunningTime::default()
            };
            slowdown_text(
                &of,
                Clock {
                    now_ms: 80_000_000,
                    offset_min,
                },
            )
            .replace('\u{a0}', " ")
        };
        assert_eq!(
            words(300, Some("1.4"), 0),
            "takes 2.1 s since version 1.4 at 14:05, 7 times as long as before (300 ms)."
        );
        assert_eq!(
            words(840, None, 120),
            "takes 2.1 s since about 16:05 yesterday, 2.5 times as long as before (840 ms)."
        );
    }
}
