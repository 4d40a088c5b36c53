//! Tests the features that gateways need to serve an application's users: the news feed, shared markers, removing a
//! user, erasing a user's data, and relaying messages.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use wiber_client::{Client, DirectMessage, Publish, calls::NewsCursor};
use wiber_protocol::chat::calls::Changes;

use crate::{
    backup::restore,
    clean::files_with,
    cluster::{Cluster, TIMEOUT, wait_for},
    library::{client, with_timeout},
};

/// Reads the news after `cursor` and merges the pages, until `is_enough` returns true for the merged page.
async fn gather(client: &Client, cursor: &mut NewsCursor, is_enough: impl Fn(&Changes) -> bool) -> Changes {
    let mut all = Changes::default();
    let reading = async {
        while !is_enough(&all) {
            // Ignore errors, because an election can outlast one call.
            if let Ok(page) = client.next_changes(cursor, || false).await {
                assert!(!page.lost);
                all.news.extend(page.news);
                all.removals.extend(page.removals);
            }
        }
    };
    with_timeout(reading).await;
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn news_removals_and_relayed_texts_go_on_without_their_node() {
    let mut cluster = Cluster::start(3);
    let (gateway, backend) = (client(&cluster), client(&cluster));
    let mut cursor = NewsCursor::default();
    gateway.next_changes(&mut cursor, || false).await.unwrap();
    backend
        .send_direct(&DirectMessage::new("a b", "bob", "hi").unwrap())
        .await
        .unwrap();
    backend.mark_read("dm:a%20b:bob", "a b", 9).await.unwrap();
    cluster.kill(0);
    let at_ms = backend.remove_user("a b").await.unwrap();
    assert_eq!(backend.erase_conversations("a b").await, Ok(1));

    let all = gather(&gateway, &mut cursor, |all| all.news.len() >= 3).await;
    let told = all
        .news
        .iter()
        .map(|(news, _)| format!("{:?} {} {:?}", news.kind, news.offset, news.user));
    assert_eq!(
        told.collect::<Vec<_>>(),
        [
            r#"Message 1 Some("a b")"#,
            r#"Read 1 Some("a b")"#,
            "Deleted 0 None"
        ]
    );
    assert_eq!(all.removals, [gateway.removal_of("a b").await.unwrap()]);
    assert_eq!(
        (
            all.removals[0].at_ms,
            gateway.removal_of("bob").await.unwrap().at_ms
        ),
        (at_ms, 0)
    );

    let (mut one, mut other) = (gateway.relay(), backend.relay());
    let exchange = async {
        loop {
            one.send("from one".into()).unwrap();
            other.send("from the other".into()).unwrap();
            if let Ok(text) = timeout(Duration::from_millis(50), one.next()).await {
                return text;
            }
        }
    };
    assert_eq!(with_timeout(exchange).await, "from the other");
}

#[tokio::test]
async fn a_thousand_markers_take_a_few_commits_and_a_wrong_one_fails_alone() {
    let cluster = Cluster::start(1);
    let client = &client(&cluster);
    let topics: Vec<_> = (0..1_000).map(|number| format!("dm:{number}:bob")).collect();
    join_all(
        topics
            .iter()
            .map(async |topic| client.send(&Publish::new(topic, "hi")).await.unwrap()),
    )
    .await;
    let mut cursor = NewsCursor::default();
    let before = client
        .next_changes(&mut cursor, || false)
        .await
        .unwrap()
        .next
        .log_index;
    let all = ["dm:not:his", "dm:0:bob"]
        .into_iter()
        .chain(topics.iter().map(String::as_str));
    let marked = join_all(all.map(|topic| client.mark_read(topic, "bob", 7))).await;
    assert!(marked[0].is_err() && marked[1..].iter().all(|read| *read == Ok(1)));
    assert_eq!(
        gather(client, &mut cursor, |all| all.news.len() >= 1_000)
            .await
            .news
            .len(),
        1_000
    );
    let commits = cursor.place().unwrap().1 - before;
    assert!(commits < 20, "{commits} commits");
}

#[tokio::test(flavor = "multi_thread")]
async fn erasing_leaves_no_text_and_no_marker_and_a_removal_outlasts_cleaning_and_a_restart() {
    let mut cluster = Cluster::configure(1);
    cluster.append_config("limits: { max_tracked_records: 20 }\n");
    cluster.start();
    for line in [
        "dm send ada bob SECRET",
        "dm read bob ada",
        "pub dm:zoe:ada SECRET",
        "dm send bob zoe kept",
        "topics create dm:ada:law --deny-delete",
        "users remove ada",
    ] {
        cluster.ok(line);
    }
    cluster.expect_refusal(
        "users remove bob",
        1,
        "wiber: removed users are tracked records: raise",
    );
    cluster.ok("users remove ada");
    cluster.expect_refusal("users erase ada", 2, "--yes");
    cluster.expect_refusal("users erase ada --yes", 1, "dm:ada:law");
    cluster.ok("clean --timeout 1m");
    for text in ["SECRET", "0 dm:ada:bob", "1 dm:ada:bob"] {
        assert_eq!(files_with(&cluster, text), "", "{text}");
    }
    cluster.kill_all();
    cluster.start_node(0);
    cluster.ok("status --wait 1m");
    assert!(client(&cluster).removal_of("ada").await.expect("an answer").at_ms > 0);
    assert!(cluster.ok("dm list zoe").contains("bob: kept") && !cluster.ok("topics").contains("removed"));
}

#[test]
fn a_name_that_only_looks_like_a_pattern_gets_a_warning_and_still_works() {
    let cluster = Cluster::start(1);
    for (line, warns) in [
        ("pub dm:* hi", true),
        ("sub dm:* --from-start --count 1", true),
        ("history dm:ada:*", true),
        ("topics dm:>", true),
        ("groups orders*", true),
        ("jobs add orders* hi", true),
        ("schedules --queue orders*", true),
        ("sub > --from-start --count 1", false),
        ("topics *.paid", false),
        ("topics delete dm:* --yes", true),
    ] {
        let (code, out, errors) = cluster.run(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(code, Some(0), "{line}: {errors}");
        assert_eq!(errors.contains("is no pattern"), warns, "{line}: {errors}");
        assert!(!out.contains("is no pattern"), "{line}");
    }
}

#[test]
fn a_restore_says_that_it_undoes_removals_and_erasures() {
    let cluster = Cluster::start(1);
    let backup = cluster.path("monday.wiber");
    let file = backup.to_str().unwrap();
    cluster.ok("dm send ada eve hi");
    cluster.stdout_of(&["backup", file]);
    cluster.ok("users erase eve --yes");
    let (_, _, errors) = cluster.run(&["restore", file, "--topic", "dm:ada:eve"]);
    assert!(errors.contains("was erased since the backup"), "{errors}");
    let (_, out, _) = restore(&Cluster::configure(1), &backup);
    assert!(out.contains("later removals of users are undone"), "{out}");
}

#[test]
fn the_metrics_name_no_conversation_and_no_room() {
    let cluster = Cluster::start(1);
    for line in [
        "dm send ada zoe hi",
        "groups set dm:ada:zoe push --max-deliveries 1",
        "pub dead.dm:ada:zoe.push hi",
        "rooms add of.zoe ada",
        "pub of.zoe hi",
        "groups set of.zoe push --max-deliveries 1",
        "pub dead.of.zoe.push hi",
        "jobs add push-dm:ada:zoe hi",
        "pub adm:kept hi",
    ] {
        cluster.ok(line);
    }
    for path in ["/metrics", "/metrics?topics=all"] {
        let text = wait_for("the last topic", TIMEOUT, || {
            Some(cluster.get(0, path)?.1).filter(|text| text.contains("adm:kept"))
        });
        assert!(!text.contains("zoe"), "{text}");
    }
}

#[test]
fn a_message_to_a_chosen_name_reaches_no_subscriber_of_a_first_wildcard() {
    let cluster = Cluster::start(1);
    cluster.ok("dm send eve x.paid forged");
    cluster.ok("pub orders.paid real");
    let first = |pattern: &str| cluster.ok(&format!("sub {pattern} --from-start --count 1"));
    assert!(first("*.paid").contains("real"));
    assert!(first(">").contains("forged"));
}

#[test]
fn adding_a_participant_again_keeps_the_options_that_are_left_out() {
    let cluster = Cluster::start(1);
    let add = |options: &str| cluster.ok(&format!("rooms add team ada --json{options}"));
    add(" --allow sub");
    for options in [" --history all", ""] {
        let row: serde_json::Value = add(options).parse().unwrap();
        assert_eq!(row["allow"], serde_json::json!(["sub"]));
        assert_eq!(row["history"], "all");
    }
}

#[test]
fn other_accounts_cannot_read_an_export_or_a_backup_that_a_shell_has_created() {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    let cluster = Cluster::start(1);
    cluster.ok("dm send ada bob hi");
    for words in [["chats", "export"], ["export", ">"], ["backup", "-"]] {
        let file = std::fs::File::create(cluster.path("output")).unwrap();
        file.set_permissions(std::fs::Permissions::from_mode(0o644))
            .unwrap();
        assert!(cluster.command(&words).stdout(file).status().unwrap().success());
        assert_eq!(
            cluster.path("output").metadata().unwrap().mode() & 0o777,
            0o640,
            "{words:?}"
        );
    }
}
