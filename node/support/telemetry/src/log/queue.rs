//! A bounded queue of log lines, and the thread that writes them.
//!
//! A slow disk, a full pipe or a stopped terminal must never block a program. So a full queue drops new lines and counts them.

use std::{io, mem, sync::Arc, thread, time::Duration};

use parking_lot::{Condvar, Mutex};

/// Maximum number of lines that wait for one output. At this limit, new lines are dropped and counted.
pub const MAX_QUEUED_LINES: usize = 4_096;
/// Audit lines are accepted until the queue holds this many lines. The limit is higher than `MAX_QUEUED_LINES`, so that
/// a flood of other lines leaves room for audit lines.
const MAX_QUEUED_WITH_AUDIT: usize = 4 * MAX_QUEUED_LINES;
/// How long a program waits for a blocked log output. If the program is exiting, lines that are still unwritten after
/// this time are lost.
pub const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// A number of lines, and how many of them are audit lines.
#[derive(Clone, Copy, Debug, Default)]
pub struct LineCount {
    pub lines: u64,
    pub audit_lines: u64,
}

impl LineCount {
    fn add(&mut self, other: Self) {
        self.lines += other.lines;
        self.audit_lines += other.audit_lines;
    }
}

/// The queue of log lines that are waiting to be written to one output.
#[derive(Debug)]
pub struct Queue<L> {
    state: Mutex<State<L>>,
    filled: Condvar,
    finished: Condvar,
}

#[derive(Debug)]
struct State<L> {
    lines: Vec<L>,
    queued: LineCount,
    /// The count of dropped lines that has not yet been reported in the output.
    dropped: LineCount,
    phase: Phase,
}

#[derive(Debug, PartialEq)]
enum Phase {
    Running,
    /// The thread writes the lines that are still queued, and then ends.
    Stopping,
    /// The thread has written the last line and ended.
    Finished,
}

impl<L> Queue<L> {
    /// Queues a line. Never blocks: when the queue is full, the line is dropped and counted.
    pub fn push(&self, line: L, is_audit: bool) {
        let room = if is_audit {
            MAX_QUEUED_WITH_AUDIT
        } else {
            MAX_QUEUED_LINES
        };
        let count = LineCount {
            lines: 1,
            audit_lines: is_audit.into(),
        };
        let mut state = self.state.lock();
        if state.lines.len() >= room {
            state.dropped.add(count);
        } else {
            state.lines.push(line);
            state.queued.add(count);
            self.filled.notify_one();
        }
    }

    /// Returns whether the queue is empty. The writing thread might still be busy with lines that it has already
    /// removed from the queue.
    pub fn is_empty(&self) -> bool {
        self.state.lock().lines.is_empty()
    }

    fn write_until_stopped(&self, mut write: impl FnMut(Vec<L>, LineCount) -> io::Result<()>) {
        loop {
            let mut state = self.state.lock();
            while state.lines.is_empty() && state.phase == Phase::Running {
                self.filled.wait(&mut state);
            }
            if state.lines.is_empty() {
                state.phase = Phase::Finished;
                self.finished.notify_all();
                return;
            }
            let lines = mem::take(&mut state.lines);
            let (taken, mut dropped) = (mem::take(&mut state.queued), mem::take(&mut state.dropped));
            drop(state);
            if write(lines, dropped).is_err() {
                dropped.add(taken);
                self.state.lock().dropped.add(dropped);
            }
        }
    }
}

/// Owns a queue and its thread. Dropping it waits up to [`OUTPUT_TIMEOUT`] until the queued lines are written.
#[derive(Debug)]
pub struct Output<L>(Arc<Queue<L>>);

impl<L: Send + 'static> Output<L> {
    /// Starts a thread named `name` that writes the queued lines. The thread calls `write(lines, dropped)`, where
    /// `dropped` counts the lines that were lost and not yet reported. If `write` fails, the lines of that call are
    /// added to `dropped` in the next call.
    pub fn start(
        name: &str,
        write: impl FnMut(Vec<L>, LineCount) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let queue = Arc::new(Queue {
            state: Mutex::new(State {
                lines: Vec::new(),
                queued: LineCount::default(),
                dropped: LineCount::default(),
                phase: Phase::Running,
            }),
            filled: Condvar::new(),
            finished: Condvar::new(),
        });
        let shared = Arc::clone(&queue);
        let thread = thread::Builder::new().name(name.to_owned());
        thread.spawn(move || shared.write_until_stopped(write))?;
        Ok(Self(queue))
    }

    pub fn queue(&self) -> Arc<Queue<L>> {
        Arc::clone(&self.0)
    }
}

impl<L> Drop for Output<L> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.phase = Phase::Stopping;
        self.0.filled.notify_one();
        let unfinished = |state: &mut State<L>| state.phase != Phase::Finished;
        self.0
            .finished
            .wait_while_for(&mut state, unfinished, OUTPUT_TIMEOUT);
    }
}
