//! Reading, with scripted nodes.

use std::time::Duration;

use tokio::time::Instant;
use wiber_client::{ClientOptions, Consistency, Read, ReadAll, ReadError, ReadFrom};

use crate::support::{FakeNode, NodeConnection, client, dead_node, options, record, within_timeout};

#[tokio::test]
async fn a_read_becomes_a_read_command() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        let mut conn = node.accept().await;
        conn.expect("READ t --last 2 --strong").await;
        conn.send(&format!(
            "{}\n{}\nOK read_end 7 1 strong 8",
            record("t", 6),
            record("t", 7)
        ))
        .await;
        let mut conn = node.accept().await;
        conn.expect("READ t --from 5 --local").await;
        conn.send("OK read_end 3 2 local 5").await;
    };
    let calls = async {
        let page = within_timeout(client.read("t", ReadFrom::Last, 2, Consistency::Strong))
            .await
            .expect("a page");
        let texts: Vec<_> = page.records.iter().map(|record| record.text.as_str()).collect();
        assert_eq!(texts, ["text 6", "text 7"]);
        assert_eq!((page.high_watermark, page.log_start_offset), (7, 1));
        assert_eq!(page.consistency, Consistency::Strong);
        let page = within_timeout(client.read("t", ReadFrom::Offset(5), u64::MAX, Consistency::Local))
            .await
            .expect("a page");
        assert_eq!(
            (page.records.len(), page.high_watermark, page.log_start_offset),
            (0, 3, 2)
        );
        assert_eq!(page.consistency, Consistency::Local);
    };
    tokio::join!(script, calls);
}

#[tokio::test]
async fn nodes_are_asked_in_turn_until_one_returns_a_valid_page() {
    let nodes = [
        FakeNode::start("n1").await,
        FakeNode::start("n2").await,
        FakeNode::start("n3").await,
    ];
    let dead = dead_node("n0");
    let client = client(
        &[&dead.spec, &nodes[0].spec, &nodes[1].spec, &nodes[2].spec],
        options(),
    );
    let script = async {
        let mut conn = nodes[0].accept().await;
        conn.expect("READ t --last 9 --strong").await;
        conn.send("ERR unavailable no read index in 1 s").await;
        let mut conn = nodes[1].accept().await;
        conn.expect("READ t --last 9 --strong").await;
        conn.send(&format!(
            "{}\n{}\nOK read_end 7 1 strong 8",
            record("t", 7),
            record("t", 5)
        ))
        .await;
        let mut conn = nodes[2].accept().await;
        conn.expect("READ t --last 9 --strong").await;
        conn.send(&format!("{}\nOK read_end 1 1 strong 2", record("t", 1)))
            .await;
    };
    let call = within_timeout(client.read("t", ReadFrom::Last, 9, Consistency::Strong));
    let ((), page) = tokio::join!(script, call);
    assert_eq!(page.expect("a page").records.len(), 1);
}

#[tokio::test]
async fn all_nodes_are_asked_again_during_an_election() {
    let node = FakeNode::start("n1").await;
    let dead = dead_node("n2");
    let client = client(&[&node.spec, &dead.spec], options());
    let script = async {
        let mut conn = node.accept().await;
        conn.expect("READ t --last 9 --strong").await;
        conn.send(&record("t", 1)).await;
        drop(conn);
        let mut conn = node.accept().await;
        for _ in 0..3 {
            conn.expect("READ t --last 9 --strong").await;
            conn.send("ERR not_leader").await;
        }
        conn.expect("READ t --last 9 --strong").await;
        send_page(&mut conn, 1..3, 2).await;
        conn.expect("READ t --last 9 --strong").await;
        conn.send("ERR usage: something else").await;
    };
    let calls = async {
        let page = within_timeout(client.read("t", ReadFrom::Last, 9, Consistency::Strong)).await;
        assert_eq!(page.expect("a page").records.len(), 2);
        let result = within_timeout(client.read("t", ReadFrom::Last, 9, Consistency::Strong)).await;
        assert_eq!(
            result,
            Err(ReadError::Rejected("ERR usage: something else".to_owned()))
        );
        let result = within_timeout(client.read("no topic", ReadFrom::Last, 9, Consistency::Strong)).await;
        assert!(matches!(result, Err(ReadError::Rejected(_))), "{result:?}");
    };
    tokio::join!(script, calls);
}

