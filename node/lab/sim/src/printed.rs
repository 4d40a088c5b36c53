//! Writes the nodes' log messages into the trace.

use std::fmt::{Debug, Write};

use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    subscriber::DefaultGuard,
};
use tracing_subscriber::{
    Layer,
    layer::{Context, SubscriberExt},
    registry::Registry,
};

use crate::{process, say, world::World};

/// The log targets of the node's own code. The Raft engine's messages are left out, because they contain real time,
/// which differs between two runs with the same seed.
const TARGETS: [&str; 5] = ["node", "raft", "rpc", "storage", "publish"];

struct TraceLogger(World);

/// Writes this thread's log messages into the trace until the guard is dropped.
pub(crate) fn install(world: &World) -> DefaultGuard {
    // Register a second, silent subscriber. With only one subscriber, `tracing` lets the first thread that reaches a
    // log statement enable or disable that statement for all threads. A thread without a trace would then disable it
    // for every thread.
    static SILENT_SUBSCRIBER: std::sync::OnceLock<tracing::Dispatch> = std::sync::OnceLock::new();
    SILENT_SUBSCRIBER.get_or_init(|| {
        Registry::default()
            .with(tracing::level_filters::LevelFilter::OFF)
            .into()
    });
    tracing::subscriber::set_default(Registry::default().with(TraceLogger(world.clone())))
}

struct Message(String);

impl Visit for Message {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if field.name() == "message" {
            // Writing into a string cannot fail.
            _ = write!(self.0, "{value:?}");
        }
    }
}

impl<S: Subscriber> Layer<S> for TraceLogger {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        *metadata.level() <= Level::INFO && TARGETS.contains(&metadata.target())
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut message = Message(String::new());
        event.record(&mut message);
        say!(self.0, process::current_node_name(), "logs: {}", message.0);
    }
}
