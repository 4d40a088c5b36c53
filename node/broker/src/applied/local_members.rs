//! Tracks the members of consumer groups that are connected to this node. Also queues their changes, such as nacks and
//! leaves, until the node has committed them.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use wiber_protocol::work_op::WorkAction;
use wiber_state::Key;

/// Maximum number of changes that wait to be committed. Further changes are dropped. If the dropped change is a
/// member's answer, such as a nack, the record times out instead. If it is a request to leave, `delivery/watch.rs`
/// removes the member later.
const MAX_QUEUED_CHANGES: usize = 65_536;

/// The flags and counters of one group member, shared by the async tasks that serve the member.
#[derive(Debug, Default)]
pub(crate) struct LocalMember {
    pub wake: Notify,
    /// The number of the last delivery that has reached the client's connection.
    pub sent: AtomicU64,
    /// Whether this node has ended the membership.
    pub is_dismissed: AtomicBool,
    /// Whether the client has asked the node to stop assigning records to it.
    pub has_drained: AtomicBool,
    /// Whether the client accepts no more records at all, not even those already assigned to it. In contrast,
    /// `has_drained` stops only new assignments.
    pub has_stopped: AtomicBool,
}

impl LocalMember {
    /// Ends the membership, so that its client joins again.
    pub(crate) fn dismiss(&self) {
        self.is_dismissed.store(true, Relaxed);
        self.wake.notify_one();
    }
}

#[derive(Default)]
pub(crate) struct LocalMembers {
    by_token: Mutex<BTreeMap<u64, Arc<LocalMember>>>,
    posted: Mutex<VecDeque<(Key, WorkAction)>>,
    has_posts: Notify,
    /// Counts the changes that were removed from the queue `posted`, because they were committed or dropped. Update it
    /// only while `posted` is locked.
    settled: watch::Sender<usize>,
}

impl LocalMembers {
    pub(crate) fn add(&self, token: u64) -> Arc<LocalMember> {
        self.by_token.lock().entry(token).or_default().clone()
    }

    pub(crate) fn remove(&self, token: u64) {
        self.by_token.lock().remove(&token);
    }

    pub(crate) fn contains(&self, token: u64) -> bool {
        self.by_token.lock().contains_key(&token)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_token.lock().is_empty()
    }

    /// Wakes the members with these `tokens`, after an applied entry has affected them.
    pub(crate) fn wake_members(&self, tokens: &[u64]) {
        let local_members = self.by_token.lock();
        for local in tokens.iter().filter_map(|token| local_members.get(token)) {
            local.wake.notify_one();
        }
    }

    /// Ends all memberships.
    pub(crate) fn dismiss_all(&self) {
        for local in self.by_token.lock().values() {
            local.dismiss();
        }
    }

    /// Queues a change to be committed in the background. No client waits for the result. Changes are committed in call
    /// order.
    pub(crate) fn post(&self, key: &Key, action: WorkAction) {
        self.post_all(key, [action]);
    }

    /// Like [`Self::post`], but queues several changes together, so that they can share a commit.
    pub(crate) fn post_all(&self, key: &Key, actions: impl IntoIterator<Item = WorkAction>) {
        let mut posted = self.posted.lock();
        let room = MAX_QUEUED_CHANGES.saturating_sub(posted.len());
        posted.extend(actions.into_iter().take(room).map(|action| (key.clone(), action)));
        self.has_posts.notify_one();
    }

    /// Waits until a change is queued, and returns at most `most` changes. The changes stay queued until the caller
    /// calls [`Self::remove_committed`].
    pub(crate) async fn next_posts(&self, most: usize) -> Vec<(Key, WorkAction)> {
        while !self.has_posts() {
            self.has_posts.notified().await;
        }
        self.posted.lock().iter().take(most).cloned().collect()
    }

    pub(crate) fn has_posts(&self) -> bool {
        !self.posted.lock().is_empty()
    }

    /// Keeps only the queued changes that `is_kept` accepts. If a change is dropped, its records stay pending until
    /// their acknowledgement timeout.
    pub(crate) fn retain(&self, is_kept: impl Fn(&Key, &WorkAction) -> bool) {
        let mut posted = self.posted.lock();
        let before = posted.len();
        posted.retain(|(key, action)| is_kept(key, action));
        self.settled
            .send_modify(|settled| *settled += before - posted.len());
    }

    pub(crate) fn remove_committed(&self, count: usize) {
        let mut posted = self.posted.lock();
        posted.drain(..count);
        self.settled.send_modify(|settled| *settled += count);
    }

    /// Waits until the changes that are queued now are committed or dropped.
    pub(crate) async fn await_posted(&self) {
        let end = {
            let posted = self.posted.lock();
            *self.settled.borrow() + posted.len()
        };
        // The wait cannot fail, because `self` keeps the channel's sender alive.
        drop(self.settled.subscribe().wait_for(|settled| *settled >= end).await);
    }
}