#[tokio::test]
async fn a_read_that_reaches_no_node_fails_at_once() {
    let (a, b) = (dead_node("n1"), dead_node("n2"));
    let forever = ClientOptions {
        read_timeout: Duration::from_hours(1),
        ..options()
    };
    let client = client(&[&a.spec, &b.spec], forever);
    let result = within_timeout(client.read("t", ReadFrom::Last, 9, Consistency::Strong)).await;
    assert!(matches!(result, Err(ReadError::Unavailable(_))), "{result:?}");
}

/// The error must start with the live node's answer, even if a dead node was asked last.
#[tokio::test]
async fn without_a_majority_the_error_starts_with_the_live_nodes_answer() {
    let (node, a, b) = (FakeNode::start("n2").await, dead_node("n1"), dead_node("n3"));
    let specs = [&a.spec, &node.spec, &b.spec];
    let quick = ClientOptions {
        read_timeout: Duration::from_secs(1),
        ..options()
    };
    let (quick, client) = (client(&specs, quick), client(&specs, options()));
    let script = async {
        let mut conn = node.accept().await;
        tokio::spawn(async move {
            // The last attempts have too little time for an answer.
            let began = std::time::Instant::now();
            while conn.receive().await.is_some() {
                if began.elapsed() < Duration::from_millis(700) {
                    conn.send("ERR unavailable no majority answered in time").await;
                }
            }
        });
        let mut conn = node.accept().await;
        conn.expect("TOPICS").await;
        conn.send("ERR unavailable this node has not loaded its log yet")
            .await;
        conn.expect("GROUPS").await;
        conn.send("ERR unavailable this node has not loaded its log yet")
            .await;
    };
    let calls = async {
        let read = within_timeout(quick.read("t", ReadFrom::Last, 9, Consistency::Strong)).await;
        let failed = |why: &str| ReadError::Unavailable(format!("n2: {why}; n1, n3: cannot be reached"));
        assert_eq!(read, Err(failed("no majority answered in time")));
        let why = "this node has not loaded its log yet";
        assert_eq!(within_timeout(client.topics(None)).await, Err(failed(why)));
        assert_eq!(within_timeout(client.groups(None)).await, Err(failed(why)));
    };
    tokio::join!(script, calls);
}

#[tokio::test]
async fn silent_nodes_do_not_delay_a_read_beyond_its_timeout() {
    let nodes = [FakeNode::start("n1").await, FakeNode::start("n2").await];
    let options = ClientOptions {
        read_timeout: Duration::from_millis(300),
        ..options()
    };
    let client = client(&[&nodes[0].spec, &nodes[1].spec], options);
    let script = async {
        let (mut first, mut second) = (nodes[0].accept().await, nodes[1].accept().await);
        first.expect("READ t --last 9 --strong").await;
        second.expect("READ t --last 9 --strong").await;
        (first, second)
    };
    let call = async {
        let started = Instant::now();
        let result = within_timeout(client.read("t", ReadFrom::Last, 9, Consistency::Strong)).await;
        (result, started.elapsed())
    };
    let (_, (result, took)) = tokio::join!(script, call);
    assert_eq!(
        result,
        Err(ReadError::Unavailable("n1, n2: no answer in time".to_owned()))
    );
    assert!(
        took >= Duration::from_millis(300),
        "each node had its share: {took:?}"
    );
}

/// A local read must succeed while strong reads wait for a majority.
#[tokio::test]
async fn a_local_read_does_not_wait_for_strong_reads() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let mut strong = tokio::task::JoinSet::new();
    for _ in 0..6 {
        let client = client.clone();
        strong.spawn(async move { client.read("t", ReadFrom::Last, 9, Consistency::Strong).await });
    }
    {
        let mut waiting = node.accept().await;
        waiting.expect("READ t --last 9 --strong").await;
        let local = client.read("t", ReadFrom::Last, 9, Consistency::Local);
        let answers = async {
            let mut conn = node.accept().await;
            conn.expect("READ t --last 9 --local").await;
            conn.send(&format!("{}\nOK read_end 1 1 local 2", record("t", 1)))
                .await;
        };
        let (page, ()) = tokio::join!(within_timeout(local), answers);
        assert_eq!(page.expect("a page").records.len(), 1);
        for _ in 0..6 {
            waiting.send("ERR unavailable no majority answered in time").await;
        }
    }
    // The node stops, so the strong reads fail.
    drop(node);
    let pages = within_timeout(strong.join_all()).await;
    assert!(pages.iter().all(Result::is_err), "{pages:?}");
}

