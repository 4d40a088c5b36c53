//! Tests how to recover a cluster after a log entry has caused `apply` to panic.

use std::fs;

use crate::{
    cluster::assert_complete,
    support::{cluster::Cluster, rows::parse_rows},
};

/// Starts a node, and waits until it exits with `code`. Returns its log and its standard error.
fn run_to_end(cluster: &mut Cluster, at: usize, options: &[&str], code: i32) -> String {
    let stderr = cluster.path(&format!("n{}.stderr", at + 1));
    let files = [stderr, cluster.node_folder(at).join("logs/console.log")];
    for file in &files {
        fs::write(file, "").expect("a writable file");
    }
    cluster.start_node_with(at, options);
    let status = cluster.wait_for_exit(at);
    let said = files
        .map(|file| fs::read_to_string(file).expect("a file"))
        .concat();
    assert_eq!(status.code(), Some(code), "{said}");
    said
}

#[test]
fn an_entry_that_makes_apply_panic_is_named_and_can_be_given_up() {
    println!("expected panic: a deliberate bug");
    let mut cluster = Cluster::with_long_timeouts();
    for at in 0..3 {
        cluster.set_variable(at, "WIBER_MUTANT_PANIC_TOPIC", "poison");
        cluster.start_node(at);
    }
    let at = cluster.wait_for_leader();
    cluster.publish_until_acknowledged("t", "before");
    let mut conn = cluster.conn(at);
    conn.send("PUB poison --id fatal x\n");
    assert_eq!(cluster.wait_for_exit(at).code(), Some(1));
    cluster.kill_all();

    let said = run_to_end(&mut cluster, at, &[], 2);
    let (_, way_out) = said.split_once("start one with ").expect(&said);
    let options: Vec<&str> = way_out.split([' ', ',']).take(3).collect();
    let named = format!("cannot apply log entry {} of term", options[2]);
    let line = said
        .lines()
        .find(|line| line.starts_with("wiber-node: "))
        .expect(&said);
    assert_eq!(line.rfind(&named), Some("wiber-node: ".len()), "{line}");
    for (options, code, words) in [
        (&options[1..], 2, "ignored --give-up-entry"),
        (&[options[0], options[1], "0"], 2, "keeps no earlier state"),
        (&[options[0], options[1], "9999"], 2, "Use a node that has entry"),
        // First run the recovery without `--give-up-entry`, as an operator might by mistake. The correct command must
        // still work afterwards.
        (&[options[0], "--prepare"], 0, "is now the only member"),
        (&options[..], 2, "run this command once with --prepare"),
        (
            &[options[0], options[1], options[2], "--prepare"],
            0,
            r#"given up: in topic "poison", messages and jobs: 1; first ids: ["fatal"]"#,
        ),
    ] {
        let said = run_to_end(&mut cluster, at, options, code);
        assert!(said.contains(words), "{said}");
    }

    // Restart with the recovery options still set, twice, and then without them. These starts must not delete the
    // new cluster's messages.
    for (options, id) in [(&options[..], "first"), (&options[..], "second"), (&[], "third")] {
        cluster.start_node_with(at, options);
        cluster.wait_for_leader();
        cluster.publish_until_acknowledged("t", id);
        cluster.kill(at);
    }
    let said = run_to_end(&mut cluster, at, &options, 2);
    assert!(said.contains("is already given up"), "{said}");

    cluster.start_node(at);
    cluster.wait_for_leader();
    for other in [(at + 1) % 3, (at + 2) % 3] {
        cluster.start_node_with(other, &["--rebuild"]);
    }
    let acknowledged = ["before", "first", "second", "third"].map(str::to_owned);
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
    assert!(parse_rows(&cluster.settled_history("poison")).is_empty());
}
