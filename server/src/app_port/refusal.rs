//! The protocol's codes for a refused command, a closed socket and an ended subscription.
//!
//! The SDKs act on the numbers. The texts are for the application's developer, and reveal no details of the cluster.

use std::borrow::Cow;

use wiber_client::witness::NOT_CURRENT;
use wiber_feeds::LostAccess;
use wiber_protocol::{
    chat::{calls::Unfit, data::InvalidData},
    line::LineError,
};

use crate::app_figures::Cause;

/// Codes from this value on close the socket. An SDK reconnects if the close code is below 3500.
const FIRST_CLOSE_CODE: u16 = 3000;
pub(super) const NOT_AVAILABLE_CODE: u16 = 108;

/// An error in the answer to a command, or the reason to close a socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub code: u16,
    /// The cause under which the metrics count this refusal. `None` for a routine refusal, which is not counted.
    pub cause: Option<Cause>,
    /// At most 123 bytes if it closes the socket (RFC 6455, section 5.5).
    pub text: Cow<'static, str>,
}

impl From<InvalidData> for Refusal {
    fn from(error: InvalidData) -> Self {
        Self::bad_request(&error.to_string())
    }
}

impl From<Unfit> for Refusal {
    fn from(unfit: Unfit) -> Self {
        match unfit {
            Unfit::Arguments(reason) => Self::bad_request(&reason),
            Unfit::Denied => Self::DENIED,
            Unfit::Unsorted => Self::UNSORTED_CONVERSATION,
        }
    }
}

impl From<LineError> for Refusal {
    fn from(error: LineError) -> Self {
        Self::bad_request(&error.reason())
    }
}

impl Refusal {
    pub(super) const UNAVAILABLE: Self =
        Self::new(100, Cause::Unavailable, "the cluster does not answer: try again");
    pub(super) const OVERLOADED: Self = Self::new(
        100,
        Cause::Unavailable,
        "the cluster is overloaded: try again later",
    );
    pub(super) const OUTCOME_UNKNOWN: Self = Self::new(
        100,
        Cause::Unavailable,
        "the message may have been stored: send it again with the same id",
    );
    pub(super) const DISK_FULL: Self = Self::new(
        100,
        Cause::Disk,
        "the cluster is short of disk space: try again later",
    );
    pub(super) const NO_MEMORY: Self = Self::new(
        100,
        Cause::Memory,
        "the cluster is short of memory: try again later",
    );
    pub(super) const TOO_MANY_TOPICS: Self = Self::new(
        100,
        Cause::Topics,
        "the cluster has no room for a new channel: try again later",
    );
    pub(super) const CLUSTER_LIMIT: Self = Self::new(
        100,
        Cause::Unavailable,
        "the cluster has reached a limit: try again later",
    );
    pub(super) const CHECK_FAILED: Self = Self::new(
        100,
        Cause::CheckFailed,
        "the application cannot check this now: try again later",
    );
    /// Not the code 109, after which an SDK would fetch a new token that is just as early.
    pub(super) const EARLY_TOKEN: Self = Self::new(
        100,
        Cause::InvalidToken,
        "the token's `iat` or `nbf` is in the future: try again later",
    );
    pub(super) const LATE_REFRESH: Self = Self::uncounted(100, "the subscription has ended: subscribe again");
    pub(super) const NOT_CONNECTED: Self = Self::new(100, Cause::BadRequest, "send `connect` first");
    pub(super) const DENIED: Self = Self::new(103, Cause::Permission, "permission denied");
    pub(super) const UNSORTED_CONVERSATION: Self = Self::new(
        103,
        Cause::Permission,
        "permission denied: the two names of a conversation are sorted and percent-encoded",
    );
    pub(super) const CALL_NOT_CLAIMED: Self = Self::new(
        103,
        Cause::Permission,
        "permission denied: the token's claim `calls` does not name this call",
    );
    pub(super) const ALREADY_SUBSCRIBED: Self = Self::new(105, Cause::BadRequest, "already subscribed");
    pub(super) const ALREADY_CLAIMED: Self = Self::new(
        105,
        Cause::BadRequest,
        "already subscribed by the claim `channels`",
    );
    pub(super) const EXPIRED_TOKEN: Self = Self::new(109, Cause::ExpiredToken, "token expired");
    /// An SDK sends its last subscription token again after a reconnect. The code makes it fetch a new one.
    pub(super) const OUTDATED_TOKEN: Self = Self::new(
        109,
        Cause::ExpiredToken,
        "token expired: it is for another connection, or from before a removal",
    );
    pub(super) const UNRECOVERABLE: Self = Self::uncounted(112, "unrecoverable position");
    pub(super) const LOST_POSITION: Self = Self::uncounted(
        112,
        "unrecoverable position: the offset is deleted, past the end or of another epoch; load the newest history",
    );
    pub(super) const CANNOT_TELL: Self = Self::uncounted(
        112,
        "unrecoverable position: the messages after `seen` are deleted; load the history, and send the message \
         with its `offset` if it is missing",
    );

