//! The state that all sockets of the app port share.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{keys::Keys, refusal::Refusal, roster::Roster, store::Store, strangers::Strangers};

/// How often disconnected users are forgotten.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);
/// The interval of the check whether all users are refused.
const HEALTH_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Port {
    pub keys: Keys,
    pub store: Store,
    pub roster: Arc<Roster>,
    /// The sockets that have not shown a token yet.
    pub strangers: Arc<Strangers>,
    pub ping_s: u32,
    pub closing: CancellationToken,
}

impl Port {
    pub(super) fn count_refusal(&self, refusal: &Refusal) {
        if let Some(cause) = refusal.cause {
            self.roster.figures.count_refusal(cause);
        }
    }

    /// Never returns.
    pub(super) async fn watch_health(self: Arc<Self>) {
        loop {
            sleep(HEALTH_INTERVAL).await;
            self.store
                .report_health(&self.roster.limits, HEALTH_INTERVAL)
                .await;
        }
    }

    /// Periodically forgets disconnected users. Never returns.
    pub(super) async fn run_maintenance(self: Arc<Self>) {
        loop {
            sleep(REVIEW_INTERVAL).await;
            self.roster.forget_idle_users();
        }
    }
}
