//! Finds the groups and NATS consumers that need a person, for the alerts.
//!
//! There may be 100,000 groups, and a scrape can name only a few. So the node itself remembers since when each group has
//! which trouble, and names those that have had it longest. If any group is over an alert's threshold, a named one is.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use tokio::time::Instant;
use wiber_protocol::line::GroupLine;

/// So many groups are named for each kind of trouble. The others are counted.
pub const MAX_NAMED: usize = 50;
/// A group is in trouble for this long after a dead letter.
const AFTER_DEAD_LETTER: Duration = Duration::from_mins(10);
/// The threshold of the alert `WiberGroupLag`.
const HIGH_LAG: u64 = 10_000;

/// Why a group may need a person.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The group has given up on a record lately. Its time counts from the last one.
    DeadLetters,
    ParkedKeys,
    /// Records wait, and the group has no member.
    NoMember,
    /// Records wait for their first delivery, and neither the oldest open record changes nor does the lag fall.
    Stuck,
    Lag,
}

impl Trouble {
    const ALL: [Self; 5] = [
        Self::DeadLetters,
        Self::ParkedKeys,
        Self::NoMember,
        Self::Stuck,
        Self::Lag,
    ];

    /// Returns the value of the metrics' label.
    pub fn name(self) -> &'static str {
        match self {
            Self::DeadLetters => "dead_letters",
            Self::ParkedKeys => "parked_keys",
            Self::NoMember => "no_member",
            Self::Stuck => "stuck",
            Self::Lag => "lag",
        }
    }
}

/// The groups with one kind of trouble.
#[derive(Debug)]
pub struct Troubled {
    pub trouble: Trouble,
    pub count: usize,
    /// Up to [`MAX_NAMED`] of them, each with the start of its trouble.
    pub named: Vec<(Instant, GroupLine)>,
}

/// A group at one moment. Groups without lag, dead letters and parked keys need no sample.
#[derive(Clone)]
pub(crate) struct Sample {
    pub line: GroupLine,
    pub parked_keys: u64,
    /// The records that are delivered and not done, without the parked ones.
    pub pending: u64,
}

/// What the last sample of a group has shown.
#[derive(Clone, Copy, Default)]
struct Seen {
    dead_letters: u64,
    next_offset: u64,
    lag: u64,
    /// For each of [`Trouble::ALL`].
    since: [Option<Instant>; 5],
}

/// Compares each round of samples with the one before.
#[derive(Default)]
pub(crate) struct Watch {
    /// By topic and group. `None` before the first round, whose dead letters may be of any age.
    seen: Option<BTreeMap<(String, String), Seen>>,
}

impl Watch {
    pub(crate) fn next(&mut self, samples: &[Sample], now: Instant) -> Vec<Troubled> {
        let (mut seen, mut found) = (BTreeMap::new(), Trouble::ALL.map(|_| Vec::new()));
        for sample in samples {
            let key = (sample.line.topic.clone(), sample.line.group.clone());
            let before = match &self.seen {
                Some(all) => all.get(&key).copied().unwrap_or_default(),
                None => Seen {
                    dead_letters: sample.line.dead_letters,
                    ..Seen::default()
                },
            };
            let after = before.next(sample, now);
            for (groups, since) in found.iter_mut().zip(after.since) {
                groups.extend(since.map(|since| (since, &sample.line)));
            }
            seen.insert(key, after);
        }
        self.seen = Some(seen);
        let troubled = Trouble::ALL.into_iter().zip(found).map(|(trouble, mut groups)| {
            if trouble == Trouble::DeadLetters {
                groups.sort_by_key(|(since, _)| Reverse(*since));
            } else {
                groups.sort_by_key(|(since, _)| *since);
            }
            let named = groups.iter().take(MAX_NAMED);
            Troubled {
                trouble,
                count: groups.len(),
                named: named.map(|&(since, line)| (since, line.clone())).collect(),
            }
        });
        troubled.collect()
    }
}

