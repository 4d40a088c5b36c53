//! The topics to which this gateway's users subscribe. A topic can become a queue at any time, even between the node's
//! answer and the start of the subscription. So a subscription is noted here before the node is asked.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;

#[derive(Clone, Default)]
pub(super) struct FollowedTopics(Arc<Mutex<HashMap<String, Weak<FollowedTopic>>>>);

/// Shared by the subscriptions of one topic.
pub(crate) struct FollowedTopic {
    all: FollowedTopics,
    name: String,
    /// Whether a node has said that the topic is open to users.
    is_confirmed: AtomicBool,
    is_closed: AtomicBool,
}

impl FollowedTopics {
    pub(super) fn add(&self, name: &str) -> Arc<FollowedTopic> {
        let mut all = self.0.lock();
        all.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let topic = Arc::new(FollowedTopic {
                all: self.clone(),
                name: name.to_owned(),
                is_confirmed: false.into(),
                is_closed: false.into(),
            });
            all.insert(name.to_owned(), Arc::downgrade(&topic));
            topic
        })
    }

    /// Returns whether a running subscription shows that the topic is open to users.
    pub(super) fn is_open(&self, name: &str) -> bool {
        let topic = self.0.lock().get(name).and_then(Weak::upgrade);
        topic.is_some_and(|topic| topic.is_confirmed.load(Relaxed))
    }

    pub(super) fn close(&self, name: &str) {
        let topic = self.0.lock().remove(name);
        if let Some(topic) = topic.and_then(|topic| topic.upgrade()) {
            topic.is_closed.store(true, Relaxed);
        }
    }
}

impl FollowedTopic {
    pub(super) fn confirm(&self) {
        self.is_confirmed.store(true, Relaxed);
    }

    /// Returns whether the topic has become a queue.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }
}

impl Drop for FollowedTopic {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        if all.get(&self.name).is_some_and(|topic| topic.strong_count() == 0) {
            all.remove(&self.name);
        }
    }
}
