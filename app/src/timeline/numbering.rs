//! Turns the Lamport times of one diagram into small numbers that keep their order. The functions have no side effects.
//!
//! Each number is a Lamport time minus a *base*. A restart makes the Lamport time jump by millions, so a new base
//! starts after each jump. The new base is chosen so that the numbers continue to rise from their previous value.

use wiber_api::words::group_digits;

use super::scale::JUMP_TICKS;

/// The diagram subtracts only multiples of this value from Lamport times. So the subtracted amount rarely changes, and
/// a shown number ends in the same digits as its Lamport time.
const BASE_MULTIPLE: u64 = 1_000;

/// An amount that the diagram subtracts from Lamport times to keep its numbers small. It applies from the time `first`
/// until the next `Base`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Base {
    pub first: u64,
    pub value: u64,
}

/// The amounts that a diagram subtracts from Lamport times to keep its numbers small, in rising order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Numbering(pub Vec<Base>);

impl Numbering {
    /// Chooses what to subtract from the Lamport times `times` to keep the shown numbers small. `times` must be in
    /// rising order.
    pub fn from_times(times: impl IntoIterator<Item = u64>) -> Self {
        let jump = JUMP_TICKS.unsigned_abs();
        let (mut bases, mut previous) = (Vec::<Base>::new(), 0);
        for first in times {
            let Some(step) = first.checked_sub(previous) else {
                continue;
            };
            if bases.is_empty() || step >= jump {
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

    /// Returns whether the diagram shows any reduced number instead of the actual Lamport time.
    pub fn is_relative(&self) -> bool {
        self.0.iter().any(|base| base.value > 0)
    }

    /// Returns the diagram's label for a Lamport time: either the time itself, or `+N` for its distance from a base
    /// time.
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
