//! Tests which rights a user needs for an existing schedule.

use super::{Cluster, table::is_allowed};

#[test]
fn only_a_reader_of_the_topic_sees_the_message_of_a_schedule() {
    let cluster = Cluster::start_secure(1, "");
    cluster.ok("schedules set s orders.eu zoe --every 1h --key zoe -H name=zoe --user admin");
    for (user, count) in [("billing", 3), ("support", 0), ("metrics", 0)] {
        let listed = cluster.ok(&format!("schedules --json --user {user}"));
        assert!(
            listed.contains("orders.eu") && listed.matches("zoe").count() == count,
            "{user}: {listed}"
        );
    }
    assert_eq!(cluster.ok("schedules --user shop"), "no schedules\n");
}

#[tokio::test]
async fn a_change_needs_the_right_to_manage_the_present_topic() {
    let cluster = Cluster::start_secure(1, "");
    cluster.ok("schedules set s wages --every 1h --user admin");
    for (user, expected) in [("support", false), ("ops", true)] {
        assert_eq!(
            is_allowed(&cluster, user, "client", "SCHEDULE s --delete").await,
            expected,
            "{user}"
        );
    }
}
