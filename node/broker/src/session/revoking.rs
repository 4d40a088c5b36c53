//! Names a session's connection, and revokes other connections of the same user ([`wiber_protocol::revocation`]).
//!
//! If a change is not answered, the client repeats the change at another node. Before that, the client revokes its old
//! connection, so that the first attempt cannot take effect later.

use wiber_protocol::{
    record::{Extras, Record},
    revocation::{ConnectionName, Revocation, Sender},
    rpc::PublishOutcome,
};
use wiber_state::mutant::{self, Mutant};

use super::{AccessError, Session};
use crate::{broker::Route, rights::TopicRight, write::PublishResult};

/// The reason why a revocation could not be confirmed. It is safe to retry the revocation.
#[derive(Debug, thiserror::Error)]
pub enum RevokeError {
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error("the leader's disk is full, or those of its followers: a lost connection was not revoked")]
    NoRoom,
    #[error("the revocation of a lost connection was not committed in time")]
    Unconfirmed,
}

impl Session {
    /// Names the connection, so that the client can later revoke it (make the cluster refuse its changes). Returns
    /// `false` and changes nothing if the connection already has a name.
    ///
    /// `opened_index` sets [`Sender::opened_index`], and defaults to this node's applied index. A client that omits it
    /// must wait for this request's reply before it sends a change.
    pub fn name_connection(&self, name: ConnectionName, opened_index: Option<u64>) -> bool {
        let applied_index = || self.broker.replica().map_or(0, |replica| replica.applied_index());
        let sender = Sender {
            user: self.user_hash(),
            name,
            opened_index: opened_index.unwrap_or_else(applied_index),
        };
        self.memory.sender.set(sender).is_ok()
    }

    /// Revokes this user's connections with the given `names`: the cluster refuses their changes from now on, including
    /// changes in flight. Returns `false` and does nothing if the log format is below 5, or if the user has no right to
    /// change anything.
    pub async fn revoke(&self, mut names: Vec<ConnectionName>) -> Result<bool, RevokeError> {
        let rights = [TopicRight::Publish, TopicRight::Subscribe, TopicRight::Manage];
        if !rights.into_iter().any(|right| self.rights.has_any(right)) {
            return Ok(false);
        }
        let replica = self.broker.serving_replica().map_err(AccessError::from)?;
        let user = self.user_hash();
        names.retain(|name| !replica.state.read().revocations.has_revoked_name(user, *name));
        if names.is_empty() || mutant::is_broken(Mutant::RevocationNotCommitted) {
            return Ok(true);
        }
        let is_urgent = self.rights.has_any(TopicRight::Manage);
        let extras = Extras {
            revocation: Some(Box::new(Revocation {
                user,
                is_urgent,
                names,
            })),
            ..Extras::default()
        };
        let stamper = self.broker.stamper();
        let record = Record {
            extras: extras.boxed(),
            ..stamper.stamped(&stamper.moment(), "".into())
        };
        match self.broker.commit(vec![record], Route::Known).await {
            PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes)
                if outcomes == [PublishOutcome::Revoked] =>
            {
                Ok(true)
            }
            PublishResult::NotLeader | PublishResult::Unreachable(_) => Err(AccessError::NotLeader.into()),
            PublishResult::NoRoom => Err(RevokeError::NoRoom),
            _ => Err(RevokeError::Unconfirmed),
        }
    }

    /// Returns the `Sender` that identifies this connection in submitted records, or `None` if it has no name.
    pub(super) fn sender(&self) -> Option<Sender> {
        self.memory.sender.get().copied()
    }

    /// Sets each record's `sender` to this connection, so that the record can be revoked, and commits the records.
    pub(super) async fn commit(&self, mut records: Vec<Record>, route: Route) -> PublishResult {
        for record in &mut records {
            record.sender = self.sender();
        }
        self.broker.commit(records, route).await
    }

    /// Returns a 16-bit hash of the user's name. The value 0 is reserved for sessions without a login.
    fn user_hash(&self) -> u16 {
        self.user().map_or(0, |user| {
            let [low, high, ..] = crc32c::crc32c(user.as_bytes()).to_le_bytes();
            u16::from_le_bytes([low, high]).max(1)
        })
    }
}
