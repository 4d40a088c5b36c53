//! The `SUBSCRIBE` command. It delivers the stored records, starting at a chosen position, and then each new record as
//! soon as it is committed. A subscriber may also join a consumer group, whose members share the records.

pub(super) mod keys;

use std::time::Duration;

use super::{
    Keys, USAGE_SUBSCRIBE,
    words::{
        check_group, check_pattern, next_word, parse_seconds, percent_decode, push_option, push_time,
        push_words, set_option_once, take_group, take_millis, take_number, take_word,
    },
};
use crate::{
    line::{MAX_IN_FLIGHT, MAX_ORDER_MS, error::LineError, headers::push_encoded_option},
    pattern::Pattern,
    work::{ACK_TIMEOUT_MS, MAX_DELIVERIES},
};

const NEEDS_SINGLE_TOPIC: LineError = LineError::Usage(
    "--from and --group need a single topic; with a pattern, use --after, --since or --start",
);
const OPTIONS_NEED_GROUP: LineError =
    LineError::Usage("--ack-timeout, --max-deliveries, --max-in-flight and --limit need --group");
const GROUP_WITH_ORDER: LineError = LineError::Usage("--group cannot be combined with --order or --after");
const BAD_TABLE: LineError =
    LineError::Usage("--table needs a single topic, and can only be combined with --from");
const BAD_KEPT: LineError = LineError::Usage("--kept needs a pattern and --after");
const BAD_DELETIONS: LineError =
    LineError::Usage("--deletions needs a pattern; a subscription to one topic always reports them");
const BAD_ORDER: LineError = LineError::Usage("--order is 1 to 60000 milliseconds");
const BAD_LIMIT: LineError = LineError::Usage("--limit is a number of records from 1 up");
const BAD_IN_FLIGHT: LineError = LineError::Usage("--max-in-flight is 1 to 1024 records");
const BAD_ACK_TIMEOUT: LineError = LineError::Usage("--ack-timeout is 100 to 86400000 milliseconds");
const BAD_DELIVERIES: LineError = LineError::Usage("--max-deliveries is 1 to 1000000");

/// The first record that a subscription delivers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SubscribeStart {
    /// The first record that is committed after the command.
    #[default]
    New,
    /// The oldest stored record.
    Beginning,
    /// The record at this offset.
    From(u64),
    /// The first record at or after this cluster time, in microseconds since the Unix epoch.
    Since(i64),
    /// In each topic, the first record whose Lamport time is greater than this value.
    After(u64),
}

impl SubscribeStart {
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        match self {
            Self::New => {}
            Self::Beginning => push_words(out, &["", "--start"]),
            Self::From(offset) => push_option(out, "from", offset),
            Self::Since(us) => push_time(out, "since", us),
            Self::After(lamport) => push_option(out, "after", lamport),
        }
    }
}

/// A subscriber's settings for its consumer group. If `ack_timeout` or `max_deliveries` is `None`, an existing group
/// keeps its value and a new group uses the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership<'a> {
    pub group: &'a str,
    pub ack_timeout: Option<Duration>,
    pub max_deliveries: Option<u32>,
    /// Maximum number of unacknowledged records that this member holds at once.
    pub max_in_flight: Option<u32>,
    /// Maximum number of records that are delivered to this member in total. `None` means no limit.
    pub limit: Option<u64>,
}

/// A `SUBSCRIBE` command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscribeCommand<'a> {
    /// A topic name, or a pattern that may match several topics.
    pub pattern: &'a str,
    /// The first record to deliver. An existing consumer group ignores this, and continues at its own position.
    pub start: SubscribeStart,
    pub group: Option<Membership<'a>>,
    /// If set, the node sorts the records by publish time, and delays each record by at most this long to do so. If
    /// `None`, the node delivers the records in log order, without a delay.
    pub order: Option<Duration>,
    /// If true, the subscription first delivers the newest record of each key. `start` must then be `New` to get every
    /// key, or `From` to resume an earlier subscription.
    pub table: bool,
    /// Whether to subscribe even if retention has already deleted some of the requested records. Applies only when
    /// subscribing to a pattern with `SubscribeStart::After`.
    pub kept: bool,
    pub keys: Option<Keys>,
    /// Whether to send a `DELETED` line whenever records that match the pattern are deleted before they were read.
    pub deletions: bool,
}

impl<'a> SubscribeCommand<'a> {
    /// Creates a subscription that delivers in log order and does not belong to a consumer group.
    pub fn new(pattern: &'a str, start: SubscribeStart) -> Self {
        Self {
            pattern,
            start,
            group: None,
            order: None,
            table: false,
            kept: false,
            keys: None,
            deletions: false,
        }
    }

