//! Tests that call a session directly, as a protocol handler would, so that they control what happens between its
//! steps.

use std::{sync::Arc, time::Duration};

use serde_json::json;
use tokio::time::Instant;
use wiber_broker::{
    budget::output::Account,
    read::render::WriteRecord,
    rights::{Rights, User},
};
use wiber_sim::{clients::Wire, run::with_healthy_cluster};

const TIMEOUT: Duration = Duration::from_secs(7);

/// A read can wait for space in the output budget between its permission check and its first page. If the topic becomes
/// a stream during that wait, the read must not return subjects that the user is not allowed to read.
#[test]
fn a_read_keeps_to_the_users_subjects_of_a_stream_that_is_created_before_its_first_page() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        let entry = json!({ "name": "shop", "password_hash": "", "subscribe": ["S", "s.a"] });
        let user = User::new(&serde_json::from_value(entry).expect("a user")).expect("valid patterns");
        let [limited, owner] = [Rights::Of(Arc::new(user)), Rights::All]
            .map(|rights| cluster.network.session(0, rights).expect("a running node"));
        let write: WriteRecord = |committed, out| committed.view().write_history(out);
        let reading = limited.history("S", 10, write, Account::open(limited.output_budget()));
        let mut reading = reading.await.expect("the topic is no stream yet");

        let streams = owner.streams(Instant::now() + TIMEOUT).await.expect("a leader");
        let config = json!({ "name": "S", "subjects": ["s.>"] });
        let created = streams.create_stream("S", serde_json::from_value(config).expect("a configuration"));
        assert!(created.await.is_ok());
        let mut wire = Wire::connect(cluster, 0).expect("a node that listens");
        wire.send("PUBLISH S 6 --key s.b\nsecret")
            .await
            .expect("a connection");
        let answer = wire.read_line(TIMEOUT).await.expect("an answer");
        assert!(answer.starts_with("OK "), "{answer}");

        let mut out = Vec::new();
        let page = reading.write_page(&mut out).await;
        assert_eq!(String::from_utf8_lossy(&out), "");
        assert!(page.is_err());
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn a_user_lists_and_marks_only_the_conversations_that_it_may_read() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        let mut wire = Wire::connect(cluster, 0).expect("a node that listens");
        for other in ["a", "b", "c", "d", "e"] {
            wire.send(&format!("PUB dm:{other}:zoe hi"))
                .await
                .expect("a connection");
            wire.read_line(TIMEOUT).await.expect("an answer");
        }
        let entry = json!({ "name": "app", "password_hash": "", "subscribe": ["dm:b:zoe"], "monitor": true });
        let user = User::new(&serde_json::from_value(entry).expect("a user")).expect("valid patterns");
        let session = cluster
            .network
            .session(0, Rights::Of(Arc::new(user)))
            .expect("a running node");
        let mut query = wiber_protocol::line::ConversationQuery::new("zoe");
        query.limit = 1;
        let page = session.conversations(&query).await.expect("a list");
        assert_eq!((&*page.conversations[0].with, page.next_after), ("b", None));
        let mark = |topic: &str| wiber_protocol::conversation::Mark {
            topic: topic.into(),
            person: "zoe".into(),
            offset: 1,
        };
        let refusal = session
            .mark_read(&[mark("dm:b:zoe")])
            .await
            .expect_err("an older format");
        assert!(refusal.to_string().contains("switch-format"), "{refusal}");
        let leader = cluster.hosts[0].replica().expect("a running node");
        let switched = leader
            .switch_format(wiber_protocol::conversation::MARKERS_FORMAT, "a test")
            .await;
        switched.expect("the node knows the format");
        assert_eq!(session.mark_read(&[mark("dm:b:zoe")]).await.ok(), Some(vec![1]));
        assert!(session.mark_read(&[mark("dm:a:zoe")]).await.is_err());
    });
    assert_eq!(outcome.failure, None);
}
