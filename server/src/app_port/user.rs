//! The user of one socket.

use std::sync::Arc;

use parking_lot::RwLock;
use tokio::time::Instant;
use wiber_protocol::chat::rooms::Access;

use super::{
    limits::{Account, RefusingRateLimit},
    refusal::Refusal,
    rights::{Right, Rights},
    token::Claims,
};
use crate::{connections::Connection, people::SocketIdentity};

pub(super) struct User {
    name: String,
    who: RwLock<Arc<SocketIdentity>>,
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
            name: claims.sub.clone(),
            who: RwLock::new(who.into()),
            account,
            rights: RwLock::default(),
            connection,
        }
    }

    /// Replaces the rights and the `info` of the previous connection token with those in `claims`.
    pub(super) fn apply_claims(&self, claims: Claims) {
        Arc::make_mut(&mut self.who.write()).info = claims.info();
        let mut rights = self.rights.write();
        rights.calls = claims.calls();
        rights.has_conversations = claims.conversations.unwrap_or(true);
        rights.set_caps(&self.name, claims.caps.unwrap_or_default());
        rights.claimed = claims.channels.unwrap_or_default();
    }

    pub(super) fn who(&self) -> Arc<SocketIdentity> {
        self.who.read().clone()
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn may(&self, right: Right, channel: &str) -> bool {
        self.rights.read().permits(self.name(), right, channel)
    }

    /// Returns whether the user has a right in a channel with this `access`. Blocks are left out of account.
    pub(super) fn may_with(&self, access: Access, right: Right, channel: &str) -> bool {
        match access {
            Access::ByToken { .. } => self.may(right, channel),
            _ => access.permits(right, false),
        }
    }

    /// Counts one request against a rate limit, or refuses it if the limit is reached.
    pub(super) fn try_consume(&self, rate: RefusingRateLimit) -> Result<(), Refusal> {
        self.account.try_consume(rate, Instant::now())
    }
}
