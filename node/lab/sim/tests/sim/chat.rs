//! People who talk: random runs and their mutants, late repeats, and what a call costs.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use wiber_client::{Client, DirectMessage, Refusal};
use wiber_protocol::{
    chat::{
        calls::{Caller, MessagesQuery, Request, Response},
        rooms::Right,
    },
    config::NetworkKind::Wan,
};
use wiber_sim::{
    clients::Clients,
    run::{Plan, catch_panics, chat, with_distant_cluster, with_healthy_cluster},
};
use wiber_state::mutant::{Mutant, set_active_mutant};

use crate::{conversations::ask, distance::leader, mutants::assert_detected_as};

const BEYOND_THE_WINDOW: Duration = Duration::from_mins(11);
const DISTANCE_MS: u64 = 50;

fn assert_seeds_pass(seeds: std::ops::Range<u64>) {
    catch_panics();
    for seed in seeds {
        let outcome = chat(Plan {
            seed,
            broken: None,
            is_kept: false,
        });
        assert_eq!(outcome.failure, None, "replay: ./dev sim --chat --seed {seed}");
    }
}

#[test]
fn people_talk() {
    assert_seeds_pass(0..2);
}

#[test]
fn conversations_hold_through_faults() {
    assert_seeds_pass(2..10);
}

#[test]
fn wrong_markers_and_counts_are_detected() {
    assert_detected_as(Mutant::MarkerMovesBack, "has moved back");
    assert_detected_as(Mutant::SendIgnoresSeen, "has passed an unseen message");
    assert_detected_as(Mutant::QuietCountsAsUnread, "unread messages instead of");
}

#[test]
fn lost_markers_are_detected() {
    assert_detected_as(Mutant::ParticipantsNotSaved, "is lost or");
}

#[test]
fn a_late_repeat_that_is_stored_is_detected() {
    assert_detected_as(Mutant::RepeatNotSearched, "is stored twice");
}

/// A follower's read index is held back while a message is stored and a second list is requested. Few random runs do that.
#[test]
fn a_list_does_not_use_the_read_index_of_an_earlier_one() {
    for mutant in [None, Some(Mutant::ReadJoinsRunningRound)] {
        let outcome = with_healthy_cluster(1, 3, async |cluster| {
            set_active_mutant(mutant);
            sleep(Duration::from_secs(1)).await;
            let (leader, _) = leader(cluster).expect("a leader");
            let (follower, pause) = ((leader + 1) % 3, || sleep(Duration::from_millis(20)));
            let list = || ask(cluster, follower, "CONVERSATIONS bob");
            cluster.network.block(leader, follower);
            let release = async {
                pause().await;
                cluster.network.release_answer(leader, follower);
                pause().await;
                cluster.network.unblock_all();
            };
            let later = async {
                pause().await;
                ask(cluster, leader, "PUB dm:ada:bob hi").await;
                tokio::join!(list(), release).0.expect("an answer")
            };
            let (_, page) = tokio::join!(list(), later);
            assert_eq!(page.contains("dm:ada:bob"), mutant.is_none(), "{page}");
        });
        assert_eq!(outcome.failure, None);
    }
}

