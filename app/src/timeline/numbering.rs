//! Turns the Lamport times of one diagram into small numbers that keep their order. Pure.
//!
//! Each number is a Lamport time minus a *base*. A restart makes the Lamport time jump by millions, so a new base starts
//! after each jump. The new base is chosen so that the numbers continue to rise from their previous value.

use wiber_api::words::group_digits;

use super::scale::JUMP_TICKS;

/// Each base is a multiple of this value, so that bases rarely change and a shown number ends in the same digits as its
/// Lamport time.
const BASE_MULTIPLE: u64 = 1_000;

/// A base. The diagram subtracts `value` from each Lamport time from `first` up to the next jump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Base {
    pub first: u64,
    pub value: u64,
}

/// The bases of a diagram, in rising order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Numbering(pub Vec<Base>);

impl Numbering {
    /// Chooses the bases for the Lamport times `times`, which must be in rising order.
    pub fn from_times(times: impl IntoIterator<Item = u64>) -> Self {
        let (mut bases, mut previous) = (Vec::<Base>::new(), 0);
        for first in times {
            if bases.is_empty() || first - previous >= JUMP_TICKS.unsigned_abs() {
                let used = bases.last().map_or(0, |base| previous - base.value + 1);
                bases.push(Base {
                    first,
                    value: (first - used) / BASE_MULTIPLE * BASE_MULTIPLE,
                });
            }
            previous = first;
        }
        Self(bases)
    }

    /// Returns whether any number differs from its Lamport time.
    pub fn is_relative(&self) -> bool {
        self.0.iter().any(|base| base.value > 0)
    }

    /// Returns the number that the diagram shows for a Lamport time. A leading plus sign means that the number is
    /// relative to a base.
    pub fn text(&self, lamport: u64) -> String {
        match self.0.iter().rfind(|base| base.first <= lamport) {
            Some(base) if self.is_relative() => format!("+{}", group_digits(lamport - base.value)),
            _ => group_digits(lamport),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(times: &[u64], expected: &str) {
        let numbering = Numbering::from_times(times.iter().copied());
        let texts: Vec<String> = times.iter().map(|time| numbering.text(*time)).collect();
        assert_eq!(texts.join(" "), expected);
    }

    #[test]
    fn numbers_are_small_and_rise_across_thousands_and_restarts() {
        check(&[3, 1_200], "3 1,200");
        check(&[16_788_774, 16_789_086, 16_789_689], "+774 +1,086 +1,689");
        check(
            &[217, 16_777_217, 16_777_220, 33_554_433],
            "+217 +1,217 +1,220 +1,433",
        );
    }
}
