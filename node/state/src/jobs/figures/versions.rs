//! Detects deploys from the versions that a queue's workers report. In a rolling deploy two versions run side by side,
//! so a job with a different version does not always mean a new deploy.
//!
//! A version is *live* from its first job until its workers have left. Of the live versions, the one that appeared last
//! is the queue's version. Each time that changes, a *mark* is recorded.
//!
//! So old workers that keep running or reconnect add no mark. Rolling back a canary does, because the queue returns to
//! the older version.

use wiber_protocol::{
    codec::Compact,
    job::{MAX_VERSION_MARKS, VersionMark},
    wire,
};

use crate::now::Now;

/// How long a worker version still counts as in use after it was last seen. `MEMBER_GRACE_MS` applies to group members,
/// and must outlast a failover. `PULL_GRACE_MS` applies to workers that pull, and must outlast the pause between two
/// pulls.
const MEMBER_GRACE_MS: u64 = 15_000;
const PULL_GRACE_MS: u64 = 600_000;
/// Maximum number of worker versions that are tracked as in use for a queue. At the limit, new versions are ignored.
const MAX_LIVE_VERSIONS: usize = 8;
const MAX_VERSION_BYTES: usize = 64;

/// An observation of a worker's version, made when the worker receives a job.
#[derive(Clone, Copy)]
pub(crate) struct VersionSighting<'a> {
    pub version: &'a str,
    /// How long the worker has been a member of the group. `None` for a pull.
    pub member_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Versions {
    /// The worker versions that were seen recently, in the order in which they first appeared.
    live: Vec<LiveVersion>,
    /// The history of the version that the queue's workers run, as `(date, new version)`, oldest first. In a full list,
    /// the first entry is not reported: it only shows which version the second one replaced.
    marks: Vec<(u64, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct LiveVersion {
    version: String,
    /// When the version was last seen, by the replicated clock.
    seen_ms: u64,
    grace_ms: u64,
}

wire! { Compact:
    struct Versions { live, marks }
    struct LiveVersion { version, seen_ms, grace_ms }
}

pub(crate) fn short_version(version: &str) -> &str {
    &version[..version.floor_char_boundary(MAX_VERSION_BYTES)]
}

impl Versions {
    /// Updates the list of worker versions in use when an attempt starts. A version that has not been seen for its
    /// grace period is dropped, unless `is_present` says that a worker still runs it.
    pub(super) fn record_sighting(
        &mut self,
        seen: VersionSighting<'_>,
        now: Now,
        is_present: impl Fn(&str) -> bool,
    ) {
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
        // Work out how long ago the workers' version really changed. For a deploy, that is when the new version's first
        // worker joined. For a rollback, it is when the withdrawn version was last seen.
        let ago_ms =
            if self.live.len() < MAX_LIVE_VERSIONS && self.live.iter().all(|live| live.version != version) {
                self.live.push(LiveVersion {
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
