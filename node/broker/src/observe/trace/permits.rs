//! Limits how many events a second are traced. Uses the generic cell rate algorithm (ITU-T I.371, annex A), which needs
//! no lock.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use wiber_protocol::event::{EventKind, RpcKind};

/// Maximum number of traced RPCs a second, not counting elections and heartbeats. Each RPC causes up to four trace
/// events in the cluster.
const RPCS_PER_S: u64 = 200;
/// Maximum number of traced heartbeats a second, to all peers together. More heartbeats would push other events out of
/// the trace's ring buffer.
const HEARTBEATS_PER_S: u64 = 10;
/// Maximum number of flush events that a node traces per second. Appends, commits, applies, publishes and deliveries
/// each have a separate limit of the same size.
const LOCAL_EVENTS_PER_S: u64 = 100;
/// Maximum number of submissions per second that a node traces step by step. Unused allowance accumulates for up to
/// [`FOLLOWED_BURST_US`], which permits a burst.
const FOLLOWED_PER_S: u64 = 10;
const FOLLOWED_BURST_US: u64 = 10_000_000;
/// The burst limit for the events of publishes that are traced step by step. It is larger than `BURST_US`, so that
/// these events still pass when ordinary events are already rejected. The long-term rate is the same.
const PRIORITY_BURST_US: u64 = 4_000_000;

#[derive(Debug)]
pub(super) struct TraceRateLimits {
    followed: RateLimiter,
    rpcs: RateLimiter,
    heartbeats: RateLimiter,
    append: RateLimiter,
    flush: RateLimiter,
    commit: RateLimiter,
    apply: RateLimiter,
    publish: RateLimiter,
    deliver: RateLimiter,
}

impl TraceRateLimits {
    pub(super) fn new() -> Self {
        let local = || RateLimiter::per_second(LOCAL_EVENTS_PER_S);
        Self {
            followed: RateLimiter::per_second(FOLLOWED_PER_S),
            rpcs: RateLimiter::per_second(RPCS_PER_S),
            heartbeats: RateLimiter::per_second(HEARTBEATS_PER_S),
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
        self.followed.take_within(now_us, FOLLOWED_BURST_US)
    }

    pub(super) fn allow_followed_rpc(&self, now_us: u64) -> bool {
        self.rpcs.take_within(now_us, PRIORITY_BURST_US)
    }

    pub(super) fn allow_followed_local(&self, kind: EventKind, now_us: u64) -> bool {
        self.rate_of(kind)
            .is_none_or(|rate| rate.take_within(now_us, PRIORITY_BURST_US))
    }

    pub(super) fn allow_local(&self, kind: EventKind, now_us: u64) -> bool {
        self.rate_of(kind).is_none_or(|rate| rate.take(now_us))
    }

    fn rate_of(&self, kind: EventKind) -> Option<&RateLimiter> {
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

/// Limits the number of events per second. After an idle second, it accepts a burst of one second's quota.
#[derive(Debug)]
struct RateLimiter {
    interval_us: u64,
    /// The time until which the quota is used up. Each accepted event moves it `interval_us` further. An event is
    /// rejected if that would move it more than one burst ahead of the clock.
    next_us: AtomicU64,
}

/// The size of a burst, in microseconds: after an idle period, the limiter grants this much time's worth of permits at
/// once.
const BURST_US: u64 = 1_000_000;

impl RateLimiter {
    fn per_second(permits: u64) -> Self {
        Self {
            interval_us: 1_000_000 / permits,
            next_us: AtomicU64::new(0),
        }
    }

    fn take(&self, now_us: u64) -> bool {
        self.take_within(now_us, BURST_US)
    }

    fn take_within(&self, now_us: u64, burst_us: u64) -> bool {
        let give = |next_us: u64| {
            let after = next_us.max(now_us) + self.interval_us;
            (after <= now_us + burst_us).then_some(after)
        };
        self.next_us.fetch_update(Relaxed, Relaxed, give).is_ok()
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
    fn a_quiet_second_allows_one_second_of_permits_at_once() {
        let permits = TraceRateLimits::new();
        assert_eq!(
            count_granted_permits(&permits, RpcKind::Append, 5_000_000, 1_000),
            200
        );
        assert_eq!(
            count_granted_permits(&permits, RpcKind::Append, 5_100_000, 1_000),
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
