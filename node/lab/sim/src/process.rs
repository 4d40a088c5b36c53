//! A simulated process of a node: a group of tasks that are paused and ended together. Each start of the node creates a
//! new process.

use std::{
    cell::RefCell,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, task::AbortHandle};
use wiber_broker::platform::runtime::Process;
use wiber_memory_disk::DiskOp;

use crate::{count::Count, dice::Dice};

/// Handles of finished tasks are dropped only when the process has at least this many handles.
const HANDLE_PRUNE_THRESHOLD: usize = 256;
/// How often [`SimProcess::survived_disk_failure`] checks whether the process is paused.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(100);

thread_local! {
    static RUNNING: RefCell<Arc<str>> = RefCell::new(Arc::from(""));
}

/// Returns the name of the node whose task was polled last.
pub fn current_node_name() -> Arc<str> {
    RUNNING.with_borrow(Arc::clone)
}

/// Where an injected crash ended a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// The process crashed at an `await`, after its tasks had been polled the planned number of times.
    AtAwait,
    /// The process crashed during a disk operation, after the planned number of changes to the disk.
    AtDiskStep,
    /// The process crashed after a step of log cleaning. `count` identifies the step.
    InCleaning { count: Count, takes_power: bool },
}

/// A planned crash, and a function that returns true when it is time to crash.
type PlannedDeath = (Death, Box<dyn FnMut() -> bool + Send>);

pub struct SimProcess {
    name: Arc<str>,
    dice: Dice,
    state: Mutex<State>,
    planned: Mutex<Option<PlannedDeath>>,
    died: Notify,
    disk_failed: Notify,
}

#[derive(Default)]
struct State {
    tasks: Vec<AbortHandle>,
    prune_at: usize,
    paused: bool,
    dead: Option<Death>,
    killed: bool,
    disk_failure: Option<DiskOp>,
    /// The first fatal disk failure. The process must exit after it.
    last_failure: Option<DiskOp>,
    polls_left: Option<u64>,
    waiting: Vec<Waker>,
}

impl SimProcess {
    pub fn new(name: &str, dice: Dice) -> Arc<Self> {
        Arc::new(Self {
            name: Arc::from(name),
            dice,
            state: Mutex::new(State {
                prune_at: HANDLE_PRUNE_THRESHOLD,
                ..State::default()
            }),
            planned: Mutex::default(),
            died: Notify::new(),
            disk_failed: Notify::new(),
        })
    }

    /// Aborts all tasks of the process.
    pub fn kill(&self) {
        self.die_when(None);
        let tasks = {
            let mut state = self.state.lock();
            state.killed = true;
            std::mem::take(&mut state.tasks)
        };
        for task in tasks {
            task.abort();
        }
    }

    /// Stops the process at once. The simulated machine notices this and cleans up.
    pub fn die(&self, death: Death) {
        self.state.lock().dead.get_or_insert(death);
        self.died.notify_one();
    }

    /// Makes the process crash after `polls` more polls of its tasks.
    pub fn die_after_polls(&self, polls: u64) {
        self.state.lock().polls_left = Some(polls);
    }

    /// Plans a crash whose condition is tested before each poll. `None` cancels the plan.
    pub fn die_when(&self, planned: Option<PlannedDeath>) {
        *self.planned.lock() = planned;
    }

    /// Cancels all planned crashes.
    pub fn cancel_planned_crashes(&self) {
        self.die_when(None);
        self.state.lock().polls_left = None;
    }

    pub async fn died(&self) -> Death {
        loop {
            if let Some(death) = self.state.lock().dead {
                return death;
            }
            self.died.notified().await;
        }
    }

    /// Records that a disk operation failed. Unless `may_be_tried_again` is true, the process must now exit.
    pub fn record_disk_failure(&self, op: DiskOp, may_be_tried_again: bool) {
        let mut state = self.state.lock();
        state.disk_failure.get_or_insert(op);
        if !may_be_tried_again {
            state.last_failure.get_or_insert(op);
            self.disk_failed.notify_one();
        }
    }

    pub fn disk_failure(&self) -> Option<DiskOp> {
        self.state.lock().disk_failure
    }

    /// Returns only if the process wrongly keeps running for `longest` after a fatal disk failure. Time spent paused
    /// does not count. Returns the failed disk operation.
    pub async fn survived_disk_failure(&self, longest: Duration) -> DiskOp {
        let op = loop {
            if let Some(op) = self.state.lock().last_failure {
                break op;
            }
            self.disk_failed.notified().await;
        };
        let mut ran = Duration::ZERO;
        while ran < longest {
            tokio::time::sleep(PAUSE_POLL_INTERVAL).await;
            if !self.state.lock().paused {
                ran += PAUSE_POLL_INTERVAL;
            }
        }
        op
    }

    pub fn pause(&self) {
        self.state.lock().paused = true;
    }

    pub fn resume(&self) {
        let waiting = {
            let mut state = self.state.lock();
            state.paused = false;
            std::mem::take(&mut state.waiting)
        };
        for waker in waiting {
            waker.wake();
        }
    }
}

impl Process for SimProcess {
    fn spawned(&self, task: AbortHandle) {
        let mut state = self.state.lock();
        if state.killed {
            drop(state);
            return task.abort();
        }
        if state.tasks.len() >= state.prune_at {
            state.tasks.retain(|task| !task.is_finished());
            state.prune_at = HANDLE_PRUNE_THRESHOLD.max(state.tasks.len() * 2);
        }
        state.tasks.push(task);
    }

    fn may_run(&self, context: &mut Context<'_>) -> Poll<()> {
        if let Some((death, _)) = self.planned.lock().take_if(|(_, is_due)| is_due()) {
            self.die(death);
        }
        let mut state = self.state.lock();
        if state.killed || state.dead.is_some() {
            return Poll::Pending;
        }
        if state.paused {
            state.waiting.push(context.waker().clone());
            return Poll::Pending;
        }
        if let Some(left) = &mut state.polls_left {
            if *left == 0 {
                drop(state);
                self.die(Death::AtAwait);
                return Poll::Pending;
            }
            *left -= 1;
        }
        RUNNING.with_borrow_mut(|running| running.clone_from(&self.name));
        Poll::Ready(())
    }

    fn random_u64(&self) -> u64 {
        self.dice.random_u64()
    }
}
