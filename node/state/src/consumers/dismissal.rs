//! The harms of a consumer that a person has seen and does not want to be shown. No delivery depends on them.

use wiber_protocol::{
    codec::Compact,
    progress::{DISMISSED_MS, Harm},
};

use super::Consumer;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Dismissal {
    harms: Vec<Harm>,
    /// A cluster time.
    until_ms: u64,
    /// The consumer's numbers of lost jobs and of dead letters at the dismissal, or 0.
    pub lost: u64,
    exhausted: u64,
}

wiber_protocol::wire! { Compact: struct Dismissal { harms, until_ms, lost, exhausted } }

impl Consumer {
    /// Replaces the dismissed harms. The consumer has `lost` this many jobs.
    pub(super) fn dismiss(&mut self, harms: &[Harm], lost: u64, date_ms: u64) {
        let known = Harm::ALL.into_iter().map(|(_, harm)| harm);
        if let Some(ledger) = &mut self.ledger {
            ledger.dismissal = Dismissal {
                harms: known.filter(|harm| harms.contains(harm)).collect(),
                until_ms: date_ms.saturating_add(DISMISSED_MS),
                lost: if harms.contains(&Harm::Lost) { lost } else { 0 },
                exhausted: self.exhausted,
            };
        }
    }

    /// Returns the harms that are dismissed at a cluster time, and how many of the consumer's `lost` jobs are not.
    pub fn dismissed(&self, lost: u64, date_ms: u64) -> (Vec<Harm>, u64) {
        let Some(of) = self.ledger.as_ref().map(|ledger| &ledger.dismissal) else {
            return (Vec::new(), lost);
        };
        let holds = |harm: &Harm| match harm {
            Harm::Lost => lost <= of.lost,
            Harm::Dead | Harm::Parked => self.exhausted <= of.exhausted,
            _ => date_ms < of.until_ms,
        };
        (
            of.harms.iter().copied().filter(holds).collect(),
            lost.saturating_sub(of.lost),
        )
    }
}