    pub(crate) fn parse(rest: &'a str) -> Result<Self, LineError> {
        let usage = USAGE_SUBSCRIBE;
        let (pattern, mut rest) = take_word(rest, usage)?;
        let (mut start, mut group, mut order, mut deletions) = (None, None, None, None);
        let (mut ack_timeout, mut max_deliveries, mut max_in_flight) = (None, None, None);
        let (mut limit, mut table, mut kept, mut keys) = (None, None, None, None);
        loop {
            let (option, after) = next_word(rest);
            let mut value = None;
            rest = match option {
                "" => break,
                "--start" => {
                    set_option_once(&mut start, SubscribeStart::Beginning, usage)?;
                    after
                }
                "--from" => {
                    let after = take_number(after, &mut value, usage)?;
                    set_option_once(&mut start, SubscribeStart::From(value.unwrap_or(0)), usage)?;
                    after
                }
                "--after" => {
                    let after = take_number(after, &mut value, usage)?;
                    set_option_once(&mut start, SubscribeStart::After(value.unwrap_or(0)), usage)?;
                    after
                }
                "--since" => {
                    let (word, after) = take_word(after, usage)?;
                    set_option_once(&mut start, SubscribeStart::Since(parse_seconds(word)?), usage)?;
                    after
                }
                "--group" => {
                    let (word, after) = take_group(after, usage)?;
                    set_option_once(&mut group, word, usage)?;
                    after
                }
                "--key" => {
                    let (word, after) = take_word(after, usage)?;
                    set_option_once(&mut keys, Keys::One(percent_decode(word)?), usage)?;
                    after
                }
                "--keys" => {
                    let (word, after) = take_word(after, usage)?;
                    set_option_once(&mut keys, Keys::matching(&percent_decode(word)?)?, usage)?;
                    after
                }
                "--table" => set_option_once(&mut table, (), usage).map(|()| after)?,
                "--kept" => set_option_once(&mut kept, (), usage).map(|()| after)?,
                "--deletions" => set_option_once(&mut deletions, (), usage).map(|()| after)?,
                "--order" => take_millis(after, &mut order, usage)?,
                "--ack-timeout" => take_millis(after, &mut ack_timeout, usage)?,
                "--max-deliveries" => take_number(after, &mut max_deliveries, usage)?,
                "--max-in-flight" => take_number(after, &mut max_in_flight, usage)?,
                "--limit" => take_number(after, &mut limit, usage)?,
                _ => return Err(usage),
            };
        }
        let group = match group {
            Some(group) => Some(Membership {
                group,
                ack_timeout: ack_timeout.map(Duration::from_millis),
                max_deliveries: max_deliveries.map(|count| u32::try_from(count).unwrap_or(u32::MAX)),
                max_in_flight: max_in_flight.map(|count| u32::try_from(count).unwrap_or(u32::MAX)),
                limit,
            }),
            None if ack_timeout
                .or(max_deliveries)
                .or(max_in_flight)
                .or(limit)
                .is_some() =>
            {
                return Err(OPTIONS_NEED_GROUP);
            }
            None => None,
        };
        let command = Self {
            pattern,
            start: start.unwrap_or_default(),
            group,
            order: order.map(Duration::from_millis),
            table: table.is_some(),
            kept: kept.is_some(),
            keys,
            deletions: deletions.is_some(),
        };
        command.check().map(|()| command)
    }

    /// Checks every argument, and refuses arguments that must not be combined.
    fn check(&self) -> Result<(), LineError> {
        check_pattern(self.pattern)?;
        if let Some(order) = self.order
            && !(1..=MAX_ORDER_MS).contains(&order.as_millis())
        {
            return Err(BAD_ORDER);
        }
        let is_one_topic = Pattern::new(self.pattern).is_ok_and(|pattern| pattern.is_literal());
        let fits_table = is_one_topic
            && self.group.is_none()
            && self.order.is_none()
            && matches!(self.start, SubscribeStart::New | SubscribeStart::From(_));
        self.keys.iter().try_for_each(|keys| keys.check(self))?;
        if self.deletions && is_one_topic {
            return Err(BAD_DELETIONS);
        }
        if self.kept && (is_one_topic || !matches!(self.start, SubscribeStart::After(_))) {
            return Err(BAD_KEPT);
        }
        if self.table && !fits_table {
            return Err(BAD_TABLE);
        }
        if !is_one_topic && (self.group.is_some() || matches!(self.start, SubscribeStart::From(_))) {
            return Err(NEEDS_SINGLE_TOPIC);
        }
        let Some(member) = &self.group else { return Ok(()) };
        check_group(member.group)?;
        if self.order.is_some() || matches!(self.start, SubscribeStart::After(_)) {
            return Err(GROUP_WITH_ORDER);
        }
        let in_range = |found: Option<u64>, range: &std::ops::RangeInclusive<u64>, error| match found {
            Some(found) if !range.contains(&found) => Err(error),
            _ => Ok(()),
        };
        let ack_timeout = member
            .ack_timeout
            .map(|timeout| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        in_range(ack_timeout, &ACK_TIMEOUT_MS, BAD_ACK_TIMEOUT)?;
        in_range(
            member.max_deliveries.map(u64::from),
            &MAX_DELIVERIES,
            BAD_DELIVERIES,
        )?;
        in_range(
            member.max_in_flight.map(u64::from),
            &(1..=u64::from(MAX_IN_FLIGHT)),
            BAD_IN_FLIGHT,
        )?;
        in_range(member.limit, &(1..=u64::MAX), BAD_LIMIT)
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        self.check()?;
        push_words(out, &["SUBSCRIBE", self.pattern]);
        if self.table {
            push_words(out, &["", "--table"]);
        }
        self.start.write(out);
        if self.kept {
            push_words(out, &["", "--kept"]);
        }
        if let Some(order) = self.order {
            push_option(out, "order", order.as_millis());
        }
        if let Some(member) = &self.group {
            push_option(out, "group", member.group);
            if let Some(timeout) = member.ack_timeout {
                push_option(out, "ack-timeout", timeout.as_millis());
            }
            if let Some(count) = member.max_deliveries {
                push_option(out, "max-deliveries", count);
            }
            if let Some(count) = member.max_in_flight {
                push_option(out, "max-in-flight", count);
            }
            if let Some(count) = member.limit {
                push_option(out, "limit", count);
            }
        }
        match &self.keys {
            None => {}
            Some(Keys::One(key)) => push_encoded_option(out, "key", key),
            Some(Keys::Matching(pattern)) => push_encoded_option(out, "keys", pattern.as_str()),
        }
        if self.deletions {
            push_words(out, &["", "--deletions"]);
        }
        Ok(())
    }
}
