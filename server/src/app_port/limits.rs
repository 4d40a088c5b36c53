//! The limits of one user, summed over all of that user's sockets on this gateway.
//!
//! Rates are limited with the generic cell rate algorithm. It stores a single time for each rate: when the user's full
//! allowance will be available again.

use std::{
    num::{NonZeroU32, NonZeroU64},
    sync::atomic::AtomicU32,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::refusal::Refusal;
use crate::app_figures::Cause;

/// A socket reads no input while it has this many unanswered commands.
pub(super) const MAX_COMMANDS: usize = 512;
/// The burst size: a user can spend the allowance for this period all at once.
const BURST_WINDOW: Duration = Duration::from_secs(5);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);
/// How many records a user may read from the log, per read request that the user is allowed. A record counts once more
/// for each full KiB of its size.
const RECORDS_PER_READ: u32 = 100;
/// A user's further pages of history and lists wait, so that one user cannot fill a node's queue.
const MAX_RUNNING_PAGES: usize = 16;
/// A request that a rate limit refuses costs this many extra units of the `Input` limit, which delays the client. This
/// slows a flooding client down until only about half of its requests are refused.
const REFUSAL_UNITS: u32 = 16;
/// The limit of a command leaves this much room beside a message, and `CHANNEL_BYTES` for each subscription. A `connect`
/// can name each channel in the claims `channels` and `caps`, and with its saved position.
const COMMAND_EXTRA_BYTES: usize = 256 << 10;
const CHANNEL_BYTES: usize = 1 << 10;
/// In this time, a user may open all their subscriptions once, beside all rates. A reconnect needs that within the 5 s
/// that an SDK waits, however low the rates are.
const RECONNECT_PERIOD: Duration = Duration::from_secs(10);
/// The sockets of a user who meets a limit are pinged at most once in this time.
const URGENT_PING_INTERVAL: Duration = Duration::from_secs(15);
/// By default, a user may store `1 / DAILY_SHARE_DIVISOR` of the users' free disk space in a day, and at least
/// `MIN_DAILY_BYTES` more than one message.
const DAILY_SHARE_DIVISOR: u64 = 100;
const MIN_DAILY_BYTES: u64 = 256 << 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub sockets: u32,
    pub subscriptions: u32,
    messages_per_s: u32,
    reads_per_s: u32,
    pub size_bytes: u32,
    conversations_per_h: u32,
    /// `None` for a share of the free space.
    bytes_per_day: Option<NonZeroU64>,
}

impl Limits {
    /// Returns the limits that a client can keep to, by their names in `--app-limit`.
    pub(super) fn for_client(&self) -> serde_json::Value {
        serde_json::json!({
            "size": self.size_bytes,
            "subscriptions": self.subscriptions,
            "messages": self.messages_per_s,
            "reads": self.reads_per_s,
        })
    }

    /// Returns the defaults with these changes, each of the form `NAME=NUMBER`.
    pub(super) fn from_overrides(changes: &[String]) -> Result<Self, String> {
        let mut limits = Self {
            sockets: 20,
            subscriptions: 500,
            messages_per_s: 20,
            reads_per_s: 100,
            size_bytes: 64 << 10,
            conversations_per_h: 60,
            bytes_per_day: None,
        };
        for change in changes {
            let usage = || {
                format!(
                    "--app-limit {change}: expected NAME=NUMBER with a number from 1 on; the names are sockets, \
                     subscriptions, messages, reads, size, conversations and bytes"
                )
            };
            let (name, value) = change.split_once('=').ok_or_else(usage)?;
            let limit = match name {
                "sockets" => &mut limits.sockets,
                "subscriptions" => &mut limits.subscriptions,
                "messages" => &mut limits.messages_per_s,
                "reads" => &mut limits.reads_per_s,
                "size" => &mut limits.size_bytes,
                "conversations" => &mut limits.conversations_per_h,
                "bytes" => {
                    limits.bytes_per_day = Some(
                        wiber_protocol::quantity::size(value)
                            .or(value.parse().ok())
                            .and_then(NonZeroU64::new)
                            .ok_or_else(usage)?,
                    );
                    continue;
                }
                _ => return Err(usage()),
            };
            *limit = value.parse::<NonZeroU32>().map_err(|_| usage())?.get();
        }
        Ok(limits)
    }

    /// Returns how much one user may store in a day, while `free_bytes` are left for all users.
    pub(super) fn bytes_per_day(&self, free_bytes: u64) -> u64 {
        let share = (free_bytes / DAILY_SHARE_DIVISOR).max(MIN_DAILY_BYTES + u64::from(self.size_bytes));
        self.bytes_per_day.map_or(share, NonZeroU64::get)
    }

