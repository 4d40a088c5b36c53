//! Limits how many events a second are traced. Uses the generic cell rate algorithm (ITU-T I.371, annex A), which needs
//! no lock.
//!
//! Tracing a commit on all nodes, and recording that trace, costs about as much as the commit. So a burst is traced in
//! full, but of a steady load little more than the followed publishes.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use wiber_protocol::event::{EventKind, RpcKind};

/// Maximum number of traced RPCs a second, not counting elections, heartbeats and followed publishes. Each RPC
/// causes up to four trace events in the cluster.
const RPCS_PER_S: u64 = 20;
/// Maximum number of traced heartbeats a second, to all peers together. More heartbeats would push other events out of
/// the trace's ring buffer.
const HEARTBEATS_PER_S: u64 = 10;
/// Maximum number of flush events that a node traces per second. Appends, commits, applies, publishes and deliveries
/// each have a separate limit of the same size.
const LOCAL_EVENTS_PER_S: u64 = 10;
/// Maximum number of submissions per second that a node traces step by step.
const FOLLOWED_PER_S: u64 = 10;
/// Unused permits accumulate for this many seconds, which allows a burst. Those of heartbeats accumulate for a second.
const BURST_S: u64 = 10;
/// The steps of followed publishes have this many times the ordinary rate, because every node chooses such publishes.
const FOLLOWED_FACTOR: u64 = 10;
const FOLLOWED_STEPS_BURST_S: u64 = 4;

#[derive(Debug)]
pub(super) struct TraceRateLimits {
    followed: RateLimiter,
    rpcs: RateLimiter,
    followed_rpcs: RateLimiter,
    heartbeats: RateLimiter,
    append: LocalLimits,
    flush: LocalLimits,
    commit: LocalLimits,
    apply: LocalLimits,
    publish: LocalLimits,
    deliver: LocalLimits,
}

/// The limits for one kind of local events.
#[derive(Debug)]
struct LocalLimits {
    ordinary: RateLimiter,
    followed: RateLimiter,
}

impl TraceRateLimits {
    pub(super) fn new() -> Self {
        let followed = |per_s| RateLimiter::new(per_s * FOLLOWED_FACTOR, FOLLOWED_STEPS_BURST_S);
        let local = || LocalLimits {
            ordinary: RateLimiter::new(LOCAL_EVENTS_PER_S, BURST_S),
            followed: followed(LOCAL_EVENTS_PER_S),
        };
        Self {
            followed: RateLimiter::new(FOLLOWED_PER_S, BURST_S),
            rpcs: RateLimiter::new(RPCS_PER_S, BURST_S),
            followed_rpcs: followed(RPCS_PER_S),
            heartbeats: RateLimiter::new(HEARTBEATS_PER_S, 1),
            append: local(),
            flush: local(),
            commit: local(),
            apply: local(),
            publish: local(),
            deliver: local(),
        }
    }

    pub(super) fn allow_rpc(&self, kind: RpcKind, now_us: u64) -> bool {
        match kind {
            // The RPCs of elections are always traced. They are rare, and they are needed to investigate a failure.
            RpcKind::Vote | RpcKind::PreVote | RpcKind::Transfer => true,
            RpcKind::Heartbeat => self.heartbeats.take(now_us),
            RpcKind::Probe | RpcKind::Join | RpcKind::Append | RpcKind::Snapshot | RpcKind::ReadIndex => {
                self.rpcs.take(now_us)
            }
            // Never trace a `Forward` here, because the leader would then trace every step of its records. Only
            // `allow_following` chooses publishes for that.
            RpcKind::Forward | RpcKind::Hello | RpcKind::History => false,
        }
    }

    pub(super) fn allow_following(&self, now_us: u64) -> bool {
        self.followed.take(now_us)
    }

    pub(super) fn allow_followed_rpc(&self, now_us: u64) -> bool {
        self.followed_rpcs.take(now_us)
    }

