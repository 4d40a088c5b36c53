//! Parses what a member sends over its WebSocket.

use std::{ops::RangeInclusive, time::Duration};

use serde_json::Value;
use wiber_client::{DeferScope, JobFailure, JobValue, Publish};
use wiber_protocol::{
    line::check_name,
    work::{MAX_DELAY_MS, receipt_offset},
};

use super::running::AffectedRecords;
use crate::{
    batch_message::BatchMessage,
    request::{ApiError, Params, from_params},
    worker,
};

/// How a command identifies its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// The newest delivery of this offset on the socket.
    Offset(u64),
    Receipt(String),
}

/// A member's response to a delivered record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// An acknowledgement. It can carry messages to publish, and the job's result.
    Finish(Option<Vec<Publish>>, Option<JobValue>),
    Nack(JobFailure),
    Defer(Duration, DeferScope),
    Extend,
    Reject(JobFailure),
}

/// A valid command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MemberCommand {
    /// `Ack` and `Nack` identify records by offset. They need no receipt, so they work in every log format.
    Ack {
        first: u64,
        last: u64,
    },
    Nack {
        offset: u64,
    },
    Answer(Target, Answer),
    /// Asks for no further records.
    Drain,
}

/// The keys of a JSON message.
#[derive(Debug)]
struct MemberMessage {
    ack: Option<Target>,
    /// If set, acknowledges every offset from `ack` to `through`, inclusive.
    through: Option<u64>,
    nack: Option<Target>,
    defer: Option<Target>,
    scope: Option<DeferScope>,
    extend: Option<Target>,
    reject: Option<Target>,
    messages: Option<Vec<BatchMessage>>,
    delay_ms: Option<u64>,
    error: Option<String>,
    drain: bool,
    error_kind: Option<String>,
    join: Option<String>,
    result: Option<String>,
    result_base64: Option<Vec<u8>>,
    result_type: Option<String>,
}

const TARGET_DESCRIPTION: &str = "an offset or a receipt";

fn parse_target(value: &Value) -> Option<Target> {
    match value {
        // Refuse a number in quotes, so that an offset is never mistaken for a receipt.
        Value::String(text) if text.parse::<u64>().is_ok() => None,
        Value::String(receipt) => Some(Target::Receipt(receipt.clone())),
        other => other.as_u64().map(Target::Offset),
    }
}

from_params!(MemberMessage {
    ack: parsed(TARGET_DESCRIPTION, parse_target),
    through: number(),
    nack: parsed(TARGET_DESCRIPTION, parse_target),
    defer: parsed(TARGET_DESCRIPTION, parse_target),
    scope: defer_scope(),
    extend: parsed(TARGET_DESCRIPTION, parse_target),
    reject: parsed(TARGET_DESCRIPTION, parse_target),
    messages: optional_objects(),
    delay_ms: number_in(0..=MAX_DELAY_MS),
    error: text(),
    drain: flag(),
    error_kind: text(),
    join: checked(check_name),
    result: text(),
    result_base64: base64(),
    result_type: checked(check_name),
});

impl MemberCommand {
    pub(super) fn affected_records(&self) -> AffectedRecords {
        AffectedRecords {
            offsets: self.offsets(),
            is_plain_ack: matches!(self, Self::Ack { .. }),
        }
    }

    /// Returns the offsets of the records that the command concerns. The offset 0 never refers to a record.
    fn offsets(&self) -> RangeInclusive<u64> {
        let offset = match self {
            Self::Ack { first, last } => return *first..=*last,
            Self::Drain => return 0..=u64::MAX,
            Self::Nack { offset } | Self::Answer(Target::Offset(offset), _) => *offset,
            Self::Answer(Target::Receipt(receipt), _) => receipt_offset(receipt).unwrap_or(0),
        };
        offset..=offset
    }

