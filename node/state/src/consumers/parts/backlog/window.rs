//! Enforces a rate limit with a sliding window of recent deliveries.
//!
//! The rate's period is divided into slices. A slice stores only a count of deliveries and the time of the last one,
//! and treats them all as made at that time. This keeps the window small and never exceeds the rate. The cost is that
//! up to one slice of each period goes unused.

use std::collections::VecDeque;

use wiber_protocol::{codec::Compact, settings::Rate, wire};

use crate::mutant::{self, Mutant};

const SLICES: u64 = 32;
/// Maximum number of time slices in a window. Reached only if the rate limit is changed.
const MAX_SLICES: usize = 64;

/// The recent deliveries of a lane or a group. Empty if there is no rate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Window {
    /// The slices, oldest first, each as `(time of its last delivery in milliseconds, number of deliveries)`.
    slices: VecDeque<(u64, u64)>,
}

wire! { Compact: struct Window { slices } }

/// Returns when a delivery made at `delivered_ms` stops counting towards the rate limit. Adds one millisecond, because
/// the clock rounds down.
fn end_ms(delivered_ms: u64, rate: Rate) -> u64 {
    if mutant::is_broken(Mutant::RateInFixedWindows) {
        return (delivered_ms + 1).next_multiple_of(rate.per_ms);
    }
    delivered_ms + rate.per_ms + 1
}

impl Window {
    pub(super) fn clear_if_no_rate(&mut self, rate: Option<Rate>) {
        if rate.is_none() {
            *self = Self::default();
        }
    }

    pub(super) fn drop_expired(&mut self, now_ms: u64, rate: Option<Rate>) {
        let is_over =
            |(last_ms, _): &mut (u64, u64)| rate.is_none_or(|rate| end_ms(*last_ms, rate) <= now_ms);
        while self.slices.pop_front_if(is_over).is_some() {}
    }

    pub(super) fn add(&mut self, now_ms: u64, rate: Option<Rate>) {
        let Some(width_ms) = rate.map(|rate| rate.per_ms.div_ceil(SLICES)) else {
            return;
        };
        self.drop_expired(now_ms, rate);
        let is_full = self.slices.len() >= MAX_SLICES;
        let is_open = |(last_ms, _): &mut (u64, u64)| is_full || *last_ms / width_ms == now_ms / width_ms;
        let (_, count) = self.slices.pop_back_if(is_open).unwrap_or_default();
        self.slices.push_back((now_ms, count + 1));
    }

    /// Returns how many more deliveries `rate` allows at `now_ms`.
    pub(super) fn remaining_deliveries(&self, now_ms: u64, rate: Option<Rate>) -> u64 {
        rate.map_or(u64::MAX, |rate| {
            let recent = self
                .slices
                .iter()
                .filter(|(last_ms, _)| end_ms(*last_ms, rate) > now_ms);
            rate.count.saturating_sub(recent.map(|(_, count)| count).sum())
        })
    }

    /// Returns the earliest time when `rate` allows the next delivery.
    pub(super) fn next_allowed_ms(&self, rate: Option<Rate>) -> u64 {
        let Some(rate) = rate else { return 0 };
        let mut sum = 0;
        let filling = self.slices.iter().rfind(|(_, count)| {
            sum += count;
            sum >= rate.count
        });
        filling.map_or(0, |(last_ms, _)| end_ms(*last_ms, rate))
    }

    /// Returns when the window becomes empty, or `None` if it is empty already.
    pub(super) fn end_ms(&self, rate: Option<Rate>) -> Option<u64> {
        Some(end_ms(self.slices.back()?.0, rate?))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]
        #[test]
        fn a_window_allows_nearly_the_rate_and_never_more(count in 1_u64..300, per_ms in 100_u64..700, per_step in 3..50) {
            let (rate, mut window, mut times) = (Some(Rate { count, per_ms }), Window::default(), Vec::new());
            for now_ms in 0..20 * per_ms {
                for _ in 0..per_step {
                    prop_assert_eq!(window.next_allowed_ms(rate) <= now_ms, window.remaining_deliveries(now_ms, rate) > 0);
                    if window.remaining_deliveries(now_ms, rate) > 0 {
                        window.add(now_ms, rate);
                        times.push(now_ms);
                    }
                }
                prop_assert!(window.slices.len() as u64 <= SLICES + 2);
            }
            let count = usize::try_from(count).unwrap();
            prop_assert!(times.windows(count + 1).all(|run| run[count] - run[0] > per_ms));
            prop_assert!(times.len() >= 19 * count, "{}", times.len());
        }
    }
}