/// Random runs have too few quiet messages to exceed the state's ranges.
#[test]
fn a_marker_among_more_quiet_runs_than_the_state_keeps_has_an_exact_count() {
    for mutant in [None, Some(Mutant::UnreadEstimated)] {
        let outcome = with_healthy_cluster(1, 1, async |cluster| {
            set_active_mutant(mutant);
            let client = Clients::steady_client(cluster);
            for offset in 1..=800 {
                let message = DirectMessage::new("ada", "bob", "hi").expect("valid names");
                client
                    .send_direct(&message.quiet(offset % 2 == 0))
                    .await
                    .expect("a healthy cluster");
            }
            client
                .mark_read("dm:ada:bob", "bob", 100)
                .await
                .expect("a healthy cluster");
            let page = ask(cluster, 0, "CONVERSATIONS bob").await.expect("an answer");
            assert_eq!(page.contains(r#""unread":350,"#), mutant.is_none(), "{page}");
        });
        assert_eq!(outcome.failure, None);
    }
}

#[test]
fn deleted_messages_between_those_of_a_page_add_nothing_to_its_cost() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        let client = Clients::steady_client(cluster);
        let message = DirectMessage::new("ada", "bob", "hi").expect("valid names");
        client.send_direct(&message).await.expect("a healthy cluster");
        for _ in 0..500 {
            let stored = client.send_direct(&message).await.expect("a healthy cluster");
            let deleted = client.delete_message("dm:ada:bob", stored.offset.expect("an offset"));
            assert!(deleted.await.expect("a healthy cluster"));
        }
        let request = Request::Messages(MessagesQuery::new("dm:ada:bob"));
        let until = Instant::now() + Duration::from_secs(5);
        let mut cost = 0;
        let page = client.call(request, until, &mut cost, Response::messages);
        assert_eq!(page.await.expect("a healthy cluster").messages.len(), 1);
        assert!(cost < 8, "{cost}");
    });
    assert_eq!(outcome.failure, None);
}

/// Returns the offset and whether the message was a repeat.
async fn send(client: &Client, id: &str, seen: u64, text: &str) -> Result<(u64, bool), Option<Refusal>> {
    let message = DirectMessage::new("ada", "bob", text).expect("valid names");
    let stored = client
        .send_direct(&message.id(id).seen(seen))
        .await
        .map_err(|error| error.refusal())?;
    Ok((stored.offset.expect("an offset"), stored.duplicate))
}

#[test]
fn a_repeat_after_eleven_minutes_is_recognised_until_its_first_copy_is_purged() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        let client = Clients::steady_client(cluster);
        assert_eq!(send(&client, "a", 0, "hi").await, Ok((1, false)));
        sleep(BEYOND_THE_WINDOW).await;
        assert_eq!(send(&client, "a", 0, "hi").await, Ok((1, true)));
        assert!(send(&client, "a", 0, "another text").await.is_err());
        assert_eq!(send(&client, "b", 0, "hi").await, Ok((2, false)));
        assert_eq!(
            client.purge_topic("dm:ada:bob", Some(2), None).await.ok(),
            Some(1)
        );
        assert_eq!(send(&client, "a", 0, "hi").await, Err(Some(Refusal::UnknownSeen)));
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn a_repeat_brings_no_message_of_a_deleted_conversation_back() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        let (client, refused) = (Clients::steady_client(cluster), Err(Some(Refusal::UnknownSeen)));
        assert_eq!(send(&client, "a", 0, "hi").await, Ok((1, false)));
        assert_eq!(client.delete_topic("dm:ada:bob").await.ok(), Some(1));
        assert_eq!(send(&client, "a", 0, "hi").await, refused);
        assert_eq!(send(&client, "b", 1, "hi").await, Ok((2, false)));
        assert_eq!(send(&client, "a", 0, "hi").await, refused);
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn a_message_that_never_arrived_is_stored_after_a_later_id_has_left_the_window() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        let client = Clients::steady_client(cluster);
        let [lost, later] = [(); 2].map(|()| client.make_id());
        assert_eq!(send(&client, &later, 0, "hi").await, Ok((1, false)));
        sleep(BEYOND_THE_WINDOW).await;
        assert_eq!(send(&client, "other", 1, "hi").await, Ok((2, false)));
        assert_eq!(send(&client, &lost, 0, "hi").await, Ok((3, false)));
        assert_eq!(send(&client, &later, 0, "hi").await, Ok((1, true)));
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn a_late_repeat_is_refused_if_a_worker_has_consumed_its_first_copy() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        let client = Clients::steady_client(cluster);
        let run = async |command| {
            let answer = ask(cluster, 0, command).await.expect("an answer");
            assert!(!answer.starts_with("ERR"), "{answer}");
        };
        run("TOPIC dm:ada:bob --create --retention done --keep-done 0").await;
        run("GROUP dm:ada:bob bots --set --start").await;
        assert_eq!(send(&client, "a", 0, "hi").await, Ok((1, false)));
        assert_eq!(send(&client, "b", 1, "hi").await, Ok((2, false)));
        run("PULL dm:ada:bob bots --max 2").await;
        run("ACK dm:ada:bob bots 2").await;
        sleep(BEYOND_THE_WINDOW).await;
        assert_eq!(send(&client, "c", 2, "hi").await, Ok((3, false)));
        assert_eq!(send(&client, "b", 1, "hi").await, Err(Some(Refusal::UnknownSeen)));
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn beyond_the_bound_of_a_search_the_locators_tell_a_new_message_from_a_repeat() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        // Each of these messages costs a search as much as 500 short ones.
        let (client, text) = (Clients::steady_client(cluster), "x".repeat(499 << 10));
        for seen in 0..21 {
            assert_eq!(
                send(&client, &format!("m{seen}"), seen, &text).await,
                Ok((seen + 1, false))
            );
        }
        assert_eq!(send(&client, "late", 0, "hi").await, Ok((22, false)));
        assert_eq!(send(&client, "late", 0, "hi").await, Ok((22, true)));
    });
    assert_eq!(outcome.failure, None);
}

