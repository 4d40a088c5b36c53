//! Tests which operations still work when another program has used up the disk space of all nodes.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::sleep;
use wiber_protocol::config::Retention;
use wiber_sim::{
    clients::Wire,
    cluster::Cluster,
    full_disk::check_former_leader,
    run::{Plan, run_in, with_healthy_cluster},
};
use wiber_state::{
    WindowLimits,
    mutant::{Mutant, set_active_mutant},
};

use crate::distance::until;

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
fn a_job_is_retried_in_time_although_nothing_else_is_written() {
    for mutant in [None, Some(Mutant::FullDiskStopsClock)] {
        let outcome = with_healthy_cluster(0, 1, async |cluster| {
            set_active_mutant(mutant);
            assert!(ask(cluster, 0, "QUEUE q").await.starts_with("OK "));
            assert!(ask(cluster, 0, "PUB q job").await.starts_with("OK "));
            let mut worker = Wire::connect(cluster, 0).expect("a node that listens");
            worker.send("WORK q workers").await;
            let receipt = next_receipt(&mut worker).await.expect("a job");
            cluster.hosts[0].set_free_bytes(Some(0));
            let filler = format!("PUB filler {}", "x".repeat(4_000));
            // The node frees some space after the first refusal.
            for _ in 0..3 {
                while ask(cluster, 0, &filler).await.starts_with("OK ") {}
                sleep(Duration::from_secs(2)).await;
            }
            worker
                .send(&format!("NACK q workers --receipt {receipt} --delay 8000"))
                .await;
            assert_eq!(next_receipt(&mut worker).await.is_some(), mutant.is_none());
        });
        assert_eq!(outcome.failure, None);
    }
}

/// Returns the receipt of a worker's next job, if that comes in time.
async fn next_receipt(worker: &mut Wire) -> Option<String> {
    loop {
        let line = worker.read_line(HANDOVER_TIME).await?;
        if let Some((_, rest)) = line.split_once(r#""receipt":""#) {
            return Some(rest.split_once('"')?.0.to_owned());
        }
        assert!(line.starts_with("OK "), "{line}");
    }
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

/// Lets two bots flood a room in turns, fills the disk, and erases one of them. Returns the erasure's last answer.
async fn erase_flooder(cluster: &Cluster) -> String {
    const MESSAGES_PER_BATCH: usize = 200;
    for person in ["ada", "bot", "max"] {
        let answer = ask(cluster, 0, &format!("ROOM ADD team {person}")).await;
        assert!(answer.starts_with("OK "), "{answer}");
    }
    let pair = ["bot", "rival"].map(|sender| format!("PUBLISH team 3 --header sender={sender}\nbuy"));
    let batch = vec![pair.join("\n"); MESSAGES_PER_BATCH / 2].join("\n");
    let mut wire = Wire::connect(cluster, 0).expect("a node that listens");
    for _ in 0..50 {
        wire.send(&batch).await;
        for _ in 0..MESSAGES_PER_BATCH {
            let answer = wire.read_line(HANDOVER_TIME).await.expect("an answer");
            assert!(answer.starts_with("OK "), "{answer}");
        }
    }
    let file = format!("PUBLISH files 20000\n{}", "x".repeat(20_000));
    while !ask(cluster, 0, &file).await.contains("disk is full") {
        cluster.hosts[0].set_free_bytes(Some(0));
    }
    loop {
        let answer = ask(cluster, 0, "ERASE bot --messages").await;
        if !answer.contains(r#""more":true"#) {
            return answer;
        }
    }
}

#[test]
fn erasing_a_flooder_fits_the_reserve_and_leaves_room_for_removals_and_blocks() {
    let plan = Plan {
        seed: 1,
        broken: None,
        is_kept: false,
    };
    let outcome = run_in(plan, async |world| {
        let cluster = Cluster::formed_together(world.clone(), 1, Retention::default(), WindowLimits::DEFAULT);
        cluster.hosts[0].reserve_bytes.store(128 << 10, Relaxed);
        cluster.start_unwatched();
        assert!(until(|| cluster.has_formed(), HANDOVER_TIME).await);
        let answer = erase_flooder(&cluster).await;
        assert!(answer.contains(r#""messages":5000"#), "{answer}");
        // These notices use up what is left for deletions.
        for offset in (2..10_000).step_by(2) {
            if ask(&cluster, 0, &format!("DELETE team {offset}"))
                .await
                .contains("disk is full")
            {
                break;
            }
        }
        let blocks = (0..20).map(|number| format!("BLOCK person{number} bot"));
        for command in blocks.chain(["ROOM REMOVE team max".to_owned()]) {
            assert_eq!(ask(&cluster, 0, &command).await, "OK changed true");
        }
    });
    assert_eq!(outcome.failure, None);
}
