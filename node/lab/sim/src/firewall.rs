//! Checks that a healthy leader behind a firewall stays leader. The other nodes cannot connect to the leader, but the
//! leader can still connect to them.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::{
    clients::Clients,
    cluster::Cluster,
    count::Count,
    say,
    steady::{self, unanimous_leader},
};

/// How long the firewall is enabled. This is several times the longest election timeout.
const FIREWALL_DURATION: Duration = Duration::from_secs(3);
/// Timeout for a publish through the leader while the firewall is enabled.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);

/// Enables the firewall in front of the leader, publishes through the leader, and disables the firewall. Fails the
/// simulation if the leader loses its leadership.
pub(crate) async fn run(cluster: &Cluster, clients: &Clients) {
    let world = &cluster.world;
    let Some((leader, term)) = steady::wait_for_stable_leader(cluster).await else {
        return world.fail("the nodes of a healthy cluster do not all follow one leader".to_owned());
    };
    say!(
        world,
        "RUN",
        "firewall enabled in front of n{}, the leader of term {term}",
        leader + 1
    );
    cluster.network.set_firewall(leader, true);
    world.count(Count::Firewall);
    let began = Instant::now();
    while began.elapsed() < FIREWALL_DURATION {
        if timeout(PUBLISH_TIMEOUT, clients.publish_through(leader))
            .await
            .is_err()
        {
            return world.fail(format!(
                "leader n{} did not acknowledge a publish in time behind a firewall",
                leader + 1
            ));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    if unanimous_leader(cluster) != Some((leader, term)) {
        return world.fail(format!(
            "n{} was healthy but no longer leads term {term}",
            leader + 1
        ));
    }
    cluster.network.set_firewall(leader, false);
    world.count(Count::KeepsLeading);
}
