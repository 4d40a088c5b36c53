//! The user of one socket.

use std::sync::Arc;

use parking_lot::RwLock;
use tokio::time::Instant;

use super::{
    limits::{Account, RefusingRateLimit},
    refusal::Refusal,
    rights::{Right, Rights},
    token::Claims,
};
use crate::{connections::Connection, people::SocketIdentity};

pub(super) struct User {
    pub who: Arc<SocketIdentity>,
    pub account: Arc<Account>,
    pub rights: RwLock<Rights>,
    /// Records that are read for the user count towards this connection's memory budget.
    pub connection: Arc<Connection>,
}

impl User {
    /// Returns a user without rights.
    pub(super) fn new(claims: &Claims, account: Arc<Account>, connection: Arc<Connection>) -> Self {
        let who = SocketIdentity {
            user: claims.sub.clone(),
            client: format!("{:032x}", rand::random::<u128>()),
            info: claims.info(),
        };
        Self {
            who: who.into(),
            account,
            rights: RwLock::default(),
            connection,
        }
    }

    /// Replaces the user's rights from the previous connection token with the rights in `claims`.
    pub(super) fn apply_claims(&self, claims: Claims) {
        let mut rights = self.rights.write();
        rights.has_conversations = claims.conversations.unwrap_or(true);
        rights.caps = claims.caps.unwrap_or_default();
        rights.claimed = claims.channels.unwrap_or_default();
    }

    pub(super) fn name(&self) -> &str {
        &self.who.user
    }

    pub(super) fn may(&self, right: Right, channel: &str) -> bool {
        self.rights.read().permits(self.name(), right, channel)
    }

    /// Counts one request against a rate limit, or refuses it if the limit is reached.
    pub(super) fn try_consume(&self, rate: RefusingRateLimit) -> Result<(), Refusal> {
        self.account.try_consume(rate, Instant::now())
    }
}
