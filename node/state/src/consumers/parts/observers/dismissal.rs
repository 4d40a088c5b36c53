//! Remembers which warnings about a consumer an operator has dismissed. The code calls these warnings *harms*.
//! Dismissing one has no effect on deliveries.

use wiber_protocol::{
    codec::Compact,
    progress::{DISMISSED_MS, Harm},
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DismissedWarnings {
    harms: Vec<Harm>,
    /// The cluster time when the dismissed warnings reappear. Does not apply to warnings about lost or dead jobs, or
    /// about keys that dead jobs block. Those reappear when more jobs are lost or die.
    until_ms: u64,
    /// The consumer's count of lost jobs at the time of the dismissal. `exhausted` is its count of dead letters at that
    /// time. When a count rises above the value stored here, its warning reappears.
    lost: u64,
    exhausted: u64,
}

wiber_protocol::wire! { Compact: struct DismissedWarnings { harms, until_ms, lost, exhausted } }

impl DismissedWarnings {
    /// Dismisses the warnings in `harms`. `lost` and `exhausted` are the consumer's current counts of lost jobs and of
    /// jobs that have used up their attempts.
    pub(crate) fn new(harms: &[Harm], lost: u64, exhausted: u64, date_ms: u64) -> Self {
        let known = Harm::ALL.into_iter().map(|(_, harm)| harm);
        Self {
            harms: known.filter(|harm| harms.contains(harm)).collect(),
            until_ms: date_ms.saturating_add(DISMISSED_MS),
            lost: if harms.contains(&Harm::Lost) { lost } else { 0 },
            exhausted,
        }
    }

    /// Resets the count of lost jobs that was saved at the dismissal, because the consumer's own count has restarted
    /// from 0.
    pub(crate) fn reset_lost_count(&mut self) {
        self.lost = 0;
    }

    /// Returns the warnings that stay hidden at the cluster time `date_ms`, and how many jobs were lost since the user
    /// dismissed the warnings.
    pub(crate) fn still_dismissed(&self, lost: u64, exhausted: u64, date_ms: u64) -> (Vec<Harm>, u64) {
        let holds = |harm: &Harm| match harm {
            Harm::Lost => lost <= self.lost,
            Harm::Dead | Harm::Parked => exhausted <= self.exhausted,
            _ => date_ms < self.until_ms,
        };
        (
            self.harms.iter().copied().filter(holds).collect(),
            lost.saturating_sub(self.lost),
        )
    }
}
