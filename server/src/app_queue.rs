//! The flag `--app-queue`, which gives each message of a conversation or a room a job.

use std::time::Duration;

use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;
use wiber_client::{Client, calls::CallError};
use wiber_protocol::{chat::rooms::check_room, denial};

#[derive(Debug, clap::Args)]
pub(crate) struct AppQueueOptions {
    /// Add a job named `message` to this queue for each message of a conversation or a room
    #[arg(long, env = "WIBER_APP_QUEUE", value_name = "NAME", value_parser = parse_name)]
    app_queue: Option<String>,
    /// Name the jobs of --app-queue by their kind: message, edited, reacted, deleted or emptied. The queue keeps this for good
    #[arg(long, env = "WIBER_APP_EVENTS", value_parser = clap::builder::BoolishValueParser::new(), requires = "app_queue")]
    app_events: bool,
}

pub(crate) fn parse_name(name: &str) -> Result<String, &'static str> {
    check_room(name)
        .map(|()| name.to_owned())
        .map_err(|_| "this is no topic's name, or is a pattern, a conversation or one of Wiber's own topics")
}

/// Until the queue has begun, a message might get no job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppQueueState {
    Starting,
    /// The gateway's login lacks a right.
    Denied,
    /// The queue has its position, or the log format has no positions yet: users must be served during an upgrade.
    Begun,
}

pub(crate) type AppQueueBegun = watch::Receiver<AppQueueState>;

/// How long the gateway waits for the position before it reports its nodes as started, and before it serves a cluster that
/// may be running already.
pub(crate) const POSITION_AFTER_START: Duration = Duration::from_secs(5);
pub(crate) const POSITION_BEFORE_SERVING: Duration = Duration::from_secs(2);

/// Returns whether the queue has [begun](AppQueueState::Begun) within `patience`.
pub(crate) async fn await_position(begun: &AppQueueBegun, patience: Duration) -> bool {
    timeout(
        patience,
        begun.clone().wait_for(|state| *state == AppQueueState::Begun),
    )
    .await
    .is_ok()
}

impl AppQueueOptions {
    /// Adds jobs until the gateway closes.
    pub(crate) fn start(self, client: Client, closing: &CancellationToken) -> AppQueueBegun {
        let Some(queue) = self.app_queue else {
            return watch::channel(AppQueueState::Begun).1;
        };
        let (state, watching) = watch::channel(AppQueueState::Starting);
        tokio::spawn(closing.clone().run_until_cancelled_owned(async move {
            let mut reported = None;
            let tell = |result| {
                let failure = match result {
                    // The gateway reports an outage of the cluster elsewhere.
                    Err(CallError::Unavailable(_) | CallError::Unknown(_)) => return,
                    result => Result::<(), _>::err(result),
                };
                match &failure {
                    _ if failure == reported => {}
                    Some(error) => {
                        tracing::error!("messages get no jobs in the queue {queue} of --app-queue: {error}");
                    }
                    None => tracing::info!("messages get their jobs in the queue {queue} again"),
                }
                let now = match &failure {
                    None => AppQueueState::Begun,
                    Some(CallError::Rejected(failure)) if denial::is_any(&failure.line) => {
                        AppQueueState::Denied
                    }
                    Some(_) => AppQueueState::Starting,
                };
                state.send_if_modified(|state| {
                    *state != AppQueueState::Begun && std::mem::replace(state, now) != now
                });
                reported = failure;
            };
            wiber_feeds::announce_messages(&client, &queue, self.app_events, tell).await;
        }));
        watching
    }
}
