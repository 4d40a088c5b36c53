//! What a user has replaced or taken back adds nothing to the cost of a call.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use wiber_client::{Amendment, Client, DirectMessage};
use wiber_protocol::chat::calls::{MessagesQuery, Request, Response};
use wiber_sim::{clients::Clients, cluster::Cluster, run::with_healthy_cluster};

const TALK: &str = "dm:ada:bob";
/// The rows in memory have moved into a locator after this time.
const LOCATOR_TIME: Duration = Duration::from_secs(15);

/// Returns a client of a cluster that has one message.
async fn with_message(cluster: &Cluster) -> Client {
    let client = Clients::steady_client(cluster);
    let message = DirectMessage::new("ada", "bob", "hi").expect("valid names");
    client.send_direct(&message).await.expect("a healthy cluster");
    client
}

#[test]
fn reactions_that_were_taken_back_add_nothing_to_the_cost_of_a_page() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        let client = with_message(cluster).await;
        let react = async |key: &str, on| {
            let stored = client.amend(Amendment::react(TALK, 1, "bob", key, on)).await;
            stored.expect("a healthy cluster");
        };
        for key in (0..1_500).map(|number| number.to_string()) {
            react(&key, true).await;
            if key != "700" {
                react(&key, false).await;
            }
        }
        for pause in [Duration::ZERO, LOCATOR_TIME] {
            sleep(pause).await;
            let request = Request::Messages(MessagesQuery::new(TALK));
            let until = Instant::now() + Duration::from_secs(5);
            let mut cost = 0;
            let page = client.call(request, until, &mut cost, Response::messages);
            let page = page.await.expect("a healthy cluster");
            let keys: Vec<_> = page.messages[0].reactions.iter().map(|of| &*of.key).collect();
            assert_eq!(keys, ["700"]);
            assert!(cost < 8, "{cost}");
        }
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn a_page_of_an_export_reads_a_bounded_number_of_edits() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        let client = with_message(cluster).await;
        for _ in 0..100 {
            let edits = (0..100).map(|_| client.amend(Amendment::edit(TALK, 1, "ho")));
            assert!(join_all(edits).await.iter().all(Result::is_ok));
        }
        let first = client.export_chats(None, None).await.expect("a healthy cluster");
        assert!(first.lines.iter().any(|line| line.contains(r#""data":"ho""#)));
        assert!(first.next_after.is_some(), "one page has read all edits");
        let second = client.export_chats(None, first.next_after.as_deref()).await;
        assert_eq!(second.expect("a healthy cluster").next_after, None);
    });
    assert_eq!(outcome.failure, None);
}