impl Seen {
    fn next(self, sample: &Sample, now: Instant) -> Self {
        let line = &sample.line;
        let has_no_member = line.members == Some(0) && line.lag > 0;
        let stands =
            line.next_offset == self.next_offset && line.lag >= self.lag && line.lag > sample.pending;
        let since = Trouble::ALL.map(|trouble| {
            let before = self.since[trouble as usize];
            let lasts = match trouble {
                Trouble::DeadLetters if line.dead_letters > self.dead_letters => return Some(now),
                Trouble::DeadLetters => before.is_some_and(|last| now - last < AFTER_DEAD_LETTER),
                Trouble::ParkedKeys => sample.parked_keys > 0,
                Trouble::NoMember => has_no_member,
                Trouble::Stuck => stands && !has_no_member && sample.parked_keys == 0,
                Trouble::Lag => line.lag > HIGH_LAG,
            };
            lasts.then(|| before.unwrap_or(now))
        });
        Self {
            dead_letters: line.dead_letters,
            next_offset: line.next_offset,
            lag: line.lag,
            since,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(group: &str, change: impl FnOnce(&mut GroupLine)) -> Sample {
        let mut line = GroupLine {
            group: group.to_owned(),
            next_offset: 1,
            members: Some(1),
            ..GroupLine::default()
        };
        change(&mut line);
        Sample {
            line,
            parked_keys: 0,
            pending: 0,
        }
    }

    fn names(found: &[Troubled], trouble: Trouble) -> Vec<&str> {
        let named = found[trouble as usize].named.iter();
        named.map(|(_, line)| line.group.as_str()).collect()
    }

    #[test]
    fn only_a_new_dead_letter_is_trouble_and_only_for_a_while() {
        let (mut watch, start) = (Watch::default(), Instant::now());
        let [old, new] = ["old", "new"].map(|name| sample(name, |line| line.dead_letters = 1));
        let found = watch.next(std::slice::from_ref(&old), start);
        assert_eq!(names(&found, Trouble::DeadLetters), [""; 0]);
        for (minutes, expected) in [(1, &["new"][..]), (10, &["new"]), (11, &[])] {
            let found = watch.next(&[old.clone(), new.clone()], start + Duration::from_mins(minutes));
            assert_eq!(names(&found, Trouble::DeadLetters), expected);
        }
    }

    #[test]
    fn the_longest_trouble_stays_named_among_many_worse_ones() {
        let (mut watch, start) = (Watch::default(), Instant::now());
        let first = sample("first", |line| line.lag = HIGH_LAG + 1);
        watch.next(std::slice::from_ref(&first), start);
        let others = (0..500).map(|number| sample(&number.to_string(), |line| line.lag = 9 * HIGH_LAG));
        let found = watch.next(
            &others.chain([first]).collect::<Vec<_>>(),
            start + Duration::from_secs(1),
        );
        let lagging = &found[Trouble::Lag as usize];
        assert_eq!((lagging.count, lagging.named.len()), (501, MAX_NAMED));
        assert_eq!(
            (lagging.named[0].0, names(&found, Trouble::Lag)[0]),
            (start, "first")
        );
    }

    #[test]
    fn a_group_is_stuck_only_if_records_wait_and_nothing_moves() {
        let round = |step: u64| {
            [
                sample("stuck", |line| line.lag = 5 + step),
                sample("moving", |line| (line.lag, line.next_offset) = (5, 1 + step)),
                sample("draining", |line| line.lag = 5 - step),
                sample("alone", |line| (line.lag, line.members) = (5, Some(0))),
                Sample {
                    pending: 1,
                    ..sample("long job", |line| line.lag = 1)
                },
                Sample {
                    parked_keys: 1,
                    ..sample("parked", |line| line.lag = 5)
                },
            ]
        };
        let mut watch = Watch::default();
        watch.next(&round(0), Instant::now());
        let found = watch.next(&round(1), Instant::now());
        assert_eq!(
            [Trouble::Stuck, Trouble::NoMember, Trouble::ParkedKeys].map(|trouble| names(&found, trouble)),
            [["stuck"], ["alone"], ["parked"]]
        );
    }
}
