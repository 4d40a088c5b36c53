//! Uses scripted nodes to test the job commands that the client sends.

use wiber_client::{Declarer, JobStatus, NewJob, Step, Stepped, WorkError};

use crate::support::{DEADLINE, FakeNode, NodeConnection, client, options, within_timeout};

async fn expect_and_reply(connection: &mut NodeConnection, command: &str, reply: &str) {
    connection.expect(command).await;
    connection.send(reply).await;
}

#[tokio::test]
async fn the_repeat_of_a_lost_enqueue_is_no_duplicate() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        for is_lost in [true, false] {
            let mut connection = node.accept().await;
            let line = connection.receive().await.expect("the enqueue");
            let id = line.rsplit(' ').next().expect("an id");
            if !is_lost {
                expect_and_reply(
                    &mut connection,
                    "x",
                    &format!(r#"OK enqueued {{"id":"{id}","duplicate":true}}"#),
                )
                .await;
            }
        }
    };
    let (job, ()) =
        within_timeout(async { tokio::join!(client.enqueue("q", NewJob::new("x")), script) }).await;
    assert!(!job.expect("a job").duplicate());
}

#[tokio::test]
async fn waits_share_a_connection_and_only_the_open_ones_are_sent_again() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let [kept, refused, left] = ["a", "b", "c"].map(|id| client.job("q", id));
    let script = async {
        let accept = async {
            let mut connection = node.accept().await;
            expect_and_reply(&mut connection, "WAIT q a --tag 1", "OK waiting 1").await;
            expect_and_reply(&mut connection, "WAIT q b --tag 2", "ERR too_many_waits").await;
            expect_and_reply(&mut connection, "WAIT q c --tag 3", "OK waiting 3").await;
            connection
        };
        let mut connection = tokio::select! {
            connection = accept => connection,
            ended = left.ended() => panic!("{ended:?}"),
        };
        expect_and_reply(&mut connection, "UNWAIT 3", "ERR unavailable shutting down").await;
        let mut connection = node.accept().await;
        expect_and_reply(&mut connection, "WAIT q a --tag 1", "OK waiting 1").await;
        connection
            .send(r#"JOBEND 1 {"id":"a","state":"dead","attempts":[]}"#)
            .await;
    };
    let (kept, refused, ()) = tokio::join!(biased; kept.wait(DEADLINE), refused.wait(DEADLINE), script);
    assert_eq!(kept.expect("an end").state, JobStatus::Dead);
    assert!(
        refused
            .expect_err("a refusal")
            .to_string()
            .contains("too_many_waits")
    );
}

#[tokio::test]
async fn the_worker_of_a_handle_declares_as_the_handle_does() {
    let node = FakeNode::start("n1").await;
    let worker = client(&[&node.spec], options())
        .queue("q")
        .declared_by(Declarer::Use)
        .worker();
    let working = tokio::spawn(worker.run(async |_| Ok(())));
    within_timeout(async { node.accept().await.expect("QUEUE q --by use").await }).await;
    working.abort();
}

#[tokio::test]
async fn a_wait_whose_reply_was_lost_sleeps_only_if_the_cluster_says_so() {
    for (last_answer, has_slept) in [("deferred", true), ("unanswered", false)] {
        let node = FakeNode::start("n1").await;
        let (group, wait) = (
            client(&[&node.spec], options()).group("q", "workers"),
            Step::wait("w", None),
        );
        let script = async {
            for is_lost in [true, false] {
                let mut connection = node.accept().await;
                connection.expect("STEP q 0 --receipt r --wait w").await;
                if !is_lost {
                    expect_and_reply(&mut connection, "", "ERR receipt_expired it is over").await;
                    expect_and_reply(
                        &mut connection,
                        "RECEIPT q workers --receipt r",
                        &format!("OK receipt {last_answer:?}"),
                    )
                    .await;
                }
            }
        };
        let (result, ()) = within_timeout(async { tokio::join!(group.step("r", &wait), script) }).await;
        assert!(
            matches!(
                (&result, has_slept),
                (Ok(Stepped::Sleeping), true) | (Err(WorkError::Unknown(_)), false)
            ),
            "{result:?}"
        );
    }
}
