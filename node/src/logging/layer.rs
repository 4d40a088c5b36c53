//! Converts `tracing` events to log lines and queues them for every output.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use tracing::{Event, Metadata, Subscriber, callsite::Identifier};
use tracing_subscriber::layer::{Context, Layer};
use wiber_broker::clock::Clock;
use wiber_telemetry::log::Line;

use super::output::Queue;

/// Minimum time between two logged events from the same log statement of a library. Events in between are omitted.
const LIBRARY_INTERVAL_US: u64 = 5_000_000;

pub(super) struct LogLayer {
    queues: Vec<Arc<Queue>>,
    clock: Arc<dyn Clock>,
    /// The rate limit of each log statement in a library. The map stays small, because the number of log statements is
    /// fixed.
    throttled: Mutex<HashMap<Identifier, Throttle>>,
}

/// The rate limit of one log statement in a library.
#[derive(Debug, Default)]
struct Throttle {
    logged_us: u64,
    omitted: u64,
}

impl LogLayer {
    pub(super) fn new(queues: Vec<Arc<Queue>>, clock: Arc<dyn Clock>) -> Self {
        Self {
            queues,
            clock,
            throttled: Mutex::default(),
        }
    }

    /// Decides whether an event is logged. Returns `None` if the event is omitted. Otherwise returns the number of
    /// events that were omitted since the last logged one.
    fn admit(&self, metadata: &Metadata<'_>) -> Option<u64> {
        if is_ours(metadata.target()) {
            return Some(0);
        }
        let now_us = self.clock.monotonic_us();
        let mut throttled = self.throttled.lock();
        let Some(place) = throttled.get_mut(&metadata.callsite()) else {
            throttled.insert(
                metadata.callsite(),
                Throttle {
                    logged_us: now_us,
                    omitted: 0,
                },
            );
            return Some(0);
        };
        if now_us - place.logged_us < LIBRARY_INTERVAL_US {
            place.omitted += 1;
            return None;
        }
        place.logged_us = now_us;
        Some(std::mem::take(&mut place.omitted))
    }
}

impl<S: Subscriber> Layer<S> for LogLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        let Some(omitted) = self.admit(metadata) else {
            return;
        };
        let line = Arc::new(Line {
            omitted,
            ..Line::from_event(event, self.clock.wall_us())
        });
        for queue in &self.queues {
            queue.push(Arc::clone(&line), line.is_audit());
        }
    }
}

/// Returns whether an event comes from Wiber's code: its target is a single word other than `openraft`, or a module of
/// a Wiber crate.
fn is_ours(target: &str) -> bool {
    !target.contains("::") && target != "openraft" || target.starts_with("wiber_")
}
