//! Wakes the clients that wait for jobs when an applied entry changes those jobs. Each connection has one *listener*. A
//! listener can have many waits, each identified by a *tag*. Applying an entry costs one lookup per job, regardless of
//! the number of waiting clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use wiber_state::{JobWakeups, WakeupHash};

#[derive(Default)]
pub(crate) struct JobSignals(Mutex<RegisteredWaits>);

#[derive(Default)]
struct RegisteredWaits {
    /// Who waits for which signal, as `(signal, listener number, id of the wait)`.
    sleeping: BTreeSet<(WakeupHash, u64, u64)>,
    /// Maps a listener's number to `(tags of its waits that were signalled, handle that wakes its task)`.
    listeners: BTreeMap<u64, (BTreeSet<u64>, Arc<Notify>)>,
    last_number: u64,
}

/// One connection's handle for waiting until jobs change. The connection can register many waits.
pub(crate) struct Listener {
    signals: Arc<JobSignals>,
    number: u64,
    woken: Arc<Notify>,
}

fn wake(listeners: &mut BTreeMap<u64, (BTreeSet<u64>, Arc<Notify>)>, number: u64, tag: u64) {
    if let Some((tags, woken)) = listeners.get_mut(&number) {
        tags.insert(tag);
        woken.notify_one();
    }
}

impl JobSignals {
    pub(crate) fn listener(self: &Arc<Self>) -> Listener {
        let (mut sleepers, woken) = (self.0.lock(), Arc::<Notify>::default());
        sleepers.last_number += 1;
        let number = sleepers.last_number;
        sleepers
            .listeners
            .insert(number, (BTreeSet::new(), woken.clone()));
        Listener {
            signals: self.clone(),
            number,
            woken,
        }
    }

    pub(crate) fn has_waits(&self) -> bool {
        !self.0.lock().sleeping.is_empty()
    }

    pub(crate) fn wake_for_changes(&self, news: &JobWakeups) {
        if news.concerns_all {
            return self.wake_all();
        }
        let RegisteredWaits {
            sleeping, listeners, ..
        } = &mut *self.0.lock();
        for &signal in &news.signals {
            for (_, number, tag) in
                sleeping.extract_if((signal, 0, 0)..=(signal, u64::MAX, u64::MAX), |_| true)
            {
                wake(listeners, number, tag);
            }
        }
    }

    pub(crate) fn wake_all(&self) {
        let RegisteredWaits {
            sleeping, listeners, ..
        } = &mut *self.0.lock();
        for (_, number, tag) in std::mem::take(sleeping) {
            wake(listeners, number, tag);
        }
    }
}

impl Listener {
    /// Starts waiting for `signal`. `tag` is the caller's id for this wait.
    ///
    /// Hold the state's lock from checking the job until this call returns. Otherwise the signal could fire in between,
    /// and be missed.
    pub(crate) fn register_wait(&self, tag: u64, signal: WakeupHash) {
        self.signals.0.lock().sleeping.insert((signal, self.number, tag));
    }

    /// Cancels the wait `tag`. If the wait was registered, `signal` must be the signal that was passed to
    /// `register_wait`.
    pub(crate) fn cancel_wait(&self, tag: u64, signal: Option<WakeupHash>) {
        let mut sleepers = self.signals.0.lock();
        if let Some(signal) = signal {
            sleepers.sleeping.remove(&(signal, self.number, tag));
        }
        if let Some((tags, _)) = sleepers.listeners.get_mut(&self.number) {
            tags.remove(&tag);
        }
    }

    pub(crate) fn wake(&self, tag: u64) {
        wake(&mut self.signals.0.lock().listeners, self.number, tag);
    }

    /// Removes and returns the id (`tag`) of one wait whose signal has fired.
    pub(crate) fn take_woken_tag(&self) -> Option<u64> {
        self.signals
            .0
            .lock()
            .listeners
            .get_mut(&self.number)?
            .0
            .pop_first()
    }

    /// Returns once this listener has been signalled about a job. [`Self::take_woken_tag`] then tells which of the
    /// listener's waits the signal is for.
    pub(crate) async fn woken(&self) {
        while self.signals.0.lock().listeners[&self.number].0.is_empty() {
            self.woken.notified().await;
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.signals.0.lock().listeners.remove(&self.number);
    }
}
