//! Proves to a gateway that what it reads is current.
//!
//! A node that is cut off, stuck or behind a slow link looks like a quiet topic. So the [`Witness`] regularly asks for
//! the cluster's position with a strong read, and each connection that delivers records must show that it has reached
//! that position ([`Audit`]). The witness also notices a *rewind*: the cluster has kept its id, but lacks entries that
//! the gateway has seen, because older data folders were put back.

mod audit;

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, UNIX_EPOCH},
};

use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until},
};
use tokio_util::task::AbortOnDropHandle;
use wiber_protocol::position::{PositionCommand, PositionLine};

pub use self::audit::{Audit, AuditStep};
use crate::{Client, Inner, dialer::ClusterId, own_connection::ask_node, wire::Wire};

/// A reader is *stale* if it may lack a record that was committed this long ago.
pub const STALE_AFTER: Duration = Duration::from_secs(12);
/// The reason in the `Disconnected` event of a stale subscription.
pub const NOT_CURRENT: &str = "the gateway cannot confirm that it has the newest records";
/// The pause between two positions.
const INTERVAL: Duration = Duration::from_secs(2);
/// The pause between two looks at something that is overdue.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The rewinds of the cluster that the witness has noticed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rewinds {
    pub count: u64,
    pub noticed_at: Option<Instant>,
    /// A cluster time before the last rewind. The records of the new history are newer.
    pub before_us: i64,
}

/// Every entry that was committed before `asked_at` is at or below `log_index`.
#[derive(Clone, Debug)]
struct Proof {
    asked_at: Instant,
    log_index: u64,
    now_us: Option<i64>,
    /// The node that has answered.
    node: usize,
    /// The cluster and the number of its rewinds. Log indexes of different histories cannot be compared.
    history: (Option<ClusterId>, u64),
}

#[derive(Debug)]
struct Shared {
    proof: Mutex<Proof>,
    rewinds: watch::Sender<Rewinds>,
    /// The highest log index of the proof's history that the gateway has seen. It changes only under the lock of `proof`.
    seen: AtomicU64,
    has_seen_more: Notify,
}

/// Clones share the task, which ends with the last of them.
#[derive(Clone, Debug)]
pub struct Witness {
    shared: Arc<Shared>,
    _task: Arc<AbortOnDropHandle<()>>,
}

impl Witness {
    pub fn start(client: &Client) -> Self {
        let shared = Arc::new(Shared {
            proof: Mutex::new(Proof {
                asked_at: Instant::now(),
                log_index: 0,
                now_us: None,
                node: 0,
                history: (None, 0),
            }),
            rewinds: watch::Sender::default(),
            seen: AtomicU64::new(0),
            has_seen_more: Notify::new(),
        });
        let task = tokio::spawn(shared.clone().run(client.inner.clone()));
        Self {
            shared,
            _task: Arc::new(AbortOnDropHandle::new(task)),
        }
    }

    pub fn rewinds(&self) -> Rewinds {
        *self.shared.rewinds.borrow()
    }

    /// Waits until there have been more than `count` rewinds.
    pub async fn await_rewind(&self, count: u64) {
        let mut rewinds = self.shared.rewinds.subscribe();
        // The wait cannot fail, because `self` owns the sender.
        drop(rewinds.wait_for(|rewinds| rewinds.count > count).await);
    }

    /// Estimates the cluster time in microseconds since the Unix epoch. Without a position, returns this machine's time.
    pub fn now_us(&self) -> i64 {
        let proof = self.shared.proof();
        let (base_us, since) = match proof.now_us {
            Some(us) => (us, proof.asked_at.elapsed()),
            None => (0, UNIX_EPOCH.elapsed().unwrap_or_default()),
        };
        base_us.saturating_add(since.as_micros().try_into().unwrap_or(i64::MAX))
    }

    /// Notes that a reader has got the entry `log_index` of `cluster`. The reader began after this many `rewinds`.
    pub fn note_seen(&self, cluster: Option<&str>, rewinds: u64, log_index: u64) {
        if log_index > self.shared.seen.load(Relaxed) {
            let proof = self.shared.proof();
            if (proof.history.0.as_deref(), proof.history.1) == (cluster, rewinds) {
                self.shared.seen.fetch_max(log_index, Relaxed);
                self.shared.has_seen_more.notify_waiters();
            }
        }
    }

    /// Waits until no majority has confirmed a position for [`STALE_AFTER`].
    pub async fn await_stale(&self) {
        while Instant::now() < self.stale_at() {
            sleep_until(self.stale_at()).await;
        }
    }

    /// Waits for the end of what [`Self::await_stale`] waits for.
    pub async fn await_confirmed(&self) {
        while Instant::now() >= self.stale_at() {
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn stale_at(&self) -> Instant {
        self.shared.proof().asked_at + STALE_AFTER
    }
}

impl Shared {
    fn proof(&self) -> MutexGuard<'_, Proof> {
        self.proof.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run(self: Arc<Self>, client: Arc<Inner>) {
        let (mut node, mut backoff) = (client.preferred_node(), client.backoff());
        let (mut kept, mut last): (Option<Wire>, Option<PositionLine>) = (None, None);
        loop {
            let (asked_at, seen, is_new) = (Instant::now(), self.seen.load(Relaxed), kept.is_none());
            let line = PositionCommand::Position(last.and_then(|last| last.mark)).line();
            let Ok(Ok((position, mut wire))) =
                ask_node(&client, node, kept.take(), &line, PositionLine::parse).await
            else {
                node = client.next_node_after(node);
                sleep(backoff.next()).await;
                continue;
            };
            backoff.reset();
            let proof = Proof {
                asked_at,
                log_index: position.log_index,
                now_us: Some(position.now_us),
                node,
                history: (wire.cluster.clone(), self.rewinds.borrow().count),
            };
            let confirmed = proof.log_index;
            self.accept(proof, position, seen, &mut last);
            // Folders are copied while all nodes are down. So after a new connection, get a mark of the first record at
            // once: it tells this history from any that continues the copy.
            let has_seen_more = async {
                let notified = self.has_seen_more.notified();
                if self.seen.load(Relaxed) <= confirmed {
                    notified.await;
                }
            };
            let is_lost = tokio::select! {
                biased;
                _ = wire.next() => true,
                () = has_seen_more, if is_new => false,
                () = sleep_until(asked_at + INTERVAL) => false,
            };
            if is_lost {
                sleep(backoff.next()).await;
            } else {
                kept = Some(wire);
            }
        }
    }

    /// Publishes `proof`. `seen` is the highest index that the gateway knew before it asked, and `last` has the mark that
    /// it has sent.
    fn accept(&self, mut proof: Proof, position: PositionLine, seen: u64, last: &mut Option<PositionLine>) {
        let mut current = self.proof();
        let is_rewound =
            current.history.0 == proof.history.0 && (position.has_diverged || position.log_index < seen);
        if is_rewound {
            tracing::warn!(
                "the cluster lacks entries that this gateway has seen, as after older data folders were put back; \
                 its clients are told to load their messages again"
            );
            proof.history.1 += 1;
            self.rewinds.send_replace(Rewinds {
                count: proof.history.1,
                noticed_at: Some(Instant::now()),
                before_us: last.map_or(0, |last| last.now_us),
            });
        }
        if current.history != proof.history {
            self.seen.store(0, Relaxed);
            *last = None;
        }
        self.seen.fetch_max(proof.log_index, Relaxed);
        let mark = position.mark.or(last.and_then(|last| last.mark));
        *last = Some(PositionLine { mark, ..position });
        *current = proof;
    }
}
