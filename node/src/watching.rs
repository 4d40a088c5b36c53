//! Periodic tasks that only produce information for operators.

mod commits;

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use wiber_broker::{Broker, platform::runtime, rights::Rights};
use wiber_protocol::status::LOW_MEMORY;
use wiber_telemetry::{audit, metrics::Memory};

const MEMORY_PERIOD: Duration = Duration::from_secs(10);
const MEMORY_WARNING: &str = "memory";

pub(crate) fn start(broker: &Arc<Broker>) {
    runtime::spawn(broker.clone().watch_groups());
    runtime::spawn(watch_shared_memory(broker.clone()));
    if tracing::enabled!(target: "commits", tracing::Level::INFO)
        && let Ok(report) = broker.session(Rights::All).report()
    {
        runtime::spawn(commits::log_commits(report));
    }
    let audit = broker.audit.clone();
    runtime::spawn(async move {
        loop {
            sleep(audit::PERIOD).await;
            audit.end_period();
        }
    });
}

/// Warns in the status and the log when all programs together have nearly used up the node's machine or control group.
/// [`Broker::watch_memory`] watches the node's own share.
async fn watch_shared_memory(broker: Arc<Broker>) {
    while let Ok(memory) = runtime::blocking(Memory::measure).await {
        let warning = memory.filter(|memory| memory.is_low()).map(|memory| {
            format!(
                "{LOW_MEMORY}: over 90% of the {} MiB of this node's control group or machine are in use; add memory, or \
                 delete topics, keys or delayed messages",
                memory.limit_bytes >> 20
            )
        });
        if warning.is_some() != broker.has_warning(MEMORY_WARNING) {
            if let Some(warning) = &warning {
                tracing::warn!(target: "node", "{warning}");
            }
            broker.show_warning(MEMORY_WARNING, warning);
        }
        sleep(MEMORY_PERIOD).await;
    }
}
