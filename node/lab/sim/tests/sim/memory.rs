//! Tests a cluster in which one member has less memory than the others, while clients add conversations and rooms.

use std::{
    ops::Bound::Unbounded,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::sleep;
use wiber_protocol::status::MemoryStatus;
use wiber_sim::{
    clients::Wire,
    cluster::Cluster,
    dice::Dice,
    host::{Host, ProcessEnd},
    run::with_healthy_cluster,
};
use wiber_state::mutant::{Mutant, set_active_mutant};

const ALLOWED_BYTES: u64 = 1_000 << 20;
/// The memory of the small node without any topic.
const BASE_BYTES: u64 = 550 << 20;
const TOPIC_BYTES: u64 = 1 << 20;
const PAUSE: Duration = Duration::from_millis(100);
/// The time within which a restart, an election and the expiry of a notice are over.
const SETTLING_TIME: Duration = Duration::from_secs(15);

fn own_bytes(host: &Host) -> Option<u64> {
    // A deleted topic takes memory, too, until it is forgotten.
    let count = host.replica()?.state().topics.all_starting_at(Unbounded).count();
    Some(BASE_BYTES + TOPIC_BYTES * count as u64)
}

fn leader(cluster: &Cluster) -> Option<usize> {
    cluster.hosts.iter().position(|host| host.leads())
}

/// Sends `commands` on a new connection, and returns `count` lines. Returns `None` if the node is down.
async fn try_ask(cluster: &Cluster, node: usize, commands: &str, count: usize) -> Option<Vec<String>> {
    let mut wire = Wire::connect(cluster, node)?;
    wire.send(commands).await?;
    let mut lines = Vec::new();
    for _ in 0..count {
        lines.push(wire.read_line(SETTLING_TIME).await?);
    }
    Some(lines)
}

/// Checks that the answers to `commands` begin with `starts`.
async fn check(cluster: &Cluster, node: usize, commands: &str, starts: &[&str]) {
    let answers = try_ask(cluster, node, commands, starts.len()).await;
    let answers = answers.expect("a node that answers");
    let is_expected = answers
        .iter()
        .zip(starts)
        .all(|(line, start)| line.starts_with(start));
    assert!(is_expected, "{commands}: {answers:?}");
}

/// Stores a conversation, a room and a block, and restarts a follower with little memory. Returns that follower.
async fn prepare(cluster: &Cluster) -> usize {
    let at = leader(cluster).expect("a leader");
    for command in [
        "SEND dm:ada:bob ada first 1",
        "ROOM ADD team ada",
        "BLOCK ada max",
    ] {
        check(cluster, at, command, &["OK "]).await;
    }
    let small = (at + 1) % cluster.hosts.len();
    let host = Arc::downgrade(&cluster.hosts[small]);
    *cluster.hosts[small].memory.lock() = Some(Arc::new(move || {
        Some(MemoryStatus {
            own_bytes: own_bytes(&*host.upgrade()?)?,
            allowed_bytes: ALLOWED_BYTES,
        })
    }));
    cluster.hosts[small].end_process(ProcessEnd::Orderly);
    sleep(SETTLING_TIME).await;
    small
}

/// Adds conversations and rooms through all nodes, and kills leaders once the memory is short. Returns a violation of
/// the guarantees, if there is one.
async fn flood(cluster: &Cluster, small: usize, dice: &Dice) -> Result<(), String> {
    let mut refused = Vec::new();
    for number in 0..400 {
        let node = dice.index(cluster.hosts.len());
        let (topic, command) = if dice.permille(500) {
            let topic = format!("dm:ada:u{number}");
            (topic.clone(), format!("SEND {topic} ada new 1"))
        } else {
            (format!("r{number}"), format!("ROOM ADD r{number} ada"))
        };
        let is_refused = |lines: Vec<String>| lines[0].starts_with("ERR memory ");
        if try_ask(cluster, node, &command, 1).await.is_some_and(is_refused) {
            refused.push(topic);
            if [50, 100].contains(&refused.len())
                && let Some(at) = leader(cluster)
            {
                cluster.hosts[at].end_process(ProcessEnd::Kill);
            }
        }
        let old = format!("SEND dm:ada:bob bob m{number} 1");
        if try_ask(cluster, node, &old, 1).await.is_some_and(is_refused) {
            return Err("a message in an existing conversation was refused".to_owned());
        }
        if own_bytes(&cluster.hosts[small]).is_some_and(|bytes| bytes + bytes * 2 / 5 > ALLOWED_BYTES) {
            return Err("a snapshot would get the small node killed".to_owned());
        }
        sleep(PAUSE).await;
    }
    sleep(SETTLING_TIME).await;
    let replica = cluster.hosts[small].replica().expect("a replica");
    if let Some(topic) = refused
        .iter()
        .find(|topic| replica.state().topics.get(topic).is_some())
    {
        return Err(format!("the refused topic {topic} exists"));
    }
    if refused.len() < 100 {
        return Err(format!("only {} requests were refused", refused.len()));
    }
    Ok(())
}

fn run_flood(seed: u64, mutant: Option<Mutant>) -> Option<String> {
    let size = if seed.is_multiple_of(2) { 3 } else { 5 };
    let outcome = with_healthy_cluster(seed, size, async |cluster| {
        set_active_mutant(mutant);
        let small = prepare(cluster).await;
        if let Err(violation) = flood(cluster, small, &Dice::new(seed, "memory", 0)).await {
            cluster.hosts[small].world.fail(violation);
        }
    });
    outcome.failure
}

#[test]
fn the_smallest_member_keeps_room_for_a_snapshot_while_leaders_change() {
    let seeds = std::env::var("WIBER_MEMORY_SEEDS").map_or(4, |count| count.parse().expect("a number"));
    for seed in 0..seeds {
        assert_eq!(run_flood(seed, None), None, "seed {seed}");
    }
}

#[test]
fn a_shortage_that_the_leader_does_not_learn_of_is_detected() {
    let failure = run_flood(0, Some(Mutant::MemoryShortageUntold));
    assert!(
        failure.as_ref().is_some_and(|text| text.contains("killed")),
        "{failure:?}"
    );
}

#[test]
fn a_follower_without_room_for_two_states_takes_a_snapshot() {
    let outcome = with_healthy_cluster(0, 3, async |cluster| {
        let small = prepare(cluster).await;
        let at = leader(cluster).expect("a leader");
        let replica = cluster.hosts[at].replica().expect("a replica");
        let follower = cluster.hosts[small].replica().expect("a replica");
        let known = follower.applied_index();
        for other in (0..cluster.hosts.len()).filter(|other| *other != small) {
            cluster.network.block(small, other);
            cluster.network.block(other, small);
        }
        check(cluster, at, "SEND dm:ada:bob bob second 2", &["OK "]).await;
        replica.erase().await.expect("the erasure begins");
        sleep(4 * SETTLING_TIME).await;
        assert!(cluster.hosts[at].status().expect("a status").first_log_index > known + 1);
        cluster.network.unblock_all();
        sleep(SETTLING_TIME).await;
        let expected = ["RECORD ", "RECORD ", "OK "];
        check(cluster, small, "READ dm:ada:bob --last 5 --local", &expected).await;
        assert_eq!(follower.state().topics.len(), replica.state().topics.len());
    });
    assert_eq!(outcome.failure, None);
}

/// Creates the topics `t0` to `t109`, of which the last ones may be refused. Returns when all nodes know of the shortage.
async fn fill(cluster: &Cluster) {
    for number in 0..110 {
        check(cluster, 0, &format!("PUBLISH t{number} 1\nx"), &[""]).await;
    }
    sleep(Duration::from_secs(2)).await;
}

#[test]
fn only_new_topics_and_rows_are_refused_until_enough_is_deleted() {
    let outcome = with_healthy_cluster(0, 3, async |cluster| {
        let small = prepare(cluster).await;
        let host = &cluster.hosts[small];
        let status = host.status().expect("a status");
        assert!(status.warnings.concat().contains("has reached 50%"), "{status:?}");
        assert!(status.short_of_memory.is_empty());
        fill(cluster).await;
        let refusal = &*format!(
            "ERR memory the cluster refuses new topics, conversations, rooms, participants and blocks, because memory is \
             short on {};",
            host.name
        );
        for node in 0..3 {
            for command in [
                "PUBLISH new 1\nx",
                "TOPIC new --create",
                "SEND dm:ada:eve ada first 1",
                "ROOM ADD new ada",
                "ROOM ADD team bob",
                "BLOCK ada eve",
            ] {
                check(cluster, node, command, &[refusal]).await;
            }
            let mixed = "PUBLISH t0 1\nx\nPUBLISH new 1\nx\nPUBLISH t1 1\nx";
            check(cluster, node, mixed, &["OK ", refusal, "OK "]).await;
            let atomic = "BATCH 2\nPUBLISH t0 1\nx\nPUBLISH new 1\nx";
            check(cluster, node, atomic, &["OK batch", "ERR batch_refused", refusal]).await;
        }
        for command in [
            "SEND dm:ada:bob bob second 1",
            "SEND team ada first 1",
            "PUBLISH t0 1 --key k\nx",
            "MARK dm:ada:bob ada 2",
            "DELETE dm:ada:bob 1",
            "BLOCK ada max",
            "UNBLOCK ada max",
            "ROOM ADD team ada --allow sub",
            "ROOM REMOVE team ada",
            "ERASE ada --messages",
            "REMOVE max",
        ] {
            check(cluster, small, command, &["OK "]).await;
        }
        for (deleted, answer) in [(0..30, refusal), (30..90, "OK ")] {
            for number in deleted {
                check(cluster, 0, &format!("TOPIC t{number} --delete"), &["OK "]).await;
            }
            sleep(SETTLING_TIME).await;
            check(cluster, 0, "PUBLISH new 1\nx", &[answer]).await;
        }
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn a_deletion_ends_a_shortage_only_because_the_topics_are_forgotten() {
    for (mutant, answer) in [(None, "OK "), (Some(Mutant::DeletedTopicsKept), "ERR memory ")] {
        let outcome = with_healthy_cluster(0, 3, async |cluster| {
            set_active_mutant(mutant);
            let small = prepare(cluster).await;
            fill(cluster).await;
            for number in 0..90 {
                check(cluster, 0, &format!("TOPIC t{number} --delete"), &["OK "]).await;
            }
            check(cluster, 0, "TOPIC team --delete", &["OK "]).await;
            sleep(Duration::from_secs(5)).await;
            check(cluster, 0, "PUBLISH new 1\nx", &["ERR memory "]).await;
            let status = cluster.hosts[small].status().expect("a status");
            assert!(status.warnings.concat().contains("has reached 65%"), "{status:?}");
            sleep(SETTLING_TIME).await;
            check(cluster, 0, "PUBLISH new 1\nx", &[answer]).await;
            for host in cluster.hosts.iter() {
                let replica = host.replica().expect("a replica");
                let state = replica.state();
                assert_eq!(state.topics.get("team").is_some(), mutant.is_some());
                assert!(
                    state.rooms.is_room("team"),
                    "a forgotten room's name stays closed"
                );
            }
        });
        assert_eq!(outcome.failure, None);
    }
}

/// Ends a shortage by deleting topics. One of them has a message for the pattern `news.*`.
async fn forget_news(cluster: &Cluster) {
    check(cluster, 0, "PUBLISH news.unread 1\nx", &["OK "]).await;
    fill(cluster).await;
    check(cluster, 0, "TOPIC news.unread --delete", &["OK "]).await;
    for number in 0..90 {
        check(cluster, 0, &format!("TOPIC t{number} --delete"), &["OK "]).await;
    }
    sleep(SETTLING_TIME).await;
}

async fn is_told_of_loss(cluster: &Cluster, node: usize) -> bool {
    let lines = try_ask(cluster, node, "SUBSCRIBE news.* --after 1 --kept --deletions", 2).await;
    lines.is_some_and(|lines| lines[1].starts_with("DELETED "))
}

#[test]
fn a_reader_of_a_pattern_is_told_of_a_forgotten_topic_whose_name_is_used_again() {
    let outcome = with_healthy_cluster(0, 3, async |cluster| {
        let small = prepare(cluster).await;
        forget_news(cluster).await;
        check(cluster, small, "PUBLISH news.unread 1\nx", &["OK "]).await;
        assert!(is_told_of_loss(cluster, small).await);
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn a_reader_of_a_pattern_is_told_of_a_forgotten_topic_after_a_restart() {
    for mutant in [None, Some(Mutant::ForgettingNotInCheckpoint)] {
        let outcome = with_healthy_cluster(0, 3, async |cluster| {
            set_active_mutant(mutant);
            let small = prepare(cluster).await;
            forget_news(cluster).await;
            // After the cleaning, a start does not apply the deletions again.
            let replica = cluster.hosts[leader(cluster).expect("a leader")].replica();
            replica
                .expect("a replica")
                .erase()
                .await
                .expect("the erasure begins");
            sleep(4 * SETTLING_TIME).await;
            cluster.hosts[small].end_process(ProcessEnd::Orderly);
            sleep(SETTLING_TIME).await;
            assert_eq!(is_told_of_loss(cluster, small).await, mutant.is_none());
        });
        assert!(
            outcome.failure.is_none() || mutant.is_some(),
            "{:?}",
            outcome.failure
        );
    }
}

#[test]
fn a_job_runs_and_ends_with_a_message_to_a_new_topic() {
    let outcome = with_healthy_cluster(0, 3, async |cluster| {
        prepare(cluster).await;
        fill(cluster).await;
        check(cluster, 0, "PUBLISH out 1\nx", &["ERR memory "]).await;
        check(cluster, 0, "QUEUE mails", &["OK queue"]).await;
        check(cluster, 0, "ENQUEUE mails 1\nx", &["OK enqueued"]).await;
        let pulled = try_ask(cluster, 0, "PULL mails workers", 2).await.expect("a job");
        let (_, rest) = pulled[0].split_once(r#""receipt":""#).expect("a receipt");
        let (receipt, _) = rest.split_once('"').expect("the receipt's end");
        let finish = format!("BATCH 1 --ack mails workers --receipt {receipt}\nPUBLISH out 1\nx");
        check(cluster, 0, &finish, &["OK batch", "OK published"]).await;
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn a_member_that_is_down_stops_blocking_the_cluster() {
    let outcome = with_healthy_cluster(0, 3, async |cluster| {
        let small = prepare(cluster).await;
        let other = (small + 1) % 3;
        fill(cluster).await;
        cluster.hosts[small].held_down.store(true, Relaxed);
        cluster.hosts[small].end_process(ProcessEnd::Kill);
        check(cluster, other, "PUBLISH new 1\nx", &["ERR memory "]).await;
        sleep(SETTLING_TIME).await;
        check(cluster, other, "PUBLISH new 1\nx", &["OK "]).await;
        cluster.hosts[small].allow_restart();
    });
    assert_eq!(outcome.failure, None);
}
