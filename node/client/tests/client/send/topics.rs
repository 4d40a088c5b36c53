//! Batches, changes of topics and tables, with scripted nodes that fail or are too old.

use wiber_client::{Detailed, Publish, Subscribe};

use crate::support::{DEADLINE, FakeNode, client, options, record, within_timeout};

#[tokio::test]
async fn a_batch_and_a_purge_are_repeated_with_their_ids() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let begin = async || {
        let mut conn = node.accept().await;
        conn.expect("BATCH 1").await;
        conn.send("OK batch 1").await;
        let line = conn.receive().await.unwrap();
        conn.expect("hi").await;
        (line, conn)
    };
    let script = async {
        let first = begin().await.0;
        let (again, mut conn) = begin().await;
        assert_eq!(first, again);
        let id = again.rsplit(' ').next().unwrap();
        conn.send(&format!("OK duplicate {id} 7")).await;
        let purge = conn.receive().await.unwrap();
        assert!(purge.starts_with("TOPIC t --purge --id "), "{purge}");
        conn.send("ERR timeout_waiting_commit").await;
        conn.expect(&purge).await;
        conn.send("OK topic_purged t 7").await;
    };
    let calls = async {
        let sent = client.send_batch(&[Publish::new("t", "hi")], DEADLINE).await;
        assert_eq!(sent.unwrap()[0].offset, Some(7));
        assert_eq!(client.purge_topic("t", None, None).await, Ok(7));
    };
    tokio::join!(script, calls);
}

#[tokio::test]
async fn a_table_resumes_and_is_not_completed_by_a_node_that_is_behind() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let mut table = client.subscribe_to(&Subscribe::new("t").table()).unwrap();
    for (options, answer) in [
        ("--table", format!("1 table 9\n{}", record("t", 3))),
        ("--table --from 4", "4 table 5\nLIVE t".to_owned()),
        (
            "--table --from 4",
            format!("4 table 9\n{}\nLIVE t", record("t", 7)),
        ),
        ("--from 10", format!("10\n{}", record("t", 12))),
    ] {
        let mut conn = node.accept().await;
        conn.expect(&format!("SUBSCRIBE t {options}")).await;
        conn.send(&format!("OK subscribed t {answer}")).await;
    }
    let mut seen = Vec::new();
    while seen.len() < 4 {
        match within_timeout(table.next_detailed()).await {
            Detailed::Record(record) => seen.push(record.offset.to_string()),
            Detailed::Live => seen.push("live".to_owned()),
            Detailed::Other(_) => {}
        }
    }
    assert_eq!(seen, ["3", "7", "live", "12"]);
}
