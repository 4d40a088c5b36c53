//! Tests that call a session directly, as a protocol handler would, so that they control what happens between its
//! steps.

use std::{sync::Arc, time::Duration};

use serde_json::json;
use tokio::time::Instant;
use wiber_broker::{
    budget::output::Account,
    platform::runtime,
    read::render::WriteRecord,
    rights::{Rights, User},
};
use wiber_protocol::chat::{
    calls::{Caller, Listable, NewMessage, Position, Request, Response, Start},
    rooms::Right,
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
        let mut query = wiber_protocol::chat::list_lines::ConversationQuery::new("zoe");
        query.limit = 1;
        let page = session.conversations(&query).await.expect("a list");
        assert_eq!((&*page.conversations[0].with, page.next_after), ("b", None));
        let mark = |topic: &str| wiber_protocol::chat::conversation::Mark {
            topic: topic.into(),
            person: "zoe".into(),
            offset: 1,
        };
        assert_eq!(session.mark_read(&[mark("dm:b:zoe")]).await.ok(), Some(vec![1]));
        assert!(session.mark_read(&[mark("dm:a:zoe")]).await.is_err());
    });
    assert_eq!(outcome.failure, None);
}

/// Returns each kind of call about a conversation but `List`, which leaves conversations out and refuses nobody.
fn calls_of_ada() -> [Request; 6] {
    let (topic, person) = (|| "dm:ada:bob".to_owned(), || "ada".to_owned());
    let caller = || Caller {
        person: person(),
        is_granted: true,
    };
    [
        Request::Send(NewMessage {
            topic: topic(),
            person: person(),
            id: "a".into(),
            body: "hi".into(),
            seen: Some(Position::default()),
            ..NewMessage::default()
        }),
        Request::Read {
            topic: topic(),
            person: person(),
            position: Position::default(),
        },
        Request::Open {
            topic: topic(),
            caller: caller(),
            right: Right::Subscribe,
            saved: None,
        },
        Request::History {
            topic: topic(),
            caller: caller(),
            start: Start::Newest,
            epoch: String::new(),
            limit: 1,
        },
        Request::Removal(person()),
        Request::News {
            after: None,
            with_rows: true,
        },
    ]
}

#[test]
fn a_login_without_the_right_is_refused_each_kind_of_call() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        for (publish, subscribe) in [(">", ">"), (">", "other"), ("other", ">"), ("other", "other")] {
            let entry =
                json!({ "name": "app", "password_hash": "", "publish": [publish], "subscribe": [subscribe] });
            let user = User::new(&serde_json::from_value(entry).expect("a user")).expect("valid patterns");
            let session = cluster
                .network
                .session(0, Rights::Of(Arc::new(user)))
                .expect("a running node");
            let process: Arc<dyn runtime::Process> = cluster.hosts[0].process().expect("a running node");
            let checks = runtime::spawn_in(&process, async move {
                let (calls, may_read) = (
                    session.calls(Account::open(session.output_budget())),
                    subscribe == ">",
                );
                for call in calls_of_ada() {
                    let is_allowed = may_read && (publish == ">" || !matches!(call, Request::Send(_)));
                    let error = calls.serve(call.clone(), &mut 0).await.err();
                    let is_forbidden = error
                        .as_ref()
                        .map(|error| format!("{error:?}").contains("Forbidden"));
                    assert_eq!(is_forbidden, (!is_allowed).then_some(true), "{call:?}: {error:?}");
                }
                let list = Request::List {
                    person: "bob".into(),
                    after: None,
                    limit: 9,
                    listable: Listable {
                        has_sorted: true,
                        ..Listable::default()
                    },
                };
                let Ok(Response::List(page)) = calls.serve(list, &mut 0).await else {
                    panic!("no list");
                };
                assert_eq!(
                    (page.rows.len(), page.unread_total),
                    (may_read.into(), may_read.into())
                );
            });
            checks.await.expect("the checks pass");
        }
    });
    assert_eq!(outcome.failure, None);
}