    pub(super) fn parse(text: &[u8]) -> Result<Self, ApiError> {
        let MemberMessage {
            ack,
            through,
            nack,
            defer,
            scope,
            extend,
            reject,
            messages,
            delay_ms,
            error,
            drain,
            error_kind,
            join,
            result,
            result_base64,
            result_type,
        } = Params::read_json(text)?;
        let value = worker::parse_job_result(result, result_base64, result_type)?;
        if value.is_some() && (ack.is_none() || through.is_some()) {
            return Err(ApiError::invalid("A result needs `ack`, without `through`."));
        }
        if join.is_some() && nack.is_none() && reject.is_none() {
            return Err(ApiError::invalid("`join` needs `nack` or `reject`."));
        }
        let error = error.or_else(|| error_kind.clone());
        let failure = |error| worker::parse_job_failure(error, error_kind.as_deref(), join.as_deref());
        if defer.is_some() || scope.is_some() {
            return match (
                defer,
                delay_ms,
                [ack, nack, extend, reject],
                (through, messages, error, drain),
            ) {
                (Some(target), Some(ms), [None, None, None, None], (None, None, None, false)) => {
                    Ok(Self::Answer(
                        target,
                        Answer::Defer(Duration::from_millis(ms), scope.unwrap_or_default()),
                    ))
                }
                _ => Err(ApiError::invalid(
                    "Expected `defer` with `delay_ms`, and perhaps `scope`.",
                )),
            };
        }
        let results = messages.map(|all| all.into_iter().map(BatchMessage::into_publish).collect());
        if drain {
            let is_alone = [ack, nack, extend, reject].iter().all(Option::is_none);
            return is_alone
                .then_some(Self::Drain)
                .ok_or_else(|| ApiError::invalid("`drain` needs a frame of its own."));
        }
        Ok(
            match ([ack, nack, extend, reject], through, results, delay_ms, error) {
                ([Some(Target::Offset(first)), None, None, None], through, None, None, None)
                    if value.is_none() =>
                {
                    Self::Ack {
                        first,
                        last: through.unwrap_or(first),
                    }
                }
                ([None, Some(Target::Offset(offset)), None, None], None, None, None, None) => {
                    Self::Nack { offset }
                }
                ([Some(target), None, None, None], None, results, None, None) => {
                    Self::Answer(target, Answer::Finish(results, value))
                }
                ([None, Some(target), None, None], None, None, delay_ms, error) => Self::Answer(
                    target,
                    Answer::Nack(failure(error).delay(delay_ms.map(Duration::from_millis))),
                ),
                ([None, None, Some(target), None], None, None, None, None) => {
                    Self::Answer(target, Answer::Extend)
                }
                ([None, None, None, Some(target)], None, None, None, error) => {
                    Self::Answer(target, Answer::Reject(failure(error)))
                }
                _ => {
                    return Err(ApiError::invalid(
                        "Expected one of `ack` (with `through` or `messages`), `nack` (with `delay_ms` and `error`), `defer`, `extend`, \
                     `reject` (with `error`) and `drain`.",
                    ));
                }
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_one_answer_and_nothing_else() {
        let parse = |text: &str| MemberCommand::parse(text.as_bytes()).ok();
        assert_eq!(
            parse(r#"{"ack":3}"#),
            Some(MemberCommand::Ack { first: 3, last: 3 })
        );
        assert_eq!(
            parse(r#"{"ack":3,"through":5}"#),
            Some(MemberCommand::Ack { first: 3, last: 5 })
        );
        assert_eq!(parse(r#"{"nack":3}"#), Some(MemberCommand::Nack { offset: 3 }));
        assert_eq!(
            parse(r#"{"extend":"r"}"#),
            Some(MemberCommand::Answer(
                Target::Receipt("r".to_owned()),
                Answer::Extend
            ))
        );
        for text in [
            "",
            "hello",
            "{}",
            r#"{"ack":3,"nack":3}"#,
            r#"{"ack":3,"drain":true}"#,
            r#"{"drain":false}"#,
            r#"{"nack":3,"through":4}"#,
            r#"{"through":4}"#,
            r#"{"nack":3,"result":"x"}"#,
            r#"{"ack":3,"error_kind":"x"}"#,
            r#"{"defer":3}"#,
            r#"{"defer":3,"delay_ms":1,"ack":4}"#,
            r#"{"nack":3,"delay_ms":1,"scope":"job"}"#,
            r#"{"ack":-1}"#,
            r#"{"ack":"3"}"#,
            r#"{"ack":3,"why":1}"#,
            r#"{"ack":"r","through":4}"#,
            r#"{"reject":3,"delay_ms":1}"#,
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
