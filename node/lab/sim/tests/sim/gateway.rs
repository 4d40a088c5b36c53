//! A gateway's readers are current, or they are told: random runs and their mutants, failovers, and folders that are put
//! back.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures_util::StreamExt as _;
use tokio::time::{Instant, sleep, timeout_at};
use wiber_client::{Publish, Subscribe, SubscribeStart, SubscriptionEvent};
use wiber_feeds::{Event, REWOUND, Reader};
use wiber_sim::{
    clients::{Clients, Gateway, LinkFault},
    cluster::Cluster,
    host::ProcessEnd,
    run::{Plan, catch_panics, gateway, with_healthy_cluster},
};
use wiber_state::mutant::{Mutant, set_active_mutant};

use crate::distance::leader;

const BOUND: Duration = Duration::from_secs(15);
/// A topic's feed, a pattern's feed, and a subscription that is never shared.
const KINDS: usize = 3;

fn failure_of(seed: u64, broken: Option<Mutant>) -> Option<String> {
    catch_panics();
    let is_kept = false;
    gateway(Plan {
        seed,
        broken,
        is_kept,
    })
    .failure
}

fn assert_seeds_pass(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        assert_eq!(
            failure_of(seed, None),
            None,
            "replay: ./dev sim --gateway --seed {seed}"
        );
    }
}

#[test]
fn a_gateway_keeps_its_bound_in_two_runs() {
    assert_seeds_pass(0..2);
}

#[test]
fn gateways_hold_through_faults() {
    assert_seeds_pass(2..10);
}

#[test]
fn each_oracle_of_a_gateway_detects_its_mutant() {
    for (mutant, text) in [
        (Mutant::PositionWithoutMajority, "is not told"),
        (Mutant::RejoinSkipsRecords, "is delivered after"),
        (Mutant::NewsRepeated, "is announced after"),
        (Mutant::OlderPageOverlaps, "while paging backwards"),
    ] {
        // In some runs, an oracle of the people's own calls is quicker.
        let mut failures = (0..60).filter_map(|seed| failure_of(seed, Some(mutant)));
        assert!(failures.any(|failure| failure.contains(text)), "{mutant:?}");
    }
}

fn open(gateway: &Gateway, kind: usize) -> Reader {
    let subscribe = match kind {
        0 => Subscribe::new("t.a"),
        1 => Subscribe::new("t.*"),
        _ => Subscribe::new("t.a").order(Duration::from_millis(1)),
    };
    let subscribe = subscribe.start(SubscribeStart::New);
    Reader::new(gateway.feeds.clone(), Gateway::budget(), &subscribe).expect("a valid subscription")
}

/// Reads for `span`. Returns the texts of the records, and words for the notices that a user's socket acts on.
async fn read_for(reader: &mut Reader, span: Duration) -> Vec<String> {
    let (until, mut found) = (Instant::now() + span, Vec::new());
    while let Ok(event) = timeout_at(until, reader.next()).await {
        match event.expect("the cluster is not replaced") {
            Event::Record(record) => found.push(record.text.clone()),
            Event::Notice(notice) if notice.is_stale => found.push("stale".to_owned()),
            Event::Notice(notice) if notice.restart.as_deref() == Some(REWOUND) => {
                found.push("rewound".to_owned());
            }
            _ => {}
        }
    }
    found.dedup();
    found
}

/// Opens a reader, and returns it with the index of the node that serves it.
async fn connect(cluster: &Cluster, gateway: &Gateway, kind: usize) -> (Reader, usize) {
    let mut reader = open(gateway, kind);
    loop {
        if let Some(Event::Notice(notice)) = reader.next().await
            && let SubscriptionEvent::Connected { node, .. } | SubscriptionEvent::ConnectedAfter { node, .. } =
                notice.event
        {
            assert_eq!(read_for(&mut reader, Duration::from_secs(5)).await, [""; 0]);
            let at = cluster.hosts.iter().position(|host| host.name == node);
            return (reader, at.expect("a node of the cluster"));
        }
    }
}

async fn publish(cluster: &Cluster, text: &str) {
    // Every steady client would choose the same ids.
    let id = format!("m{}", cluster.world.now_us());
    let publish = Publish::new("t.a", text.to_owned()).id(id).deadline(BOUND);
    Clients::steady_client(cluster)
        .send(&publish)
        .await
        .expect("a majority");
}

fn in_cluster(mutant: Option<Mutant>, what: impl AsyncFn(&Cluster, &Gateway, usize) + Copy) {
    for kind in 0..KINDS {
        let outcome = with_healthy_cluster(kind as u64, 3, async |cluster| {
            set_active_mutant(mutant);
            sleep(Duration::from_secs(3)).await;
            what(cluster, &Gateway::steady(cluster), kind).await;
        });
        assert_eq!(outcome.failure, None, "reader {kind}");
    }
}

