//! Lets the messages of streams age by cluster time. The replicated clock is not enough, because it pauses while there
//! is no leader. An application can use a message as a login session or a lease, and that message must still expire on
//! time.
//!
//! Each record carries the cluster time of its arrival. The *lead* is that time minus the replicated clock. The lead
//! grows while the replicated clock is paused. This growth is the *downtime*, and streams add it to the ages of their
//! messages.
//!
//! Only times from nodes with synchronised clocks count, and the earliest time within their error bound is used.
//! Downtime is counted before the entry's records are stored, so a message never ages by an outage that ended before it
//! arrived.
//!
//! Until a term has a record from a synchronised node, each message is dated by the clock of the node that received it.
//! The first record from a synchronised node corrects these dates.

use wiber_protocol::{codec::Compact, record::Record};

use super::Streams;
use crate::{
    Topics,
    mutant::{self, Mutant},
    now::Now,
};

/// The leader writes the current cluster time to the log if the replicated state has missed more than this much
/// downtime. Applying that entry adds the missing downtime.
const MAX_UNCOUNTED_DOWNTIME_MS: i64 = 50;
/// If the reported cluster time is more than this much earlier than the state expects, the state concludes that the
/// clock was set back.
const SET_BACK_THRESHOLD_MS: i64 = 1_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterTime {
    pub downtime_ms: u64,
    /// Cluster time minus the replicated clock.
    lead_ms: Option<i64>,
    /// Like `lead_ms`, but from the newest record of an unsynchronised node. It is used only for dates that are displayed.
    guessed_lead_ms: i64,
    /// The Raft term of the last check of `lead_ms`.
    term: u64,
    /// Whether `lead_ms` comes from a synchronised node.
    is_synchronised: bool,
    /// The index of the first log entry whose messages were dated by an unsynchronised clock. The dates from this entry
    /// on still need to be corrected.
    unsure_index: Option<u64>,
    /// The last Raft term in which messages got their dates from an unsynchronised clock. The next two fields describe
    /// the first such log entry of that term: its index, and the replicated clock at that entry.
    unsure_term: u64,
    term_index: u64,
    term_ms: u64,
}

wiber_protocol::wire! { Compact:
    struct ClusterTime {
        downtime_ms, term, lead_ms, is_synchronised, unsure_index, unsure_term, term_index, term_ms, guessed_lead_ms,
    }
}

impl ClusterTime {
    pub(crate) fn has_unreliable_dates(self) -> bool {
        self.unsure_index.is_some()
    }

    /// Converts the replicated clock `clock_ms` to cluster time in Unix milliseconds, for an entry of `term`.
    pub(crate) fn date_ms(&self, term: u64, clock_ms: u64) -> u64 {
        let guessed = (self.term != term && self.unsure_term == term).then_some(self.guessed_lead_ms);
        clock_ms.saturating_add_signed(guessed.or(self.lead_ms).unwrap_or(0))
    }

    /// Counts the time between a backup and its restore as downtime.
    pub(crate) fn add_restore_downtime(&mut self, gap_ms: u64) {
        self.downtime_ms += gap_ms;
        self.lead_ms = self.lead_ms.map(|ms| ms.saturating_add_unsigned(gap_ms));
        self.guessed_lead_ms = self.guessed_lead_ms.saturating_add_unsigned(gap_ms);
    }

    /// Corrects `lead_ms` if the leader's time report `tick` shows that cluster time was set back. Other records cannot
    /// show this: their timestamps can be old just because their commit was slow.
    pub(crate) fn apply_tick(&mut self, tick: &Record, clock_ms: u64) {
        let [_, most_ms] = record_lead_bounds_ms(tick, clock_ms);
        if self
            .lead_ms
            .is_some_and(|ms| most_ms + SET_BACK_THRESHOLD_MS < ms)
        {
            self.lead_ms = Some(most_ms);
        }
    }

    /// Returns the cluster's total downtime before `record` arrived.
    ///
    /// The stored total lacks the latest outage until a node with a synchronised clock has written a record in this
    /// term. Meanwhile, that outage is estimated from the timestamp of `record`.
    pub(crate) fn downtime_before(&self, record: &Record, now: Now) -> u64 {
        let known_ms = (self.lead_ms).filter(|_| self.term != now.term && !record.extras().is_copy());
        let unknown_ms = known_ms.map(|ms| {
            record_lead_bounds_ms(record, now.clock_ms)[0]
                .max(ms)
                .abs_diff(ms)
        });
        self.downtime_ms + unknown_ms.unwrap_or(0)
    }

