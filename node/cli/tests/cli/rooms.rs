//! Tests the commands for rooms, blocks and deleting messages.

use std::fs;

use serde_json::{Value, json};
use wiber_client::{Amendment, Client};

use crate::{clean::files_with, cluster::Cluster};

fn json_of(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&cluster.ok(line)).expect("JSON")
}

#[test]
fn only_participants_and_unblocked_people_can_write() {
    let cluster = Cluster::start(1);
    cluster.ok("rooms add r ada bob");
    cluster.ok("rooms send r ada hello");
    cluster.ok("rooms add r eve --allow sub,hst --history all");
    assert!(cluster.ok("dm list bob").contains("(room of 3)"));
    assert!(cluster.ok("rooms read r bob").ends_with(" ada: hello\n"));
    let shown = json_of(&cluster, "rooms show r --json");
    assert_eq!(shown["participants"][1]["read"], 1);
    assert_eq!(
        shown["participants"][2],
        json!({"user": "eve", "allow": ["sub", "hst"], "history": "all", "joined_after": 1, "read": 1})
    );
    assert_eq!(
        cluster.ok("rooms remove r bob max"),
        "removed bob from r\nmax was not in r\n"
    );
    assert_eq!(json_of(&cluster, "rooms --json")["rooms"][0]["participants"], 2);
    assert_eq!(cluster.ok("users block ada max"), "ada now blocks max\n");
    for (line, code, reason) in [
        ("rooms send r bob hi", 1, "is not in the room"),
        ("rooms send r eve hi", 1, "lacks the right"),
        ("dm send max ada hi", 1, "is blocked"),
        ("rooms send other ada hi", 1, "is no room"),
        ("rooms show other", 1, "is no room"),
        ("rooms read other", 1, "is no room"),
        ("pub r hi --header wiber-deleted=1", 1, "only a deletion"),
        ("rooms delete-message r 9", 1, "at this offset"),
        ("rooms add dm:a:b a", 2, "a room's name"),
        ("rooms add r ada --allow write", 2, "sub, pub, hst and prs"),
    ] {
        cluster.expect_refusal(line, code, reason);
    }
    cluster.ok("users unblock ada max");
    cluster.ok("dm send max ada hi");
}

#[test]
fn deleted_and_erased_messages_leave_reads_exports_and_disks() {
    let cluster = Cluster::start(1);
    for line in [
        "rooms add r ada bob",
        "rooms send r bob SECRET",
        "rooms send r ada SECRET",
        "rooms send r bob kept",
        "dm send bob eve SECRET",
        "users block bob ada",
        "rooms delete-message r 1",
        "dm delete eve bob 1",
    ] {
        cluster.ok(line);
    }
    assert!(
        cluster
            .ok("dm read eve bob")
            .ends_with(" (message 1 was deleted)\n")
    );
    assert_eq!(json_of(&cluster, "rooms read r -n 1 --json")["deletes"], 1);
    cluster.expect_refusal("users erase ada", 2, "unless you add --rooms");
    let said = cluster.ok("users erase ada --yes");
    assert!(
        said.contains("out of 1\u{a0}room; their messages there stay")
            && said.contains("dropped 1\u{a0}block"),
        "{said}"
    );
    assert!(
        cluster
            .ok("users erase ada --rooms --yes")
            .contains("1\u{a0}room message of ada")
    );

    // An imported notice would name the offset 1, which the import gives to another message.
    let (code, export, warning) = cluster.run(&["export", "r"]);
    assert!(
        code == Some(0) && warning.contains("leaves out the participants"),
        "{warning}"
    );
    let other = Cluster::start(1);
    let file = cluster.path("export");
    assert!(!export.contains("wiber-deleted"), "{export}");
    let id = format!("deleted:{}", "5a".repeat(16));
    let downloaded_notice = json!({"topic": "r", "id": id, "text": "{}", "headers": {"wiber-deleted": "1"}});
    fs::write(&file, format!("{export}{downloaded_notice}\n")).unwrap();
    assert_eq!(
        other.stdout_of(&["import", file.to_str().unwrap()]),
        "imported 1 of 1 records\n"
    );
    assert!(other.ok("history r").ends_with(" bob: kept\n"));
    cluster.ok("clean --timeout 1m");
    assert_eq!(files_with(&cluster, "SECRET"), "");
}

