//! Tells a socket's task which of its commands or subscriptions were woken, so that it polls only those.
//!
//! `FuturesUnordered` does the same, but cannot remove an item. It also wakes its own task whenever it has polled all
//! its items, which costs a socket with a single command a second wake-up.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Wake, Waker},
};

use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct Wakeups<K>(Arc<Mutex<Queue<K>>>);

#[derive(Default)]
struct Queue<K> {
    /// Has each item at most once.
    woken: VecDeque<Arc<Item<K>>>,
    task: Option<Waker>,
}

struct Item<K> {
    key: K,
    is_queued: AtomicBool,
    queue: Weak<Mutex<Queue<K>>>,
}

impl<K> Wake for Item<K> {
    fn wake(self: Arc<Self>) {
        if !self.is_queued.swap(true, SeqCst)
            && let Some(queue) = self.queue.upgrade()
        {
            let task = {
                let mut queue = queue.lock();
                queue.woken.push_back(self);
                queue.task.take()
            };
            if let Some(task) = task {
                task.wake();
            }
        }
    }
}

impl<K: Clone + Send + Sync + 'static> Wakeups<K> {
    /// Adds an item that counts as woken. The task is not woken, so it must call [`Self::take`] before it sleeps.
    pub(crate) fn add(&self, key: K) {
        self.0.lock().woken.push_back(Arc::new(Item {
            key,
            is_queued: true.into(),
            queue: Arc::downgrade(&self.0),
        }));
    }

    /// Returns the items that were woken so far, each with the waker to poll it with. Items that the caller does not
    /// consume stay queued. The next item that is woken wakes `task`.
    pub(crate) fn take(&self, task: &Waker) -> impl Iterator<Item = (K, Waker)> + use<'_, K> {
        let mut queue = self.0.lock();
        queue.task.get_or_insert_with(|| task.clone()).clone_from(task);
        (0..queue.woken.len()).map_while(|_| {
            let item = self.0.lock().woken.pop_front()?;
            item.is_queued.store(false, SeqCst);
            Some((item.key.clone(), item.into()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_woken_items_are_taken_once_each_and_in_turn() {
        let wakeups = Wakeups::default();
        (0..500).for_each(|key| wakeups.add(key));
        let (_, wakers): (Vec<usize>, Vec<_>) = wakeups.take(Waker::noop()).unzip();
        for key in [7, 3, 7] {
            wakers[key].wake_by_ref();
        }
        wakeups.take(Waker::noop()).next().unwrap().1.wake();
        assert!(wakeups.take(Waker::noop()).map(|(key, _)| key).eq([3, 7]));
    }
}
