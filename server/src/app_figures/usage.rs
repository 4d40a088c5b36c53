//! Counts the bytes that each user stores through this gateway in a day. A user's day begins with that user's first
//! message, so the budgets of all users do not renew at once.

use std::{cmp::Reverse, collections::HashMap, time::Duration};

use tokio::time::Instant;
use wiber_api::console::StoredByUser;

const DAY: Duration = Duration::from_hours(24);
/// Maximum number of counted users, which take up to 35 MB with the longest names. At this limit, the half that has
/// stored least is forgotten.
const MAX_USERS: usize = 100_000;
const LISTED_USERS: usize = 10;

#[derive(Clone, Copy)]
struct Day {
    ends: Instant,
    bytes: u64,
    refused: u64,
}

/// A message does not fit into the rest of its user's budget.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OverBudget {
    pub(crate) renews_in: Duration,
    /// Whether this is the first refusal of the user's day.
    pub(crate) is_first: bool,
}

#[derive(Default)]
pub(crate) struct DailyUsage(HashMap<Box<str>, Day>);

impl DailyUsage {
    pub(crate) fn charge(
        &mut self,
        user: &str,
        bytes: u64,
        budget: u64,
        now: Instant,
    ) -> Result<(), OverBudget> {
        if self.0.len() >= MAX_USERS {
            let mut all: Vec<_> = self.0.drain().collect();
            all.select_nth_unstable_by_key(MAX_USERS / 2, |(_, day)| Reverse((now < day.ends, day.bytes)));
            self.0.extend(all.into_iter().take(MAX_USERS / 2));
        }
        let new = Day {
            ends: now + DAY,
            bytes: 0,
            refused: 0,
        };
        let day = self.0.entry(user.into()).or_insert(new);
        if day.ends <= now {
            *day = new;
        }
        if day.bytes + bytes > budget {
            day.refused += 1;
            return Err(OverBudget {
                renews_in: day.ends - now,
                is_first: day.refused == 1,
            });
        }
        day.bytes += bytes;
        Ok(())
    }

    /// Charges what has turned out to be stored beyond an earlier charge, even above the budget.
    pub(crate) fn overdraw(&mut self, user: &str, bytes: u64) {
        if let Some(day) = self.0.get_mut(user) {
            day.bytes += bytes;
        }
    }

    /// Takes back the charge for a message that never reached the log.
    pub(crate) fn refund(&mut self, user: &str, bytes: u64) {
        if let Some(day) = self.0.get_mut(user) {
            day.bytes = day.bytes.saturating_sub(bytes);
        }
    }

    /// Returns what `user` has stored in their current day.
    pub(crate) fn bytes_of(&self, user: &str, now: Instant) -> u64 {
        let current = self.0.get(user).filter(|day| now < day.ends);
        current.map_or(0, |day| day.bytes)
    }

    /// Returns the users who have stored most in their current day, the largest first.
    pub(crate) fn largest(&self, now: Instant) -> Vec<StoredByUser> {
        let current = self.0.iter().filter(|(_, day)| now < day.ends && day.bytes > 0);
        let mut all: Vec<_> = current
            .map(|(user, day)| (Reverse(day.bytes), user, day.refused))
            .collect();
        if all.len() > LISTED_USERS {
            all.select_nth_unstable(LISTED_USERS);
            all.truncate(LISTED_USERS);
        }
        all.sort_unstable();
        all.into_iter()
            .map(|(Reverse(bytes), user, refused)| StoredByUser {
                user: user.to_string(),
                bytes,
                refused,
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_renews_after_a_day_and_a_crowd_does_not_reset_it() {
        let (mut usage, now) = (DailyUsage::default(), Instant::now());
        assert_eq!(usage.charge("max", 100, 100, now), Ok(()));
        for user in 0..=MAX_USERS {
            usage.charge(&user.to_string(), 1, 100, now).unwrap();
        }
        assert!(usage.0.len() < MAX_USERS);
        for is_first in [true, false] {
            assert_eq!(
                usage.charge("max", 1, 100, now + DAY / 2),
                Err(OverBudget {
                    renews_in: DAY / 2,
                    is_first
                })
            );
        }
        let largest = usage.largest(now);
        assert_eq!(
            (largest.len(), &*largest[0].user, largest[0].refused),
            (10, "max", 2)
        );
        assert_eq!(usage.charge("max", 100, 100, now + DAY), Ok(()));
        assert_eq!(usage.largest(now + DAY).len(), 1);
    }
}