#[test]
fn a_reader_moves_to_a_better_node_instead_of_becoming_stale() {
    for fault in ["leader", "isolated", "cut"] {
        in_cluster(None, async |cluster, gateway, kind| {
            let (mut reader, node) = connect(cluster, gateway, kind).await;
            match fault {
                "leader" => {
                    let host = &cluster.hosts[leader(cluster).expect("a leader").0];
                    host.held_down.store(true, Relaxed);
                    host.end_process(ProcessEnd::PowerLoss);
                }
                "isolated" => (1..3).for_each(|step| {
                    cluster.network.block(node, (node + step) % 3);
                    cluster.network.block((node + step) % 3, node);
                }),
                _ => gateway.links.set(node, LinkFault::Cut),
            }
            let (found, ()) = tokio::join!(read_for(&mut reader, 2 * BOUND), publish(cluster, "new"));
            assert_eq!(found, ["new"], "{fault}, reader {kind}");
        });
    }
}

/// The node itself is current and answers in time, so only the proof on the reader's own connection shows the fault.
#[test]
fn a_reader_leaves_a_link_that_is_slower_than_its_topic() {
    in_cluster(None, async |cluster, gateway, kind| {
        let (mut reader, node) = connect(cluster, gateway, kind).await;
        gateway.links.set(node, LinkFault::Slow);
        let texts: Vec<_> = (0..60).map(|number| format!("{number:0>900}")).collect();
        let publishing = async {
            for text in &texts {
                publish(cluster, text).await;
            }
        };
        let (found, ()) = tokio::join!(read_for(&mut reader, BOUND), publishing);
        assert!(found == texts, "reader {kind} has {} of 60", found.len());
    });
}

/// Each of its requests takes seconds to fail, so it must not wait for a failure.
#[test]
fn a_reader_that_opens_during_a_cut_is_told_in_time() {
    in_cluster(None, async |cluster, gateway, kind| {
        connect(cluster, gateway, kind).await;
        (0..3).for_each(|node| gateway.links.set(node, LinkFault::Cut));
        let found = read_for(&mut open(gateway, kind), Duration::from_secs(13)).await;
        assert_eq!(found, ["stale"], "reader {kind}");
    });
}

#[test]
fn a_reader_that_reaches_only_a_minority_is_told_and_recovers() {
    in_cluster(None, async |cluster, gateway, kind| {
        let (mut reader, node) = connect(cluster, gateway, kind).await;
        for other in [(node + 1) % 3, (node + 2) % 3] {
            cluster.network.block(node, other);
            cluster.network.block(other, node);
            gateway.links.set(other, LinkFault::Cut);
        }
        let (found, ()) = tokio::join!(read_for(&mut reader, BOUND), publish(cluster, "new"));
        assert_eq!(found, ["stale"], "reader {kind}");
        gateway.links.heal();
        assert!(
            read_for(&mut reader, BOUND).await.contains(&"new".to_owned()),
            "reader {kind}"
        );
        assert_eq!(read_for(&mut reader, BOUND).await, [""; 0]);
    });
}

async fn while_stopped<T>(cluster: &Cluster, work: impl FnOnce() -> T) -> T {
    for host in cluster.hosts.iter() {
        host.held_down.store(true, Relaxed);
        host.end_process(ProcessEnd::Kill);
    }
    sleep(Duration::from_millis(500)).await;
    let result = work();
    cluster.hosts.iter().for_each(|host| host.allow_restart());
    result
}

/// Puts all folders back while the gateway is cut off, and publishes `count` messages before it returns.
async fn rewind(cluster: &Cluster, gateway: &Gateway, kind: usize, count: usize) -> Vec<String> {
    cluster.world.oracle().expects_forgotten_votes();
    let (mut reader, _) = connect(cluster, gateway, kind).await;
    let copies: Vec<_> = while_stopped(cluster, || {
        cluster.hosts.iter().map(|host| host.disk().copy()).collect()
    })
    .await;
    for _ in 0..3 {
        publish(cluster, "undone").await;
    }
    assert_eq!(read_for(&mut reader, Duration::from_secs(1)).await, ["undone"]);
    (0..3).for_each(|node| gateway.links.set(node, LinkFault::Cut));
    while_stopped(cluster, || {
        for (host, copy) in cluster.hosts.iter().zip(copies) {
            host.replace_disk(copy);
        }
    })
    .await;
    for number in 0..count {
        publish(cluster, &format!("new {number}")).await;
    }
    gateway.links.heal();
    let found = read_for(&mut reader, BOUND).await;
    found.into_iter().skip_while(|text| text != "rewound").collect()
}

#[test]
fn readers_begin_again_after_all_folders_are_put_back() {
    for count in [1, 20] {
        in_cluster(None, async |cluster, gateway, kind| {
            let new = (0..count).map(|number| format!("new {number}"));
            let expected: Vec<_> = ["rewound".to_owned()].into_iter().chain(new).collect();
            assert_eq!(
                rewind(cluster, gateway, kind, count).await,
                expected,
                "reader {kind}"
            );
        });
    }
    in_cluster(
        Some(Mutant::PositionIgnoresHistory),
        async |cluster, gateway, kind| {
            assert_eq!(rewind(cluster, gateway, kind, 20).await, [""; 0]);
        },
    );
}
