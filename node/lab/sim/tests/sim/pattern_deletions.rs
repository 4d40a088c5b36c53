//! Tests resuming a pattern subscription with `--deletions`. The reader must be told of every deletion that it missed,
//! wherever the deleted records were in the node's index.

use std::time::Duration;

use tokio::time::sleep;
use wiber_protocol::line::RecordDetails;
use wiber_sim::{clients::Wire, cluster::Cluster, host::ProcessEnd, run::with_healthy_cluster};

/// Sends a command to the first node, and returns all lines that arrive until the node stops sending.
async fn ask(cluster: &Cluster, command: &str) -> Vec<String> {
    let (mut wire, mut lines) = (
        Wire::connect(cluster, 0).expect("a node that listens"),
        Vec::new(),
    );
    wire.send(command).await;
    while let Some(line) = wire.read_line(Duration::from_millis(500)).await {
        assert!(!line.starts_with("ERR "), "{line}");
        lines.push(line);
    }
    lines
}

/// Resumes a subscription after each record of the topic `a.b`, and checks the `DELETED` lines. `times` lists the
/// Lamport times of these records. The first five records are purged.
async fn check(cluster: &Cluster, times: &[u64]) {
    for (read, time) in (1..).zip(times) {
        for (pattern, is_asked) in [
            ("a.* --deletions", true),
            ("a.*", false),
            ("b.* --deletions", false),
        ] {
            let lines = ask(cluster, &format!("SUBSCRIBE {pattern} --after {time}")).await;
            let told: Vec<_> = (0..lines.len())
                .filter(|at| lines[*at].starts_with("DELETED "))
                .collect();
            match read {
                ..5 if is_asked => assert_eq!(told, [1], "{lines:?}"),
                // A reader that resumes exactly at the last deleted record may get a needless `DELETED` line.
                5 if is_asked => {}
                _ => assert!(told.is_empty(), "{lines:?}"),
            }
        }
    }
    assert!(
        !ask(cluster, "SUBSCRIBE a.* --start --deletions")
            .await
            .concat()
            .contains("DELETED")
    );
}

#[test]
fn a_loss_is_reported_after_a_restart_after_cleaning_and_after_a_snapshot() {
    let outcome = with_healthy_cluster(0, 3, async |cluster| {
        let leader = || {
            cluster
                .hosts
                .iter()
                .find(|host| host.leads())
                .and_then(|host| host.replica())
                .expect("a leader")
        };
        let publish = async |topic| {
            for _ in 0..10 {
                ask(cluster, &format!("PUBLISH {topic} 3000\n{:-<3000}", "")).await;
            }
        };
        publish("a.b").await;
        let lines = ask(cluster, "SUBSCRIBE a.* --start").await;
        let records = lines.iter().filter_map(|line| RecordDetails::parse(line).ok());
        let times: Vec<_> = records.map(|record| record.logical_time).collect();
        assert_eq!(times.len(), 10);
        ask(cluster, "TOPIC a.b --purge --before 6").await;
        publish("b.a").await;
        check(cluster, &times).await;
        for end in [Some(ProcessEnd::Kill), None, Some(ProcessEnd::Rebuild)] {
            if let Some(end) = end {
                cluster.hosts[0].end_process(end);
            } else {
                leader().erase().await.expect("the erasure begins");
            }
            sleep(Duration::from_secs(15)).await;
            check(cluster, &times).await;
        }
    });
    assert_eq!(outcome.failure, None);
}
