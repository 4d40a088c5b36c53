//! Finds the deploys of a queue's workers, although two versions run side by side during a rolling deploy.
//!
//! A version is *live* from its first job until its workers have gone. The queue's version is the live one that came last, and
//! each change of that is a mark. So old workers that go on or reconnect make no mark, and a withdrawn canary makes one.

use wiber_protocol::{
    codec::Compact,
    job::{MAX_VERSION_MARKS, VersionMark},
    wire,
};

use crate::now::Now;

/// A version stays live for this long after it was last seen, so that it outlasts a failover, or the pause between two pulls.
const MEMBER_GRACE_MS: u64 = 15_000;
const PULL_GRACE_MS: u64 = 600_000;
/// A further version is ignored while this many are live.
const MAX_LIVE: usize = 8;
const MAX_VERSION_BYTES: usize = 64;

/// A worker that has just got a job.
#[derive(Clone, Copy)]
pub(crate) struct Sighting<'a> {
    pub version: &'a str,
    /// For how long it has been a member. `None` for a pull.
    pub member_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Versions {
    /// In the order of their arrival.
    live: Vec<Live>,
    /// Dates and versions, oldest first. In a full list, the first one only names the previous version of the second.
    marks: Vec<(u64, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Live {
    version: String,
    /// By the replicated clock.
    seen_ms: u64,
    grace_ms: u64,
}

wire! { Compact:
    struct Versions { live, marks }
    struct Live { version, seen_ms, grace_ms }
}

pub(crate) fn short_version(version: &str) -> &str {
    &version[..version.floor_char_boundary(MAX_VERSION_BYTES)]
}

impl Versions {
    /// Notes the start of an attempt. `is_present` tells whether a holder has a version, and is called once in a grace period.
    pub(super) fn note(&mut self, seen: Sighting<'_>, now: Now, is_present: impl Fn(&str) -> bool) {
        let version = short_version(seen.version);
        let grace_ms = seen.member_ms.map_or(PULL_GRACE_MS, |_| MEMBER_GRACE_MS);
        let unseen_ms = self.live.last().map_or(0, |newest| now.clock_ms - newest.seen_ms);
        self.live.retain_mut(|live| {
            let is_due = now.clock_ms - live.seen_ms >= live.grace_ms;
            if live.version == version {
                (live.seen_ms, live.grace_ms) = (now.clock_ms, grace_ms);
            } else if is_due && is_present(&live.version) {
                live.seen_ms = now.clock_ms;
            }
            now.clock_ms - live.seen_ms < live.grace_ms
        });
        // A deploy dates from the join of its first worker, and a rollback from the last sign of the withdrawn version.
        let ago_ms = if self.live.len() < MAX_LIVE && self.live.iter().all(|live| live.version != version) {
            self.live.push(Live {
                version: version.to_owned(),
                seen_ms: now.clock_ms,
                grace_ms,
            });
            seen.member_ms.unwrap_or(0)
        } else {
            unseen_ms.min(seen.member_ms.unwrap_or(u64::MAX))
        };
        if let Some(newest) = self
            .live
            .last()
            .filter(|newest| self.current() != Some(&newest.version))
        {
            let earliest_ms = self.marks.last().map_or(0, |(at_ms, _)| now.date_ms.min(*at_ms));
            self.marks
                .drain(..self.marks.len().saturating_sub(MAX_VERSION_MARKS));
            self.marks.push((
                now.date_ms.saturating_sub(ago_ms).max(earliest_ms),
                newest.version.clone(),
            ));
        }
    }

    pub(crate) fn current(&self) -> Option<&str> {
        Some(&self.marks.last()?.1)
    }

    pub(crate) fn marks_since(&self, date_ms: u64) -> Vec<VersionMark> {
        let kept = self
            .marks
            .iter()
            .enumerate()
            .skip(self.marks.len().saturating_sub(MAX_VERSION_MARKS));
        kept.filter(|(_, (at_ms, _))| *at_ms >= date_ms)
            .map(|(at, (at_ms, version))| {
                let mut mark = VersionMark::default();
                (mark.at_ms, mark.version) = (at_ms.cast_signed(), version.clone());
                mark.previous = at.checked_sub(1).map(|before| self.marks[before].1.clone());
                mark
            })
            .collect()
    }

    pub(super) fn bytes(&self) -> usize {
        (MAX_VERSION_BYTES + 16) * (self.live.len() + self.marks.len())
    }
}