    /// Returns whether the state's cluster time is reliable and agrees with a measured time. The measured time is
    /// `time_us`, with an error of up to `error_us`. It was taken when the replicated clock showed `clock_ms`.
    pub(crate) fn agrees_with_measurement(&self, clock_ms: u64, time_us: i64, error_us: u64) -> bool {
        let [least_ms, most_ms] = lead_bounds_ms(time_us, error_us, clock_ms);
        let is_close =
            |ms| (least_ms - MAX_UNCOUNTED_DOWNTIME_MS..=most_ms + SET_BACK_THRESHOLD_MS).contains(&ms);
        self.lead_ms.is_some_and(is_close) && self.is_synchronised && !self.has_unreliable_dates()
    }
}

/// Returns `[minimum, maximum]` of the lead: how many milliseconds the cluster time `time_us` is ahead of the
/// replicated clock `clock_ms`. `error_us` is the error bound of `time_us`.
fn lead_bounds_ms(time_us: i64, error_us: u64, clock_ms: u64) -> [i64; 2] {
    [
        time_us.saturating_sub_unsigned(error_us),
        time_us.saturating_add_unsigned(error_us),
    ]
    .map(|us| (us / 1_000).saturating_sub_unsigned(clock_ms))
}

fn record_lead_bounds_ms(record: &Record, clock_ms: u64) -> [i64; 2] {
    let error_us = if record.synchronised {
        record.error_bound_us
    } else {
        0
    };
    lead_bounds_ms(record.corrected_us, error_us, clock_ms)
}

impl Streams {
    /// Detects new downtime from the timestamps of an entry's records, and adds it to the total.
    pub(crate) fn observe_time(&mut self, records: &[Record], topics: &mut Topics, now: Now) {
        let latest = records
            .iter()
            .filter(|record| !record.extras().is_copy())
            .map(|record| {
                (
                    record.synchronised,
                    record_lead_bounds_ms(record, now.clock_ms)[0],
                )
            })
            .max();
        let Some((is_synchronised, mut lead_ms)) = latest else {
            return;
        };
        let (term, time) = (now.term, &mut self.time);
        match time.lead_ms {
            Some(_) if !is_synchronised => {
                time.guessed_lead_ms = lead_ms;
                if time.term != term && time.unsure_term != term {
                    time.unsure_index.get_or_insert(now.log_index);
                    (time.unsure_term, time.term_index, time.term_ms) = (term, now.log_index, now.clock_ms);
                }
                return;
            }
            Some(known_ms) if time.is_synchronised || time.term != term => {
                lead_ms = lead_ms.max(known_ms);
                if !mutant::is_broken(Mutant::DowntimeNotCounted) {
                    time.downtime_ms += lead_ms.abs_diff(known_ms);
                }
            }
            // Downtime cannot be measured here. Either there is no earlier `lead_ms` to compare with, or it came from
            // an unsynchronised clock in this same term. A difference would then show that clock's error, not an
            // outage.
            _ => {}
        }
        (time.lead_ms, time.term, time.is_synchronised) = (Some(lead_ms), term, is_synchronised);
        if let Some(first_index) = time.unsure_index.take() {
            self.correct_dates(first_index, topics, now);
        }
    }

    /// Corrects the dates of the messages from the entry `first_index` on. Clamps each date between the earliest and
    /// the latest possible arrival time of its message.
    fn correct_dates(&self, first_index: u64, topics: &mut Topics, now: Now) {
        let time = self.time;
        let is_same_term = time.unsure_term == now.term;
        for (name, _) in self.iter() {
            let written = topics
                .get(name)
                .filter(|topic| topic.last_log_index >= first_index);
            // Skip imported streams, because their messages keep their ages from the source server.
            let Some(topic) =
                written.filter(|topic| topic.ages_by_cluster_time() && self.import_state(name).is_none())
            else {
                continue;
            };
            let ahead_ms = topic.clock_lead_ms(time.downtime_ms);
            let correct = |log_index: u64, ms: u64| {
                let earliest_ms = if is_same_term && log_index >= time.term_index {
                    time.term_ms + ahead_ms
                } else {
                    0
                };
                ms.clamp(earliest_ms, now.clock_ms + ahead_ms)
            };
            topics.edit(name, 0, |topic| topic.correct_times(first_index, correct));
        }
    }
}
