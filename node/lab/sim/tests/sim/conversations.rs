//! One person's devices mark a conversation as read through all nodes at once, while nodes are cut off in turn.
//!
//! Each answer contains the person's read position. That position must be at least the highest one confirmed before the
//! request, and at most the highest one requested.
//!
//! A smaller run removes the same user several times at once.

use std::{cell::Cell, time::Duration};

use tokio::time::sleep;
use wiber_protocol::chat::{list_lines::ConversationReply, people::PeopleReply};
use wiber_sim::{clients::Wire, cluster::Cluster, run::with_healthy_cluster};
use wiber_state::mutant::{Mutant, set_active_mutant};

const MESSAGES: u64 = 300;

#[derive(Default)]
struct Oracle {
    asked: Cell<u64>,
    confirmed: Cell<u64>,
}

pub(crate) async fn ask(cluster: &Cluster, node: usize, command: &str) -> Option<String> {
    let mut wire = Wire::connect(cluster, node)?;
    wire.send(command).await?;
    wire.read_line(Duration::from_secs(7)).await
}

async fn run_device(cluster: &Cluster, node: usize, oracle: &Oracle) {
    while oracle.confirmed.get() < MESSAGES {
        oracle.asked.update(|asked| asked + 1);
        for command in [
            &format!("MARK dm:ada:bob bob {}", oracle.asked.get()),
            "CONVERSATIONS bob",
        ] {
            let floor = oracle.confirmed.get();
            let read = match ask(cluster, node, command)
                .await
                .as_deref()
                .and_then(ConversationReply::parse)
            {
                Some(ConversationReply::Marked(read)) => read[0],
                Some(ConversationReply::Page(page)) => MESSAGES - page.conversations[0].unread,
                _ => {
                    sleep(Duration::from_millis(300)).await;
                    continue;
                }
            };
            if !(floor..=oracle.asked.get().min(MESSAGES)).contains(&read) {
                cluster
                    .world
                    .fail(format!("the marker moved from {floor} to {read}"));
            }
            oracle.confirmed.update(|confirmed| confirmed.max(read));
        }
    }
}

fn failure_of_markers(seed: u64) -> Option<String> {
    let outcome = with_healthy_cluster(seed, 3, async |cluster| {
        for _ in 0..MESSAGES {
            assert!(
                ask(cluster, 0, "PUB dm:ada:bob ada: hi")
                    .await
                    .is_some_and(|line| line.starts_with("OK "))
            );
        }
        let oracle = Oracle::default();
        let cuts = async {
            for (node, from) in [(0, 100), (1, 150), (2, 200)] {
                while oracle.confirmed.get() < from {
                    sleep(Duration::from_millis(1)).await;
                }
                cluster.network.unblock_all();
                for other in [(node + 1) % 3, (node + 2) % 3] {
                    cluster.network.block(node, other);
                    cluster.network.block(other, node);
                }
            }
        };
        let [a, b, c, d] = [0, 1, 2, 0].map(|node| Box::pin(run_device(cluster, node, &oracle)));
        tokio::join!(cuts, a, b, c, d);
    });
    outcome.failure
}

#[test]
fn a_marker_moves_only_forward() {
    for seed in 0..4 {
        assert_eq!(failure_of_markers(seed), None, "seed {seed}");
    }
}

fn failure_of_removals(seed: u64, mutant: Option<Mutant>) -> Option<String> {
    let outcome = with_healthy_cluster(seed, 3, async |cluster| {
        set_active_mutant(mutant);
        let confirmed = Cell::new(0);
        let operator = async |node| {
            for command in ["REMOVE ada", "REMOVED ada"].repeat(60) {
                let (floor, line) = (confirmed.get(), ask(cluster, node, command).await);
                if let Some(PeopleReply::Removed(found)) = line.as_deref().and_then(PeopleReply::parse) {
                    if found[0].at_ms < floor {
                        cluster.world.fail(format!("the removal moved back from {floor}"));
                    }
                    confirmed.update(|confirmed| found[0].at_ms.max(confirmed));
                }
            }
        };
        tokio::join!(operator(0), operator(1), operator(2));
        assert!(confirmed.get() > 0);
    });
    outcome.failure
}

#[test]
fn the_time_of_a_removal_only_rises() {
    assert_eq!((0..4).find_map(|seed| failure_of_removals(seed, None)), None);
    let found = (0..4).find_map(|seed| failure_of_removals(seed, Some(Mutant::RemovalUnconditional)));
    assert!(found.is_some_and(|text| text.contains("moved back")));
}
