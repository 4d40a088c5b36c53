//! Rooms, blocks, deleted messages and the job for each message, under faults.

use std::time::Duration;

use tokio::time::sleep;
use wiber_protocol::config::NetworkKind::Wan;
use wiber_sim::run::{Plan, catch_panics, rooms, with_distant_cluster};
use wiber_state::mutant::{Mutant, set_active_mutant};

use crate::conversations::ask;

fn assert_seeds_pass(seeds: std::ops::Range<u64>) {
    catch_panics();
    for seed in seeds {
        let outcome = rooms(Plan {
            seed,
            broken: None,
            is_kept: false,
        });
        assert_eq!(outcome.failure, None, "replay: ./dev sim --rooms --seed {seed}");
    }
}

#[test]
fn people_get_and_store_messages_only_in_their_time() {
    assert_seeds_pass(0..2);
}

#[test]
fn rooms_hold_through_faults() {
    assert_seeds_pass(2..10);
}

/// The two calls reach different nodes, 20 ms apart from each other, and the second one begins ever later.
#[test]
fn two_simultaneous_changes_of_different_options_both_hold() {
    for mutant in [None, Some(Mutant::JoinIgnoresPendingChange)] {
        let outcome = with_distant_cluster(1, Wan, 3, (20, 1), async |cluster| {
            set_active_mutant(mutant);
            let mut lost = 0;
            for round in 0..30 {
                let room = format!("room{round}");
                let add = async |node: u64, options: &str| {
                    let node = usize::try_from(node % 3).expect("a small number");
                    let answer = ask(cluster, node, &format!("ROOM ADD {room} ada {options}")).await;
                    let answer = answer.expect("an answer");
                    assert!(answer.starts_with("OK participant"), "{answer}");
                };
                add(0, "--allow sub,pub").await;
                let later = async {
                    sleep(Duration::from_millis(4 * round)).await;
                    add(round + 1, "--history all").await;
                };
                tokio::join!(add(round, "--allow sub"), later);
                let page = ask(cluster, 0, &format!("ROOM LIST {room}")).await;
                lost += u64::from(
                    !page
                        .expect("an answer")
                        .contains(r#""allow":["sub"],"history":"all""#),
                );
            }
            assert_eq!(lost > 0, mutant.is_some(), "{lost} changes are lost");
        });
        assert_eq!(outcome.failure, None);
    }
}
