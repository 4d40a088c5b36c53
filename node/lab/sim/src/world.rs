//! The state that all parts of a simulation share: time, trace, counters, oracle and the first failed check.

pub mod oracle;

use std::{
    fmt::{self, Write},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};
use wiber_state::mutant::Mutant;

use crate::{
    count::{Count, Counters},
    mutants,
    settings::Settings,
    world::oracle::Oracle,
};

/// The shared state of one simulation. All clones refer to the same state.
#[derive(Clone)]
pub struct World(Arc<Inner>);

struct Inner {
    seed: u64,
    start: Instant,
    settings: Settings,
    counters: Counters,
    oracle: Oracle,
    trace: Mutex<Trace>,
    failure: Mutex<Option<String>>,
    failed: Notify,
}

/// The trace of a simulation. It always has a hash of all lines, but stores their text only on request.
#[derive(Default)]
struct Trace {
    hash: u64,
    crc: u32,
    lines: u64,
    line: String,
    text: Option<String>,
}

impl World {
    /// Creates the state of a simulation. Must be called inside the simulation's Tokio runtime.
    pub(crate) fn new(mut settings: Settings, seed: u64, broken: Option<Mutant>, is_kept: bool) -> Self {
        let trace = Trace {
            text: is_kept.then(String::new),
            ..Trace::default()
        };
        if let Some(broken) = broken {
            mutants::choose_exposing_settings(broken, &mut settings);
        }
        Self(Arc::new(Inner {
            settings,
            seed,
            start: Instant::now(),
            counters: Counters::default(),
            oracle: Oracle::default(),
            trace: Mutex::new(trace),
            failure: Mutex::default(),
            failed: Notify::new(),
        }))
    }

    /// Returns whether no clone of this world exists.
    pub(crate) fn is_unshared(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    pub fn seed(&self) -> u64 {
        self.0.seed
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.0.settings
    }

    /// Returns the simulated microseconds since the start of the simulation.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.0.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Returns the simulated nanoseconds since the start of the simulation.
    pub fn now_ns(&self) -> i64 {
        i64::try_from(self.0.start.elapsed().as_nanos()).unwrap_or(i64::MAX)
    }

    pub fn count(&self, count: Count) {
        self.0.counters.add(count);
    }

    pub fn oracle(&self) -> &Oracle {
        &self.0.oracle
    }

    pub fn counters(&self) -> &Counters {
        &self.0.counters
    }

    /// Adds a line to the trace. `who` is the source of the line, and `what` its text.
    pub fn trace_line(&self, who: &str, what: fmt::Arguments<'_>) {
        let now_us = self.now_us();
        let mut trace = self.0.trace.lock();
        let trace = &mut *trace;
        trace.line.clear();
        let (secs, millis) = (now_us / 1_000_000, now_us / 1000 % 1000);
        // Writing into a string cannot fail.
        _ = writeln!(trace.line, "{secs:4}.{millis:03} {who:<8} {what}");
        trace.lines += 1;
        trace.crc = crc32c::crc32c_append(trace.crc, trace.line.as_bytes());
        trace.hash = trace.hash.rotate_left(7).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ u64::from(trace.crc);
        if let Some(text) = &mut trace.text {
            text.push_str(&trace.line);
        }
    }

    /// Reports a failed check. The first failed check ends the simulation.
    pub fn fail(&self, what: String) {
        self.trace_line("ORACLE", format_args!("{what}"));
        let mut failure = self.0.failure.lock();
        if failure.is_none() {
            *failure = Some(what);
            self.0.failed.notify_one();
        }
    }

    pub fn failure(&self) -> Option<String> {
        self.0.failure.lock().clone()
    }

    /// Waits until a check has failed.
    pub async fn failed(&self) {
        while self.failure().is_none() {
            self.0.failed.notified().await;
        }
    }

    /// Returns the hash of the trace, the number of its lines, and its text. The text is empty if it was not stored.
    pub fn trace(&self) -> (u64, u64, String) {
        let trace = self.0.trace.lock();
        (trace.hash, trace.lines, trace.text.clone().unwrap_or_default())
    }
}

/// Adds a line to the trace. The arguments are the `World`, the source of the line, and a format string with its
/// values.
#[macro_export]
macro_rules! say {
    ($world:expr, $who:expr, $($text:tt)*) => {
        $world.trace_line(&$who, format_args!($($text)*))
    };
}
