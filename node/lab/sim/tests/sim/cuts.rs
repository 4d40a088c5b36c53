//! Tests a deletion of the log's start (a cut) that coincides with a change of the leader.

use std::time::Duration;

use tokio::time::sleep;
use wiber_sim::{clients::Wire, run::with_healthy_cluster};

/// Regression test: the Raft engine postponed deleting the log because of an unresponsive follower, and never did it
/// later. A full disk then stayed full.
#[test]
fn a_leader_that_is_deposed_during_a_cut_deletes_its_log() {
    let outcome = with_healthy_cluster(0, 3, async |cluster| {
        sleep(Duration::from_secs(3)).await;
        let old = (cluster.hosts.iter().position(|host| host.leads())).expect("a leader");
        let (silent, other) = ((old + 1) % 3, (old + 2) % 3);
        let replica = cluster.hosts[old].replica().expect("it runs");
        let cut = || replica.state().upkeep.cut.map(|cut| cut.index);
        let purged = || replica.log().purged().map(|(_, index)| index);

        let mut wire = Wire::connect(cluster, old).expect("a node that listens");
        // Declare a queue.
        wire.send("QUEUE q").await;
        let answer = wire.read_line(Duration::from_secs(1)).await.expect("an answer");
        assert!(answer.starts_with("OK "), "{answer}");
        cluster.network.block(silent, old);
        replica.erase().await.expect("an erasure");
        while cut().is_none() {
            sleep(Duration::from_millis(10)).await;
        }
        sleep(Duration::from_millis(50)).await;
        assert_eq!(purged(), None, "the deletion waits for the follower");

        cluster.network.block(old, silent);
        cluster.network.block(old, other);
        sleep(Duration::from_secs(5)).await;
        assert!(!cluster.hosts[old].leads());
        assert_eq!(purged(), cut());
    });
    assert_eq!(outcome.failure, None);
}
