//! Records every change of the cluster view, whether or not a page is open.
//!
//! The recorder subscribes like a browser, but gets the frames unmerged. It has its own thread, because compressing a
//! block takes milliseconds. It never delays the view: if it falls behind, it marks a gap in the recording.

use std::{ops::RangeInclusive, sync::Arc, thread};

use parking_lot::Mutex;
use tokio::{
    sync::broadcast::{Receiver, error::RecvError},
    task::{JoinError, spawn_blocking},
};
use wiber_api::{
    recording::{KEPT_MS, Recorder, RecordingMetadata, SavedRecording},
    view::LiveFrame,
};

use crate::cluster::{Cluster, now_ms};

/// The recording of the cluster's last ten minutes. Clones share the recording.
#[derive(Clone)]
pub(crate) struct Recordings {
    cluster: Cluster,
    recorder: Arc<Mutex<Recorder>>,
    /// Files are prepared one at a time, so that many requests cannot fill the blocking pool.
    saving: Arc<tokio::sync::Mutex<()>>,
}

impl Recordings {
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let (view, changes) = cluster.subscribe();
        let recordings = Self {
            cluster: cluster.clone(),
            recorder: Arc::new(Mutex::new(Recorder::new(view))),
            saving: Arc::default(),
        };
        let own = recordings.clone();
        // `./dev bench page` finds the thread by this name.
        thread::Builder::new()
            .name("recorder".into())
            .spawn(move || own.record(changes))
            .expect("the system can start a thread");
        recordings
    }

    fn record(&self, mut changes: Receiver<Arc<LiveFrame>>) {
        loop {
            let frame = changes.blocking_recv().map(Arc::unwrap_or_clone);
            let checks = self.cluster.invariants();
            let mut recorder = self.recorder.lock();
            recorder.set_checks(checks);
            let is_in_step = match frame {
                Ok(LiveFrame::Change { seq, at_ms, change }) => {
                    recorder.record_change(seq, at_ms, change).is_ok()
                }
                Ok(LiveFrame::Snapshot { .. }) | Err(RecvError::Lagged(_)) => false,
                Err(RecvError::Closed) => return,
            };
            if !is_in_step {
                let (view, later) = self.cluster.subscribe();
                changes = later;
                recorder.resume(view);
            }
        }
    }

    /// Calls `read` on the blocking pool with the frames of `period_ms`, if the recorder has any.
    pub(crate) async fn read<T: Send + 'static>(
        self,
        period_ms: RangeInclusive<i64>,
        read: impl FnOnce(SavedRecording) -> T + Send + 'static,
    ) -> Result<Option<T>, JoinError> {
        let turn = Arc::clone(&self.saving).lock_owned().await;
        spawn_blocking(move || {
            let _turn = turn;
            let saved = self.recorder.lock().save(period_ms, RecordingMetadata::default());
            saved.map(read)
        })
        .await
    }

    /// Returns the recording file for `period_ms`, or `None` if the recorder has no frame from that period.
    pub(crate) async fn save(
        self,
        period_ms: RangeInclusive<i64>,
    ) -> Result<Option<SavedRecording>, JoinError> {
        let turn = Arc::clone(&self.saving).lock_owned().await;
        spawn_blocking(move || {
            let _turn = turn;
            let [from_us, to_us] = [(now_ms() - KEPT_MS).max(*period_ms.start()), *period_ms.end()]
                .map(|ms| ms.saturating_mul(1_000));
            let (excerpt, ahead_us) = self.cluster.with_archive(|archive, now_us| {
                (
                    archive.excerpt_for_elections(),
                    archive.cluster_time_us(now_us) - now_ms() * 1_000,
                )
            });
            let about = RecordingMetadata {
                elections: excerpt
                    .stories(&(from_us.saturating_add(ahead_us)..=to_us.saturating_add(ahead_us))),
                ..RecordingMetadata::default()
            };
            self.recorder.lock().save(period_ms, about)
        })
        .await
    }
}
