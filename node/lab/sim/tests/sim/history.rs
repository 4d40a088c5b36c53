//! Tests that old records cost neither memory nor time at a start, and that faults of their index files lose nothing.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::sleep;
use wiber_sim::{
    cluster::Cluster,
    host::ProcessEnd,
    run::{Plan, catch_panics, history, with_healthy_cluster},
};
use wiber_state::mutant::Mutant;

use crate::{
    locators::{ask, leader},
    mutants::assert_detected_by,
};

const SEEDS: u64 = 8;
const CONVERSATIONS: usize = 40;
/// The background tasks finish within this time.
const SETTLING_TIME: Duration = Duration::from_secs(8);

/// Sends one message to each conversation, once a second.
async fn talk(cluster: &Cluster, rounds: usize) {
    let commands: Vec<_> = (0..CONVERSATIONS)
        .map(|at| format!("PUB dm:a{at}:b {:-<200}", ""))
        .collect();
    for _ in 0..rounds {
        ask(cluster, &commands.join("\n"), CONVERSATIONS).await;
        sleep(Duration::from_secs(1)).await;
    }
}

fn start_of(cluster: &Cluster, topic: &str) -> u64 {
    leader(cluster).state().topics.log_start_offset(topic)
}

#[test]
fn old_messages_take_no_spans() {
    let outcome = with_healthy_cluster(0, 1, async |cluster| {
        let spans = || -> usize {
            leader(cluster)
                .state()
                .topics
                .iter()
                .map(|(_, topic)| topic.span_count())
                .sum()
        };
        talk(cluster, 20).await;
        sleep(SETTLING_TIME).await;
        assert_eq!(spans(), CONVERSATIONS);
        cluster.hosts[0].end_process(ProcessEnd::Kill);
        sleep(SETTLING_TIME).await;
        assert_eq!(spans(), CONVERSATIONS);
        assert_eq!(ask(cluster, "READ dm:a7:b --last 100", 1).await.len(), 20 + 1);
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn a_start_needs_no_old_index_segment() {
    let outcome = with_healthy_cluster(0, 1, async |cluster| {
        talk(cluster, 10).await;
        // The ids of these messages leave the dedup window.
        sleep(Duration::from_mins(11)).await;
        talk(cluster, 20).await;
        let host = &cluster.hosts[0];
        let segments = host.disk().contents().into_keys();
        let oldest = segments
            .filter(|path| path.extension().is_some_and(|of| of == "part"))
            .min();
        let oldest = oldest.expect("a sealed segment");
        host.end_process(ProcessEnd::Kill);
        host.disk().remove(&oldest);
        sleep(SETTLING_TIME).await;
        assert_eq!(ask(cluster, "READ dm:a7:b --last 100", 1).await.len(), 30 + 1);
        assert!(
            !host.disk().contents().contains_key(&oldest),
            "the start has read every segment"
        );
        sleep(4 * SETTLING_TIME).await;
        assert!(
            host.disk().contents().contains_key(&oldest),
            "the scrubber has not rebuilt the segment"
        );
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn limits_that_are_set_late_delete_the_right_messages() {
    let outcome = with_healthy_cluster(0, 1, async |cluster| {
        ask(cluster, &format!("PUB dm:a1:b {:-<8000}", ""), 1).await;
        talk(cluster, 30).await;
        sleep(Duration::from_secs(100)).await;
        talk(cluster, 10).await;
        ask(cluster, "TOPIC dm:a0:b --set --max-age 60000", 1).await;
        // By their average size, only 20 of the messages would fit.
        ask(cluster, "TOPIC dm:a1:b --set --max-bytes 8000", 1).await;
        sleep(SETTLING_TIME).await;
        assert_eq!(start_of(cluster, "dm:a0:b"), 31);
        assert_eq!(start_of(cluster, "dm:a1:b"), 2);
        sleep(Duration::from_mins(1)).await;
        assert_eq!(start_of(cluster, "dm:a0:b"), 41);
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn an_entry_that_never_got_a_locator_leaves_the_log_with_its_records() {
    const TEXT: &[u8] = b"the damaged one";
    let outcome = with_healthy_cluster(0, 1, async |cluster| {
        ask(cluster, "PUB old the damaged one", 1).await;
        for _ in 0..100 {
            ask(cluster, &format!("PUB old {:-<2000}", ""), 1).await;
        }
        sleep(SETTLING_TIME).await;
        let host = &cluster.hosts[0];
        let sealed_end = leader(cluster).state().index.sealed_end();
        host.end_process(ProcessEnd::Kill);
        for (path, bytes) in host.disk().contents() {
            if path.extension().is_some_and(|of| of == "locator") {
                host.disk().remove(&path);
            } else if let Some(position) = bytes.windows(TEXT.len()).position(|part| part == TEXT) {
                host.disk().flip_byte(&path, position);
            }
        }
        sleep(SETTLING_TIME).await;
        let first_index = || leader(cluster).state().index.first_index();
        assert_eq!(first_index(), 0);
        ask(cluster, "TOPIC old --purge", 1).await;
        ask(cluster, "PUB old a later one", 1).await;
        sleep(4 * SETTLING_TIME).await;
        assert_eq!(first_index(), sealed_end);
    });
    assert_eq!(outcome.failure, None);
}

/// Such a follower once answered no strong read until the next message.
#[test]
fn a_follower_whose_saved_state_has_the_whole_log_answers_after_a_restart() {
    let outcome = with_healthy_cluster(0, 3, async |cluster| {
        // The first restart makes another node the leader.
        cluster.hosts[0].held_down.store(true, Relaxed);
        cluster.hosts[0].end_process(ProcessEnd::Kill);
        sleep(SETTLING_TIME).await;
        cluster.hosts[0].allow_restart();
        sleep(SETTLING_TIME).await;
        while leader(cluster).state().index.unsealed_bytes() > 0 {
            ask(cluster, "PUB t x", 1).await;
        }
        sleep(SETTLING_TIME).await;
        cluster.hosts[0].end_process(ProcessEnd::Kill);
        sleep(SETTLING_TIME).await;
        assert_eq!(ask(cluster, "READ t --last 1", 1).await.len(), 2);
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn old_records_hold_through_faults() {
    catch_panics();
    for seed in 0..SEEDS {
        let outcome = history(Plan {
            seed,
            broken: None,
            is_kept: false,
        });
        assert_eq!(outcome.failure, None, "replay: ./dev sim --history --seed {seed}");
    }
}

mod mutants {
    use super::*;

    #[test]
    fn an_unchecked_block_of_a_locator_is_detected() {
        assert_detected_by(history, Mutant::LocatorBlockUnchecked, "");
    }

    #[test]
    fn a_merge_that_loses_rows_is_detected() {
        assert_detected_by(history, Mutant::MergeLosesRows, "READ");
    }

    #[test]
    fn a_split_that_is_not_saved_is_detected() {
        assert_detected_by(history, Mutant::SplitNotSaved, "different states");
    }

    #[test]
    fn a_full_checkpoint_without_ids_is_detected() {
        assert_detected_by(history, Mutant::IdsEndAtFullCheckpoint, "no duplicate");
    }
}