    pub(super) const SHUTDOWN: Self = Self::uncounted(3001, "shutdown");
    pub(super) const NOT_CURRENT: Self = Self::new(3004, Cause::Unavailable, NOT_CURRENT);
    pub(super) const EXPIRED: Self = Self::new(3005, Cause::ExpiredToken, "connection expired");
    pub(super) const SLOW_CLIENT: Self = Self::new(3008, Cause::Slow, "slow");
    pub(super) const RECONNECT: Self = Self::uncounted(3010, "insufficient state");
    pub(super) const NO_PONG: Self = Self::uncounted(3012, "no pong");
    /// The close code for a user with too many sockets. This code lets the client reconnect, which can succeed if some
    /// of the counted sockets are already dead. The protocol's own code 3504 is not used, because it stops the client
    /// from ever reconnecting.
    pub(super) const TOO_MANY_SOCKETS: Self =
        Self::new(3013, Cause::Sockets, "this user has too many sockets: close one");
    pub(super) const TOO_MANY_UNAUTHENTICATED: Self = Self::new(
        3013,
        Cause::Connections,
        "too many sockets have sent no token yet",
    );
    pub(super) const BAD_FRAME: Self = Self::new(
        3501,
        Cause::BadRequest,
        "bad request: this is no command of the protocol",
    );
    pub(super) const SECOND_CONNECT: Self =
        Self::new(3501, Cause::BadRequest, "bad request: send `connect` only once");
    /// Not the protocol's 3502, after which an SDK never connects again. A slow link or a slow backend can be the cause.
    pub(super) const TOKEN_TIMEOUT: Self =
        Self::new(3012, Cause::InvalidToken, "stale: no valid token in time");
    pub(super) const USER_REMOVED: Self = Self::new(3503, Cause::RemovedUser, "this user was removed");
    pub(super) const MALFORMED_FRAME: Self =
        Self::new(1002, Cause::BadRequest, "the frame violates RFC 6455");
    pub(super) const NOT_UTF8: Self = Self::new(1007, Cause::BadRequest, "a text message must be UTF-8");
    pub(super) const LARGE_COMMAND: Self = Self::new(1009, Cause::Size, "the command is too large");

    const fn new(code: u16, cause: Cause, text: &'static str) -> Self {
        Self {
            code,
            cause: Some(cause),
            text: Cow::Borrowed(text),
        }
    }

    pub(super) const fn uncounted(code: u16, text: &'static str) -> Self {
        Self {
            code,
            cause: None,
            text: Cow::Borrowed(text),
        }
    }

    fn with_detail(code: u16, cause: Cause, kind: &str, detail: &str) -> Self {
        Self {
            code,
            cause: Some(cause),
            text: format!("{kind}: {detail}").into(),
        }
    }

    pub(super) fn by_check(cause: Cause, reason: String) -> Self {
        Self {
            code: 403,
            cause: Some(cause),
            text: reason.into(),
        }
    }

    pub(super) fn over_limit(cause: Cause, detail: &str) -> Self {
        Self::with_detail(106, cause, "limit exceeded", detail)
    }

    pub(super) fn bad_request(detail: &str) -> Self {
        Self::with_detail(107, Cause::BadRequest, "bad request", detail)
    }

    pub(super) fn not_available(detail: &str) -> Self {
        Self::with_detail(NOT_AVAILABLE_CODE, Cause::BadRequest, "not available", detail)
    }

    pub(super) fn too_fast(cause: Cause, detail: &str) -> Self {
        Self::with_detail(111, cause, "too many requests", detail)
    }

    pub(super) fn invalid_token(detail: &'static str) -> Self {
        Self::with_detail(3500, Cause::InvalidToken, "invalid token", detail)
    }

    pub(super) fn closes_socket(&self) -> bool {
        self.code >= FIRST_CLOSE_CODE
    }

    /// An SDK repeats a command after a temporary error. After any other, it gives its connection or subscription up.
    pub(super) fn is_temporary(&self) -> bool {
        // The SDK for Java can subscribe twice, and would end the first subscription after a final 105.
        matches!(self.code, 100 | 111) || *self == Self::ALREADY_SUBSCRIBED
    }

    /// Makes this refusal affect only one subscription, instead of closing the whole socket. Used when only that
    /// subscription's token is wrong.
    pub(super) fn for_subscription(mut self) -> Self {
        if self.closes_socket() {
            self.code = Self::DENIED.code;
        }
        self
    }

    /// Makes this refusal temporary if it has the code `final_code`.
    pub(super) fn temporary_instead_of(mut self, final_code: u16) -> Self {
        if self.code == final_code {
            self.code = Self::UNAVAILABLE.code;
        }
        self
    }

    /// Turns a temporary error into a close code that makes an SDK reconnect.
    pub(super) fn for_connection(mut self) -> Self {
        self.code = match self.code {
            100 => 3004,
            111 => 3013,
            code => code,
        };
        self
    }
}

/// Why the gateway ends a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnsubscribeReason {
    /// The user has lost the permission to subscribe.
    Denied,
    /// The client must subscribe again. The answer to that command tells the client whether it has missed records.
    Resubscribe,
    /// The subscription's token has expired.
    Expired,
}

impl From<LostAccess> for UnsubscribeReason {
    fn from(cause: LostAccess) -> Self {
        match cause {
            LostAccess::Denied => Self::Denied,
            LostAccess::Unknown => Self::Resubscribe,
        }
    }
}

impl UnsubscribeReason {
    pub(super) fn code_and_reason(self) -> (u32, &'static str) {
        match self {
            Self::Denied => (2000, "permission denied"),
            Self::Resubscribe => (2500, "insufficient state"),
            Self::Expired => (2501, "subscription expired"),
        }
    }
}
