//! The checks that run at the start of the session's methods: whether the user has the right, and whether this node is
//! *current* (caught up with the leader).
//!
//! For a user who is limited to some subjects of a stream, the rights check needs the stream's definition:
//!
//! - A read uses the local definition, because a node that has a stream's records also has its definition.
//! - Before a change, the node confirms that it is current. That costs one request to the leader per second, so it is
//!   skipped for users who cannot have such a limit.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout};

use super::{AccessError, Session};
use crate::{
    read::ReadIndexError,
    replica::Replica,
    rights::{Forbidden, SubjectUse},
};

/// How long a session caches the confirmation that this node has caught up with the leader.
const CONFIRMATION_TTL: Duration = Duration::from_secs(1);
/// How long a session caches a failure to confirm that this node has caught up with the leader. Without this cache,
/// each pipelined request would wait for the full timeout again.
const FAILED_CONFIRMATION_TTL: Duration = Duration::from_millis(100);
/// How long requests such as `HISTORY` wait for a node that is still starting.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// A cached check that this node has caught up with the leader: `(result, expiry time)`.
pub(super) type Confirmation = (Result<(), ReadIndexError>, Instant);

impl Session {
    /// Checks that the user has the right `used.right` for the topic and for the subjects that a request touches.
    pub(super) async fn authorize(&self, used: SubjectUse<'_>) -> Result<(), AccessError> {
        self.rights.check_name(used.right, used.topic)?;
        if self.rights.depends_on_streams(used) {
            let replica = Box::pin(self.confirmed_replica()).await?;
            self.rights.check_subjects(used, &replica.state.read().streams)?;
        }
        Ok(())
    }

    /// Checks that the user may read the subjects that `key` selects in `topic`. `key` is a key or a pattern, and
    /// `None` means all records. The caller must check the right for the topic itself.
    pub(super) fn check_keys(&self, topic: &str, key: Option<&str>) -> Result<(), Forbidden> {
        let used = SubjectUse::read(topic, key);
        if self.rights.depends_on_streams(used)
            && let Some(replica) = self.broker.replica.get()
        {
            self.rights.check_subjects(used, &replica.state.read().streams)?;
        }
        Ok(())
    }

    /// Fails unless the user may read all records of a topic. Must not be called while the state is locked.
    pub(super) fn check_reader(&self, topic: &str) -> Result<(), Forbidden> {
        self.rights.check_read(topic)?;
        self.check_keys(topic, None)
    }

    /// Returns [`wiber_protocol::line::RecordDetails::access_index`] for the records of a room that have been read so far.
    pub(super) fn access_index(&self, topic: &str) -> Option<u64> {
        self.broker.replica.get()?.state.read().access_index(topic)
    }

    /// Hides a group's key filter, `keys`, unless the user is allowed to read the topic. The filter could reveal the
    /// key of a record.
    pub(super) fn hide_filter(&self, topic: &str, keys: &mut Option<String>) {
        if keys.is_some() && self.check_reader(topic).is_err() {
            wiber_protocol::text::hide(keys);
        }
    }

    /// Returns the replica after confirming that this node has caught up with the leader. Reuses a recent confirmation.
    pub(super) async fn confirmed_replica(&self) -> Result<Arc<Replica>, AccessError> {
        let replica = self
            .broker
            .serving_replica()
            .map_err(|_| AccessError::NotLeader)?;
        let known = self.memory.confirmation.lock().clone();
        let confirmed = match known {
            Some((confirmed, until)) if Instant::now() < until => confirmed,
            _ => {
                let confirmed = replica.await_shared_read_index().await;
                let lasts = confirmed
                    .as_ref()
                    .map_or(FAILED_CONFIRMATION_TTL, |()| CONFIRMATION_TTL);
                *self.memory.confirmation.lock() = Some((confirmed.clone(), Instant::now() + lasts));
                confirmed
            }
        };
        match confirmed {
            Ok(()) => Ok(replica),
            Err(ReadIndexError::NoLeader) => Err(AccessError::NotLeader),
            Err(error) => Err(error.into()),
        }
    }

    /// Like [`Self::confirmed_replica`], but ignores a cached success and confirms again.
    pub(super) async fn freshly_confirmed_replica(&self) -> Result<Arc<Replica>, AccessError> {
        (self.memory.confirmation.lock()).take_if(|(confirmed, _)| confirmed.is_ok());
        self.confirmed_replica().await
    }

    /// Returns the replica once it has applied everything that was committed before the call.
    pub(super) async fn strong_replica(&self) -> Result<Arc<Replica>, AccessError> {
        let replica = self.broker.serving_replica()?;
        replica.await_shared_read_index().await?;
        Ok(replica)
    }

    /// Returns this node's replica, after waiting until it has applied the changes that this session made to topics.
    pub(super) async fn local_replica(&self) -> Result<Arc<Replica>, AccessError> {
        let replica = self.broker.serving_replica()?;
        self.memory.own_writes.await_changes(&replica).await;
        Ok(replica)
    }

    /// If the node is still starting, waits for it, up to `START_TIMEOUT`.
    pub(super) async fn await_start(&self) {
        // Ignore a timeout here. The caller's next check will report that the node is not serving.
        drop(timeout(START_TIMEOUT, self.broker.await_replica()).await);
    }
}