#[test]
fn edits_and_reactions_are_shown_and_no_file_keeps_them_after_their_message() {
    let cluster = Cluster::start(1);
    cluster.ok("rooms add r ada");
    cluster.ok("rooms send r ada SECRET-1");
    cluster.ok("rooms send r ada kept");
    let amendments = [
        Amendment::edit("r", 1, "SECRET-2"),
        Amendment::react("r", 1, "ada", "SECRET-3", true),
        Amendment::edit("r", 1, "SECRET-4"),
        Amendment::edit("r", 2, "changed"),
        Amendment::react("r", 2, "ada", "+", true),
    ];
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::connect(&format!("127.0.0.1:{}", cluster.port(0)))
            .await
            .unwrap();
        for amendment in amendments {
            client.amend(amendment).await.unwrap();
        }
    });
    let read = cluster.ok("rooms read r -n 2");
    assert!(read.contains(" (message 2 was edited) ada: changed\n"), "{read}");
    assert!(read.ends_with(" (reaction to message 2) ada: +\n"), "{read}");

    let shown = cluster.ok("rooms read r -n 1 --shown");
    assert!(shown.ends_with(" ada: changed (edited) [+ 1]\n"), "{shown}");
    assert_eq!(
        json_of(&cluster, "rooms read r -n 1 --shown --json")["data"],
        "changed"
    );

    // The first cleaning saves the index files, which have the keys of reactions.
    cluster.ok("clean --timeout 1m");
    cluster.ok("rooms delete-message r 1");
    cluster.ok("clean --timeout 1m");
    assert_eq!(files_with(&cluster, "SECRET"), "");

    let (code, export, warnings) = cluster.run(&["export", "r"]);
    assert!(
        code == Some(0) && warnings.contains("leave out edits and reactions"),
        "{warnings}"
    );
    let other = Cluster::start(1);
    let file = cluster.path("export");
    fs::write(&file, export).unwrap();
    let (_, imported, warnings) = other.run(&["import", file.to_str().unwrap()]);
    assert_eq!(imported, "imported 1 of 1 records\n");
    let lines: Vec<_> = warnings.lines().collect();
    assert_eq!(lines.len(), 2, "{warnings}");
    assert!(lines[0].contains("left out 2 edits and reactions"), "{warnings}");
    assert!(lines[1].contains("have got other offsets"), "{warnings}");
}

#[test]
fn a_record_that_only_has_the_header_of_a_notice_is_exported_and_imported() {
    let cluster = Cluster::start(1);
    cluster.ok("pub audit removed --header wiber-deleted=1");
    let export = cluster.stdout_of(&["export", "audit"]);
    assert!(export.contains("removed"), "{export}");

    let other = Cluster::start(1);
    let file = cluster.path("export");
    let old_message = json!({"topic": "dm:ada:bob", "text": "ada: hello", "headers": {"wiber-deleted": "1"}});
    fs::write(&file, format!("{export}{old_message}\n")).unwrap();
    assert_eq!(
        other.stdout_of(&["import", file.to_str().unwrap()]),
        "imported 2 of 2 records\n"
    );
    let imported = other.stdout_of(&["export", "audit"]);
    assert!(imported.contains(r#""wiber-deleted":"1""#), "{imported}");
    assert!(other.ok("history dm:ada:bob").ends_with(" ada: hello\n"));
}

#[test]
fn the_restore_of_a_room_says_what_it_brings_back_and_what_not() {
    let cluster = Cluster::start(1);
    let backup = cluster.path("monday.wiber");
    let file = backup.to_str().unwrap();
    cluster.ok("rooms add r ada");
    cluster.ok("rooms send r ada hello");
    cluster.stdout_of(&["backup", file]);
    cluster.ok("rooms delete-message r 1");
    let (_, _, warning) = cluster.run(&["restore", file, "--topic", "r", "--replace"]);
    assert!(
        warning.contains("are back, and its participants are not restored"),
        "{warning}"
    );
    assert!(cluster.ok("rooms read r").ends_with(" ada: hello\n"));
    assert_eq!(cluster.ok("rooms show r"), "no participants\n");
}