    /// Returns the size of the largest command. A larger one closes the socket.
    pub(super) fn max_command_bytes(&self) -> usize {
        2 * self.size_bytes as usize + COMMAND_EXTRA_BYTES + self.subscriptions as usize * CHANNEL_BYTES
    }
}

/// A rate limit that refuses requests when it is exceeded.
#[derive(Clone, Copy, Debug)]
pub(super) enum RefusingRateLimit {
    Messages,
    Typing,
    Reads,
    Conversations,
}

/// A rate limit that delays requests when it is exceeded.
#[derive(Clone, Copy, Debug)]
pub(super) enum WaitingRateLimit {
    /// Counts all frames and commands, so that even refused commands cannot take much of the gateway's time.
    Input,
    /// Records that are read from the log for this user alone.
    Records,
}

/// How much of the limits one user has used. The account outlives the user's sockets until its allowances have
/// [refilled](Self::is_fully_replenished), so reconnecting does not reset them.
pub(super) struct Account {
    pub limits: Limits,
    pub subscriptions: AtomicU32,
    /// Limits the pages of history and lists that are read for the user at once.
    pub page_turns: tokio::sync::Semaphore,
    rates: Mutex<[Instant; 4]>,
    paces: Mutex<[Instant; 2]>,
    /// When the allowance for a reconnect's subscriptions is full again.
    reconnect_paid_at: Mutex<Instant>,
    /// The numbers of the user's sockets in the roster.
    pub socket_ids: Mutex<Vec<u64>>,
    next_urgent_ping_at: Mutex<Instant>,
}

impl Account {
    pub(super) fn new(limits: Limits, now: Instant) -> Self {
        Self {
            limits,
            subscriptions: 0.into(),
            page_turns: tokio::sync::Semaphore::new(MAX_RUNNING_PAGES),
            rates: Mutex::new([now; 4]),
            paces: Mutex::new([now; 2]),
            reconnect_paid_at: Mutex::new(now),
            socket_ids: Mutex::default(),
            next_urgent_ping_at: Mutex::new(now),
        }
    }

    /// Counts one use, or refuses it.
    pub(super) fn try_consume(&self, rate: RefusingRateLimit, now: Instant) -> Result<(), Refusal> {
        self.try_consume_part(rate, 1, now)
    }

    /// Counts a subscription. Beyond those of a reconnect, it is half a read, because it reads no log.
    pub(super) fn try_subscribe(&self, now: Instant) -> Result<(), Refusal> {
        if self.take_from_reconnect(now) {
            return Ok(());
        }
        self.try_consume_part(RefusingRateLimit::Reads, 2, now)
    }

    fn take_from_reconnect(&self, now: Instant) -> bool {
        let mut paid_at = self.reconnect_paid_at.lock();
        let later = now.max(*paid_at) + RECONNECT_PERIOD / self.limits.subscriptions;
        let is_allowed = later <= now + RECONNECT_PERIOD;
        if is_allowed {
            *paid_at = later;
        }
        is_allowed
    }

    /// Returns whether the user's sockets may be pinged out of turn, and then starts a new interval.
    pub(super) fn try_urgent_ping(&self, now: Instant) -> bool {
        let mut next_at = self.next_urgent_ping_at.lock();
        let is_allowed = *next_at <= now;
        if is_allowed {
            *next_at = now + URGENT_PING_INTERVAL;
        }
        is_allowed
    }

    fn try_consume_part(&self, rate: RefusingRateLimit, parts: u32, now: Instant) -> Result<(), Refusal> {
        let limits = &self.limits;
        let (count, period, cause, unit) = match rate {
            RefusingRateLimit::Messages | RefusingRateLimit::Typing => (
                limits.messages_per_s,
                SECOND,
                Cause::Messages,
                "messages a second",
            ),
            RefusingRateLimit::Reads => (limits.reads_per_s, SECOND, Cause::Reads, "reads a second"),
            RefusingRateLimit::Conversations => (
                limits.conversations_per_h,
                HOUR,
                Cause::Conversations,
                "new conversations an hour",
            ),
        };
        let paid_at = &mut self.rates.lock()[rate as usize];
        let later = now.max(*paid_at) + period / count / parts;
        if later > now + period.max(BURST_WINDOW) {
            self.spend_units(WaitingRateLimit::Input, |_| REFUSAL_UNITS, now);
            return Err(Refusal::too_fast(cause, &format!("a user has {count} {unit}")));
        }
        *paid_at = later;
        Ok(())
    }

    /// Counts a subscription without refusing it. Later reads are refused until the rate has made up for it.
    pub(super) fn overdraw_reads(&self, now: Instant) {
        if self.take_from_reconnect(now) {
            return;
        }
        let paid_at = &mut self.rates.lock()[RefusingRateLimit::Reads as usize];
        *paid_at = now.max(*paid_at) + SECOND / self.limits.reads_per_s / 2;
    }

