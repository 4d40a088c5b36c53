//! One output of the log, such as stdout: a bounded queue of lines, and the thread that writes them.

use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use tracing::Level;
use wiber_telemetry::log::{Line, date, render_date};

/// Maximum number of lines that wait for one output. At this limit, new lines are dropped and counted.
pub(super) const MAX_QUEUED_LINES: usize = 4_096;
/// The same for an audit line, so that other lines cannot displace it.
const MAX_QUEUED_WITH_AUDIT: usize = 4 * MAX_QUEUED_LINES;
/// Timeout for an output to write its queued lines at the end of the process. Lines that are not written by then are
/// lost.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The form in which an output writes its lines.
pub(super) enum Style {
    Text {
        coloured: bool,
    },
    /// JSON objects that name this node.
    Json {
        node: String,
    },
}

/// The lines that wait for one output.
#[derive(Debug, Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    filled: Condvar,
    finished: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: VecDeque<Arc<Line>>,
    dropped: Dropped,
    phase: Phase,
}

/// The numbers of dropped lines that the output has not reported yet.
#[derive(Clone, Copy, Debug, Default)]
struct Dropped {
    lines: u64,
    audit_lines: u64,
}

impl Dropped {
    fn count(&mut self, line: &Line) {
        self.lines += 1;
        self.audit_lines += u64::from(line.is_audit());
    }
}

#[derive(Debug, Default, PartialEq)]
enum Phase {
    #[default]
    Running,
    /// The thread writes the lines that are still queued, and then ends.
    Stopping,
    /// The thread has written the last line and ended.
    Finished,
}

impl Queue {
    /// Queues a line. Never blocks: when the queue is full, the line is dropped and counted.
    pub(super) fn push(&self, line: Arc<Line>) {
        let mut state = self.state.lock();
        let room = if line.is_audit() {
            MAX_QUEUED_WITH_AUDIT
        } else {
            MAX_QUEUED_LINES
        };
        if state.lines.len() >= room {
            state.dropped.count(&line);
        } else {
            state.lines.push_back(line);
            self.filled.notify_one();
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.state.lock().lines.len()
    }

    #[cfg(test)]
    pub(super) fn wait_for_dropped(&self) {
        while self.state.lock().dropped.lines == 0 {
            std::thread::yield_now();
        }
    }

    /// Waits for lines and takes all of them from the queue. Also returns the number of lines that were dropped.
    /// Returns `None` when the queue is empty and the output is stopping.
    fn take(&self) -> Option<(VecDeque<Arc<Line>>, Dropped)> {
        let mut state = self.state.lock();
        while state.lines.is_empty() && state.phase == Phase::Running {
            self.filled.wait(&mut state);
        }
        if state.lines.is_empty() {
            state.phase = Phase::Finished;
            self.finished.notify_all();
            return None;
        }
        Some((
            std::mem::take(&mut state.lines),
            std::mem::take(&mut state.dropped),
        ))
    }
}

/// The handle that owns the queue and the thread of one output. Dropping the handle waits up to [`FLUSH_TIMEOUT`] until
/// the queued lines are written.
#[derive(Debug)]
pub(super) struct Output {
    queue: Arc<Queue>,
}

impl Output {
    pub(super) fn start(name: &str, writer: impl Write + Send + 'static, style: Style) -> io::Result<Self> {
        let queue = Arc::new(Queue::default());
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn({
            let queue = Arc::clone(&queue);
            move || write_all(&queue, writer, &style)
        })?;
        Ok(Self { queue })
    }

    pub(super) fn queue(&self) -> Arc<Queue> {
        Arc::clone(&self.queue)
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        if state.phase == Phase::Running {
            state.phase = Phase::Stopping;
        }
        self.queue.filled.notify_one();
        let unfinished = |state: &mut State| state.phase != Phase::Finished;
        self.queue
            .finished
            .wait_while_for(&mut state, unfinished, FLUSH_TIMEOUT);
    }
}

/// Writes the lines of one output until the output stops. If a write fails (full disk, closed pipe), the lines of that
/// write are lost and counted, and the output continues with the next lines.
fn write_all(queue: &Queue, mut writer: impl Write, style: &Style) {
    let mut text = String::new();
    let mut day = String::new();
    while let Some((lines, dropped)) = queue.take() {
        text.clear();
        let report = lines
            .back()
            .filter(|_| dropped.lines > 0)
            .map(|last| dropped_line(last.at_us, dropped));
        for line in lines.iter().map(Arc::as_ref).chain(&report) {
            match style {
                Style::Json { node } => line.render_json(Some(node), &mut text),
                Style::Text { coloured } => {
                    let today = date(line.at_us);
                    if today != day {
                        render_date(&today, *coloured, &mut text);
                        day = today;
                    }
                    line.render(*coloured, &mut text);
                }
            }
        }
        if writer
            .write_all(text.as_bytes())
            .and_then(|()| writer.flush())
            .is_err()
        {
            let unreported = &mut queue.state.lock().dropped;
            unreported.lines += dropped.lines;
            unreported.audit_lines += dropped.audit_lines;
            for line in &lines {
                unreported.count(line);
            }
        }
    }
}

fn dropped_line(at_us: i64, dropped: Dropped) -> Line {
    let mut fields = vec![("lines".into(), dropped.lines.into())];
    let mut target = "logging";
    if dropped.audit_lines > 0 {
        fields.push(("audit_lines".into(), dropped.audit_lines.into()));
        target = wiber_telemetry::audit::TARGET;
    }
    Line {
        at_us,
        level: Level::WARN,
        target: target.to_owned(),
        message: "log lines were dropped because this output was too slow or failed".to_owned(),
        fields,
        emphasis: false,
        omitted: 0,
    }
}
