//! Settings, keys, delays and batches on the command line.

use serde_json::{Value, json};

use crate::cluster::{Cluster, TIMEOUT, wait_for};

impl Cluster {
    #[track_caller]
    pub(crate) fn expect_refusal(&self, line: &str, expected_code: i32, expected: &str) {
        let (code, _, errors) = self.run(&line.split(' ').collect::<Vec<_>>());
        assert!(
            code == Some(expected_code) && errors.contains(expected),
            "{code:?} {errors}"
        );
    }

    /// Writes `messages` to a file, and returns the `batch` command line that sends this file.
    fn batch(&self, messages: &Value) -> String {
        std::fs::write(self.path("batch"), messages.to_string()).expect("a file");
        format!("batch {}", self.path("batch").display())
    }
}

#[test]
fn a_topic_is_created_changed_purged_and_deleted() {
    let cluster = Cluster::start(1);
    for _ in 0..2 {
        let create =
            "topics create t --max-age 1h --max-bytes 10MiB --max-records 3 --discard new --deny-delete";
        assert_eq!(cluster.ok(create), "created t\n");
    }
    cluster.expect_refusal("topics create t", 1, "topic_exists");
    cluster.expect_refusal("topics set t", 2, "at least one setting");
    cluster.expect_refusal("topics set t --max-age 7", 2, "such as 30s");
    assert_eq!(cluster.publish_lines(&["t"], b"a\nb\nc").0, Some(0));
    cluster.expect_refusal("pub t d", 1, "topic_full");
    cluster.expect_refusal("topics delete t --yes", 1, "delete_denied");
    cluster.ok("topics set t --deny-delete no --max-records none");
    let shown = cluster.ok("topics show t");
    assert!(
        shown.contains("1h\nmax-bytes       10MiB\nmax-records     none\n"),
        "{shown}"
    );
    cluster.expect_refusal("topics purge t", 2, "--yes");
    cluster.expect_refusal("topics delete t", 2, "--yes");
    cluster.expect_refusal("topics delete * --yes", 2, "pattern");
    assert_eq!(
        cluster.ok("topics purge t --before 2 --yes"),
        "purged t: 1 record removed\n"
    );
    let delete = "topics delete t --yes --id once --json";
    assert!(cluster.ok(delete).contains(r#""removed":2"#));
    cluster.expect_refusal("topics show t", 1, "no topic");
    cluster.ok("pub t again");
    cluster.ok(delete);
    assert_eq!(cluster.ok("history t -f %o=%s"), "4=again");
    cluster.ok("pub show hi");
    assert!(cluster.ok("topics show --json").contains(r#""topic_count":1"#));
}

#[test]
fn keys_are_read_as_values_and_tables_and_gaps_are_skipped_silently() {
    let cluster = Cluster::start(1);
    cluster.ok("topics create t --keep-per-key 1");
    cluster.ok("pub t --key a 1");
    cluster.ok("pub t --key b 2");
    assert_eq!(
        cluster.publish_lines(&["t", "--key", "c"], b"3\n4\n 5 ").0,
        Some(0)
    );
    cluster.expect_refusal("pub t --key c --expect-key 4 x", 1, "has offset 5");
    cluster.ok("pub t --key a --end-key --expect-key 1");
    for (line, expected) in [
        ("history t --key c", "c=5,"),
        ("history t --key a", ""),
        ("history t --key a -n 2", "a=,"),
        ("history t --table", "b=2,c=5,"),
        ("sub t --table -c 2", "b=2,c=5,"),
        ("history t -n 3", "b=2,c=5,a=,"),
        ("history t -n 2 --before 6", "b=2,c=5,"),
        ("history t --before 2", ""),
        ("history t --offset 1", "b=2,c=5,a=,"),
        ("sub t --last 3 -c 1", "b=2,"),
        ("sub t -g g --from-start -c 3", "b=2,c=5,a=,"),
    ] {
        let words: Vec<&str> = line.split(' ').chain(["-f", "%K=%s,"]).collect();
        assert_eq!(
            cluster.run(&words),
            (Some(0), expected.to_owned(), String::new()),
            "{line}"
        );
    }
}

#[test]
fn a_message_expires_arrives_later_or_is_cancelled() {
    let cluster = Cluster::start(1);
    assert_eq!(
        cluster.ok("pub t --id m --at 2099-01-01 10:00 never"),
        "delayed m\n"
    );
    cluster.ok("pub t --ttl 100ms brief");
    assert!(
        cluster
            .ok("pub t --delay 100ms --json later")
            .contains(r#""state":"delayed""#)
    );
    wait_for("expiry and delivery", TIMEOUT, || {
        (cluster.ok("history t -f %s") == "later").then_some(())
    });
    assert_eq!(cluster.ok("cancel t m"), "cancelled m of t\n");
    cluster.expect_refusal("cancel t m", 1, "not_delayed");
}

#[test]
fn a_batch_is_stored_once_or_not_at_all() {
    let cluster = Cluster::start(1);
    let batch = |expect: u64| {
        cluster.batch(&json!([{"topic": "a", "text": "1"}, {"topic": "b", "text": "2", "expect": expect}]))
    };
    cluster.expect_refusal(&batch(7), 1, "nothing was stored: message 2: offset_mismatch");
    assert_eq!(cluster.ok("topics"), "no topics\n");
    let line = batch(0) + " --id x";
    assert!(cluster.ok(&line).starts_with("published x-1 offset 1"));
    assert_eq!(
        cluster.ok(&line),
        "duplicate x-1 offset 1\nduplicate x-2 offset 1\n"
    );
    cluster.ok("pub a 1 --id y-1");
    cluster.expect_refusal(&(batch(1) + " --id y"), 1, "already_stored y-1");
}

#[test]
fn several_pages_of_topics_are_one_list() {
    let cluster = Cluster::start(1);
    for page in 0..3 {
        let message = |number| json!({"topic": format!("t.{page}.{number}"), "text": ""});
        cluster.ok(&cluster.batch(&(0..1000).map(message).collect()));
    }
    assert_eq!(cluster.ok("topics").lines().count(), 3001);
    let list: Value = serde_json::from_str(&cluster.ok("topics --json")).unwrap();
    assert_eq!(list["topic_count"], 3000);
    assert_eq!(list["topics"][2999]["topic"], "t.2.999");
}

#[test]
fn direct_messages_are_sent_listed_and_read_also_at_the_limit_of_topics() {
    let cluster = Cluster::start_with(1, "limits: { max_topics: 1 }\n");
    let unread = || {
        ["bob", "a:>"].map(|person| {
            let list: Value = serde_json::from_str(&cluster.ok(&format!("dm list {person} --json"))).unwrap();
            list["conversations"][0]["unread"].clone()
        })
    };
    for state in ["published", "duplicate"] {
        assert_eq!(
            cluster.ok("dm send bob a:> hi --id m"),
            format!("{state} in dm:a%3A%3E:bob at offset 1\n")
        );
    }
    assert!(cluster.ok("dm read a:> bob --local").ends_with(" bob: hi\n"));
    cluster.ok("dm send a:> bob late --seen 0");
    cluster.ok("dm send a:> bob like --seen 0 --quiet");
    cluster.expect_refusal("dm send a:> bob early --seen 4", 1, "`seen` is past the end");
    assert_eq!(unread(), [1, 1]);
    cluster.ok("dm read a:> bob");
    assert_eq!(unread(), [1, 0]);
}
