//! The reasons why the access control refuses a request.

use axum::http::{HeaderName, StatusCode};
use wiber_api::role::UserRole;

/// Why a request is refused. The text is a sentence for the user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Denied {
    #[error(
        "This request needs a token: log in, or send `Authorization: Bearer <token>`. \
         `wiber-gateway --show-tokens` prints the tokens."
    )]
    NoToken,
    #[error("This token is not valid. It may be incomplete, or it was replaced, or its session has ended.")]
    InvalidToken,
    #[error(
        "This ticket is not valid here. Use it with the topic and the `key` or `keys` that it was made for, or get a \
         new one: a ticket expires after an hour."
    )]
    InvalidTicket,
    #[error("A ticket only reads, with the parameters {}. Anything else needs a token.", .0.join(", "))]
    BeyondTicket(&'static [&'static str]),
    #[error("The role {} may not do this. Use a token of the role {}.", role.name(), needed.name())]
    Role { role: UserRole, needed: UserRole },
    #[error("The request has no Host header.")]
    NoHost,
    #[error("`{0}` is not a host name of this gateway.")]
    InvalidHost(String),
    #[error(
        "`{0}` is not a host name of this gateway that works without a token; use `localhost` or a token."
    )]
    ForeignHost(String),
    #[error("`{0}` is not a host name of this gateway; use {1}. A proxy must pass on the Host header.")]
    NotPublicHost(String, String),
    #[error(
        "Pages of `{0}` may not change anything here or open a WebSocket. If this is the address of your \
         proxy, start the gateway with it as --public-url. If it is your web app or its development server, add \
         `--allow-origin {0}` and send a token."
    )]
    ForeignOrigin(String),
    #[error("Pages of other sites may not send this request. `--allow-origin` permits one.")]
    ForeignSite,
    #[error("The header {0} occurs twice.")]
    RepeatedHeader(HeaderName),
    #[error("The header {0} is not ASCII.")]
    BinaryHeader(HeaderName),
}

impl Denied {
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::NoToken | Self::InvalidToken | Self::InvalidTicket => StatusCode::UNAUTHORIZED,
            _ => StatusCode::FORBIDDEN,
        }
    }
}

/// Fails if `role` is lower than `needed`.
pub(super) fn require_role(role: UserRole, needed: UserRole) -> Result<(), Denied> {
    (role >= needed)
        .then_some(())
        .ok_or(Denied::Role { role, needed })
}
