//! Tests the audit lines of a node's ports.

use std::fs;

use super::{
    Cluster, TIMEOUT,
    nats::{request, start_for_streams},
    table::{is_allowed, rows},
    wait_for,
};

/// The requests that write no audit line, as prefixes. Every other request in the table "Every request" must write
/// one.
///
/// `POST /restore` is audited only if it begins or aborts a restore. The table's request has an empty body, and does
/// neither.
const UNAUDITED_REQUESTS: &str = "FORMAT,LEADER,WORKER,CRASHED,OUTLINE,FIGURES,ENQUEUE,WAIT,UNWAIT,DONE,FAIL,STEP,CHILDREN,SIGNAL,JOB orders.eu any,SEARCH orders.eu --name,\
    PING,NODES,PUB,BATCH,SUB,HISTORY,READ,ORIGIN,ACK,NACK,STOP,PULL,RECEIPT,REJECT,DEFER,JOBS,LANES,FIND,HOLD,TAKEN,CONNECTION,REVOKE,QUEUES,QUEUE orders.new --keep-done,DELAYED,CONVERSATIONS,MARK,SEND,CALL messages,CALL react,CALL room ,CALL set ,CALL report,CALL blocks,CALL unread_total,ROOMS,ROOM LIST,REMOVED,RELAY,REFUSING,POSITION,PROGRESS,SCHEDULES,TOPICS,GROUPS,POST /nats/,POST /restore";

/// Reads the first node's audit lines, without their times and colours.
struct Lines<'a> {
    cluster: &'a Cluster,
    taken: usize,
}

impl Lines<'_> {
    /// Returns the audit lines written since the last call. To mark their end, this function deletes the topic `mark`,
    /// and reads up to the audit line of that deletion.
    async fn take(&mut self) -> Vec<String> {
        assert!(is_allowed(self.cluster, "ops", "client", "TOPIC mark --delete").await);
        let is_mark = |line: &String| line.starts_with("delete topic object=mark ");
        let mut lines = wait_for("the mark", TIMEOUT, || {
            let text = fs::read_to_string(self.cluster.node_folder(0).join("logs/console.log")).ok()?;
            let text = text.replace("\x1b[0m", "").replace("\x1b[2m", "");
            let all = text
                .lines()
                .filter_map(|line| Some(line.split_once(" audit ")?.1.to_owned()));
            Some(all.skip(self.taken).collect::<Vec<_>>()).filter(|new| new.last().is_some_and(is_mark))
        });
        self.taken += lines.len();
        lines.pop();
        lines
    }

    /// Checks that exactly one audit line was added, and that it contains all `parts`. If `parts` is empty, checks that
    /// no line was added.
    async fn expect(&mut self, what: &str, parts: &[&str]) {
        let lines = self.take().await;
        assert_eq!(lines.len(), usize::from(!parts.is_empty()), "{what}: {lines:?}");
        for part in parts {
            assert!(
                lines[0].contains(part) && !lines[0].contains("zoe"),
                "{what}: {part}: {lines:?}"
            );
        }
    }
}

#[tokio::test]
async fn every_request_of_the_table_is_routine_or_leaves_one_line() {
    let cluster = Cluster::start_secure(1, "");
    let mut lines = Lines {
        cluster: &cluster,
        taken: 0,
    };
    let rows = rows().into_iter().map(|(_, row)| row);
    for row in rows.filter(|row| matches!(row[0], "client" | "admin")) {
        let (port, request) = (row[0], row[1]);
        let is_read = request.starts_with("GET ") && request != "GET /backup";
        let is_routine = is_read
            || UNAUDITED_REQUESTS
                .split(',')
                .any(|start| request.starts_with(start));
        assert!(is_allowed(&cluster, "node", port, request).await);
        let parts: &[_] = if is_routine {
            &[]
        } else {
            &["user=- from=127.0.0.1:", "outcome="]
        };
        lines.expect(request, parts).await;
        if !is_routine {
            // Spread the requests over several users, because the audit lines for one user's refusals are rate-limited.
            let user = match port {
                "client"
                    if ["SCHEDULE", "JOB", "SEARCH", "REMOVE", "ROOM", "DELETE", "CALL"]
                        .iter()
                        .any(|verb| request.starts_with(verb)) =>
                {
                    "billing"
                }
                "client"
                    if ["BLOCK", "UNBLOCK", "ERASE"]
                        .iter()
                        .any(|verb| request.starts_with(verb)) =>
                {
                    "support"
                }
                "client" => "metrics",
                _ => "shop",
            };
            assert!(!is_allowed(&cluster, user, port, request).await);
            lines
                .expect(
                    request,
                    &[&format!("user={user}"), "outcome=refused", "forbidden"],
                )
                .await;
        }
    }
}