    /// Refunds one unit of the limit on new conversations. Call it when a conversation's first message was not stored.
    pub(super) fn refund_conversation(&self) {
        self.rates.lock()[RefusingRateLimit::Conversations as usize] -=
            HOUR / self.limits.conversations_per_h;
    }

    /// Charges one item of `bytes` bytes to the rate limit `pace`. Returns the time until which the user must wait, or
    /// `None` if there is no wait.
    pub(super) fn spend(&self, pace: WaitingRateLimit, bytes: usize, now: Instant) -> Option<Instant> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.spend_units(pace, |unit_bytes| 1 + bytes / unit_bytes, now)
    }

    /// Like [`Self::spend`], for [what a node has read](wiber_protocol::chat::calls::Answer::cost) for the user.
    pub(super) fn spend_cost(&self, cost: u64, now: Instant) -> Option<Instant> {
        self.spend_units(
            WaitingRateLimit::Records,
            |_| cost.try_into().unwrap_or(u32::MAX),
            now,
        )
    }

    fn spend_units(
        &self,
        pace: WaitingRateLimit,
        units: impl Fn(u32) -> u32,
        now: Instant,
    ) -> Option<Instant> {
        let Limits {
            messages_per_s,
            reads_per_s,
            size_bytes,
            ..
        } = self.limits;
        let (per_s, unit_bytes) = match pace {
            // A command and its frame each count as one unit of input, so a request in its own frame costs two units.
            WaitingRateLimit::Input => (
                messages_per_s.saturating_add(reads_per_s).saturating_mul(4),
                (size_bytes / 16).max(4 << 10),
            ),
            WaitingRateLimit::Records => (reads_per_s.saturating_mul(RECORDS_PER_READ), 1 << 10),
        };
        let burst = match pace {
            WaitingRateLimit::Input => {
                BURST_WINDOW + SECOND * self.limits.subscriptions.saturating_mul(2) / per_s
            }
            WaitingRateLimit::Records => BURST_WINDOW,
        };
        let paid_at = &mut self.paces.lock()[pace as usize];
        *paid_at = now.max(*paid_at) + SECOND * units(unit_bytes) / per_s;
        (*paid_at > now + burst).then(|| *paid_at - burst)
    }

    /// Returns whether the account is equivalent to a new one, so that it can be dropped.
    pub(super) fn is_fully_replenished(&self, now: Instant) -> bool {
        self.socket_ids.lock().is_empty()
            && *self.reconnect_paid_at.lock() <= now
            && self
                .rates
                .lock()
                .iter()
                .chain(&*self.paces.lock())
                .all(|paid_at| *paid_at <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_followed_by_the_rate_and_refusals_slow_the_input() {
        let now = Instant::now();
        let account = Account::new(Limits::from_overrides(&[]).unwrap(), now);
        let taken = |rate, at| {
            (0..1_000)
                .filter(|_| account.try_consume(rate, at).is_ok())
                .count()
        };
        assert_eq!(
            [now, now + SECOND].map(|at| taken(RefusingRateLimit::Messages, at)),
            [100, 20]
        );
        assert!(account.spend(WaitingRateLimit::Input, 0, now).is_some());
        assert_eq!(taken(RefusingRateLimit::Conversations, now), 60);
        assert!(!account.is_fully_replenished(now + HOUR / 2) && account.is_fully_replenished(now + HOUR));
    }

    #[test]
    fn the_lowest_rates_leave_room_for_all_subscriptions_of_a_reconnect() {
        let start = Instant::now();
        let changes = ["reads=1", "messages=1", "subscriptions=2000"].map(str::to_owned);
        let account = Account::new(Limits::from_overrides(&changes).unwrap(), start);
        for _ in 0..2_000 {
            assert_eq!(account.try_subscribe(start), Ok(()));
            // The frame and its command.
            assert_eq!(account.spend(WaitingRateLimit::Input, 0, start), None);
            assert_eq!(account.spend(WaitingRateLimit::Input, 0, start), None);
        }
        assert_eq!(
            (0..100).filter(|_| account.try_subscribe(start).is_ok()).count(),
            10
        );
    }

    #[test]
    fn large_records_count_by_their_size() {
        let now = Instant::now();
        let account = Account::new(Limits::from_overrides(&["reads=1".to_owned()]).unwrap(), now);
        assert_eq!(account.spend(WaitingRateLimit::Records, 499 << 10, now), None);
        assert_eq!(
            account.spend(WaitingRateLimit::Records, 99 << 10, now),
            Some(now + SECOND)
        );
    }
}