/// Asserts that `what` takes at most `round_trips` between distant nodes, and appends this many log entries.
fn assert_cost(round_trips: u64, entries: u64, what: impl AsyncFnOnce(&Client)) {
    let outcome = with_distant_cluster(1, Wan, 3, (DISTANCE_MS, 1), async |cluster| {
        let client = Clients::steady_client(cluster);
        // The client finds the leader meanwhile.
        for id in ["a", "b", "c"] {
            send(&client, id, 0, "hi").await.expect("a healthy cluster");
            sleep(Duration::from_secs(2)).await;
        }
        let replica = cluster.hosts[leader(cluster).expect("a leader").0]
            .replica()
            .expect("a running node");
        let (start, before) = (Instant::now(), replica.applied_index());
        what(&client).await;
        let took = start.elapsed();
        assert!(
            took < Duration::from_millis((2 * round_trips + 1) * DISTANCE_MS),
            "{took:?}"
        );
        sleep(Duration::from_secs(1)).await;
        assert_eq!(replica.applied_index() - before, entries);
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn a_send_takes_one_entry_and_one_round_trip() {
    for seen in [0, 3] {
        assert_cost(1, 1, async |client| {
            assert_eq!(send(client, "d", seen, "hi").await, Ok((4, false)));
        });
    }
}

#[test]
fn a_read_marker_shares_the_commit_of_the_next_message() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        let (client, replica) = (
            Clients::steady_client(cluster),
            cluster.hosts[0].replica().expect("a running node"),
        );
        for seen in 0..2 {
            assert_eq!(
                send(&client, &format!("m{seen}"), seen, "hi").await,
                Ok((seen + 1, false))
            );
        }
        let before = replica.applied_index();
        let (read, sent) = tokio::join!(client.mark_read("dm:ada:bob", "bob", 2), async {
            sleep(Duration::from_millis(30)).await;
            send(&client, "m2", 2, "hi").await
        });
        assert_eq!((read.ok(), sent), (Some(2), Ok((3, false))));
        assert_eq!(replica.applied_index() - before, 1);
        assert_eq!(client.mark_read("dm:ada:bob", "bob", 3).await.ok(), Some(3));
    });
    assert_eq!(outcome.failure, None);
}

/// The Raft engine has one heartbeat in flight, so a call that just misses it waits for the next.
#[test]
fn five_hundred_subscriptions_open_within_two_round_trips() {
    assert_cost(2, 0, async |client| {
        let open = async |number| {
            let call = Request::Open {
                topic: format!("dm:ada:u{number}"),
                caller: Caller {
                    person: "ada".to_owned(),
                    is_granted: true,
                },
                right: Right::Subscribe,
                saved: None,
            };
            let until = Instant::now() + Duration::from_secs(5);
            client
                .call(call, until, &mut 0, Response::opened)
                .await
                .expect("a healthy cluster");
        };
        join_all((0..500).map(open)).await;
    });
}
