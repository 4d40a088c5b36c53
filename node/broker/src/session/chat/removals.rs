//! Removes the users of an application. A removal is a record of [`REMOVALS_TOPIC`]: its key is a hash of the user's name, and its
//! body is the cluster time in milliseconds. Gateways refuse the tokens that were issued before that time.

use wiber_protocol::{
    chat::people::{REMOVALS_TOPIC, Removal},
    topic_op::Discard,
};
use wiber_telemetry::audit::Outcome;

use super::hidden::{HiddenTopic, KeyWrite, MAX_WRITE_ATTEMPTS, NotStored};
use crate::{
    read::fetch::FetchError,
    replica::Replica,
    rights::ClusterRight,
    session::{ReadError, Session},
};

/// The hidden topic of user removals. When the topic is full, it does not discard old removals to make room. A removal
/// must be kept, because the tokens that it blocks might never expire.
const REMOVALS: HiddenTopic = HiddenTopic {
    name: REMOVALS_TOPIC,
    share_of_tracked: 20,
    discard: Discard::New,
};

pub(super) fn key_of(person: &str) -> String {
    blake3::hash(person.as_bytes()).to_hex()[..32].to_owned()
}

/// Returns the last removal with this key, and the offset of its record.
pub(super) async fn load(replica: &Replica, key: String) -> Result<(Removal, Option<u64>), FetchError> {
    let mut missed = None;
    loop {
        let found = (replica.await_complete_state().await?.topics.get(REMOVALS_TOPIC))
            .and_then(|topic| Some(topic.table()?.current_value(&key)?.offset));
        let Some(offset) = found else {
            return Ok((Removal { key, at_ms: 0 }, None));
        };
        let loaded = replica.load_all(REMOVALS_TOPIC, vec![offset]).await?;
        let body = loaded
            .get(&offset)
            .and_then(|found| str::from_utf8(&found.record.body).ok());
        if let Some(at_ms) = body.and_then(|body| body.parse().ok()) {
            return Ok((Removal { key, at_ms }, found));
        }
        // The record was not found, so retry: a newer removal may have replaced it during the read. Fail if the same
        // offset is missing twice.
        if missed.replace(offset) == found {
            return Err(std::io::Error::other("the removal of a user is missing from the log").into());
        }
    }
}

impl Session {
    /// Returns the last removal of each of these users, with a strong read.
    pub async fn removals(&self, people: &[String]) -> Result<Vec<Removal>, ReadError> {
        self.rights.check_follow(">")?;
        let (replica, mut removals) = (self.strong_replica().await?, Vec::new());
        for person in people {
            removals.push(load(&replica, key_of(person)).await?.0);
        }
        Ok(removals)
    }

    /// Removes a user as of now. The stored removal time is always later than the time of the user's previous removal.
    pub async fn remove_user(&self, person: &str) -> Result<Removal, NotStored> {
        let entry = self.audit("remove user", person);
        let removed = self.store_removal(person).await;
        entry.end(match &removed {
            Ok(_) => Outcome::Done(None),
            Err(NotStored::Unconfirmed) => Outcome::Unknown,
            Err(error) => Outcome::refused(error),
        });
        removed
    }

    async fn store_removal(&self, person: &str) -> Result<Removal, NotStored> {
        self.rights.check_cluster(ClusterRight::Operate)?;
        for _ in 0..MAX_WRITE_ATTEMPTS {
            let replica = self.strong_replica().await?;
            let (mut removal, replaces) = load(&replica, key_of(person)).await?;
            removal.at_ms = (self.now_us() / 1_000).max(removal.at_ms + 1);
            let write = KeyWrite {
                key: removal.key.clone(),
                replaces,
                body: removal.at_ms.to_string(),
            };
            if self.write_hidden(&replica, &REMOVALS, vec![write]).await? {
                return Ok(removal);
            }
        }
        Err(NotStored::Unconfirmed)
    }
}
