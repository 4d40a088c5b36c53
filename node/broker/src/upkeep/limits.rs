//! Updates the settings in the log whenever the members' `cluster.yaml` files agree on different values, and warns of
//! limits that are nearly reached.

use std::{sync::Arc, time::Duration};

use crate::replica::{Replica, leader::Leader};

const PERIOD: Duration = Duration::from_secs(1);

/// Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    let mut warned = Vec::new();
    loop {
        let warnings = replica.log_format.warnings();
        for (_, warning) in warnings.iter().filter(|(name, _)| !warned.contains(name)) {
            tracing::warn!(target: "node", "{warning}");
        }
        warned = warnings.into_iter().map(|(name, _)| name).collect();
        if let Leader::Own { term } = replica.leader()
            && replica.log_format.has_applied_own_term(term)
        {
            replica.commit_agreed(term).await;
        }
        replica.await_period(PERIOD).await;
    }
}
