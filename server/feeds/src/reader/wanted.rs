//! Describes the records that a reader wants, and the shared feed that can supply them.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;
use wiber_client::{Client, LineError, Subscribe, SubscribeStart};
use wiber_protocol::{jobs::RESULTS_PREFIX, line::Keys};

use crate::{Era, FeedKey, Feeds, budget::Budget};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sharing {
    /// The reader wants one topic, or one key in that topic.
    Topic,
    /// The reader wants the keys that match a pattern, in one topic.
    Keys,
    /// The reader wants the topics that match a pattern. Positions are then Lamport times.
    Topics,
    Never,
}

#[derive(Clone)]
pub(super) struct ReaderSpec {
    pub feeds: Arc<Feeds>,
    pub connection: Arc<dyn Budget>,
    pub era: Era,
    pub sharing: Sharing,
    pub name: FeedKey,
    pub key: Option<Arc<str>>,
    lone_key: Option<Arc<OwnedSemaphorePermit>>,
}

impl ReaderSpec {
    pub(super) fn new(
        feeds: Arc<Feeds>,
        connection: Arc<dyn Budget>,
        subscribe: &Subscribe,
    ) -> Result<(Self, SubscribeStart), LineError> {
        let mut wanted = Self {
            era: feeds.era(),
            feeds,
            connection,
            sharing: Sharing::Never,
            name: FeedKey::default(),
            key: None,
            lone_key: None,
        };
        let Some((pattern, keys, start)) = subscribe.shareable()? else {
            // The start is unknown here, and a table can be long, so the reader must be allowed to catch up.
            return Ok((wanted, SubscribeStart::Beginning));
        };
        wanted.name.0 = pattern.as_str().into();
        (wanted.sharing, wanted.key, wanted.name.1) = match keys.filter(|keys| !keys.is_all()) {
            None if pattern.is_literal() => (Sharing::Topic, None, None),
            None => (Sharing::Topics, None, None),
            // This reader cannot share the topic's feed. A node generates a job's result separately for each subscriber
            // of the job's key, so the shared feed would not contain it.
            Some(_) if pattern.as_str().starts_with(RESULTS_PREFIX) => (Sharing::Never, None, None),
            Some(Keys::One(key)) => (Sharing::Topic, Some(key.into()), None),
            Some(keys) => (Sharing::Keys, None, Some(keys.as_str().into())),
        };
        if wanted.key.is_some() && wanted.feeds.find(&wanted.name).is_none() {
            wanted.lone_key = wanted
                .feeds
                .lone_keys
                .clone()
                .try_acquire_owned()
                .ok()
                .map(Arc::new);
        }
        if wanted.lone_key.is_some() {
            wanted.sharing = Sharing::Never;
        }
        Ok((wanted, start))
    }

    pub(super) fn client(&self) -> Client {
        self.feeds.client.metered(self.connection.clone())
    }

    pub(super) fn start_at(&self, position: u64) -> SubscribeStart {
        match self.sharing {
            Sharing::Topics => SubscribeStart::After(position - 1),
            _ => SubscribeStart::From(position),
        }
    }

    pub(super) fn subscribe(&self, start: SubscribeStart) -> Subscribe {
        let all = Subscribe::new(&*self.name.0).start(start);
        match (&self.key, &self.name.1) {
            (Some(key), _) => all.key(&**key),
            (_, Some(keys)) => all.keys(keys),
            _ => all,
        }
    }
}