    pub(super) fn allow_followed_local(&self, kind: EventKind, now_us: u64) -> bool {
        self.rate_of(kind)
            .is_none_or(|rate| rate.ordinary.take(now_us) || rate.followed.take(now_us))
    }

    pub(super) fn allow_local(&self, kind: EventKind, now_us: u64) -> bool {
        self.rate_of(kind).is_none_or(|rate| rate.ordinary.take(now_us))
    }

    fn rate_of(&self, kind: EventKind) -> Option<&LocalLimits> {
        match kind {
            EventKind::Append => Some(&self.append),
            EventKind::Flush => Some(&self.flush),
            EventKind::Commit => Some(&self.commit),
            EventKind::Apply => Some(&self.apply),
            EventKind::Publish => Some(&self.publish),
            EventKind::Deliver => Some(&self.deliver),
            // These events need no limit of their own: sends and receives are limited by the number of traced RPCs, and
            // the others are rare.
            EventKind::Send | EventKind::Receive | EventKind::Vote | EventKind::Role | EventKind::Fault => {
                None
            }
        }
    }
}

/// Limits the number of events per second.
#[derive(Debug)]
#[expect(clippy::struct_field_names, reason = "the names end in their unit")]
struct RateLimiter {
    interval_us: u64,
    /// After an idle period, the limiter grants this much time's worth of permits at once.
    burst_us: u64,
    /// The time until which the quota is used up. Each accepted event moves it `interval_us` further. An event is
    /// rejected if that would move it more than one burst ahead of the clock.
    next_us: AtomicU64,
}

impl RateLimiter {
    fn new(per_s: u64, burst_s: u64) -> Self {
        Self {
            interval_us: 1_000_000 / per_s,
            burst_us: burst_s * 1_000_000,
            next_us: AtomicU64::new(0),
        }
    }

    fn take(&self, now_us: u64) -> bool {
        let give = |next_us: u64| {
            let after = next_us.max(now_us) + self.interval_us;
            (after <= now_us + self.burst_us).then_some(after)
        };
        self.next_us.try_update(Relaxed, Relaxed, give).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_granted_permits(permits: &TraceRateLimits, kind: RpcKind, now_us: u64, requested: u32) -> u32 {
        (0..requested)
            .map(|_| u32::from(permits.allow_rpc(kind, now_us)))
            .sum()
    }

    #[test]
    fn a_burst_is_traced_in_full_and_a_steady_load_is_sampled() {
        let permits = TraceRateLimits::new();
        assert_eq!(
            count_granted_permits(&permits, RpcKind::Append, 5_000_000, 1_000),
            200
        );
        assert_eq!(
            count_granted_permits(&permits, RpcKind::Append, 6_000_000, 1_000),
            20
        );
        assert_eq!(
            count_granted_permits(&permits, RpcKind::Append, 60_000_000, 1_000),
            200
        );
    }

    #[test]
    fn heartbeats_do_not_use_the_permits_of_other_rpcs() {
        let permits = TraceRateLimits::new();
        assert_eq!(count_granted_permits(&permits, RpcKind::Heartbeat, 0, 1_000), 10);
        assert_eq!(count_granted_permits(&permits, RpcKind::Append, 0, 1_000), 200);
    }

    #[test]
    fn elections_are_always_traced() {
        let permits = TraceRateLimits::new();
        for kind in [RpcKind::Vote, RpcKind::PreVote, RpcKind::Transfer] {
            assert_eq!(count_granted_permits(&permits, kind, 0, 1_000), 1_000);
        }
    }

    #[test]
    fn each_frequent_local_kind_has_its_own_rate_and_rare_kinds_have_none() {
        let permits = TraceRateLimits::new();
        let given = |kind| (0..500).filter(|_| permits.allow_local(kind, 0)).count();
        assert_eq!((given(EventKind::Append), given(EventKind::Flush)), (100, 100));
        assert_eq!(
            (
                given(EventKind::Role),
                given(EventKind::Vote),
                given(EventKind::Fault)
            ),
            (500, 500, 500)
        );
    }
}
