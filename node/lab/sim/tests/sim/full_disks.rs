//! Tests which operations still work when another program has used up the disk space of all nodes.

use std::time::Duration;

use tokio::time::sleep;
use wiber_protocol::upkeep::NEWEST_LOG_FORMAT;
use wiber_sim::{clients::Wire, cluster::Cluster, full_disk::check_former_leader, run::with_healthy_cluster};
use wiber_state::mutant::{Mutant, set_active_mutant};

/// The time within which a leader with a full disk hands over its leadership.
const HANDOVER_TIME: Duration = Duration::from_secs(12);

async fn ask(cluster: &Cluster, node: usize, command: &str) -> String {
    let mut wire = Wire::connect(cluster, node).expect("a node that listens");
    wire.send(command).await;
    wire.read_line(HANDOVER_TIME).await.expect("an answer")
}

fn leader(cluster: &Cluster) -> usize {
    cluster
        .hosts
        .iter()
        .position(|host| host.leads())
        .expect("a leader")
}

#[test]
fn a_replaced_leader_that_cannot_save_the_new_term_sends_its_clients_away() {
    let with = |mutant| {
        let outcome = with_healthy_cluster(0, 3, async |cluster| {
            set_active_mutant(mutant);
            let at = leader(cluster);
            let host = &cluster.hosts[at];
            host.disk().set_copy_on_write(true);
            host.set_free_bytes(Some(0));
            sleep(HANDOVER_TIME).await;
            check_former_leader(cluster).await;
            if mutant.is_none() {
                assert_ne!(leader(cluster), at);
                let answer = ask(cluster, at, "PUB t x").await;
                assert!(answer.starts_with("ERR not_leader"), "{answer}");
                assert!(
                    host.status()
                        .expect("a status")
                        .warnings
                        .concat()
                        .contains("former leader")
                );
                host.set_free_bytes(None);
                sleep(HANDOVER_TIME).await;
                assert!(ask(cluster, at, "PUBLISH t 1\nx").await.starts_with("OK "));
            }
        });
        outcome.failure
    };
    assert_eq!(with(None), None);
    assert!(with(Some(Mutant::FullLeaderStays)).is_some_and(|text| text.contains("still claims to lead")));
}

#[test]
fn users_are_removed_on_full_disks() {
    let outcome = with_healthy_cluster(0, 3, async |cluster| {
        let replica = cluster.hosts[leader(cluster)].replica().expect("a replica");
        let switched = replica.switch_format(NEWEST_LOG_FORMAT, "switch-format").await;
        switched.expect("all nodes know the format");
        let flood = format!("PUBLISH t 200000\n{}", "x".repeat(200_000));
        while !ask(cluster, 0, &flood).await.contains("disk is full") {
            cluster.hosts.iter().for_each(|host| host.set_free_bytes(Some(0)));
        }
        sleep(HANDOVER_TIME).await;
        for node in 0..3 {
            let answer = ask(cluster, node, "REMOVE ada").await;
            assert!(answer.starts_with("OK removed"), "{answer}");
        }
        assert!(ask(cluster, 0, "PUBLISH t 1\nx").await.contains("disk is full"));
    });
    assert_eq!(outcome.failure, None);
}
