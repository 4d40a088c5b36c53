//! Reads the answers of nodes of 0.5.0, which give a call's outcome as a line of the line protocol.

use wiber_protocol::{
    chat::requests::{Cause, Failure, Response, Stored},
    denial,
    line::Reply,
    revocation::REVOKED_REASON,
};

use crate::refusal::is_from_old_node;

pub(crate) fn response_of_line(line: String) -> Response {
    let cause = match Reply::parse(&line) {
        Some(Reply::Published {
            offset: Some(offset),
            logical_time: Some(logical_time),
            ..
        }) => {
            return Response::Stored(Stored::new(offset, logical_time));
        }
        Some(Reply::Duplicate { offset, .. }) => return Response::Stored(Stored::duplicate(offset)),
        Some(Reply::Delayed { .. }) => return Response::Stored(Stored::duplicate(None)),
        _ if is_from_old_node(&line) => Cause::Unsupported,
        _ if line.ends_with(REVOKED_REASON) => Cause::Revoked,
        Some(Reply::NotLeader | Reply::Unavailable { .. } | Reply::Redirect { .. }) => Cause::Unavailable,
        Some(Reply::IdConflict { .. }) => Cause::IdConflict,
        Some(Reply::IdExpired { .. }) => Cause::IdExpired,
        Some(Reply::TooManyTopics { max }) => Cause::TooManyTopics { max },
        Some(Reply::TopicFull { .. }) => Cause::TopicFull,
        Some(Reply::TooManyTracked { .. }) => Cause::ClusterLimit,
        Some(Reply::Refused { text }) => cause_of_refusal(text),
        // An unexpected answer does not tell whether the call took effect.
        _ => Cause::Unconfirmed,
    };
    Response::Failed(Failure { cause, line })
}

fn cause_of_refusal(text: &str) -> Cause {
    match text.split_once(' ').unwrap_or_default() {
        _ if denial::is_of_command(text) => Cause::Forbidden,
        _ if denial::is_of_connection(text) => Cause::Unauthorized,
        ("cannot_read", _) => Cause::Unavailable,
        ("too_large", size) if let Ok(max_bytes) = size.parse() => Cause::TooLarge { max_bytes },
        ("not_stored", reason) if reason.contains("disk is full") => Cause::DiskFull,
        ("not_stored", reason) if reason.contains("raise limits.") => Cause::ClusterLimit,
        ("memory", _) => Cause::NoMemory,
        _ => Cause::Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_of_0_5_0_get_their_causes() {
        for stored in [Stored::new(7, 9), Stored::duplicate(Some(7))] {
            assert_eq!(response_of_line(stored.line("m-1")), Response::Stored(stored));
        }
        let cases = [
            ("ERR unknown", Cause::Unsupported),
            ("ERR not_leader", Cause::Unavailable),
            ("ERR cannot_read a damaged file", Cause::Unavailable),
            ("ERR timeout_waiting_commit", Cause::Unconfirmed),
            ("ERR too_large 64", Cause::TooLarge { max_bytes: 64 }),
            ("ERR forbidden: ada may not publish", Cause::Forbidden),
            ("ERR not_stored the leader's disk is full", Cause::DiskFull),
        ];
        for (line, cause) in cases {
            assert_eq!(
                response_of_line(line.to_owned()),
                Response::Failed(Failure {
                    cause,
                    line: line.to_owned()
                })
            );
        }
    }
}
