//! Uses scripted nodes to test which result a worker's call returns when the first attempt is never answered.

use std::time::Duration;

use wiber_client::{DeferScope, Group, JobsToCancel, Letters, WorkError};

use crate::support::{FakeNode, client, options, within_timeout};

const EXPIRED_REPLY: &str = "ERR receipt_expired the job is done or dead, or its queue or group was moved";

/// Tests a request whose first attempt is lost: a fake node closes the first connection without answering. On the
/// second connection, the node expects each command in `replies` and sends the paired reply. Returns a short name for
/// the result, such as `"done"`.
async fn after_a_lost_attempt<T>(
    request: impl AsyncFnOnce(Group) -> Result<T, WorkError>,
    replies: &[(&str, &str)],
) -> &'static str {
    let node = FakeNode::start("n1").await;
    let group = client(&[&node.spec], options()).group("t", "g");
    let script = async {
        node.accept().await.expect(replies[0].0).await;
        let mut connection = node.accept().await;
        for (command, reply) in replies {
            connection.expect(command).await;
            connection.send(reply).await;
        }
        connection
    };
    match within_timeout(async { tokio::join!(request(group), script) })
        .await
        .0
    {
        Ok(_) => "done",
        Err(WorkError::ReceiptExpired(_)) => "expired",
        Err(WorkError::Cancelled) => "cancelled",
        Err(WorkError::Unknown(_)) => "unknown",
        Err(other) => panic!("{other}"),
    }
}

#[tokio::test]
async fn an_expired_receipt_is_a_success_only_if_its_own_answer_took_effect() {
    for (reply, expected) in [
        (r#"OK receipt "acked""#, ["done", "unknown", "expired"]),
        (r#"OK receipt "nacked""#, ["expired", "done", "expired"]),
        (r#"OK receipt "deferred""#, ["expired", "unknown", "expired"]),
        (r#"OK receipt "rejected""#, ["expired", "unknown", "done"]),
        (r#"OK receipt "unanswered""#, ["expired"; 3]),
        (r#"OK receipt "unknown""#, ["unknown"; 3]),
        ("ERR unknown", ["unknown"; 3]),
    ] {
        for (verb, expected) in ["ACK", "NACK", "REJECT"].into_iter().zip(expected) {
            let answer = async |group: Group| match verb {
                "ACK" => group.ack("r").await,
                "NACK" => group.nack("r", None, None).await,
                _ => group.reject("r", None).await,
            };
            let command = format!("{verb} t g --receipt r");
            let replies = [(&*command, EXPIRED_REPLY), ("RECEIPT t g --receipt r", reply)];
            assert_eq!(
                after_a_lost_attempt(answer, &replies).await,
                expected,
                "{verb}, {reply}"
            );
        }
    }
}

#[tokio::test]
async fn a_repeat_that_is_refused_or_counts_too_few_has_an_unknown_outcome() {
    let ack = async |group: Group| group.ack("r").await;
    let refused = [("ACK t g --receipt r", "ERR forbidden: no right")];
    assert_eq!(after_a_lost_attempt(ack, &refused).await, "unknown");
    for (count, expected) in [(1, "unknown"), (2, "done")] {
        let redrive = async |group: Group| group.redrive(Letters::Offsets(vec![4, 5])).await;
        let reply = format!(r#"OK redriven {{"count":{count},"outdated":0,"is_full":false,"rest":null}}"#);
        let replies = [("REDRIVE t g --offsets 4,5", &*reply)];
        assert_eq!(after_a_lost_attempt(redrive, &replies).await, expected);
    }
}

#[tokio::test]
async fn a_deferral_and_a_cancel_stay_true_after_a_lost_attempt() {
    let cancelled = "ERR cancelled the job was cancelled";
    for (refusal, last, expected) in [
        (EXPIRED_REPLY, "deferred", "done"),
        (EXPIRED_REPLY, "acked", "unknown"),
        (cancelled, "deferred", "done"),
        (cancelled, "unanswered", "cancelled"),
    ] {
        let defer = async |group: Group| group.defer("r", Duration::from_secs(1), DeferScope::Job).await;
        let last = format!(r#"OK receipt "{last}""#);
        let replies = [
            ("DEFER t g --receipt r --delay 1000", refusal),
            ("RECEIPT t g --receipt r", &*last),
        ];
        assert_eq!(after_a_lost_attempt(defer, &replies).await, expected, "{last}");
    }
    for (reply, expected) in [
        ("OK jobs_cancelled 1", "unknown"),
        ("OK jobs_cancelled 2", "done"),
    ] {
        let cancel = async |group: Group| group.cancel(JobsToCancel::Offsets(vec![4, 5])).await;
        let replies = [("CANCEL t g --offsets 4,5", reply)];
        assert_eq!(after_a_lost_attempt(cancel, &replies).await, expected);
    }
}
