//! Tracks the position of a subscription, and rejects records that arrive out of order.

use std::fmt;

use wiber_protocol::line::{RecordDetails, SubscribeStart};

use crate::connection_error::ConnectionError;

/// The position of a subscription. It only moves forward, until a [`crate::Restart`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// No node has answered yet. `start` is the start position that the caller requested.
    Asked { start: SubscribeStart, is_topic: bool },
    /// The next offset of a subscription to one topic.
    Offset(u64),
    /// The Lamport time of the last record of a subscription to a pattern.
    After(u64),
}

impl Position {
    pub(super) fn new(is_topic: bool, start: SubscribeStart) -> Self {
        match start {
            SubscribeStart::From(offset) => Self::Offset(offset.max(1)),
            SubscribeStart::After(logical_time) if !is_topic => Self::After(logical_time),
            start => Self::Asked { start, is_topic },
        }
    }

    /// Returns the offset or the Lamport time.
    pub(super) fn offset_or_time(self) -> Option<u64> {
        match self {
            Self::Asked { .. } => None,
            Self::Offset(number) | Self::After(number) => Some(number),
        }
    }

    /// Returns the start position for the next `SUBSCRIBE` command.
    pub(super) fn start(self) -> SubscribeStart {
        match self {
            Self::Asked { start, .. } => start,
            Self::Offset(next) => SubscribeStart::From(next),
            Self::After(logical_time) => SubscribeStart::After(logical_time),
        }
    }

    /// Sets the position to the start that a node reports. If the position is already known, returns an error unless
    /// the node reports the same position.
    pub(super) fn accept_start(&mut self, node: Self) -> Result<(), ConnectionError> {
        match (*self, node) {
            (Self::Asked { is_topic: true, .. }, Self::Offset(_))
            | (Self::Asked { is_topic: false, .. }, Self::After(_)) => *self = node,
            (expected, node) if expected == node => {}
            (expected, node) => {
                return Err(ConnectionError::Unexpected(format!(
                    "starts at {node} instead of {expected}"
                )));
            }
        }
        Ok(())
    }

    /// Moves the position to `start`, because retention has deleted the records before it. Returns the old position, or
    /// `None` if no node had reported one yet.
    pub(super) fn skip_to(&mut self, start: u64) -> Result<Option<u64>, ConnectionError> {
        let (here, next) = match *self {
            Self::Asked { is_topic: true, .. } => (None, Self::Offset(start)),
            Self::Asked { is_topic: false, .. } => (None, Self::After(start)),
            Self::Offset(next) => (Some(next), Self::Offset(start)),
            Self::After(logical_time) => (Some(logical_time), Self::After(start)),
        };
        if here.is_some_and(|here| start <= here) {
            return Err(ConnectionError::Unexpected(format!(
                "skipped from {self} back to {start}"
            )));
        }
        *self = next;
        Ok(here)
    }

    /// Moves the position past `end`, the last offset of the key-value table that the subscription receives first. The
    /// received records might not reach `end`, because the node can omit the last ones.
    pub(super) fn advance_past_table(&mut self, end: u64) {
        if let Self::Offset(next) = self {
            *next = end.saturating_add(1).max(*next);
        }
    }

    /// Moves the position past `record`. Returns an error if the record lies before the position. Offsets may be
    /// missing, because nodes skip replaced, purged and expired records.
    pub(super) fn accept(&mut self, record: &RecordDetails) -> Result<(), ConnectionError> {
        match self {
            Self::Offset(next) if record.offset >= *next => *next = record.offset.saturating_add(1),
            Self::After(last) if record.logical_time > *last => *last = record.logical_time,
            expected => {
                let RecordDetails {
                    offset,
                    logical_time,
                    topic,
                    ..
                } = record;
                return Err(ConnectionError::Unexpected(format!(
                    "sent offset {offset} of `{topic}` (Lamport {logical_time}) instead of {expected}"
                )));
            }
        }
        Ok(())
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Asked { start, .. } => write!(f, "{start:?}"),
            Self::Offset(next) => write!(f, "offset {next}"),
            Self::After(logical_time) => write!(f, "a Lamport time above {logical_time}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(offset: u64, logical_time: u64) -> RecordDetails {
        RecordDetails {
            offset,
            logical_time,
            ..RecordDetails::default()
        }
    }

    #[test]
    fn a_topic_continues_at_the_next_offset_and_a_pattern_after_the_last_lamport_time() {
        let mut topic = Position::new(true, SubscribeStart::Since(5));
        assert_eq!(topic.start(), SubscribeStart::Since(5));
        assert!(topic.accept_start(Position::After(7)).is_err());
        topic.accept_start(Position::Offset(3)).unwrap();
        assert!(topic.accept(&record(2, 9)).is_err());
        topic.accept(&record(3, 9)).unwrap();
        assert_eq!(topic.start(), SubscribeStart::From(4));
        assert!(topic.accept_start(Position::Offset(5)).is_err());
        let mut pattern = Position::new(false, SubscribeStart::New);
        pattern.accept_start(Position::After(7)).unwrap();
        assert!(pattern.accept(&record(1, 7)).is_err());
        pattern.accept(&record(1, 9)).unwrap();
        assert_eq!(pattern.start(), SubscribeStart::After(9));
        assert!(
            pattern.accept_start(Position::After(10)).is_err(),
            "an unreported gap"
        );
    }

    #[test]
    fn deleted_records_move_the_position_forward_and_never_back() {
        let mut topic = Position::new(true, SubscribeStart::From(0));
        assert_eq!(topic.skip_to(10).unwrap(), Some(1));
        assert!(topic.skip_to(10).is_err());
        assert_eq!(topic, Position::Offset(10));
        let mut pattern = Position::new(false, SubscribeStart::Since(5));
        assert_eq!(pattern.skip_to(10).unwrap(), None);
        assert_eq!(pattern, Position::After(10));
    }
}
