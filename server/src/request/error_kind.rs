//! The error statuses of the HTTP API, with their default `code` and their meaning.

/// An error status.
#[derive(Clone, Copy)]
pub(crate) struct ErrorKind {
    pub(crate) status: u16,
    /// The `code` of an error that has no more specific one.
    pub(crate) code: &'static str,
    pub(crate) meaning: &'static str,
}

const fn kind(status: u16, code: &'static str, meaning: &'static str) -> ErrorKind {
    ErrorKind {
        status,
        code,
        meaning,
    }
}

impl ErrorKind {
    pub(crate) const ALL: [Self; 13] = [
        kind(
            400,
            "bad_request",
            "The request is incomplete, or the node's state does not allow the action.",
        ),
        kind(401, "unauthorized", "The token is missing or wrong."),
        kind(
            403,
            "forbidden",
            "The request is not allowed for this role, site or node. If the sender of a message is blocked or may not write in the room, the code is `not_permitted`.",
        ),
        kind(
            404,
            "not_found",
            "Unknown path or node. More specific codes are `no_such_group`, `no_topic`, `no_queue`, `no_job`, `no_join`, `no_schedule`, `no_result`, `no_value`, `no_dead_letter`, `not_delayed`, `not_a_room` and `no_such_message`.",
        ),
        kind(405, "method_not_allowed", "The path does not accept this method."),
        kind(
            409,
            "conflict",
            "The request contradicts the cluster's state. More specific codes are `id_conflict`, `id_expired`, `unknown_seen`, \
             `offset_mismatch`, `key_mismatch`, `already_stored`, `topic_exists`, `delete_denied`, `other_reader`, `not_delivered`, \
             `receipt_expired`, `cancelled`, `job_dead`, `job_cancelled`, `job_lost`, `step_refused`, `other_children`, `signal_refused`, `too_many_cancelled`, `too_many_marks`, `not_marked`, \
             `cannot_be_room`, `too_many_participants`, `too_many_rooms`, `too_many_blocks`, `too_many_rows` and `not_stored`.",
        ),
        kind(410, "offset_out_of_range", "This offset was deleted."),
        kind(413, "too_large", "The message or the request is too large."),
        kind(422, "invalid", "A parameter or the body is invalid."),
        kind(
            431,
            "too_large",
            "The URL and the headers have more than 32 KiB together, or there are more than 100 headers.",
        ),
        kind(
            503,
            "unavailable",
            "The cluster does not answer, or too many connections are open. If a node is too old for the request, the code is `needs_upgrade`.",
        ),
        kind(
            504,
            "outcome_unknown",
            "The change may or may not have been made. If a request got no reply, the code is `no_reply`. If a job's result did not come in time, it is `result_timeout`.",
        ),
        kind(
            507,
            "topic_full",
            "The topic is full. At a limit of the cluster, the code is `too_many_topics`, `too_many_groups`, `too_many_tracked`, \
             `too_many_delayed`, `too_many_schedules` or `run_refused`. While a node is short of memory, it is `memory`.",
        ),
    ];

    pub(crate) fn from_status(status: u16) -> Self {
        let known = Self::ALL.into_iter().find(|kind| kind.status == status);
        known.unwrap_or(match status {
            ..500 => kind(status, "bad_request", "The request cannot be served."),
            _ => kind(status, "internal", "The gateway failed."),
        })
    }
}

/// A response extension that carries a specific error `code`. It overrides the default code of the response's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ErrorCode(pub(crate) &'static str);
