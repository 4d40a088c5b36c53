//! Tests hung and slow disks in a cluster without clients. In such a cluster, the nodes' own disk probes cause the only
//! flushes.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::sleep;
use wiber_protocol::status::Role;
use wiber_sim::{cluster::Cluster, run::with_healthy_cluster};

async fn leaders_and_hung_after(seconds: u64, cluster: &Cluster) -> (Vec<(usize, u64)>, Vec<usize>) {
    sleep(Duration::from_secs(seconds)).await;
    let statuses = || {
        cluster
            .hosts
            .iter()
            .map(|host| host.status().expect("it runs"))
            .enumerate()
    };
    let leaders = statuses().filter(|(_, status)| status.role == Role::Leader);
    let hung = statuses().filter(|(_, status)| status.storage.is_hung);
    (
        leaders.map(|(at, status)| (at, status.term)).collect(),
        hung.map(|(at, _)| at).collect(),
    )
}

fn check(size: u16, what: impl AsyncFn(&Cluster, (usize, u64)) + Copy) {
    for seed in 0..2 {
        let outcome = with_healthy_cluster(seed, size, async |cluster| {
            what(cluster, leaders_and_hung_after(3, cluster).await.0[0]).await;
        });
        assert_eq!(outcome.failure, None);
    }
}

#[test]
fn an_idle_leader_whose_disk_hangs_gives_way_and_comes_back_as_a_follower() {
    check(3, async |cluster, (old, _)| {
        cluster.hosts[old].disk_hangs.store(true, Relaxed);
        let (leaders, hung) = leaders_and_hung_after(13, cluster).await;
        assert!(matches!(leaders[..], [(new, _)] if new != old), "{leaders:?}");
        assert_eq!(hung, [old]);
        cluster.hosts[old].disk_hangs.store(false, Relaxed);
        assert_eq!(leaders_and_hung_after(2, cluster).await, (leaders, vec![]));
    });
}

#[test]
fn a_stall_of_all_disks_costs_no_election() {
    for size in [1, 3] {
        check(size, async |cluster, leader| {
            for (hangs, seconds) in [(true, 20), (false, 5)] {
                for host in cluster.hosts.iter() {
                    host.disk_hangs.store(hangs, Relaxed);
                }
                let hung = (0..cluster.hosts.len()).filter(|_| hangs).collect();
                assert_eq!(
                    leaders_and_hung_after(seconds, cluster).await,
                    (vec![leader], hung)
                );
            }
        });
    }
}

#[test]
fn flushes_of_seconds_are_no_hang() {
    check(3, async |cluster, leader| {
        for host in cluster.hosts.iter() {
            host.sync_ms.store(2_500, Relaxed);
        }
        for _ in 0..30 {
            assert_eq!(leaders_and_hung_after(1, cluster).await, (vec![leader], vec![]));
        }
    });
}

#[test]
fn a_suspended_process_does_not_blame_its_disk() {
    check(1, async |cluster, leader| {
        let host = &cluster.hosts[0];
        let process = host.process().expect("it runs");
        // Make the disk hang, so that a disk probe is still in progress when the process is paused.
        host.disk_hangs.store(true, Relaxed);
        sleep(Duration::from_secs(3)).await;
        process.pause();
        sleep(Duration::from_mins(1)).await;
        process.resume();
        assert_eq!(leaders_and_hung_after(1, cluster).await, (vec![leader], vec![]));
    });
}