/// Answers a read with records at `offsets`. `end` is the topic's newest offset.
async fn send_page(conn: &mut NodeConnection, offsets: std::ops::Range<u64>, end: u64) {
    let next = offsets.end;
    for offset in offsets {
        conn.send(&record("t", offset)).await;
    }
    conn.send(&format!("OK read_end {end} 1 strong {next}")).await;
}

async fn remaining_offsets(mut records: ReadAll) -> Result<Vec<u64>, ReadError> {
    let mut offsets = Vec::new();
    while let Some(record) = within_timeout(records.next()).await? {
        offsets.push(record.offset);
    }
    Ok(offsets)
}

#[tokio::test]
async fn reading_all_records_ends_at_the_offset_that_was_the_newest_at_the_start() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        let mut conn = node.accept().await;
        conn.expect("READ t --since 5.000000 --limit 1 --bytes 200 --strong")
            .await;
        send_page(&mut conn, 3..4, 7).await;
        conn.expect("READ t --from 3 --limit 5 --bytes 200 --strong")
            .await;
        send_page(&mut conn, 3..5, 7).await;
        conn.expect("READ t --from 5 --limit 3 --bytes 200 --strong")
            .await;
        // The topic has grown from offset 7 to 9 since the read began. The read must still end at 7.
        send_page(&mut conn, 5..8, 9).await;
        conn.expect("READ t --last 1 --strong").await;
        send_page(&mut conn, 9..10, 9).await;
        conn.expect("READ t --from 6 --limit 4 --strong").await;
        conn.send("ERR offset_out_of_range 8 9").await;
        conn.expect("READ t --from 8 --limit 4 --strong").await;
        send_page(&mut conn, 8..10, 9).await;
    };
    let calls = async {
        let read = Read::new("t", ReadFrom::Since(5_000_000)).max_bytes(200);
        let look = remaining_offsets(client.read_all(read)).await;
        assert_eq!(look, Ok(vec![3, 4, 5, 6, 7]));
        let read = Read::new("t", ReadFrom::Last).limit(4);
        assert_eq!(remaining_offsets(client.read_all(read)).await, Ok(vec![8, 9]));
    };
    tokio::join!(script, calls);
}

#[tokio::test]
async fn topics_are_listed_page_by_page_and_groups_by_the_leader() {
    let nodes = [FakeNode::start("n1").await, FakeNode::start("n2").await];
    let client = client(&[&nodes[0].spec, &nodes[1].spec], options());
    let topic = |name: &str| {
        format!(
            r#"TOPIC {{"topic":"{name}","high_watermark":3,"log_start_offset":1,"bytes":9,"records_per_s":0.5,"bytes_per_s":1.5}}"#
        )
    };
    let group = |members: &str| {
        format!(
            r#"GROUP {{"topic":"t","group":"g","next_offset":2,"outstanding":1,"lag":3,"redelivered":0,"dead_letters":0,"ack_timeout_ms":30000,"max_deliveries":5,"members":{members}}}"#
        )
    };
    let script = async {
        let mut conn = nodes[0].accept().await;
        conn.expect("TOPICS a.*").await;
        for number in 1..=1000 {
            conn.send(&topic(&format!("a.{number:04}"))).await;
        }
        conn.send("OK topics_end 1000").await;
        conn.expect("TOPICS a.* --after a.1000").await;
        conn.send(&format!("{}\nOK topics_end 1", topic("a.1001"))).await;
        conn.expect("GROUPS").await;
        conn.send(&format!("{}\nOK groups_end 1", group("null"))).await;
        let mut second = nodes[1].accept().await;
        second.expect("GROUPS").await;
        second.send(&format!("{}\nOK groups_end 1", group("2"))).await;
    };
    let calls = async {
        let topics = within_timeout(client.topics(Some("a.*"))).await.expect("a list");
        assert_eq!((topics.len(), topics[1000].topic.as_str()), (1001, "a.1001"));
        let groups = within_timeout(client.groups(None)).await.expect("a list");
        assert_eq!((groups.len(), groups[0].members), (1, Some(2)));
    };
    tokio::join!(script, calls);
}
