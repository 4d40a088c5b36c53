//! Tests `GROUP --seek`, `GROUP --delete`, the settings of groups, and the commands that list groups.

use super::*;

#[test]
fn seek_delivers_records_again_and_delete_ends_the_membership() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    publish(&mut conn, 1..=3);
    let mut a = join_group(&cluster, 0, "--start");
    assert_eq!(
        (
            next_delivery(&mut a),
            next_delivery(&mut a),
            next_delivery(&mut a)
        ),
        ((1, 1), (2, 1), (3, 1))
    );
    ack(&mut conn, 2);
    conn.check_answer("GROUP t g --seek 2", "OK group_moved t g 2");
    assert_eq!((next_delivery(&mut a), next_delivery(&mut a)), ((2, 1), (3, 1)));
    conn.check_answer("GROUP t g --delete", "OK group_deleted t g");
    a.expect("ENDED t no_group");
    conn.check_answer("GROUP t g --delete", "ERR no_group t g");
    conn.check_answer("GROUP t g --seek 1", "ERR no_group t g");
    assert_eq!(listed_group(&mut conn), None);
    // The group was deleted. Its former member can create it again on the same connection.
    a.check_answer("SUBSCRIBE t --group g --from 3", "OK subscribed t group g");
    assert_eq!(next_delivery(&mut a), (3, 1));
}

#[test]
fn groups_lists_positions_and_settings() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    publish(&mut conn, 1..=5);
    let mut a = join_group(&cluster, 0, "--start --max-in-flight 2 --ack-timeout 60000");
    assert_eq!((next_delivery(&mut a), next_delivery(&mut a)), ((1, 1), (2, 1)));
    let _b = join_group(&cluster, 0, "--max-deliveries 9 --max-in-flight 1");
    ack(&mut conn, 2);
    let expected = serde_json::json!({
        "topic": "t", "group": "g", "next_offset": 1, "lag": 4, "redelivered": 0, "dead_letters": 0,
        "ack_timeout_ms": 60_000, "max_deliveries": 9, "members": 2,
    });
    wait_for("`GROUPS` shows the expected values", TIMEOUT, || {
        let mut group = listed_group(&mut conn)?;
        // The group can deliver more records during this check, so the test checks only lower bounds for the counts.
        let outstanding = group.as_object_mut()?.remove("outstanding")?;
        let counts = group.as_object_mut()?.remove("counts")?;
        (group == expected && outstanding.as_u64()? >= 3 && counts["running"].as_u64()? >= 2).then_some(())
    });
    conn.send("GROUPS other.>\n");
    conn.expect("OK groups_end 0");
}

#[test]
fn status_and_metrics_list_the_groups_with_the_largest_lag_first() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    publish(&mut conn, 1..=5);
    for group in ["small", "large", "none"] {
        let from = match group {
            "small" => "--from 5",
            "large" => "--from 2",
            _ => "",
        };
        let join = format!("SUBSCRIBE t --group {group} {from}");
        let mut member = cluster.conn(0);
        member.check_answer(&join, &format!("OK subscribed t group {group}"));
    }
    let status = cluster.status(0).expect("a status");
    let groups = status["groups"].as_array().expect("groups");
    let pairs: Vec<_> = groups
        .iter()
        .map(|group| (group["group"].as_str(), group["lag"].as_u64()))
        .collect();
    let expected = [("large", 4), ("small", 1), ("none", 0)];
    assert_eq!(pairs, expected.map(|(group, lag)| (Some(group), Some(lag))));
    assert_eq!(status["group_count"], 3);
    let (200, metrics) = cluster.get(0, "/metrics").expect("an answer") else {
        panic!("no metrics");
    };
    let sample = "wiber_group_lag{topic=\"t\",group=\"large\"} 4\n";
    assert!(metrics.contains(sample), "{metrics}");
}