#[tokio::test]
async fn a_declaration_that_changes_nothing_leaves_no_line_and_refusals_are_limited() {
    let mut cluster = Cluster::start_secure(1, "");
    let mut lines = Lines {
        cluster: &cluster,
        taken: 0,
    };
    for (request, parts) in [
        (
            "TOPIC t --create --max-records 9",
            &["create topic object=t user=admin", "max_records=9"][..],
        ),
        ("TOPIC t --create --max-records 9", &[]),
        (
            "GROUP t g --set --ack-timeout 700",
            &["set group object=\"t g\"", "ack_timeout_ms=700"],
        ),
        ("GROUP t g --set --ack-timeout 700", &[]),
        ("SUBSCRIBE t --group g --ack-timeout 700", &[]),
        (
            "SUBSCRIBE t --group g --ack-timeout 800",
            &["set group", "ack_timeout_ms=800"],
        ),
        ("PUBLISH t 5 --key zoe", &[]),
        (
            "TOPIC t --purge --key zoe",
            &["purge topic", "outcome=done messages=1", "key=…"],
        ),
    ] {
        assert!(is_allowed(&cluster, "admin", "client", request).await);
        lines.expect(request, parts).await;
    }
    for _ in 0..25 {
        assert!(!is_allowed(&cluster, "shop", "client", "TOPIC t --delete").await);
    }
    assert_eq!(lines.take().await.len(), 20);
    cluster.stop(0);
    let log = fs::read_to_string(cluster.node_folder(0).join("logs/console.log")).unwrap();
    assert!(log.replace("\x1b[0m", "").contains("refusals=5"), "{log}");
}

#[tokio::test]
async fn the_changes_of_streams_and_lasting_consumers_leave_one_line_each() {
    let cluster = start_for_streams();
    let mut lines = Lines {
        cluster: &cluster,
        taken: 0,
    };
    let stream = r#"{"name":"S","subjects":["s.*"],"allow_rollup_hdrs":true}"#;
    let limited = &*stream.replace('}', r#","max_msgs":7}"#);
    let durable = r#"{"stream_name":"S","config":{"durable_name":"d","ack_policy":"explicit"}}"#;
    let changed = &*durable.replace("}}", r#","max_deliver":3}}"#);
    let purge = "NATS/1.0\r\nKV-Operation: PURGE\r\nNats-Rollup: sub\r\n\r\n";
    for (subject, body, line) in [
        ("STREAM.CREATE.S", stream, "create stream object=S"),
        ("STREAM.CREATE.S", stream, ""),
        ("STREAM.UPDATE.S", stream, ""),
        ("STREAM.UPDATE.S", limited, "details=\"max_msgs=7\""),
        ("s.zoe", "", ""),
        ("s.zoe", purge, "purge key object=S"),
        ("STREAM.MSG.DELETE.S", r#"{"seq":2}"#, "delete message"),
        ("STREAM.PURGE.S", r#"{"filter":"s.zoe"}"#, "purge stream"),
        ("CONSUMER.CREATE.S.e", r#"{"stream_name":"S","config":{}}"#, ""),
        ("CONSUMER.DELETE.S.e", "", ""),
        ("CONSUMER.DELETE.S.e", "", ""),
        ("CONSUMER.CREATE.S.d", durable, "create consumer object=\"S d\""),
        ("CONSUMER.CREATE.S.d", durable, ""),
        ("CONSUMER.CREATE.S.d", changed, "max_deliver=3"),
        ("CONSUMER.PAUSE.S.d", "{}", "pause consumer"),
        ("CONSUMER.RESET.S.d", "{}", "reset consumer"),
        ("CONSUMER.DELETE.S.d", "", "delete consumer"),
        ("STREAM.DELETE.S", "", "delete stream"),
    ] {
        let api = if subject.starts_with("s.") { "" } else { "$JS.API." };
        let answer = request(&cluster, "admin", &format!("{api}{subject}"), body).await;
        let parts = [line, "user=admin from=127.0.0.1:", "outcome=done"];
        lines
            .expect(&answer, if line.is_empty() { &[] } else { &parts })
            .await;
    }
    request(&cluster, "shop", "$JS.API.STREAM.DELETE.S", "").await;
    lines
        .expect("no right", &["delete stream", "user=shop", "outcome=refused"])
        .await;
}
